//! The replicated catalog of imported tables.
//!
//! Every node stores the whole [`catalog`]. The Leader turns a write into a [`Proposal`], replicates it, and then
//! commits it; `docs/design/consistency.md` describes the protocol. In the write mode `available`, two
//! writes can be concurrent. The [`version_vector`] detects that, and both results are retained until they are
//! merged.
//!
//! - [`entry`]: the state of one table after a change.
//! - [`writes`]: validates a write and builds its proposal.
//! - [`history`]: records recent changes, and reconstructs earlier versions.
//! - [`undo`]: reverts one of those changes.
//! - [`limits`]: bounds the catalog, and drops the oldest history.
//! - `declarations`: keeps a table consistent with the tables of its sites, flags and calibrations.
//! - [`objects`]: stores alerts and publications as entries.
//! - [`networks`]: records which tables share their sites and views.
//! - [`log`]: records where the rows are that are not in a partition yet.
//! - [`closed_log`]: records the copies of earlier logs that are unread, and the gaps that they leave.
//! - [`retention`]: decides when rows expire.
//! - [`compaction`]: decides which partitions are merged.
//! - [`sources`]: recognises repeated files and uploads.
//! - [`ancestry`]: finds the common ancestor of concurrent entries.
//! - [`patch`]: the incremental encoding used on disk and on the wire.
//!
//! This module is synchronous and performs no I/O. Placement is decided by [`crate::routing::placement`].

pub mod ancestry;
pub mod catalog;
pub mod closed_log;
pub mod compaction;
mod declarations;
pub mod entry;
pub mod history;
pub mod limits;
pub mod log;
pub mod networks;
pub mod objects;
pub mod patch;
pub mod retention;
pub mod sources;
pub mod undo;
pub mod version_vector;
pub mod writes;

pub use ancestry::{LastChanges, SupersededPartition};
pub use catalog::{CatalogSummary, Proposal, TableCatalog, side_names};
pub use closed_log::{ClosedLog, EARLIEST_LOST_S, LogPosition, LostRows, describe_gap, describe_times};
pub use compaction::CompactionJob;
pub use entry::{ChangeId, ChangeSummary, Origin, Receipt, TableEntry, TablePartition, TableVersion};
pub use history::{Change, ChangeKind, History, Truncation, TruncationReason, VersionDelta};
pub use log::TableLog;
pub use patch::{EntryPatch, HistoryPatch, VersionPatch};
pub use retention::{Expiry, ExpiryStep, Retention};
pub use sources::{IdempotencyKey, KeyedUpload, Source};
pub use version_vector::{Stamp, VersionVector, WriterId};
pub use writes::{Author, PartitionWrite, TableError};

#[cfg(test)]
mod closed_log_tests;
#[cfg(test)]
mod history_tests;
#[cfg(test)]
mod tests;
