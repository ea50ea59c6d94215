//! The replicated catalog of imported tables.
//!
//! Every node stores the whole [`catalog`]. The Leader turns a write into a [`Proposal`], replicates it, and then
//! commits it; `docs/design/consistency.md` describes the protocol. In the write mode `available`, two
//! writes can be concurrent. The [`version_vector`] detects that, and both results are retained until they are
//! merged.
//!
//! Each module imports only those that precede it in these lists, which `tests/it/architecture.rs` checks.
//!
//! The parts of an entry:
//!
//! - [`names`] has the reserved names.
//! - [`version_vector`] orders changes.
//! - `receipt` records the outcome of a write.
//! - `version` lists the partitions of a table.
//! - [`retention`] records how long rows are kept.
//! - [`sources`] recognises repeated files and uploads.
//! - [`log`] records where the rows are that are not in a partition yet.
//! - [`closed_log`] records the copies of earlier logs that are unread, and the gaps that they leave.
//! - [`history`] records recent changes.
//!
//! One table:
//!
//! - [`entry`] is its state after a change.
//! - `expiry` decides when its rows expire.
//! - [`earlier_versions`] reconstructs its past.
//! - [`ancestry`] finds the common ancestor of concurrent entries.
//! - [`patch`] is the incremental encoding used on disk and on the wire.
//!
//! All tables, and the proposals that change them:
//!
//! - `error` has the reasons for rejecting a change.
//! - [`catalog`] finds, merges and replicates entries.
//! - `successor` derives the next entry of a table.
//! - [`limits`] bounds the catalog, and drops the oldest history.
//! - [`merges`] ends a conflict, and records what lost.
//! - [`objects`] stores alerts, jobs and other settings as entries.
//! - [`networks`] records which tables share their sites and views.
//! - `declarations` keeps a table consistent with the tables of its sites, flags and calibrations.
//! - [`compaction`] decides which partitions are merged.
//! - [`writes`] validates a write and builds its proposal.
//! - `log_changes` opens and closes logs.
//! - [`undo`] reverts a change.
//!
//! This module is synchronous and performs no I/O. Placement is decided by [`crate::routing::placement`].

pub mod ancestry;
pub mod catalog;
pub mod closed_log;
pub mod compaction;
mod declarations;
pub mod earlier_versions;
pub mod entry;
mod error;
mod expiry;
pub mod history;
pub mod limits;
pub mod log;
mod log_changes;
pub mod merges;
pub mod names;
pub mod networks;
pub mod objects;
pub mod patch;
mod receipt;
pub mod retention;
pub mod sources;
mod successor;
pub mod undo;
mod version;
pub mod version_vector;
pub mod writes;

pub use catalog::{CatalogSummary, Proposal, TableCatalog, side_names};
pub use closed_log::{ClosedLog, EARLIEST_LOST_S, LogPosition, LostRows, describe_gap, describe_times};
pub use compaction::CompactionJob;
pub use entry::{LastChanges, Origin, SupersededPartition, TableEntry};
pub use error::{NetworkError, TableError};
pub use expiry::ExpiryStep;
pub use history::{Change, ChangeKind, History, Truncation, TruncationReason, VersionDelta};
pub use log::TableLog;
pub use patch::{EntryPatch, HistoryPatch, VersionPatch};
pub use receipt::{ChangeId, ChangeSummary, Receipt};
pub use retention::{Expiry, Retention};
pub use sources::{IdempotencyKey, KeyedUpload, Source};
pub use successor::Author;
pub use version::{TablePartition, TableVersion};
pub use version_vector::{Stamp, VersionVector, WriterId};
pub use writes::PartitionWrite;

#[cfg(test)]
mod closed_log_tests;
#[cfg(test)]
mod history_tests;
#[cfg(test)]
mod tests;
