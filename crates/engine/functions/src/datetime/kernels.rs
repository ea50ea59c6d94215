//! The Arrow kernels of the date and time functions. All arguments have the same length and the types defined in
//! [`super::signatures`].

use std::collections::HashMap;
use std::str::FromStr;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, Float64Array, Int64Array, IntervalMonthDayNanoArray, ListArray, StringArray,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::{
    DataType, Float64Type, Int64Type, IntervalMonthDayNanoType, TimestampMicrosecondType, TimestampNanosecondType,
};
use datafusion::common::{DataFusionError, Result, internal_err};
use overlay_columnar::interval_text::interval_text;

use super::buckets::Buckets;
use super::calendar::{CalendarInterval, DAY, HOUR, SECOND, TimeField, check_range};
use super::signatures::{INTERVAL, in_micros, is_instant};
use super::text::{format_float, format_time_of_day, format_timestamp, parse_interval, parse_timestamp};
use super::time_zone_rules::TimeZoneRules;
use crate::{sql_err, sql_error};

/// The maximum number of values in one series, enough for more than eleven years of hours.
const SERIES_ROWS_MAX: usize = 100_000;
/// The maximum number of values in all series of one batch (8 MB).
const SERIES_BATCH_MAX: usize = 1_000_000;

/// The values of one argument.
type ArgumentValues<T> = Vec<Option<T>>;

/// `timezone(time_zone, time)`.
pub fn timezone(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let convert = if is_instant(result) { TimeZoneRules::to_instant } else { TimeZoneRules::to_local };
    to_array(
        try_zip_with(read_time_zones(args, 0)?, read_micros(&args[1])?, |time_zone, time| {
            Ok(convert(time_zone, time))
        })?,
        result,
    )
}

/// `date_part(field, value [, time_zone])`.
pub fn date_part(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let fields = parse_cached::<TimeField>(&args[0], |error| error)?;
    let data_type = args[1].data_type();
    let parts = match data_type {
        DataType::Timestamp(..) => try_zip_with(
            fields,
            zip_non_null(read_micros(&args[1])?, read_time_zones(args, 2)?),
            |field, (time, time_zone)| {
                if field.needs_offset() && field != TimeField::Epoch && !is_instant(data_type) {
                    return sql_err!(
                        InvalidParameterValue,
                        "UTC offset is not defined for type timestamp without time zone; extract it from a timestamp \
                     with time zone"
                    );
                }
                field.extract_from_time(time, time_zone)
            },
        )?,
        _ => try_zip_with(fields, read_intervals(&args[1])?, TimeField::extract_from_interval)?,
    };
    Ok(Arc::new(Float64Array::from(parts)))
}

/// `date_trunc(unit, time [, time_zone])`.
pub fn date_trunc(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let units = parse_cached::<TimeField>(&args[0], |error| error)?;
    let times = zip_non_null(read_micros(&args[1])?, read_time_zones(args, 2)?);
    to_array(try_zip_with(units, times, |unit, (time, time_zone)| unit.truncate(time, time_zone))?, result)
}

/// `date_diff(unit, first, last [, time_zone])`.
pub fn date_diff(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let units = zip_non_null(parse_cached::<TimeField>(&args[0], |error| error)?, read_time_zones(args, 3)?);
    let times = zip_non_null(read_micros(&args[1])?, read_micros(&args[2])?);
    let counts =
        try_zip_with(units, times, |(unit, time_zone), (first, last)| unit.count_between(first, last, time_zone))?;
    Ok(Arc::new(Int64Array::from(counts)))
}

/// `date_bin(width, time [, origin])`.
pub fn date_bin(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let origins = args.get(2).map_or_else(|| Ok(vec![Some(0); args[0].len()]), read_micros)?;
    let bins = try_zip_with(
        read_intervals(&args[0])?,
        zip_non_null(read_micros(&args[1])?, origins),
        |width, (time, origin)| {
            if width.months != 0 {
                return sql_err!(
                    FeatureNotSupported,
                    "timestamps cannot be binned into intervals containing months or years; use date_trunc or time_bucket"
                );
            }
            width.bucket(time, origin)
        },
    )?;
    to_array(bins, result)
}

