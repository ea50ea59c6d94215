//! Formats individual values for tables and CSV, and temporal values for JSON.
//!
//! Timestamps follow RFC 3339 as in Arrow: with the offset of their time zone, with `Z` for UTC, and with neither if
//! they have no time zone. Intervals and durations are formatted as in PostgreSQL. A value that cannot be formatted,
//! such as an out-of-range timestamp, is an error and is never replaced by placeholder text.

use std::fmt::Write;

use arrow::array::{Array, AsArray, Int64Array, IntervalMonthDayNanoArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, IntervalMonthDayNano, IntervalUnit, TimeUnit};
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, ArrayFormatterFactory, DisplayIndex, FormatOptions, FormatResult};

use crate::interval_text::interval_text;

const NANOS_PER_DAY: i64 = 86_400_000_000_000;

/// A timestamp format that includes the seconds of the UTC offset, which offsets had before standard time zones.
/// Arrow's default rounds them away and thus denotes a different instant.
const EXACT_OFFSET_FORMAT: &str = "%Y-%m-%dT%H:%M:%S%.f%::z";

/// Returns a formatter for a column. Nulls are formatted as empty strings.
pub fn formatter(column: &dyn Array) -> Result<ArrayFormatter<'_>, ArrowError> {
    let options = FormatOptions::default().with_display_error(false).with_formatter_factory(Some(&NestedFormat));
    formatter_with_options(column, &options)
}

fn formatter_with_options<'a>(
    values: &'a dyn Array,
    options: &FormatOptions<'a>,
) -> Result<ArrayFormatter<'a>, ArrowError> {
    let format: Box<dyn DisplayIndex + 'a> = match values.data_type() {
        DataType::Interval(_) | DataType::Duration(_) => {
            Box::new(IntervalFormat { values: as_intervals(values)?, null: options.null() })
        }
        data_type if has_named_time_zone(data_type) => Box::new(ExactOffsetFormat(ArrayFormatter::try_new(
            values,
            &options.clone().with_timestamp_tz_format(Some(EXACT_OFFSET_FORMAT)),
        )?)),
        _ => return ArrayFormatter::try_new(values, options),
    };
    Ok(ArrayFormatter::new(format, options.safe()))
}

/// Converts intervals of any unit, or durations, to months, days and nanoseconds. Whole days of a duration become days,
/// as in PostgreSQL's difference of two timestamps.
///
/// # Errors
/// Fails for values of another type, and for a duration of more than `i32::MAX` days.
pub fn as_intervals(values: &dyn Array) -> Result<IntervalMonthDayNanoArray, ArrowError> {
    let DataType::Duration(unit) = values.data_type() else {
        return Ok(cast(values, &DataType::Interval(IntervalUnit::MonthDayNano))?.as_primitive().clone());
    };
    let unit_nanos = unit_nanos(*unit);
    let counts = cast(values, &DataType::Int64)?;
    let units_per_day: i64 = NANOS_PER_DAY / unit_nanos;
    let counts: &Int64Array = counts.as_primitive();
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

/// Returns whether the type is a timestamp in a named time zone other than UTC. Historical offsets of such time zones
/// may include seconds.
pub fn has_named_time_zone(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(_, Some(name)) if &**name != "UTC" && !name.starts_with(['+', '-']))
}

/// Formats timestamps with exact UTC offsets, omitting the offset's seconds if they are zero.
struct ExactOffsetFormat<'a>(ArrayFormatter<'a>);

impl DisplayIndex for ExactOffsetFormat<'_> {
    fn write(&self, row: usize, out: &mut dyn Write) -> FormatResult {
        let exact = self.0.value(row).try_to_string()?;
        match (exact.strip_suffix("+00:00:00"), exact.strip_suffix(":00")) {
            (Some(utc), _) => write!(out, "{utc}Z")?,
            (None, Some(without_seconds)) => out.write_str(without_seconds)?,
            // The offset has seconds, or the value is null.
            (None, None) => out.write_str(&exact)?,
        }
        Ok(())
    }
}

/// Formats values inside lists and structs, where nulls must be visible and strings must be quoted.
#[derive(Debug)]
struct NestedFormat;

impl ArrayFormatterFactory for NestedFormat {
    fn create_array_formatter<'a>(
        &self,
        values: &'a dyn Array,
        options: &FormatOptions<'a>,
        _: Option<&'a Field>,
    ) -> Result<Option<ArrayFormatter<'a>>, ArrowError> {
        formatter_with_options(values, &options.clone().with_null("null").with_quoted_strings(true)).map(Some)
    }
}
