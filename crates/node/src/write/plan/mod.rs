//! Computes the partitions that result from a change.

pub(crate) mod rewriter;
pub(crate) mod row_changes;
pub(crate) mod sides;
mod undo;