/// `time_bucket`, in the forms of [`super::signatures::time_bucket`].
pub fn time_bucket(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    if result.is_integer() {
        let rows = zip_non_null(micros_or_integers(&args[0])?, micros_or_integers(&args[1])?);
        let offsets = args.get(2).map_or_else(|| Ok(vec![Some(0); args[0].len()]), micros_or_integers)?;
        let starts = try_zip_with(rows, offsets, |(width, time), offset| {
            let start = Buckets::of_integers(width).start(check_range(time.checked_sub(offset))?)?;
            check_range(start.checked_add(offset))
        })?;
        return Ok(Arc::new(Int64Array::from(starts)));
    }
    let rows = zip_non_null(read_intervals(&args[0])?, read_micros(&args[1])?);
    if let [leading @ .., origins, offsets] = args
        && args.len() > 3
    {
        let rows = zip_non_null(rows, read_time_zones(leading, 2)?);
        let shifts = read_micros(origins)?.into_iter().zip(read_intervals(offsets)?).map(Some).collect();
        let starts = try_zip_with(
            rows,
            shifts,
            |((width, time), time_zone), (origin, offset): (Option<i64>, Option<CalendarInterval>)| {
                Buckets::of_times(width, time_zone).shifted_start(time, origin, offset.unwrap_or_default())
            },
        )?;
        return to_array(starts, result);
    }
    let buckets = match args.get(2).map(Array::data_type) {
        None | Some(DataType::Utf8) => try_zip_with(rows, read_time_zones(args, 2)?, |(width, time), time_zone| {
            Buckets::of_times(width, time_zone).start(time)
        }),
        Some(DataType::Interval(_)) => try_zip_with(rows, read_intervals(&args[2])?, |(width, time), offset| {
            Buckets::of_times(width, TimeZoneRules::UTC).shifted_start(time, None, offset)
        }),
        Some(_) => try_zip_with(rows, read_micros(&args[2])?, |(width, time), origin| width.bucket(time, origin)),
    };
    to_array(buckets?, result)
}

/// `add_interval(instant, interval, is_subtracted, time_zone)`.
pub fn add_interval(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let signed_intervals = zip_non_null(read_intervals(&args[1])?, args[2].as_boolean().iter().collect());
    let sums = try_zip_with(
        zip_non_null(read_micros(&args[0])?, read_time_zones(args, 3)?),
        signed_intervals,
        |(time, time_zone), (interval, is_subtracted)| {
            if is_subtracted { negated(interval) } else { interval }.add_to(time, time_zone)
        },
    )?;
    to_array(sums, result)
}

pub(super) fn negated(CalendarInterval { months, days, micros }: CalendarInterval) -> CalendarInterval {
    CalendarInterval { months: months.saturating_neg(), days: days.saturating_neg(), micros: -micros }
}

/// `to_timestamp(seconds)`.
pub fn to_timestamp(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let Some(seconds) = args[0].as_primitive_opt::<Float64Type>() else {
        return internal_err!("to_timestamp expected seconds as a floating-point number");
    };
    let micros = |seconds: f64| {
        let fraction = (seconds.fract() * SECOND as f64).round_ties_even() as i64;
        let whole = (seconds as i64).checked_mul(SECOND).filter(|_| seconds.is_finite());
        check_range(whole.map(|whole| whole.saturating_add(fraction)))
    };
    to_array(seconds.iter().map(|seconds| seconds.map(micros).transpose()).collect::<Result<_>>()?, result)
}

/// `in_microseconds(time)`.
pub fn in_microseconds(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    match args[0].as_primitive_opt::<TimestampNanosecondType>() {
        // Arrow's cast would round a time before 1970 up, possibly into the next day.
        Some(nanos) => {
            let micros = nanos.unary::<_, TimestampMicrosecondType>(|nanos| nanos.div_euclid(1000));
            Ok(Arc::new(micros.with_data_type(result.clone())))
        }
        None => checked_cast(&args[0], result),
    }
}

/// `parse_timestamp(string, is_strict [, time_zone])`. Unless `is_strict` is set, an invalid string yields NULL.
pub fn timestamp_from_text(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let strings = zip_non_null(args[0].as_string::<i32>().iter().collect(), args[1].as_boolean().iter().collect());
    let times = try_zip_with(strings, read_time_zones(args, 2)?, |(text, is_strict), time_zone| {
        or_null(parse_timestamp(text, is_instant(result).then_some(time_zone)), is_strict)
    })?;
    to_array(times.into_iter().map(Option::flatten).collect(), result)
}

