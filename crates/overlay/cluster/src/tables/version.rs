//! One version of a table: its schema and its partitions.

use std::collections::BTreeSet;

use overlay_core::stats::ColumnStats;
use overlay_core::table::Granularity;
use overlay_core::{Date, DateRange, TableSchema, Team, observations};
use serde::{Deserialize, Serialize};

use super::version_vector::Stamp;
use crate::routing::KnownPartition;

/// The maximum number of partitions in the current versions of all tables.
pub(super) const PARTITIONS_MAX: usize = 10_000;
/// The maximum number of partitions including those of the histories, which suffices to replace every table once. The
/// placement and the announcements list all of them.
pub(super) const RETAINED_PARTITIONS_MAX: usize = 2 * PARTITIONS_MAX;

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
