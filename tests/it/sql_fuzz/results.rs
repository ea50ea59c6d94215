//! A representation of results in which two systems can be compared, whatever types they chose.

use std::cmp::Ordering;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, IntervalMonthDayNanoType, IntervalUnit};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

/// The allowed difference between floats, relative to the larger of their magnitudes and 1. It is small enough to
/// detect an error of half a second in a Unix timestamp.
pub const TOLERANCE: f64 = 1e-10;

#[derive(Debug, Clone, PartialEq)]
pub enum Cell {
    Null,
    Integer(i64),
    Float(f64),
    /// The SQL name of a date or time type, and the value: an instant in UTC, an interval in seconds.
    Time(String, String),
    /// Any other value, as displayed.
    Text(String),
}

#[derive(Debug, Clone)]
pub struct ComparableResult {
    pub rows: Vec<Vec<Cell>>,
}

impl ComparableResult {
    pub fn from_batches(batches: &[RecordBatch]) -> ComparableResult {
        let mut rows = Vec::new();
        for batch in batches {
            let columns: Vec<Vec<Cell>> = batch.columns().iter().map(cells).collect();
            rows.extend((0..batch.num_rows()).map(|row| columns.iter().map(|column| column[row].clone()).collect()));
        }
        ComparableResult { rows }
    }

    /// Parses a JSON list of rows, each a list of values.
    pub fn from_json(rows: &[Value]) -> ComparableResult {
        let cell = |value: &Value| match value {
            Value::Null => Cell::Null,
            Value::Number(number) => match number.as_i64() {
                Some(integer) => Cell::Integer(integer),
                None => Cell::Float(number.as_f64().unwrap_or(f64::NAN)),
            },
            Value::String(text) => Cell::Text(text.clone()),
            Value::Array(time) => {
                let [name, text] =
                    [0, 1].map(|index| time[index].as_str().expect("a type name and a string").to_owned());
                Cell::Time(name, text)
            }
            other => Cell::Text(other.to_string()),
        };
        ComparableResult {
            rows: rows.iter().map(|row| row.as_array().into_iter().flatten().map(cell).collect()).collect(),
        }
    }

    /// Converts dates and times to strings, and midnight to its date, for a comparison that ignores their types.
    pub fn without_time_types(mut self) -> ComparableResult {
        for cell in self.rows.iter_mut().flatten() {
            if let Cell::Time(_, text) = cell {
                *cell = Cell::Text(text.trim_end_matches("T00:00:00").to_owned());
            }
        }
        self
    }

    /// Describes the first column that has a different date or time type in `other`.
    pub fn type_difference(&self, other: &ComparableResult) -> Option<String> {
        let type_of = |result: &ComparableResult, column: usize| {
            result.rows.iter().find_map(|row| match row.get(column)? {
                Cell::Null => None,
                Cell::Time(name, _) => Some(name.clone()),
                _ => Some("another type".to_owned()),
            })
        };
        let types = |column| Some((column + 1, type_of(self, column)?, type_of(other, column)?));
        let (column, expected, actual) = (0..self.rows.first()?.len()).filter_map(types).find(|(_, a, b)| a != b)?;
        Some(format!("column {column}: {actual}, not {expected}"))
    }

    /// Returns the value of a result that consists of a single number.
    pub fn number(&self) -> f64 {
        let cells: Vec<&Cell> = self.rows.iter().flatten().collect();
        assert_eq!(cells.len(), 1, "not a number: {self:?}");
        cells[0].number().unwrap_or_else(|| panic!("not a number: {self:?}"))
    }

    /// Formats the rows as strings, sorted unless `in_order` is set. Floats keep only their reliable digits.
    fn formatted_rows(&self, in_order: bool) -> Vec<(String, &[Cell])> {
        let text = |row: &Vec<Cell>| row.iter().map(Cell::to_text).collect::<Vec<_>>().join("|");
        let mut rows: Vec<(String, &[Cell])> = self.rows.iter().map(|row| (text(row), row.as_slice())).collect();
        if !in_order {
            // Large floats can have equal strings but different values, so break ties by value.
            let numbers = |row: &[Cell]| row.iter().map(Cell::number).collect::<Vec<_>>();
            let by_numbers = |left, right| numbers(left).partial_cmp(&numbers(right)).unwrap_or(Ordering::Equal);
            rows.sort_by(|left, right| left.0.cmp(&right.0).then_with(|| by_numbers(left.1, right.1)));
        }
        rows
    }

    pub fn digest(&self, in_order: bool) -> u64 {
        let rows: Vec<String> = self.formatted_rows(in_order).into_iter().map(|(text, _)| text).collect();
        xxh3_64(rows.join("\n").as_bytes())
    }

    /// Describes the first difference between this expected result and `other`, if any.
    pub fn difference(&self, other: &ComparableResult, in_order: bool) -> Option<String> {
        self.difference_with_tolerance(TOLERANCE, other, in_order)
    }

