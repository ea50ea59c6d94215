//! What is known of a partition without reading it. Unknown is `None`, and unknown never prunes.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Date;

/// More distinct parameters than this are not listed.
pub const PARAMETERS_MAX: usize = 64;

/// The columns of `observations` that have statistics, in the order in which manifests store them: the key in manifests
/// and messages, and the index in the schema.
const KEYS: [(&str, usize); 8] = [
    ("parameters", 3),
    ("latitude", 0),
    ("longitude", 1),
    ("utc", 2),
    ("concentration", 4),
    ("raw_concentration", 6),
    ("aqi", 7),
    ("category", 8),
];

/// The least and the greatest value that is not null, both included.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Bounds<T> {
    pub min: T,
    pub max: T,
}

/// What is known of the values of a column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ColumnStats {
    /// Bounds of integers, or of times as Unix seconds. Must precede `Floats`, which would also deserialize integers.
    Integers(Bounds<i64>),
    /// Bounds of 64-bit floats. JSON stores them with a fraction or an exponent.
    Floats(Bounds<f64>),
    /// The distinct spellings, sorted; at most [`PARAMETERS_MAX`].
    Texts(Arc<[String]>),
}

/// Rows of a partition, and what is known of its columns.
#[derive(Default, Debug, Clone, PartialEq)]
pub struct PartitionStats {
    pub rows: u64,
    /// By their places in the schema; none at all if nothing is known. Shared, because every query takes the statistics
    /// of every partition along.
    columns: Arc<[Option<ColumnStats>]>,
}

impl PartitionStats {
    /// With what is known of each column, in the order of the schema.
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
        for (index, stats) in entries.into_iter().filter_map(|(key, stats)| Some((index_of(key.as_ref())?, stats))) {
            columns.resize(columns.len().max(index + 1), None);
            columns[index] = stats;
        }
        PartitionStats::new(rows, columns)
    }

    /// Of rows that were counted and not looked at.
    pub fn of_rows(rows: u64) -> PartitionStats {
        PartitionStats::new(rows, Vec::new())
    }

    /// Of a day of observations of which nothing is known but its times.
    pub fn of_day(date: Date) -> PartitionStats {
        let utc = Bounds { min: date.unix_seconds(), max: date.next().unix_seconds() - 1 };
        PartitionStats::from_keys(1, [("utc", Some(ColumnStats::Integers(utc)))])
    }

    /// What is known of the column at this place of the schema.
    pub fn column(&self, place: usize) -> Option<&ColumnStats> {
        self.columns.get(place)?.as_ref()
    }

    /// Returns the statistics that manifests store under `key`.
    pub fn get(&self, key: &str) -> Option<&ColumnStats> {
        self.column(index_of(key)?)
    }

    /// The spellings of `parameter` that occur.
    pub fn parameters(&self) -> Option<&Arc<[String]>> {
        match self.get("parameters") {
            Some(ColumnStats::Texts(names)) => Some(names),
            _ => None,
        }
    }
}

fn index_of(key: &str) -> Option<usize> {
    KEYS.iter().find(|(name, _)| *name == key).map(|(_, index)| *index)
}

impl Serialize for PartitionStats {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(1 + KEYS.len()))?;
        map.serialize_entry("rows", &self.rows)?;
        KEYS.iter().try_for_each(|(key, index)| map.serialize_entry(key, &self.column(*index)))?;
        map.end()
    }
}

impl<'de> Deserialize<'de> for PartitionStats {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<PartitionStats, D::Error> {
        #[derive(Deserialize)]
        struct Stored {
            rows: u64,
            #[serde(flatten)]
            columns: BTreeMap<String, Option<ColumnStats>>,
        }
        Stored::deserialize(deserializer).map(|stored| PartitionStats::from_keys(stored.rows, stored.columns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_are_written_by_the_names_of_columns() {
        let stats = PartitionStats::from_keys(
            7,
            [
                ("parameters", Some(ColumnStats::Texts(["CO", "PM2.5"].map(str::to_owned).into()))),
                ("aqi", Some(ColumnStats::Integers(Bounds { min: 0, max: 500 }))),
                ("latitude", Some(ColumnStats::Floats(Bounds { min: -1.5, max: 50.25 }))),
            ],
        );
        let text = r#"{"rows":7,"parameters":["CO","PM2.5"],"latitude":{"min":-1.5,"max":50.25},"longitude":null,"utc":null,"concentration":null,"raw_concentration":null,"aqi":{"min":0,"max":500},"category":null}"#;
        assert_eq!(serde_json::to_string(&stats).unwrap(), text);
        assert_eq!(serde_json::from_str::<PartitionStats>(text).unwrap(), stats);
        assert_eq!(PartitionStats::from_keys(3, [("aqi", None)]), PartitionStats::of_rows(3));
    }

    #[test]
    fn integral_floats_are_read_back_as_floats() {
        for (min, max) in [(0.0, 500.0), (-0.0, 1e15), (-1e16, 1e18), (f64::MIN, f64::MAX)] {
            let stats = PartitionStats::from_keys(1, [("latitude", Some(ColumnStats::Floats(Bounds { min, max })))]);
            assert_eq!(serde_json::from_str::<PartitionStats>(&serde_json::to_string(&stats).unwrap()).unwrap(), stats);
        }
    }
}
