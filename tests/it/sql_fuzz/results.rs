//! Answers that two systems can be compared by, whatever types they gave them.

use std::cmp::Ordering;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, IntervalMonthDayNanoType, IntervalUnit};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

/// How far two floats may be apart, relative to the greater one or to 1. Half a second in an epoch exceeds it.
pub const TOLERANCE: f64 = 1e-10;

#[derive(Debug, Clone, PartialEq)]
pub enum Cell {
    Null,
    Whole(i64),
    Float(f64),
    /// The SQL name of a date or time type, and the value: an instant in UTC, an interval in seconds.
    Time(String, String),
    /// Everything else as it is written.
    Text(String),
}

#[derive(Debug, Clone)]
pub struct Answer {
    pub rows: Vec<Vec<Cell>>,
}

impl Answer {
    pub fn of(batches: &[RecordBatch]) -> Answer {
        let mut rows = Vec::new();
        for batch in batches {
            let columns: Vec<Vec<Cell>> = batch.columns().iter().map(cells).collect();
            rows.extend((0..batch.num_rows()).map(|row| columns.iter().map(|column| column[row].clone()).collect()));
        }
        Answer { rows }
    }

    /// From a list of rows, each a list of values.
    pub fn of_json(rows: &[Value]) -> Answer {
        let cell = |value: &Value| match value {
            Value::Null => Cell::Null,
            Value::Number(number) => match number.as_i64() {
                Some(whole) => Cell::Whole(whole),
                None => Cell::Float(number.as_f64().unwrap_or(f64::NAN)),
            },
            Value::String(text) => Cell::Text(text.clone()),
            Value::Array(time) => {
                let [name, text] = [0, 1].map(|at| time[at].as_str().expect("a type name and a text").to_owned());
                Cell::Time(name, text)
            }
            other => Cell::Text(other.to_string()),
        };
        Answer { rows: rows.iter().map(|row| row.as_array().into_iter().flatten().map(cell).collect()).collect() }
    }

    /// Turns dates and times into texts, and midnight into its date, for a comparison that ignores their types.
    pub fn without_time_types(mut self) -> Answer {
        for cell in self.rows.iter_mut().flatten() {
            if let Cell::Time(_, text) = cell {
                *cell = Cell::Text(text.trim_end_matches("T00:00:00").to_owned());
            }
        }
        self
    }

    /// Describes the first column that has another date or time type in `other`.
    pub fn type_difference(&self, other: &Answer) -> Option<String> {
        let type_of = |answer: &Answer, column: usize| {
            answer.rows.iter().find_map(|row| match row.get(column)? {
                Cell::Null => None,
                Cell::Time(name, _) => Some(name.clone()),
                _ => Some("another type".to_owned()),
            })
        };
        let types = |column| Some((column + 1, type_of(self, column)?, type_of(other, column)?));
        let (column, right, given) = (0..self.rows.first()?.len()).filter_map(types).find(|(_, a, b)| a != b)?;
        Some(format!("column {column}: {given}, not {right}"))
    }

    /// The only cell of an answer that is a number.
    pub fn number(&self) -> f64 {
        let cells: Vec<&Cell> = self.rows.iter().flatten().collect();
        assert_eq!(cells.len(), 1, "not a number: {self:?}");
        cells[0].number().unwrap_or_else(|| panic!("not a number: {self:?}"))
    }

    /// The rows as text, sorted unless their order was asked for; floats with as many digits as can be relied on.
    fn texts(&self, in_order: bool) -> Vec<(String, &[Cell])> {
        let text = |row: &Vec<Cell>| row.iter().map(Cell::text).collect::<Vec<_>>().join("|");
        let mut rows: Vec<(String, &[Cell])> = self.rows.iter().map(|row| (text(row), row.as_slice())).collect();
        if !in_order {
            // Large floats may differ only beyond the digits of the text.
            let numbers = |row: &[Cell]| row.iter().map(Cell::number).collect::<Vec<_>>();
            let by_numbers = |one, other| numbers(one).partial_cmp(&numbers(other)).unwrap_or(Ordering::Equal);
            rows.sort_by(|one, other| one.0.cmp(&other.0).then_with(|| by_numbers(one.1, other.1)));
        }
        rows
    }

