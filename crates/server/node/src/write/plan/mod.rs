//! Computes the partitions that result from a change. This is the slow part of a write, and holds up no other table.
//!
//! - `rewriter` has the operations on partitions, from which the other modules are built.
//! - `upsert` adds rows, and `row_changes` also removes some.
//! - `undo` reverts a change.
//! - `merge` adds the rows of a backup to those that have arrived since.
//! - `expiry` drops the rows that are older than the retention period.
//! - `sides` reconciles the sides of a network split.

pub mod expiry;
pub mod merge;
pub mod rewriter;
pub mod row_changes;
pub mod sides;
pub mod undo;
pub mod upsert;
