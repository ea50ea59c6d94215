//! The state of one table after a change: its current version, its history, its tags, and the receipts of recent changes.

use std::collections::BTreeSet;

use overlay_core::row_counts::RowCounts;
use overlay_core::stats::ColumnStats;
use overlay_core::table::Granularity;
use overlay_core::{Date, DateRange, NodeId, TableSchema, Team, observations};
use serde::{Deserialize, Serialize};

use super::ancestry::{LastChanges, SupersededPartition};
use super::closed_log::ClosedLog;
use super::history::{History, is_zero};
use super::log::TableLog;
use super::retention::{Expiry, Retention};
use super::sources::{KeyedUpload, Source};
use super::version_vector::{Stamp, VersionVector};
use crate::routing::KnownPartition;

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

/// A snapshot of a table's partitions. Its rows never change.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct TableVersion {
    /// The version number, starting at 1.
    pub number: u32,
    /// The time from which the table had these rows, in Unix milliseconds.
    #[serde(rename = "made_at")]
    pub created_at: u64,
    /// The schema, which extends that of every partition.
    #[serde(default = "observations::table")]
    pub schema: TableSchema,
    /// The partitions, sorted by id.
    pub partitions: Vec<TablePartition>,
}

/// One partition of a table version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TablePartition {
    /// The partition's id, source size and statistics.
    #[serde(rename = "known")]
    pub metadata: KnownPartition,
    /// The team that stores the partition, if one was specified. Otherwise the date determines the team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Team>,
    /// The change that wrote the partition. `None` before it is written, and if it comes from a configured table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stamp: Option<Stamp>,
    /// Whether compaction wrote the partition, so that it is already cut by series.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_compacted: bool,
}

/// Identifies a write across retries. The client chooses it at random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ChangeId(pub u64);

/// Records that a write was applied, so that a retry returns the same outcome instead of applying it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    pub change: ChangeId,
    /// The effect of the write. All counts are zero if the write was an edit.
    pub summary: ChangeSummary,
}

/// The effect of a write of rows to a table (`overlay import`).
///
/// A *day* here stands for a month or a year in a coarser table; see [`TableVersion::days`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSummary {
    /// The current version after the write.
    pub version: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub days_added: u64,
    /// Days whose rows or team changed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub days_replaced: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub days_removed: u64,
    /// The number of days in the table after the write.
    pub days: u64,
    pub rows_before: u64,
    /// The number of rows in the table after the write.
    pub rows: u64,
    /// The effect of the write on individual rows.
    pub written: RowCounts,
    /// The number of rows that were not written because they are older than the retention period.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub rows_expired: u64,
}

impl ChangeSummary {
    /// Returns whether the write left every partition as it was.
    pub fn is_unchanged(&self) -> bool {
        self.days_added + self.days_replaced + self.days_removed == 0
    }

    /// Returns the number of rows that were removed; nonzero only with `--replace`.
    pub fn rows_removed(&self) -> u64 {
        self.rows_before.saturating_add(self.written.inserted).saturating_sub(self.rows)
    }
}

impl TablePartition {
    /// Creates a partition that has no stated team and has not been written yet.
    pub fn new(metadata: KnownPartition) -> TablePartition {
        TablePartition { metadata, team: None, stamp: None, is_compacted: false }
    }

    /// Returns the days from the start of the time range to the newest row. Partitions can have a key in common only if
    /// these overlap.
    pub fn dates(&self, schema: &TableSchema) -> DateRange {
        self.metadata.id.dates(self.metadata.stats.as_ref(), schema)
    }

    /// Returns whether the rows come from compaction, possibly in the table that they were exported from.
    pub fn is_merged(&self, schema: &TableSchema) -> bool {
        self.is_compacted || self.span(schema).is_some()
    }

    fn span(&self, schema: &TableSchema) -> Option<DateRange> {
        self.metadata.id.span(self.metadata.stats.as_ref(), schema)
    }

    /// Returns the number of rows, or 0 if it is unknown.
    pub fn rows(&self) -> u64 {
        self.metadata.stats.as_ref().map_or(0, |stats| stats.rows)
    }

    /// Returns the time of the newest row, or `None` without statistics or a time column. A date counts as its
    /// last second, so that retention never drops a part of the period.
    pub fn newest_unix_s(&self, schema: &TableSchema) -> Option<i64> {
        Some(schema.last_second_of(self.metadata.stats.as_ref()?.time_bounds(schema)?.max))
    }