    pub fn digest(&self, in_order: bool) -> u64 {
        let rows: Vec<String> = self.texts(in_order).into_iter().map(|(text, _)| text).collect();
        xxh3_64(rows.join("\n").as_bytes())
    }

    /// Where `other` differs from this one, which is right; `None` if nowhere.
    pub fn difference(&self, other: &Answer, in_order: bool) -> Option<String> {
        self.difference_beyond(TOLERANCE, other, in_order)
    }

    /// Does the same with another tolerance for floats.
    pub fn difference_beyond(&self, tolerance: f64, other: &Answer, in_order: bool) -> Option<String> {
        let (right, given) = (self.texts(in_order), other.texts(in_order));
        if right.len() != given.len() {
            let rows = |at| [&given, &right].map(|rows| rows.get(at).map_or("none", |row: &(String, _)| &row.0));
            let [found, expected] = (0..given.len().max(right.len()))
                .map(rows)
                .find(|[found, expected]| found != expected)
                .unwrap_or_default();
            return Some(format!("{} rows, not {}; first {found}, not {expected}", given.len(), right.len()));
        }
        let same = |right: &[Cell], given: &[Cell]| {
            right.len() == given.len() && right.iter().zip(given).all(|(right, given)| right.is_same(given, tolerance))
        };
        let differs = right.iter().zip(&given).position(|(right, given)| !same(right.1, given.1))?;
        Some(format!("row {}: {}, not {}", differs + 1, given[differs].0, right[differs].0))
    }
}

fn cells(column: &ArrayRef) -> Vec<Cell> {
    let convert = |to: &DataType| cast(column, to).expect("a cast that cannot fail");
    let values = match column.data_type() {
        DataType::Dictionary(_, values) => return cells(&convert(values)),
        // Dropping the zone leaves the time in UTC.
        DataType::Timestamp(unit, Some(_)) => convert(&DataType::Timestamp(*unit, None)),
        DataType::Interval(_) | DataType::Duration(_) => convert(&DataType::Interval(IntervalUnit::MonthDayNano)),
        _ => column.clone(),
    };
    let options = FormatOptions::default()
        .with_timestamp_format(Some("%Y-%m-%dT%H:%M:%S%.6f"))
        .with_time_format(Some("%H:%M:%S%.6f"));
    let shown = ArrayFormatter::try_new(&values, &options).expect("a printable type");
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
        None => cell(column.data_type(), shown.value(row).to_string()),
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
            (Ok(whole), _) if !kind.is_floating() => Cell::Whole(whole),
            (_, Ok(float)) if float.is_finite() => Cell::Float(float),
            _ => Cell::Text(text),
        },
        _ => Cell::Text(text),
    }
}

impl Cell {
    fn number(&self) -> Option<f64> {
        match self {
            Cell::Whole(whole) => Some(*whole as f64),
            Cell::Float(float) => Some(*float),
            _ => None,
        }
    }

    fn is_same(&self, other: &Cell, tolerance: f64) -> bool {
        match (self, other) {
            (Cell::Whole(_), Cell::Whole(_)) => self == other,
            _ => match (self.number(), other.number()) {
                (Some(one), Some(other)) => (one - other).abs() <= tolerance * one.abs().max(other.abs()).max(1.0),
                _ => self == other,
            },
        }
    }

    fn text(&self) -> String {
        match self {
            Cell::Null => "~".to_owned(),
            Cell::Time(name, text) if name == "timestamptz" => format!("{text}Z"),
            Cell::Text(text) | Cell::Time(_, text) => text.clone(),
            Cell::Whole(whole) => whole.to_string(),
            Cell::Float(float) if *float == float.trunc() && float.abs() < 1e15 => format!("{}", *float as i64),
            Cell::Float(float) => {
                let digits = format!("{float:.8e}");
                // 108 and 108.00000000000007 are sorted to the same place.
                match digits.parse::<f64>() {
                    Ok(rounded) if rounded == rounded.trunc() && rounded.abs() < 1e15 => (rounded as i64).to_string(),
                    _ => digits,
                }
            }
        }
    }
}
