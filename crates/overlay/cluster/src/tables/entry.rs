//! The state of one table after a change: its current version, its history, its tags, and the receipts of recent changes.

use std::collections::BTreeSet;

use overlay_core::{NodeId, PartitionId, TableSchema};
use serde::{Deserialize, Serialize};

use super::closed_log::ClosedLog;
use super::history::History;
use super::log::TableLog;
use super::receipt::Receipt;
use super::retention::{Expiry, Retention};
use super::sources::{KeyedUpload, Source};
use super::version::{TablePartition, TableVersion, have_same_content};
use super::version_vector::{Stamp, VersionVector};

/// The number of receipts retained per table. A retry is no longer recognized after this many later changes.
pub(super) const RECEIPTS_MAX: usize = 256;

/// The state of a table after one change.
#[derive(Debug, Clone, PartialEq)]
pub struct TableEntry {
    /// The change that produced this entry.
    pub stamp: Stamp,
    /// All changes that this entry includes, `stamp` among them.
    pub clock: VersionVector,
    /// The node that made the change.
    pub changed_by: NodeId,
    /// The time of the change according to the clock of `changed_by`, in Unix milliseconds. It is never used to discard
    /// a committed change.
    pub changed_at: u64,
    pub tags: BTreeSet<String>,
    pub origin: Origin,
    /// The age beyond which rows are dropped, if any.
    pub retention: Option<Retention>,
    pub expiry: Expiry,
    /// The digests by which the importer recognizes the files that were imported.
    pub sources: BTreeSet<Source>,
    /// The recent uploads that had an idempotency key.
    pub uploads: BTreeSet<KeyedUpload>,
    /// The earlier partitions that a merge with a concurrent entry may need.
    pub superseded: BTreeSet<SupersededPartition>,
    pub last_changes: LastChanges,
    /// The log with the rows that are not in the current version yet, if one is open.
    pub log: Option<TableLog>,
    /// The last log that was closed, and the earlier ones whose copies are still needed. Oldest first.
    pub closed_logs: Vec<ClosedLog>,
    /// The current version. `None` in a tombstone, which prevents older entries from restoring a removed table.
    pub version: Option<TableVersion>,
    pub history: History,
    /// The receipts of recent changes, oldest first.
    pub receipts: Vec<Receipt>,
}

/// A partition that was current earlier, and may still be so on the other side of a split.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SupersededPartition {
    pub removed_by: Stamp,
    pub id: PartitionId,
    /// See [`TablePartition::stamp`].
    pub stamp: Option<Stamp>,
}

/// The last change of each kind that an entry includes, if there was one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastChanges {
    pub tags: Option<Stamp>,
    pub retention: Option<Stamp>,
    /// The change that created the table or discarded all its rows.
    pub discard: Option<Stamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declaration: Option<Stamp>,
    /// The change that opened a log, whose rows are in no partition of a common ancestor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<Stamp>,
    /// The last change that was not a flush or the Leader's state in an object, if such changes have followed it.
    /// `None` means the entry's own change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write: Option<Stamp>,
}

/// The relation of an entry to the dataset of the same name in the configuration file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// The entry is unrelated to it. If such a dataset exists, it hides the entry.
    #[default]
    #[serde(rename = "added")]
    Imported,
    /// The entry describes the dataset as its files define it now. It is listed, but is not in the catalog.
    Configured,
    /// The configured table was written to or removed. The entry hides the dataset, so later changes to its files have
    /// no effect.
    Adopted,
    /// An imported entry that the dataset currently hides from queries. Only listings use this value.
    Hidden,
}

impl TableEntry {
    /// Returns the current version, or `None` for a tombstone.
    pub fn current(&self) -> Option<&TableVersion> {
        self.version.as_ref()
    }

    /// Returns the current schema if the entry is a view.
    pub fn view(&self) -> Option<&TableSchema> {
        self.current().map(|version| &version.schema).filter(|schema| schema.is_view())
    }

    /// Returns the partitions of all retained versions. A few may appear more than once.
    pub fn partitions(&self) -> impl Iterator<Item = &TablePartition> {
        self.current_partitions().iter().chain(self.history.partitions())
    }

    /// Returns the partitions of the current version.
    pub fn current_partitions(&self) -> &[TablePartition] {
        self.current().map_or(&[], |version| &version.partitions)
    }

