//! Partition statistics, used to prune partitions without reading them.
//!
//! An unknown statistic is `None` and never causes pruning.

use std::sync::Arc;

use arrow_schema::{DataType, TimeUnit};
use serde::{Deserialize, Serialize};

use crate::{Date, TableSchema, observations};

/// The maximum number of distinct strings that are listed. Above this limit, the statistic is unknown.
pub const STRINGS_MAX: usize = 64;

/// The inclusive minimum and maximum of a column's non-null values.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Bounds<T> {
    pub min: T,
    pub max: T,
}

impl Bounds<i64> {
    /// Returns the smallest bounds that include both.
    pub fn hull(self, other: Bounds<i64>) -> Bounds<i64> {
        Bounds { min: self.min.min(other.min), max: self.max.max(other.max) }
    }
}

/// The statistics of one column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ColumnStats {
    /// The bounds of an ordered type other than a float, as the keys that `overlay_columnar::ordered` defines. The key
    /// equals the stored number for signed integers, dates and timestamps.
    Integers(Bounds<i64>),
    /// The bounds of floats, which are all finite.
    Floats(Bounds<f64>),
    /// The distinct non-null strings, sorted. There are at most [`STRINGS_MAX`].
    Texts(Arc<[String]>),
}

/// The row count and column statistics of a partition.
#[derive(Default, Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PartitionStats {
    pub rows: u64,
    /// Column statistics by schema index; empty if none are known. Shared because every query clones the statistics of
    /// every partition.
    columns: Arc<[Option<ColumnStats>]>,
}

impl PartitionStats {
    /// Creates statistics from a row count and per-column statistics in schema order.
    pub fn new(rows: u64, mut columns: Vec<Option<ColumnStats>>) -> PartitionStats {
        // Trailing unknown columns are dropped so that they do not affect equality.
        columns.truncate(columns.iter().rposition(Option::is_some).map_or(0, |last| last + 1));
        PartitionStats { rows, columns: columns.into() }
    }

    /// Creates statistics from the known columns and their indices in the schema.
    pub fn from_columns(rows: u64, known: impl IntoIterator<Item = (usize, ColumnStats)>) -> PartitionStats {
        let mut columns = Vec::new();
        for (index, stats) in known {
            columns.resize(columns.len().max(index + 1), None);
            columns[index] = Some(stats);
        }
        PartitionStats::new(rows, columns)
    }

    /// Creates statistics that consist of only a row count.
    pub fn from_row_count(rows: u64) -> PartitionStats {
        PartitionStats::new(rows, Vec::new())
    }

    /// Creates statistics for one day of [`observations`], in which only the time bounds are known.
    pub fn for_date(date: Date) -> PartitionStats {
        let bounds = Bounds { min: date.unix_seconds(), max: date.next().unix_seconds() - 1 };
        PartitionStats::from_columns(1, [(observations::TIME_COLUMN, ColumnStats::Integers(bounds))])
    }

    /// Returns the statistics of the column at `index` in the schema.
    pub fn column(&self, index: usize) -> Option<&ColumnStats> {
        self.columns.get(index)?.as_ref()
    }

    /// Returns the known columns with their indices in the schema.
    pub fn columns(&self) -> impl Iterator<Item = (usize, &ColumnStats)> {
        self.columns.iter().enumerate().filter_map(|(index, stats)| Some((index, stats.as_ref()?)))
    }

    /// Returns the distinct strings of a column, if they are listed.
    pub fn strings(&self, index: usize) -> Option<&Arc<[String]>> {
        match self.column(index)? {
            ColumnStats::Texts(strings) => Some(strings),
            ColumnStats::Integers(_) | ColumnStats::Floats(_) => None,
        }
    }

    /// Returns the first and last time in Unix seconds, rounded down, or `None` without rows or a time column.
    pub fn time_bounds(&self, schema: &TableSchema) -> Option<Bounds<i64>> {
        let column = schema.time_column()?;
        let ColumnStats::Integers(bounds) = self.column(column)? else { return None };
        let seconds = |time| unix_seconds(time, &schema.columns[column].data_type);
        Some(Bounds { min: seconds(bounds.min), max: seconds(bounds.max) })
    }

    /// Returns `false` if the statistics prove that no two rows of the partitions agree in all of `columns`.
    pub fn may_overlap(&self, other: &PartitionStats, schema: &TableSchema, columns: &[usize]) -> bool {
        // Two nulls are equal keys, and the statistics do not cover them.
        let mut non_nullable = columns.iter().filter(|column| !schema.columns[**column].nullable);
        non_nullable.all(|column| match (self.column(*column), other.column(*column)) {
            (Some(ColumnStats::Integers(a)), Some(ColumnStats::Integers(b))) => a.min <= b.max && b.min <= a.max,
            (Some(ColumnStats::Texts(a)), Some(ColumnStats::Texts(b))) => a.iter().any(|text| b.contains(text)),
            _ => true,
        })
    }
}

/// Converts the value of a timestamp or date column to Unix seconds, rounding down.
#[inline]
pub fn unix_seconds(value: i64, data_type: &DataType) -> i64 {
    match data_type {
        DataType::Date32 => value.saturating_mul(86_400),
        DataType::Timestamp(TimeUnit::Millisecond, _) => value.div_euclid(1_000),
        DataType::Timestamp(TimeUnit::Microsecond, _) => value.div_euclid(1_000_000),
        DataType::Timestamp(TimeUnit::Nanosecond, _) => value.div_euclid(1_000_000_000),
        _ => value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integral_floats_are_read_back_as_floats() {
        for (min, max) in [(0.0, 500.0), (-0.0, 1e15), (-1e16, 1e18), (f64::MIN, f64::MAX)] {
            let stats = PartitionStats::from_columns(1, [(1, ColumnStats::Floats(Bounds { min, max }))]);
            assert_eq!(serde_json::from_str::<PartitionStats>(&serde_json::to_string(&stats).unwrap()).unwrap(), stats);
        }
    }
}
