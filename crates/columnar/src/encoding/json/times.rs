//! Temporal values that Arrow's JSON writer and reader do not carry back and forth exactly.
//!
//! - Intervals and durations: the reader rejects what the writer produces. They are sent as PostgreSQL prints them.
//! - Instants from before a zone adopted standard time: the writer rounds the seconds of the offset away, and the reader
//!   accepts none. They are sent in UTC.

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, IntervalMonthDayNanoArray, StringArray};
use arrow::compute::cast;
use arrow::compute::kernels::cast_utils::parse_interval_month_day_nano;
use arrow::datatypes::{DataType, Int64Type, IntervalMonthDayNano};
use arrow::error::ArrowError;

use crate::text::values::{formatter, has_odd_offsets, unit_nanos};

/// 1973-01-01 in Unix time. The last offset with seconds, that of Liberia, ended in 1972.
const WHOLE_MINUTE_OFFSETS_FROM_S: i64 = 94_694_400;

/// Returns whether values of this type are sent as strings that [`parse_intervals`] reads.
pub(super) fn is_interval(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Interval(_) | DataType::Duration(_))
}

/// Returns the strings that replace Arrow's: null for a row that needs none, and `None` if no row needs one.
pub(super) fn replacements(values: &ArrayRef) -> Result<Option<StringArray>, ArrowError> {
    match values.data_type() {
        interval if is_interval(interval) => strings(values, |_| true).map(Some),
        zoned @ DataType::Timestamp(unit, _) if has_odd_offsets(zoned) => {
            let (counts, units_per_second) = (cast(values, &DataType::Int64)?, 1_000_000_000 / unit_nanos(*unit));
            let counts = counts.as_primitive::<Int64Type>();
            let is_early = |row| counts.value(row) < WHOLE_MINUTE_OFFSETS_FROM_S * units_per_second;
            if !(0..counts.len()).any(is_early) {
                return Ok(None);
            }
            strings(&cast(values, &DataType::Timestamp(*unit, Some("UTC".into())))?, is_early).map(Some)
        }
        _ => Ok(None),
    }
}

fn strings(values: &ArrayRef, is_wanted: impl Fn(usize) -> bool) -> Result<StringArray, ArrowError> {
    let format = formatter(values)?;
    let string = |row| (values.is_valid(row) && is_wanted(row)).then(|| format.value(row).try_to_string()).transpose();
    (0..values.len()).map(string).collect()
}

/// Parses strings in PostgreSQL's format as intervals or durations of the given type.
pub(super) fn parse_intervals(strings: &ArrayRef, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    let intervals = strings.as_string::<i32>().iter().map(|text| text.map(parse_interval).transpose());
    let intervals: IntervalMonthDayNanoArray = intervals.collect::<Result<_, _>>()?;
    let DataType::Duration(unit) = data_type else { return cast(&intervals, data_type) };
    let counts: Int64Array = intervals.try_unary(|interval| {
        let nanos = i128::from(interval.days) * 86_400_000_000_000 + i128::from(interval.nanoseconds);
        i64::try_from(nanos / i128::from(unit_nanos(*unit))).map_err(|error| ArrowError::JsonError(error.to_string()))
    })?;
    cast(&counts, data_type)
}

/// Arrow's parser knows the units, but neither `+` nor `HH:MM:SS`.
fn parse_interval(text: &str) -> Result<IntervalMonthDayNano, ArrowError> {
    let with_units = |word: &str| match word.split(':').collect::<Vec<_>>()[..] {
        [hours, minutes, seconds] => {
            let sign = if hours.starts_with('-') { "-" } else { "" };
            format!("{hours} hours {sign}{minutes} minutes {sign}{seconds} seconds")
        }
        _ => word.to_owned(),
    };
    parse_interval_month_day_nano(&text.replace('+', "").split(' ').map(with_units).collect::<Vec<_>>().join(" "))
}
