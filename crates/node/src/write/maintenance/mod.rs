//! The changes that the Leader makes by itself. Each module has one task, which runs until the node stops.
//!
//! - `compaction` combines small partitions, and cuts large time ranges by series.
//! - `history` drops the changes that are too old to be kept, by the time that `history_clock` trusts.
//! - `retention` drops the rows that have expired.
//! - `reconciler` ends the conflicts that need no decision.

pub(crate) mod compaction;
pub(crate) mod history;
mod history_clock;
pub(crate) mod reconciler;
pub(crate) mod retention;