/// `parse_interval(string, is_strict)`.
pub fn interval_from_text(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let strings = args[0].as_string::<i32>().iter().collect();
    let is_strict = args[1].as_boolean().iter().collect();
    let intervals = try_zip_with(strings, is_strict, |text, is_strict| or_null(parse_interval(text), is_strict))?;
    Ok(Arc::new(intervals.into_iter().map(Option::flatten).collect::<IntervalMonthDayNanoArray>()))
}

fn or_null<T>(parsed: Result<T>, is_strict: bool) -> Result<Option<T>> {
    if is_strict { parsed.map(Some) } else { Ok(parsed.ok()) }
}

/// `to_text(value [, time_zone])`.
pub fn to_text(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let values = &args[0];
    let data_type = args[0].data_type();
    let strings: ArgumentValues<String> = match data_type {
        DataType::Float64 => values.as_primitive::<Float64Type>().iter().map(|value| value.map(format_float)).collect(),
        DataType::Timestamp(..) => try_zip_with(read_micros(values)?, read_time_zones(args, 1)?, |time, time_zone| {
            format_timestamp(time, is_instant(data_type).then_some(time_zone))
        })?,
        DataType::Time32(_) | DataType::Time64(_) => {
            read_micros(values)?.iter().map(|time| time.map(format_time_of_day)).collect()
        }
        _ => {
            let text =
                |interval: CalendarInterval| interval_text(interval.months, interval.days, interval.micros * 1000);
            read_intervals(values)?.iter().map(|interval| interval.map(text)).collect()
        }
    };
    Ok(Arc::new(StringArray::from(strings)))
}

/// `generate_series(first, last [, step [, time_zone]])` as one list per row.
pub fn generate_series(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let bounds = zip_non_null(micros_or_integers(&args[0])?, micros_or_integers(&args[1])?);
    if args[0].data_type().is_integer() {
        let steps = args.get(2).map_or_else(|| Ok(vec![Some(1); args[0].len()]), micros_or_integers)?;
        return build_lists(zip_non_null(bounds, steps), result, |((first, last), step)| {
            series(first, last, step.signum(), |value| Ok(value.checked_add(step)))
        });
    }
    build_lists(
        zip_non_null(bounds, zip_non_null(read_intervals(&args[2])?, read_time_zones(args, 3)?)),
        result,
        |((first, last), (step, time_zone))| {
            // PostgreSQL derives the direction from the length of the step, assuming 30-day months.
            let length =
                (i128::from(step.months) * 30 + i128::from(step.days)) * i128::from(DAY) + i128::from(step.micros);
            series(first, last, length.signum() as i64, |time| step.add_to(time, time_zone).map(Some))
        },
    )
}

/// `hours(from, to)` as one list per row: the full hours of UTC between two instants.
pub fn hours(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    build_lists(zip_non_null(read_micros(&args[0])?, read_micros(&args[1])?), result, |(from, to)| {
        if from > to {
            return sql_err!(InvalidParameterValue, "hours(from, to): start time must not be after end time");
        }
        series(from + (-from).rem_euclid(HOUR), to, 1, |time| Ok(Some(time + HOUR)))
    })
}

fn series(first: i64, last: i64, direction: i64, next: impl Fn(i64) -> Result<Option<i64>>) -> Result<Vec<i64>> {
    if direction == 0 {
        return sql_err!(InvalidParameterValue, "generate_series step size cannot equal zero");
    }
    let mut values = Vec::new();
    let mut value = Some(first);
    while let Some(current) = value.filter(|value| if direction > 0 { *value <= last } else { *value >= last }) {
        if values.len() == SERIES_ROWS_MAX {
            return sql_err!(
                ProgramLimitExceeded,
                "series exceeds the limit of {SERIES_ROWS_MAX} rows; use a larger step or a shorter range"
            );
        }
        values.push(current);
        value = next(current)?;
    }
    Ok(values)
}

fn build_lists<T: Copy>(
    rows: ArgumentValues<T>,
    result: &DataType,
    list: impl Fn(T) -> Result<Vec<i64>>,
) -> Result<ArrayRef> {
    let DataType::List(field) = result else {
        return internal_err!("expected a list type for the series, got {result}");
    };
    let mut values = Vec::new();
    let mut lengths = Vec::new();
    for row in &rows {
        let list = row.map(&list).transpose()?.unwrap_or_default();
        lengths.push(list.len());
        values.extend(list.into_iter().map(Some));
        if values.len() > SERIES_BATCH_MAX {
            return sql_err!(
                ProgramLimitExceeded,
                "series generated for {} input rows exceed the limit of {SERIES_BATCH_MAX} values in total; join \
                     with a single series instead",
                rows.len()
            );
        }
    }
    let nulls: NullBuffer = rows.iter().map(Option::is_some).collect();
    let offsets = OffsetBuffer::from_lengths(lengths);
    let values = to_array(values, field.data_type())?;
    Ok(Arc::new(ListArray::try_new(Arc::clone(field), offsets, values, Some(nulls))?))
}