    /// Returns whether both entries have the same settings and current partitions, regardless of their histories.
    pub(super) fn has_same_content(&self, other: &TableEntry) -> bool {
        self.tags == other.tags
            && self.retention == other.retention
            && self.log == other.log
            && self.gaps().eq(other.gaps())
            && self.current().map(|version| &version.schema) == other.current().map(|version| &version.schema)
            && have_same_content(self.current_partitions(), other.current_partitions())
    }

    /// Returns whether the current versions of both entries have the same number and schema.
    pub(super) fn has_same_version(&self, other: &TableEntry) -> bool {
        self.current().map(|version| (version.number, &version.schema))
            == other.current().map(|version| (version.number, &version.schema))
    }

    /// Appends the receipts that are new, and drops the oldest beyond [`RECEIPTS_MAX`].
    pub(super) fn add_receipts(&mut self, receipts: impl IntoIterator<Item = Receipt>) {
        for receipt in receipts {
            if !self.receipts.iter().any(|existing| existing.change == receipt.change) {
                self.receipts.push(receipt);
                self.receipts.drain(..self.receipts.len().saturating_sub(RECEIPTS_MAX));
            }
        }
    }

    /// Returns the digests of the imported files.
    pub fn source_digests(&self) -> BTreeSet<u64> {
        self.sources.iter().map(|source| source.digest).collect()
    }

    /// Forgets all files and uploads, because the entry's change discards their rows.
    pub(super) fn forget_sources(&mut self) {
        self.sources.clear();
        self.uploads.clear();
        self.last_changes.discard = Some(self.stamp.clone());
    }

    /// Forgets the files and uploads whose rows were all older than the oldest remaining row.
    pub(super) fn forget_expired_sources(&mut self) {
        let Some(version) = self.current().filter(|version| !version.partitions.is_empty()) else {
            return self.forget_sources();
        };
        let times = version.partitions.iter().map(|partition| partition.oldest_unix_s(&version.schema));
        let Some(oldest_s) = times.min().flatten() else { return };
        let is_gone = |time_s: Option<i64>| time_s.is_some_and(|time_s| time_s < oldest_s);
        self.sources.retain(|source| !is_gone(source.newest_unix_s));
        let remaining = self.uploads.iter().filter(|upload| !is_gone(upload.source.newest_unix_s));
        let marked = remaining.map(|upload| KeyedUpload {
            is_partly_expired: upload.is_partly_expired || is_gone(upload.oldest_unix_s),
            ..*upload
        });
        self.uploads = marked.collect();
    }

    /// Returns the open log if it has this id.
    pub fn log_with_id(&self, id: u64) -> Option<&TableLog> {
        self.log.as_ref().filter(|log| log.id == id)
    }

    pub(super) fn open_log(&mut self, id: u64, nodes: Vec<NodeId>) {
        self.log = Some(TableLog::new(id, self.stamp.clone(), nodes));
        self.last_changes.log = Some(self.stamp.clone());
    }

    /// Returns the logs whose rows may be missing.
    pub fn gaps(&self) -> impl Iterator<Item = &TableLog> {
        self.closed_logs.iter().filter(|closed| closed.is_gap).map(|closed| &closed.log)
    }

    /// Returns the oldest gap that need not wait for a [later one](Self::later_gaps).
    pub fn first_gap(&self) -> Option<&ClosedLog> {
        self.closed_logs.iter().find(|closed| closed.is_gap && self.later_gaps(closed.log.id).is_empty())
    }

    /// Returns the missing logs whose rows must be added before those of the missing log `id`.
    ///
    /// Their writer did not know its rows, so their records do not list those as overwritten.
    pub fn later_gaps(&self, id: u64) -> Vec<&TableLog> {
        let mut logs = self.closed_logs.iter().skip_while(|closed| closed.log.id != id);
        // The times of deferred updates accept no later writes.
        if logs.next().is_none_or(|own| !own.is_gap || own.deferred_s.is_some()) {
            return Vec::new();
        }
        logs.filter(|closed| closed.is_gap && !closed.log.nodes.is_empty()).map(|closed| &closed.log).collect()
    }

    /// Returns the closed log with this id.
    pub fn closed_log(&self, id: u64) -> Option<&ClosedLog> {
        self.closed_logs.iter().find(|closed| closed.log.id == id)
    }

    /// Sets [`ClosedLog::has_later_edits`].
    pub(super) fn record_edit(&mut self) {
        for closed in &mut self.closed_logs {
            closed.has_later_edits = true;
        }
    }
}
