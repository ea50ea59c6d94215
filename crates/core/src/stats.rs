//! Partition statistics, used to prune partitions without reading them.
//!
//! An unknown statistic is `None` and never causes pruning.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Date;

/// The maximum number of distinct parameters that are listed. Above this limit, the statistic is unknown.
pub const PARAMETERS_MAX: usize = 64;

/// The columns of `observations` that have statistics, in manifest order. Each entry is the key used in manifests and
/// messages, and the column's index in the schema.
const COLUMN_KEYS: [(&str, usize); 8] = [
    ("parameters", 3),
    ("latitude", 0),
    ("longitude", 1),
    ("utc", 2),
    ("concentration", 4),
    ("raw_concentration", 6),
    ("aqi", 7),
    ("category", 8),
];

/// The inclusive minimum and maximum of a column's non-null values.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Bounds<T> {
    pub min: T,
    pub max: T,
}

/// The statistics of one column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ColumnStats {
    /// Bounds of integers, or of times as Unix seconds. Must precede `Floats`, which would also deserialize integers.
    Integers(Bounds<i64>),
    /// Bounds of 64-bit floats. JSON stores them with a fraction or an exponent.
    Floats(Bounds<f64>),
    /// The distinct strings, sorted. There are at most [`PARAMETERS_MAX`].
    Texts(Arc<[String]>),
}

/// The row count and column statistics of a partition.
#[derive(Default, Debug, Clone, PartialEq)]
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

    /// Creates statistics of `observations` from their keys in manifests. Unknown keys are ignored.
    pub fn from_keys<K: AsRef<str>>(
        rows: u64,
        entries: impl IntoIterator<Item = (K, Option<ColumnStats>)>,
    ) -> PartitionStats {
        let mut columns = Vec::new();
        for (index, stats) in entries.into_iter().filter_map(|(key, stats)| Some((column_index(key.as_ref())?, stats)))
        {
            columns.resize(columns.len().max(index + 1), None);
            columns[index] = stats;
        }
        PartitionStats::new(rows, columns)
    }

    /// Creates statistics that consist of only a row count.
    pub fn from_row_count(rows: u64) -> PartitionStats {
        PartitionStats::new(rows, Vec::new())
    }

    /// Creates statistics for one day of `observations`, in which only the time bounds are known.
    pub fn for_date(date: Date) -> PartitionStats {
        let utc = Bounds { min: date.unix_seconds(), max: date.next().unix_seconds() - 1 };
        PartitionStats::from_keys(1, [("utc", Some(ColumnStats::Integers(utc)))])
    }

    /// Returns the statistics of the column at `index` in the schema.
    pub fn column(&self, index: usize) -> Option<&ColumnStats> {
        self.columns.get(index)?.as_ref()
    }

    /// Returns the statistics that manifests store under `key`.
    pub fn get(&self, key: &str) -> Option<&ColumnStats> {
        self.column(column_index(key)?)
    }

    /// Returns the distinct values of the `parameter` column, if known.
    pub fn parameters(&self) -> Option<&Arc<[String]>> {
        match self.get("parameters") {
            Some(ColumnStats::Texts(names)) => Some(names),
            _ => None,
        }
    }
}

fn column_index(key: &str) -> Option<usize> {
    COLUMN_KEYS.iter().find(|(name, _)| *name == key).map(|(_, index)| *index)
}

/// Converts stored statistics to the type of their column, because JSON tools may rewrite `5.0` as `5`. Returns `None`
/// for any other mismatch: bounds of the wrong type would prune partitions that have matching rows.
fn with_column_type(key: &str, stats: ColumnStats) -> Option<ColumnStats> {
    match (key, stats) {
        ("parameters", stats) => matches!(stats, ColumnStats::Texts(_)).then_some(stats),
        ("utc" | "aqi" | "category", stats) => matches!(stats, ColumnStats::Integers(_)).then_some(stats),
        (_, ColumnStats::Integers(Bounds { min, max })) => {
            Some(ColumnStats::Floats(Bounds { min: min as f64, max: max as f64 }))
        }
        (_, stats) => matches!(stats, ColumnStats::Floats(_)).then_some(stats),
    }
}

impl Serialize for PartitionStats {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(1 + COLUMN_KEYS.len()))?;
        map.serialize_entry("rows", &self.rows)?;
        COLUMN_KEYS.iter().try_for_each(|(key, index)| map.serialize_entry(key, &self.column(*index)))?;
        map.end()
    }
}

impl<'de> Deserialize<'de> for PartitionStats {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<PartitionStats, D::Error> {
        #[derive(Deserialize)]
        struct SerializedStats {
            rows: u64,
            #[serde(flatten)]
            columns: BTreeMap<String, Option<ColumnStats>>,
        }
        let stored = SerializedStats::deserialize(deserializer)?;
        let columns = stored.columns.into_iter().map(|(key, stats)| {
            let stats = stats.and_then(|stats| with_column_type(&key, stats));
            (key, stats)
        });
        Ok(PartitionStats::from_keys(stored.rows, columns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serializes_statistics_by_column_name() {
        let stats = PartitionStats::from_keys(
            7,
            [
                ("parameters", Some(ColumnStats::Texts(["CO", "PM2.5"].map(str::to_owned).into()))),
                ("aqi", Some(ColumnStats::Integers(Bounds { min: 0, max: 500 }))),
                ("latitude", Some(ColumnStats::Floats(Bounds { min: -1.5, max: 50.25 }))),
            ],
        );
        let json = r#"{"rows":7,"parameters":["CO","PM2.5"],"latitude":{"min":-1.5,"max":50.25},"longitude":null,"utc":null,"concentration":null,"raw_concentration":null,"aqi":{"min":0,"max":500},"category":null}"#;
        assert_eq!(serde_json::to_string(&stats).unwrap(), json);
        assert_eq!(serde_json::from_str::<PartitionStats>(json).unwrap(), stats);
        assert_eq!(PartitionStats::from_keys(3, [("aqi", None)]), PartitionStats::from_row_count(3));
    }

    #[test]
    fn stored_bounds_take_the_type_of_their_column() {
        let json = r#"{"rows":1,"concentration":{"min":0,"max":500},"aqi":{"min":0.5,"max":1.5}}"#;
        let stats: PartitionStats = serde_json::from_str(json).unwrap();
        assert_eq!(stats.get("concentration"), Some(&ColumnStats::Floats(Bounds { min: 0.0, max: 500.0 })));
        assert_eq!(stats.get("aqi"), None);
    }

    #[test]
    fn integral_floats_are_read_back_as_floats() {
        for (min, max) in [(0.0, 500.0), (-0.0, 1e15), (-1e16, 1e18), (f64::MIN, f64::MAX)] {
            let stats = PartitionStats::from_keys(1, [("latitude", Some(ColumnStats::Floats(Bounds { min, max })))]);
            assert_eq!(serde_json::from_str::<PartitionStats>(&serde_json::to_string(&stats).unwrap()).unwrap(), stats);
        }
    }
}
