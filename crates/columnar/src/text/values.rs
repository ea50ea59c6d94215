//! What a single value reads as in a table, in CSV and, if it is a time, in JSON.
//!
//! Times follow RFC 3339 as Arrow writes them: in their own zone with its offset, in UTC with `Z`, and without either
//! where they have no zone. What cannot be written, such as a time far beyond the calendar, is an error and never a
//! text in the place of a value. Intervals and durations are written as in PostgreSQL.

use std::fmt::Write;

use arrow::array::{Array, AsArray, Int64Array, IntervalMonthDayNanoArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, IntervalMonthDayNano, IntervalUnit, TimeUnit};
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, ArrayFormatterFactory, DisplayIndex, FormatOptions, FormatResult};

use crate::interval_text::interval_text;

const DAY_NANOS: i64 = 86_400_000_000_000;

/// With the seconds that offsets had before there were time zones: Arrow rounds them away, and names another instant.
const EXACT: &str = "%Y-%m-%dT%H:%M:%S%.f%::z";

/// Writes the values of a column; nulls are empty.
pub fn formatter(column: &dyn Array) -> Result<ArrayFormatter<'_>, ArrowError> {
    let options = FormatOptions::default().with_display_error(false).with_formatter_factory(Some(&NestedFormat));
    with(column, &options)
}

fn with<'a>(values: &'a dyn Array, options: &FormatOptions<'a>) -> Result<ArrayFormatter<'a>, ArrowError> {
    let format: Box<dyn DisplayIndex + 'a> = match values.data_type() {
        DataType::Interval(_) | DataType::Duration(_) => {
            Box::new(IntervalFormat { values: as_intervals(values)?, null: options.null() })
        }
        zoned if has_odd_offsets(zoned) => Box::new(OffsetTimes(ArrayFormatter::try_new(
            values,
            &options.clone().with_timestamp_tz_format(Some(EXACT)),
        )?)),
        _ => return ArrayFormatter::try_new(values, options),
    };
    Ok(ArrayFormatter::new(format, options.safe()))
}

/// Converts intervals of any unit, or durations, to months, days and nanoseconds. Whole days of a duration become days,
/// as in PostgreSQL's difference of two timestamps.
///
/// # Errors
/// For values of another type, and for a duration of more than `i32::MAX` days.
pub fn as_intervals(values: &dyn Array) -> Result<IntervalMonthDayNanoArray, ArrowError> {
    let DataType::Duration(unit) = values.data_type() else {
        return Ok(cast(values, &DataType::Interval(IntervalUnit::MonthDayNano))?.as_primitive().clone());
    };
    let (unit_nanos, counts) = (unit_nanos(*unit), cast(values, &DataType::Int64)?);
    let (units_per_day, counts): (i64, &Int64Array) = (DAY_NANOS / unit_nanos, counts.as_primitive());
    counts.try_unary(|count| match i32::try_from(count / units_per_day) {
        Ok(days) => Ok(IntervalMonthDayNano::new(0, days, count % units_per_day * unit_nanos)),
        Err(_) => Err(ArrowError::CastError(format!("a duration of {count} {unit} is out of range for an interval"))),
    })
}

/// Returns the nanoseconds in one unit.
pub fn unit_nanos(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1_000_000_000,
        TimeUnit::Millisecond => 1_000_000,
        TimeUnit::Microsecond => 1_000,
        TimeUnit::Nanosecond => 1,
    }
}

struct IntervalFormat<'a> {
    values: IntervalMonthDayNanoArray,
    null: &'a str,
}

impl DisplayIndex for IntervalFormat<'_> {
    fn write(&self, row: usize, out: &mut dyn Write) -> FormatResult {
        if self.values.is_null(row) {
            return Ok(out.write_str(self.null)?);
        }
        let IntervalMonthDayNano { months, days, nanoseconds } = self.values.value(row);
        Ok(out.write_str(&interval_text(months, days, nanoseconds))?)
    }
}

/// Whether these are times in a zone that has a name, and so a history.
pub fn has_odd_offsets(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(_, Some(zone)) if &**zone != "UTC" && !zone.starts_with(['+', '-']))
}

/// Times with exact offsets, of which the seconds are left out where there are none.
struct OffsetTimes<'a>(ArrayFormatter<'a>);

impl DisplayIndex for OffsetTimes<'_> {
    fn write(&self, row: usize, out: &mut dyn Write) -> FormatResult {
        let exact = self.0.value(row).try_to_string()?;
        match (exact.strip_suffix("+00:00:00"), exact.strip_suffix(":00")) {
            (Some(utc), _) => write!(out, "{utc}Z")?,
            (None, Some(short)) => out.write_str(short)?,
            // Or a null.
            (None, None) => out.write_str(&exact)?,
        }
        Ok(())
    }
}

/// Within a list or an object a null has to be seen, and where a text ends.
#[derive(Debug)]
struct NestedFormat;

impl ArrayFormatterFactory for NestedFormat {
    fn create_array_formatter<'a>(
        &self,
        values: &'a dyn Array,
        options: &FormatOptions<'a>,
        _: Option<&'a Field>,
    ) -> Result<Option<ArrayFormatter<'a>>, ArrowError> {
        with(values, &options.clone().with_null("null").with_quoted_strings(true)).map(Some)
    }
}
