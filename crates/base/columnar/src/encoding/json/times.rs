//! Temporal values that do not round-trip through Arrow's JSON writer and reader.
//!
//! - Intervals and durations: the reader rejects the writer's output. They are sent in PostgreSQL's format.
//! - Timestamps from before a time zone adopted standard time: the writer drops the seconds of the UTC offset, and the
//!   reader does not accept offsets with seconds. They are sent in UTC.

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, IntervalMonthDayNanoArray, StringArray};
use arrow::compute::cast;
use arrow::compute::kernels::cast_utils::parse_interval_month_day_nano;
use arrow::datatypes::{DataType, Int64Type, IntervalMonthDayNano};
use arrow::error::ArrowError;

use crate::text::values::{formatter, has_named_time_zone, unit_nanos};

/// 1973-01-01 in Unix time. The last UTC offset with a seconds part, Liberia's, was abolished in 1972.
const WHOLE_MINUTE_OFFSETS_FROM_S: i64 = 94_694_400;

/// Returns whether values of this type are sent as strings that [`parse_intervals`] reads.
pub(super) fn is_interval(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Interval(_) | DataType::Duration(_))
}

/// Returns strings to write instead of Arrow's output. Rows that need no replacement are null; if no row needs one,
/// returns `None`.
pub(super) fn replacements(values: &ArrayRef) -> Result<Option<StringArray>, ArrowError> {
    match values.data_type() {
        interval if is_interval(interval) => format_selected(values, |_| true).map(Some),
        data_type @ DataType::Timestamp(unit, _) if has_named_time_zone(data_type) => {
            let counts = cast(values, &DataType::Int64)?;
            let units_per_second = 1_000_000_000 / unit_nanos(*unit);
            let counts = counts.as_primitive::<Int64Type>();
            let is_before_cutoff = |row| counts.value(row) < WHOLE_MINUTE_OFFSETS_FROM_S * units_per_second;
            if !(0..counts.len()).any(is_before_cutoff) {
                return Ok(None);
            }
            format_selected(&cast(values, &DataType::Timestamp(*unit, Some("UTC".into())))?, is_before_cutoff).map(Some)
        }
        _ => Ok(None),
    }
}

fn format_selected(values: &ArrayRef, is_selected: impl Fn(usize) -> bool) -> Result<StringArray, ArrowError> {
    let format = formatter(values)?;
    let string =
        |row| (values.is_valid(row) && is_selected(row)).then(|| format.value(row).try_to_string()).transpose();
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

/// Parses an interval. Arrow's parser accepts units but neither `+` nor `HH:MM:SS`, so those are rewritten first.
fn parse_interval(text: &str) -> Result<IntervalMonthDayNano, ArrowError> {
    let with_units = |token: &str| match token.split(':').collect::<Vec<_>>()[..] {
        [hours, minutes, seconds] => {
            let sign = if hours.starts_with('-') { "-" } else { "" };
            format!("{hours} hours {sign}{minutes} minutes {sign}{seconds} seconds")
        }
        _ => token.to_owned(),
    };
    parse_interval_month_day_nano(&text.replace('+', "").split(' ').map(with_units).collect::<Vec<_>>().join(" "))
}