    /// Like [`ComparableResult::difference`], but with the given tolerance for floats.
    pub fn difference_with_tolerance(
        &self,
        tolerance: f64,
        other: &ComparableResult,
        in_order: bool,
    ) -> Option<String> {
        let reference = self.formatted_rows(in_order);
        let actual = other.formatted_rows(in_order);
        if reference.len() != actual.len() {
            let rows_at =
                |index| [&actual, &reference].map(|rows| rows.get(index).map_or("none", |row: &(String, _)| &row.0));
            let [found, expected] = (0..actual.len().max(reference.len()))
                .map(rows_at)
                .find(|[found, expected]| found != expected)
                .unwrap_or_default();
            return Some(format!("{} rows, not {}; first {found}, not {expected}", actual.len(), reference.len()));
        }
        let rows_match = |reference: &[Cell], actual: &[Cell]| {
            reference.len() == actual.len()
                && reference.iter().zip(actual).all(|(reference, actual)| reference.approx_eq(actual, tolerance))
        };
        let index = reference.iter().zip(&actual).position(|(reference, actual)| !rows_match(reference.1, actual.1))?;
        Some(format!("row {}: {}, not {}", index + 1, actual[index].0, reference[index].0))
    }
}

fn cells(column: &ArrayRef) -> Vec<Cell> {
    let convert = |to: &DataType| cast(column, to).expect("a cast that cannot fail");
    let values = match column.data_type() {
        DataType::Dictionary(_, values) => return cells(&convert(values)),
        // Dropping the time zone leaves the time in UTC.
        DataType::Timestamp(unit, Some(_)) => convert(&DataType::Timestamp(*unit, None)),
        DataType::Interval(_) | DataType::Duration(_) => convert(&DataType::Interval(IntervalUnit::MonthDayNano)),
        _ => column.clone(),
    };
    let options = FormatOptions::default()
        .with_timestamp_format(Some("%Y-%m-%dT%H:%M:%S%.6f"))
        .with_time_format(Some("%H:%M:%S%.6f"));
    let formatter = ArrayFormatter::try_new(&values, &options).expect("a printable type");
    let nulls = values.logical_nulls();
    let value = |row| match values.as_primitive_opt::<IntervalMonthDayNanoType>() {
        _ if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) => Cell::Null,
        Some(intervals) => {
            // Intervals that PostgreSQL considers equal are the same cell.
            let interval = intervals.value(row);
            let seconds =
                f64::from(interval.months * 30 + interval.days) * 86_400.0 + interval.nanoseconds as f64 / 1e9;
            Cell::Time("interval".to_owned(), format!("{seconds:.6} s"))
        }
        None => cell(column.data_type(), formatter.value(row).to_string()),
    };
    (0..values.len()).map(value).collect()
}

fn cell(data_type: &DataType, text: String) -> Cell {
    let time = |name: &str| Cell::Time(name.to_owned(), text.trim_end_matches(".000000").to_owned());
    match data_type {
        DataType::Timestamp(_, Some(_)) => time("timestamptz"),
        DataType::Timestamp(_, None) => time("timestamp"),
        DataType::Date32 | DataType::Date64 => time("date"),
        DataType::Time32(_) | DataType::Time64(_) => time("time"),
        kind if kind.is_numeric() => match (text.parse(), text.parse::<f64>()) {
            (Ok(integer), _) if !kind.is_floating() => Cell::Integer(integer),
            (_, Ok(float)) if float.is_finite() => Cell::Float(float),
            _ => Cell::Text(text),
        },
        _ => Cell::Text(text),
    }
}

impl Cell {
    fn number(&self) -> Option<f64> {
        match self {
            Cell::Integer(integer) => Some(*integer as f64),
            Cell::Float(float) => Some(*float),
            _ => None,
        }
    }

    fn approx_eq(&self, other: &Cell, tolerance: f64) -> bool {
        match (self, other) {
            (Cell::Integer(_), Cell::Integer(_)) => self == other,
            _ => match (self.number(), other.number()) {
                (Some(left), Some(right)) => (left - right).abs() <= tolerance * left.abs().max(right.abs()).max(1.0),
                _ => self == other,
            },
        }
    }

    fn to_text(&self) -> String {
        match self {
            Cell::Null => "~".to_owned(),
            Cell::Time(name, text) if name == "timestamptz" => format!("{text}Z"),
            Cell::Text(text) | Cell::Time(_, text) => text.clone(),
            Cell::Integer(integer) => integer.to_string(),
            Cell::Float(float) if *float == float.trunc() && float.abs() < 1e15 => format!("{}", *float as i64),
            Cell::Float(float) => {
                let digits = format!("{float:.8e}");
                // 108 and 108.00000000000007 must sort to the same position.
                match digits.parse::<f64>() {
                    Ok(rounded) if rounded == rounded.trunc() && rounded.abs() < 1e15 => (rounded as i64).to_string(),
                    _ => digits,
                }
            }
        }
    }
}
