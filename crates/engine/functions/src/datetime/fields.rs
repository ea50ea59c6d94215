//! The kernels that build a time or an interval from calendar fields. Like those of `kernels`, they take arguments of
//! one length and of the types in [`super::signatures`].

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, IntervalMonthDayNanoArray};
use arrow::datatypes::{DataType, Float64Type, IntervalMonthDayNano};
use chrono::{Datelike, NaiveDate};
use datafusion::common::Result;

use super::calendar::{CalendarInterval, DAY, HOUR, MINUTE, SECOND, check_range, midnight, to_datetime};
use super::kernels::{negated, read_micros, read_time_zones, to_array, try_zip_with};
use super::time_zone_rules::{TimeZoneRules, parse_offset};
use crate::{sql_err, sql_error};

/// `age(first, second)` of two wall-clock times.
pub fn age(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let ages = try_zip_with(read_micros(&args[0])?, read_micros(&args[1])?, |first, second| {
        let age = if first < second { negated(difference(second, first)?) } else { difference(first, second)? };
        Ok(IntervalMonthDayNano::new(age.months, age.days, age.micros * 1000))
    })?;
    Ok(Arc::new(IntervalMonthDayNanoArray::from(ages)))
}

/// Subtracts field by field. As in PostgreSQL, a borrowed month is as long as the month of `earlier`.
fn difference(later: i64, earlier: i64) -> Result<CalendarInterval> {
    let last = to_datetime(later)?.date();
    let first = to_datetime(earlier)?.date();
    let mut months = (last.year() - first.year()) * 12 + last.month() as i32 - first.month() as i32;
    let mut days = last.day() as i32 - first.day() as i32;
    let mut micros = later.rem_euclid(DAY) - earlier.rem_euclid(DAY);
    if micros < 0 {
        micros += DAY;
        days -= 1;
    }
    if days < 0 {
        days += (29..=31).rev().find(|day| first.with_day(*day).is_some()).unwrap_or(28) as i32;
        months -= 1;
    }
    Ok(CalendarInterval { months, days, micros })
}

/// `make_interval(years, months, weeks, days, hours, minutes, seconds)`.
pub fn make_interval(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let intervals = read_fields::<7>(args).into_iter().map(|fields| fields.map(interval).transpose());
    Ok(Arc::new(IntervalMonthDayNanoArray::from(intervals.collect::<Result<Vec<_>>>()?)))
}

fn interval([years, months, weeks, days, hours, minutes, seconds]: [f64; 7]) -> Result<IntervalMonthDayNano> {
    let months = i32::try_from(whole(years)? * 12 + whole(months)?);
    let days = i32::try_from(whole(weeks)? * 7 + whole(days)?);
    let micros = (whole(hours)? * HOUR + whole(minutes)? * MINUTE).checked_add(to_micros(seconds));
    match (months, days, micros.and_then(|micros| micros.checked_mul(1000))) {
        (Ok(months), Ok(days), Some(nanos)) if seconds.is_finite() => {
            Ok(IntervalMonthDayNano::new(months, days, nanos))
        }
        _ => sql_err!(DatetimeFieldOverflow, "interval out of range; its time part is limited to 292 years"),
    }
}

/// `make_timestamp` and `make_timestamptz(year, month, day, hour, minute, second [, time_zone])`.
pub fn make_timestamp(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let mut time_zones = read_time_zones(args, 6)?;
    if let Some(names) = args.get(6) {
        for (time_zone, name) in time_zones.iter_mut().zip(names.as_string::<i32>().iter()) {
            // Unlike in AT TIME ZONE, `+02` is ahead of UTC here.
            let Some(name) = name else { continue };
            let Some(offset) = parse_offset(name) else { continue };
            if !name.starts_with(['+', '-']) || offset.abs() >= 16 * HOUR {
                return sql_err!(
                    InvalidParameterValue,
                    "invalid time zone offset {name:?}; use -15:59 to +15:59, with a sign"
                );
            }
            *time_zone = Some(TimeZoneRules::Fixed(offset));
        }
    }
    let times = try_zip_with(read_fields::<6>(args), time_zones, |fields, time_zone| {
        Ok(time_zone.to_instant(wall_clock_time(fields)?))
    })?;
    to_array(times, result)
}

fn wall_clock_time([year, month, day, hour, minute, second]: [f64; 6]) -> Result<i64> {
    // A negative month or day becomes too large.
    let date = NaiveDate::from_ymd_opt(whole(year)? as i32, whole(month)? as u32, whole(day)? as u32);
    let date = date.filter(|date| date.year() > 0);
    let date =
        date.ok_or_else(|| sql_error!(DatetimeFieldOverflow, "date field value out of range: {year}-{month}-{day}"))?;
    let time = (whole(hour)? * HOUR + whole(minute)? * MINUTE).saturating_add(to_micros(second));
    if hour < 0.0 || !(0.0..60.0).contains(&minute) || !(0.0..=60.0).contains(&second) || time > DAY {
        return sql_err!(DatetimeFieldOverflow, "time field value out of range: {hour}:{minute}:{second}");
    }
    check_range(Some(midnight(date) + time))
}

/// Reads the first `N` arguments of each row, unless one is NULL.
fn read_fields<const N: usize>(args: &[ArrayRef]) -> Vec<Option<[f64; N]>> {
    let columns: [&Float64Array; N] = std::array::from_fn(|index| args[index].as_primitive::<Float64Type>());
    let read_row = |row: usize| {
        let is_valid = columns.iter().all(|column| column.is_valid(row));
        is_valid.then(|| columns.map(|column| column.value(row)))
    };
    (0..args[0].len()).map(read_row).collect()
}

/// Converts a field that must be a 32-bit integer. This limit keeps hours and minutes within 64 bits of microseconds.
fn whole(field: f64) -> Result<i64> {
    if f64::from(field as i32) != field {
        return sql_err!(
            InvalidParameterValue,
            "field value {field} is not a 32-bit integer; only seconds can have a fraction"
        );
    }
    Ok(field as i64)
}

fn to_micros(seconds: f64) -> i64 {
    (seconds * SECOND as f64).round_ties_even() as i64
}
