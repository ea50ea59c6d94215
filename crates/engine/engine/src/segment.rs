//! Describes a scan that returns statistics of segments instead of rows.
//!
//! A *segment* is a range of rows of one zone that have equal tags. The reader states the [`Boundaries`] that no segment
//! may cross, and merges the segments that it wants together. [`crate::summary`] computes and stores them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::plan_err;
use datafusion::error::Result;
use overlay_columnar::float_order::order_key;
use overlay_columnar::ordered;
use overlay_core::TableSchema;
use overlay_core::declaration::STATUS_COLUMN;

/// The seconds of an hour.
pub const HOUR_S: i64 = 3600;

/// A stage that returns one row for each segment of the matching rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentStage {
    pub resolution: Resolution,
    /// The columns of the result, in the order of the set. There is at least one.
    pub statistics: BTreeSet<Statistic>,
    pub boundaries: Boundaries,
}

/// The greatest extent of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resolution {
    /// An hour of UTC.
    Hour,
    /// A zone.
    Zone,
}

/// A measure of the table column with the index `column`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Statistic {
    pub column: usize,
    pub measure: Measure,
}

/// A function of the values that a column has in a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Measure {
    /// The value of the first row, in the column's type.
    First,
    /// Whether some rows differ. NULL differs from a value.
    Varies,
    /// The number of values that are not NULL, as an `Int32`. For the time column, it is the number of rows.
    Count,
    /// The smallest and the largest [`ordered`] key, or NULL if there is no value.
    Min,
    Max,
    /// The three parts of the exact sum, as in a [partial aggregate](crate::aggregation).
    SumHigh,
    SumLow,
    SumInexact,
    /// The [`ordered`] key of the time of the last value, or NULL if there is none.
    LastTime,
    /// The [seconds](overlay_core::second_set) that have a value, whose base is the time of the first row. For a column
    /// other than the time, it is NULL if all rows have a value, or none. It requires [`Resolution::Hour`].
    Seconds,
    /// The mean as a `Float64`, which is never outside the extremes, or NULL if there is no value.
    Mean,
    /// Whether `Min` differs from `Max`.
    HasSpread,
}

/// The places at which a reader needs segments to end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Boundaries {
    /// The columns that must be equal in all rows of a segment.
    pub constants: BTreeSet<usize>,
    /// The boundaries in numeric columns.
    pub values: BTreeMap<usize, ValueBoundaries>,
    /// A row that is not NULL in this column is a segment by itself.
    pub single_rows: Option<usize>,
    /// The boundaries of all series.
    pub common: SeriesBoundaries,
    /// A tag, and further boundaries of the series in which it has these values, cast to strings.
    pub tag: Option<usize>,
    pub by_tag: BTreeMap<String, SeriesBoundaries>,
    /// Whether later scans will have the same boundaries, apart from the instants. A summary may then adopt them.
    pub are_recurring: bool,
}

/// The boundaries in one numeric column.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ValueBoundaries {
    /// The [`order_key`]s of floats. The values of a segment are all below such a float, or none is.
    pub thresholds: BTreeSet<i64>,
    /// Whether a segment with a value must have no NULL.
    pub separates_nulls: bool,
}

/// The boundaries of some series.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SeriesBoundaries {
    /// The Unix seconds at which a new segment starts.
    pub instants: BTreeSet<i64>,
    /// The seconds past every hour of UTC at which a new segment starts, below 3,600.
    pub phases: BTreeSet<u16>,
    /// Whether the columns of [`Boundaries::values`] must be constant.
    pub has_constant_values: bool,
}

/// Supplies boundaries that depend on other scans of the statement.
pub trait BoundarySource: fmt::Debug + Send + Sync {
    /// Returns the boundaries. It is called when the scan starts.
    fn boundaries(&self) -> Result<Boundaries>;
}

impl SegmentStage {
    /// Returns the columns of the result.
    ///
    /// # Errors
    /// Fails if the stage does not suit `table`. Requests from other nodes are not trusted.
    pub fn schema(&self, table: &TableSchema) -> Result<SchemaRef> {
        let Boundaries { constants, values, single_rows, tag, .. } = &self.boundaries;
        let is_valid = table.time_column().is_some()
            && !table.is_time_a_date()
            && !self.statistics.is_empty()
            && constants.iter().chain(single_rows).chain(tag).all(|column| *column < table.columns.len())
            && tag.is_none_or(|column| is_series_column(table, column))
            && values.keys().all(|column| Measure::Mean.of(*column).data_type(table).is_some());
        if !is_valid {
            return plan_err!("invalid segment stage: it does not suit the columns of the table");
        }
        let mut fields = Vec::new();
        for statistic in &self.statistics {
            let is_too_coarse = statistic.measure == Measure::Seconds && self.resolution != Resolution::Hour;
            match statistic.data_type(table) {
                Some(data_type) if !is_too_coarse => fields.push(Field::new(statistic.name(table), data_type, true)),
                _ => return plan_err!("invalid segment stage: {statistic} is not supported"),
            }
        }
        Ok(Arc::new(Schema::new(fields)))
    }
}

impl Measure {
    /// Returns this measure of the column with the index `column`.
    pub fn of(self, column: usize) -> Statistic {
        Statistic { column, measure: self }
    }
}

impl Statistic {
    /// Returns the type of the statistic, or `None` if the column does not exist or has no such measure.
    pub fn data_type(self, table: &TableSchema) -> Option<DataType> {
        let of_column = &table.columns.get(self.column)?.data_type;
        let has_keys = ordered::always_has_keys(of_column);
        // The keys of these integers are not their values.
        let is_number = has_keys && of_column.is_numeric() && *of_column != DataType::UInt64;
        match self.measure {
            Measure::First => Some(of_column.clone()),
            Measure::Varies => Some(DataType::Boolean),
            Measure::Count => Some(DataType::Int32),
            Measure::LastTime => Some(DataType::Int64),
            Measure::Seconds => Some(DataType::Binary),
            Measure::Min | Measure::Max => has_keys.then_some(DataType::Int64),
            Measure::HasSpread => has_keys.then_some(DataType::Boolean),
            Measure::SumHigh | Measure::SumLow => is_number.then_some(DataType::Int64),
            Measure::SumInexact | Measure::Mean => is_number.then_some(DataType::Float64),
        }
    }

    /// Returns the name in a result. A first value has that of its column, so expressions over rows apply to segments.
    pub fn name(self, table: &TableSchema) -> String {
        if self.measure == Measure::First { table.columns[self.column].name.clone() } else { self.to_string() }
    }
}

impl fmt::Display for Statistic {
    /// Writes the name that the statistic has in a file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}@{}", self.measure, self.column)
    }
}

impl ValueBoundaries {
    /// Separates the values from `low` to `high`, including both, from the others.
    pub fn separate(&mut self, low: f64, high: f64) {
        self.thresholds.extend([order_key(low), order_key(high.next_up())]);
    }
}

/// Returns whether a column is constant in every segment.
pub fn is_series_column(table: &TableSchema, column: usize) -> bool {
    table.is_tag(column) || table.series_key.contains(&column)
}

/// Returns whether a column is declared as the name, the position or the status of a site. These seldom change, even if
/// sensors send them as fields.
pub(crate) fn describes_site(table: &TableSchema, column: usize) -> bool {
    let Some(declaration) = table.declaration.as_deref() else { return false };
    let name = table.columns[column].name.as_str();
    let declared = [&declaration.site_name, &declaration.latitude, &declaration.longitude, &declaration.site_status];
    name == STATUS_COLUMN || declared.iter().any(|declared| declared.as_deref() == Some(name))
}