    /// Returns the time of the oldest row, in the same way as [`Self::newest_unix_s`].
    pub fn oldest_unix_s(&self, schema: &TableSchema) -> Option<i64> {
        Some(schema.last_second_of(self.metadata.stats.as_ref()?.time_bounds(schema)?.min))
    }

    /// Returns whether both partitions have the same rows and team, regardless of which change wrote them.
    pub(super) fn has_same_content(&self, other: &TablePartition) -> bool {
        self.metadata.id == other.metadata.id && self.team == other.team
    }

    /// Returns an upper bound on the encoded size of the partition's metadata, in bytes.
    pub(super) fn encoded_bytes(&self) -> usize {
        // Covers the id, the team and the stamp.
        const FIXED_BYTES: usize = 152;
        const BOUNDS_BYTES: usize = 24;
        let column_bytes = |(_, stats): (usize, &ColumnStats)| match stats {
            ColumnStats::Texts(strings) => strings.iter().map(|text| text.len() + 4).sum(),
            ColumnStats::Integers(_) | ColumnStats::Floats(_) => BOUNDS_BYTES,
        };
        FIXED_BYTES + self.metadata.stats.iter().flat_map(|stats| stats.columns()).map(column_bytes).sum::<usize>()
    }
}

impl TableVersion {
    /// Returns the number of rows in all partitions.
    pub fn rows(&self) -> u64 {
        self.partitions.iter().map(TablePartition::rows).fold(0, u64::saturating_add)
    }

    /// Returns the size of the rows as CSV, in bytes; estimated for merged partitions.
    pub fn csv_bytes(&self) -> u64 {
        self.partitions.iter().fold(0, |sum, partition| sum.saturating_add(partition.metadata.csv_bytes))
    }

    /// Returns the first and the last day with rows, or `None` without partitions or a time column.
    pub fn dates(&self) -> Option<(Date, Date)> {
        self.schema.time_column()?;
        let first = self.partitions.first()?.metadata.id.date;
        let oldest_s = self.partitions_of(first).iter().filter_map(|partition| partition.oldest_unix_s(&self.schema));
        let from = oldest_s.min().and_then(Date::from_unix_seconds).unwrap_or(first);
        Some((from, self.partitions.iter().map(|partition| partition.dates(&self.schema).to).max()?))
    }

    /// Returns the days that the partitions cover, or the first days of the months or years in a coarser table. A
    /// compacted partition also covers the days without rows between its first and last.
    pub fn days(&self) -> BTreeSet<Date> {
        self.days_of(self.partitions.iter())
    }

    /// Like [`TableVersion::days`], for some of the partitions.
    pub(super) fn days_of<'a>(&self, partitions: impl Iterator<Item = &'a TablePartition>) -> BTreeSet<Date> {
        let unit = self.schema.granularity.map_or(Granularity::Day, |unit| unit.max(Granularity::Day));
        let is_start = |date: &Date| unit.start(date.unix_seconds()) == Some(date.unix_seconds());
        let mut days = BTreeSet::new();
        for partition in partitions {
            days.insert(partition.metadata.id.date);
            days.extend(partition.span(&self.schema).into_iter().flat_map(DateRange::days).filter(is_start));
        }
        days
    }

    /// Returns the partitions that start on a day.
    pub fn partitions_of(&self, date: Date) -> &[TablePartition] {
        self.partitions_in(DateRange { from: date, to: date })
    }

    /// Returns the partitions that start on any of `dates`.
    pub fn partitions_in(&self, dates: DateRange) -> &[TablePartition] {
        let start = self.partitions.partition_point(|partition| partition.metadata.id.date < dates.from);
        let count = self.partitions[start..].partition_point(|partition| partition.metadata.id.date <= dates.to);
        &self.partitions[start..start + count]
    }

    /// Returns the partition that has the same rows and team as `other`.
    pub fn find(&self, other: &TablePartition) -> Option<&TablePartition> {
        let index = self.partitions.binary_search_by_key(&other.metadata.id, |partition| partition.metadata.id).ok()?;
        Some(&self.partitions[index]).filter(|partition| partition.has_same_content(other))
    }
}

/// Returns whether two sorted lists have the same rows and teams.
pub(super) fn have_same_content(left: &[TablePartition], right: &[TablePartition]) -> bool {
    left.len() == right.len() && left.iter().zip(right).all(|(left, right)| left.has_same_content(right))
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
            && self.view() == other.view()
            && self.version.is_none() == other.version.is_none()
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
}