/// Applies a function to the rows in which neither value is NULL.
pub(super) fn try_zip_with<A, B, R>(
    left: ArgumentValues<A>,
    right: ArgumentValues<B>,
    function: impl Fn(A, B) -> Result<R>,
) -> Result<ArgumentValues<R>> {
    left.into_iter().zip(right).map(|(a, b)| a.zip(b).map(|(a, b)| function(a, b)).transpose()).collect()
}

fn zip_non_null<A, B>(left: ArgumentValues<A>, right: ArgumentValues<B>) -> ArgumentValues<(A, B)> {
    left.into_iter().zip(right).map(|(a, b)| a.zip(b)).collect()
}

fn checked_cast(values: &dyn Array, to: &DataType) -> Result<ArrayRef> {
    Ok(crate::exact_cast(values, to)?)
}

pub(super) fn micros_or_integers(values: &ArrayRef) -> Result<ArgumentValues<i64>> {
    match values.as_primitive_opt::<Int64Type>() {
        Some(integers) => Ok(integers.iter().collect()),
        None => read_micros(values),
    }
}

pub(super) fn read_micros(times: &ArrayRef) -> Result<ArgumentValues<i64>> {
    let micros = in_microseconds(std::slice::from_ref(times), &in_micros(times.data_type()))?;
    let micros = checked_cast(&micros, &DataType::Int64)?;
    micros.as_primitive::<Int64Type>().iter().map(|time| time.map(|time| check_range(Some(time))).transpose()).collect()
}

pub(super) fn to_array(micros: ArgumentValues<i64>, data_type: &DataType) -> Result<ArrayRef> {
    checked_cast(&checked_cast(&Int64Array::from(micros), &in_micros(data_type))?, data_type)
}

/// Reads intervals, differences of times, or times of day.
pub(super) fn read_intervals(values: &ArrayRef) -> Result<ArgumentValues<CalendarInterval>> {
    if !matches!(values.data_type(), DataType::Interval(_)) {
        return Ok(read_micros(values)?.iter().map(|micros| micros.map(CalendarInterval::from_difference)).collect());
    }
    let values = checked_cast(values, &INTERVAL)?;
    let values = values.as_primitive::<IntervalMonthDayNanoType>().iter();
    Ok(values
        .map(|v| v.map(|v| CalendarInterval { months: v.months, days: v.days, micros: v.nanoseconds / 1000 }))
        .collect())
}

/// Reads an optional argument of time zone names or offsets; UTC if it is absent.
pub(super) fn read_time_zones(args: &[ArrayRef], index: usize) -> Result<ArgumentValues<TimeZoneRules>> {
    let fixed = |offset: CalendarInterval| match offset {
        CalendarInterval { months: 0, days: 0, micros } if micros.abs() < DAY => {
            Ok(TimeZoneRules::Fixed(micros / SECOND * SECOND))
        }
        _ => sql_err!(InvalidParameterValue, "interval time zone must be shorter than one day"),
    };
    match args.get(index) {
        None => Ok(vec![Some(TimeZoneRules::UTC); args[0].len()]),
        Some(names) if names.data_type() == &DataType::Utf8 => {
            parse_cached(names, |error| sql_error!(InvalidParameterValue, "{error}"))
        }
        Some(offsets) => read_intervals(offsets)?.iter().map(|offset| offset.map(fixed).transpose()).collect(),
    }
}

/// Parses each distinct string once.
fn parse_cached<T: FromStr + Copy>(
    names: &ArrayRef,
    to_error: fn(T::Err) -> DataFusionError,
) -> Result<ArgumentValues<T>> {
    let mut cache = HashMap::new();
    let mut last = None;
    let mut parse = |name| {
        let value = match last.filter(|(previous, _)| *previous == name).or_else(|| Some((name, *cache.get(name)?))) {
            Some((_, value)) => value,
            None => *cache.entry(name).or_insert(T::from_str(name).map_err(to_error)?),
        };
        last = Some((name, value));
        Ok(value)
    };
    names.as_string::<i32>().iter().map(|name| name.map(&mut parse).transpose()).collect()
}
