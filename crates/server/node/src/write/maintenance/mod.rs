//! The changes that the Leader makes by itself.
//!
//! - `compaction` combines small partitions, and cuts large time ranges by series.
//! - `history` drops the changes that are too old to be kept, by the time that `history_clock` trusts, or by
//!   `history_checkpoints`.
//! - `retention` drops the rows that have expired.
//! - `reconciler` merges the sides of a network split.
//! - `lost_partitions` replaces damaged partitions by gaps.

pub(crate) mod compaction;
pub(crate) mod history;
mod history_checkpoints;
mod history_clock;
pub(crate) mod lost_partitions;
pub(crate) mod reconciler;
pub(crate) mod retention;
