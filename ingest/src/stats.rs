//! What is known of a partition without reading it. Unknown is `None`, and unknown never prunes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::date::Date;
use crate::schema::{COLUMN_COUNT, observations};

/// More distinct parameters than this are not listed.
pub const PARAMETERS_MAX: usize = 64;

/// The least and the greatest value that is not null, both included.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Bounds<T> {
    pub min: T,
    pub max: T,
}

/// What is known of the values of a column.
#[derive(Debug, Clone, PartialEq)]
pub enum ColumnStats {
    /// Of 64-bit floats.
    Floats(Bounds<f64>),
    /// Of smaller whole numbers, and of times as Unix seconds.
    Integers(Bounds<i64>),
    /// The distinct spellings, sorted; at most [`PARAMETERS_MAX`].
    Texts(Arc<[String]>),
}

/// Rows of a partition, and what is known of its columns.
#[derive(Default, Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "ObservationStats", into = "ObservationStats")]
pub struct PartitionStats {
    pub rows: u64,
    /// By their places in the schema; none at all if nothing is known. Shared, because every query takes the statistics
    /// of every partition along.
    columns: Arc<[Option<ColumnStats>]>,
}

impl PartitionStats {
    /// With what is known of each column, in the order of the schema.
    pub fn new(rows: u64, columns: Vec<Option<ColumnStats>>) -> PartitionStats {
        let is_known = columns.iter().any(Option::is_some);
        PartitionStats { rows, columns: if is_known { columns.into() } else { Arc::default() } }
    }

    /// Of rows that were counted and not looked at.
    pub fn of_rows(rows: u64) -> PartitionStats {
        PartitionStats::new(rows, Vec::new())
    }

    /// Of a day of observations of which nothing is known but its times.
    pub fn of_day(date: Date) -> PartitionStats {
        let utc = Bounds { min: date.unix_seconds(), max: date.next().unix_seconds() - 1 };
        ObservationStats { rows: 1, utc: Some(utc), ..ObservationStats::default() }.into()
    }

    /// What is known of the column at this place of the schema.
    pub fn column(&self, place: usize) -> Option<&ColumnStats> {
        self.columns.get(place)?.as_ref()
    }

    /// The spellings of `parameter` that occur.
    pub fn parameters(&self) -> Option<&Arc<[String]>> {
        match self.column(place("parameter")) {
            Some(ColumnStats::Texts(names)) => Some(names),
            _ => None,
        }
    }
}

/// Where a column of `observations` stands.
fn place(name: &str) -> usize {
    observations().index_of(name).expect("a column of observations")
}

/// The same by the names of the columns of `observations`: how it is written in manifests and sent to other nodes.
#[derive(Default, Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ObservationStats {
    pub rows: u64,
    pub parameters: Option<Arc<[String]>>,
    /// Degrees north.
    pub latitude: Option<Bounds<f64>>,
    /// Degrees east.
    pub longitude: Option<Bounds<f64>>,
    /// Unix seconds.
    pub utc: Option<Bounds<i64>>,
    pub concentration: Option<Bounds<f64>>,
    pub raw_concentration: Option<Bounds<f64>>,
    pub aqi: Option<Bounds<i64>>,
    pub category: Option<Bounds<i64>>,
}

impl From<ObservationStats> for PartitionStats {
    fn from(named: ObservationStats) -> PartitionStats {
        let mut columns = vec![None; COLUMN_COUNT];
        let floats = |bounds: Option<Bounds<f64>>| bounds.map(ColumnStats::Floats);
        let integers = |bounds: Option<Bounds<i64>>| bounds.map(ColumnStats::Integers);
        for (name, known) in [
            ("parameter", named.parameters.map(ColumnStats::Texts)),
            ("latitude", floats(named.latitude)),
            ("longitude", floats(named.longitude)),
            ("utc", integers(named.utc)),
            ("concentration", floats(named.concentration)),
            ("raw_concentration", floats(named.raw_concentration)),
            ("aqi", integers(named.aqi)),
            ("category", integers(named.category)),
        ] {
            columns[place(name)] = known;
        }
        PartitionStats::new(named.rows, columns)
    }
}

impl From<PartitionStats> for ObservationStats {
    fn from(stats: PartitionStats) -> ObservationStats {
        let floats = |name| match stats.column(place(name)) {
            Some(ColumnStats::Floats(bounds)) => Some(*bounds),
            _ => None,
        };
        let integers = |name| match stats.column(place(name)) {
            Some(ColumnStats::Integers(bounds)) => Some(*bounds),
            _ => None,
        };
        ObservationStats {
            rows: stats.rows,
            parameters: stats.parameters().cloned(),
            latitude: floats("latitude"),
            longitude: floats("longitude"),
            utc: integers("utc"),
            concentration: floats("concentration"),
            raw_concentration: floats("raw_concentration"),
            aqi: integers("aqi"),
            category: integers("category"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_are_written_by_the_names_of_columns() {
        let stats: PartitionStats = ObservationStats {
            rows: 7,
            parameters: Some(["CO", "PM2.5"].map(str::to_owned).into_iter().collect()),
            aqi: Some(Bounds { min: 0, max: 500 }),
            latitude: Some(Bounds { min: -1.5, max: 50.25 }),
            ..ObservationStats::default()
        }
        .into();
        let text = r#"{"rows":7,"parameters":["CO","PM2.5"],"latitude":{"min":-1.5,"max":50.25},"longitude":null,"utc":null,"concentration":null,"raw_concentration":null,"aqi":{"min":0,"max":500},"category":null}"#;
        assert_eq!(serde_json::to_string(&stats).unwrap(), text);
        assert_eq!(serde_json::from_str::<PartitionStats>(text).unwrap(), stats);
        let unknown: PartitionStats = ObservationStats { rows: 3, ..ObservationStats::default() }.into();
        assert_eq!(unknown, PartitionStats::of_rows(3));
    }
}
