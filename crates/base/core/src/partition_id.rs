//! Content-based partition identifiers. All hosts that read the same files compute the same id.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::stats::PartitionStats;
use crate::table::Granularity;
use crate::{Date, DateRange, TableSchema};

/// The maximum size of one partition as CSV, in bytes. The limit follows from 32-bit offsets and row numbers.
pub const DAY_BYTES_MAX: u64 = i32::MAX as u64;

/// Identifies the exact content of a partition: some or all of a table's rows in one time range.
///
/// For a day of AirNow files, the digest covers the dataset name, the schema, the parser and layout version, and the
/// sorted names and digests of the source files. For any other partition, it covers the schema and the Parquet file.
/// Equal ids therefore imply identical rows in identical zones, regardless of which node built the partition or where
/// it was loaded from.
///
/// An id is formatted as `YYYYMMDD-` followed by 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionId {
    /// The day on which the time range starts, or [`Date::NONE`].
    pub date: Date,
    pub digest: u128,
}

/// The error returned when a string is not a valid partition id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a partition id; expected YYYYMMDD- followed by 32 hexadecimal digits")]
pub struct BadPartitionId(pub String);

impl PartitionId {
    /// Returns the date for a message: `YYYY-MM-DD`, or `undated` in a table without a time column.
    pub fn date_label(&self) -> String {
        if self.date == Date::NONE { "undated".to_owned() } else { self.date.to_string() }
    }

    /// Returns the days from the start of the partition's time range to its newest row.
    pub fn dates(&self, stats: Option<&PartitionStats>, schema: &TableSchema) -> DateRange {
        let newest = stats.and_then(|stats| Date::from_unix_seconds(stats.time_bounds(schema)?.max));
        DateRange { from: self.date, to: newest.map_or(self.date, |newest| newest.max(self.date)) }
    }

    /// Returns [`PartitionId::dates`] if compaction has made the partition *span* several days, or several months or
    /// years if that is the table's granularity.
    pub fn span(&self, stats: Option<&PartitionStats>, schema: &TableSchema) -> Option<DateRange> {
        let dates = self.dates(stats, schema);
        let last_start = schema.granularity?.max(Granularity::Day).start(dates.to.unix_seconds())?;
        (last_start > self.date.unix_seconds()).then_some(dates)
    }

    /// Like [`PartitionId::date_label`], but writes a [span](PartitionId::span) as `YYYY-MM-DD/YYYY-MM-DD`.
    pub fn span_label(&self, stats: Option<&PartitionStats>, schema: &TableSchema) -> String {
        self.span(stats, schema).map_or_else(|| self.date_label(), |DateRange { from, to }| format!("{from}/{to}"))
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:032x}", self.date.compact(), self.digest)
    }
}

impl fmt::Debug for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for PartitionId {
    type Err = BadPartitionId;

    fn from_str(text: &str) -> Result<PartitionId, BadPartitionId> {
        let invalid_id = || BadPartitionId(text.chars().take(60).collect());
        let (date, digest) = text.split_once('-').ok_or_else(invalid_id)?;
        if digest.len() != 32 || !digest.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(invalid_id());
        }
        Ok(PartitionId {
            date: date.parse().map_err(|_| invalid_id())?,
            digest: u128::from_str_radix(digest, 16).map_err(|_| invalid_id())?,
        })
    }
}

impl Serialize for PartitionId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for PartitionId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<PartitionId, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}
