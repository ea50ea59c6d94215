//! Calendar arithmetic with PostgreSQL's definitions (manual, section 9.9).
//!
//! All times are microseconds since 1970-01-01 00:00. A wall-clock time is handled as an instant in
//! [`TimeZoneRules::UTC`].

use std::str::FromStr;

use chrono::{DateTime, Datelike, Months, NaiveDate, NaiveDateTime};
use datafusion::common::{DataFusionError, Result};

use super::time_zone_rules::TimeZoneRules;
use crate::{sql_err, sql_error};

pub const SECOND: i64 = 1_000_000;
pub const MINUTE: i64 = 60 * SECOND;
pub const HOUR: i64 = 60 * MINUTE;
pub const DAY: i64 = 24 * HOUR;
/// About 100,000 years from 1970. Adding two times in this range cannot overflow.
const TIME_MAX: i64 = 36_500_000 * DAY;
const JULIAN_DAY_OF_1970: f64 = 2_440_588.0;

/// An interval. The length of a month or of a day depends on the time to which it is added.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CalendarInterval {
    pub months: i32,
    pub days: i32,
    pub micros: i64,
}

/// A field name of `extract`, or a unit of `date_trunc`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeField {
    /// A unit of this many microseconds, at most an hour.
    SubDay(i64),
    Day,
    Week,
    Month,
    Quarter,
    Year,
    Decade,
    Century,
    Millennium,
    DayOfWeek,
    IsoDayOfWeek,
    DayOfYear,
    IsoYear,
    Epoch,
    Julian,
    Offset,
    OffsetHour,
    OffsetMinute,
}

impl FromStr for TimeField {
    type Err = DataFusionError;

    fn from_str(name: &str) -> Result<TimeField> {
        // `EXTRACT('hour' FROM ...)` passes the field name with its quotes.
        let unquoted = ['\'', '"'].into_iter().find_map(|quote| name.strip_prefix(quote)?.strip_suffix(quote));
        Ok(match unquoted.unwrap_or(name).to_ascii_lowercase().as_str() {
            "microsecond" | "microseconds" | "us" => TimeField::SubDay(1),
            "millisecond" | "milliseconds" | "ms" => TimeField::SubDay(1000),
            "second" | "seconds" | "sec" | "s" => TimeField::SubDay(SECOND),
            "minute" | "minutes" | "min" | "m" => TimeField::SubDay(MINUTE),
            "hour" | "hours" | "h" => TimeField::SubDay(HOUR),
            "day" | "days" | "d" | "dayofmonth" => TimeField::Day,
            "week" | "weeks" | "w" | "weekofyear" => TimeField::Week,
            "month" | "months" | "mon" => TimeField::Month,
            "quarter" | "qtr" => TimeField::Quarter,
            "year" | "years" | "y" => TimeField::Year,
            "decade" | "decades" => TimeField::Decade,
            "century" | "centuries" => TimeField::Century,
            "millennium" | "millennia" => TimeField::Millennium,
            "dow" | "dayofweek" | "weekday" => TimeField::DayOfWeek,
            "isodow" => TimeField::IsoDayOfWeek,
            "doy" | "dayofyear" => TimeField::DayOfYear,
            "isoyear" => TimeField::IsoYear,
            "epoch" => TimeField::Epoch,
            "julian" => TimeField::Julian,
            "timezone" => TimeField::Offset,
            "timezone_hour" => TimeField::OffsetHour,
            "timezone_minute" => TimeField::OffsetMinute,
            _ => {
                return sql_err!(
                    InvalidParameterValue,
                    "unit {name:?} not recognized; use hour, day, week, month, year, dow, doy or epoch"
                );
            }
        })
    }
}

impl TimeField {
    /// Returns whether the field never has a fraction.
    pub fn is_integral(self) -> bool {
        !matches!(self, TimeField::SubDay(1000 | SECOND) | TimeField::Epoch | TimeField::Julian)
    }

    /// Returns whether the field depends on the UTC offset, and not only on the wall-clock time.
    pub fn needs_offset(self) -> bool {
        matches!(self, TimeField::Epoch | TimeField::Offset | TimeField::OffsetHour | TimeField::OffsetMinute)
    }

    /// Extracts the field from an instant in a time zone.
    pub fn extract_from_time(self, instant: i64, time_zone: TimeZoneRules) -> Result<f64> {
        let offset = time_zone.offset_at(instant);
        let local = instant + offset;
        let date = to_datetime(local)?.date();
        let number: i64 = match self {
            TimeField::SubDay(unit) => return Ok(time_of_day_field(local.rem_euclid(DAY), unit)),
            TimeField::Epoch => return Ok(instant as f64 / SECOND as f64),
            TimeField::Julian => return Ok(JULIAN_DAY_OF_1970 + local as f64 / DAY as f64),
            TimeField::Day => date.day().into(),
            TimeField::Week => date.iso_week().week().into(),
            TimeField::Month => date.month().into(),
            TimeField::Quarter => (date.month0() / 3 + 1).into(),
            TimeField::Year => date.year().into(),
            TimeField::Decade => date.year().div_euclid(10).into(),
            TimeField::Century => (date.year() + 99).div_euclid(100).into(),
            TimeField::Millennium => (date.year() + 999).div_euclid(1000).into(),
            TimeField::DayOfWeek => date.weekday().num_days_from_sunday().into(),
            TimeField::IsoDayOfWeek => date.weekday().number_from_monday().into(),
            TimeField::DayOfYear => date.ordinal().into(),
            TimeField::IsoYear => date.iso_week().year().into(),
            TimeField::Offset => offset / SECOND,
            TimeField::OffsetHour => offset / HOUR,
            TimeField::OffsetMinute => offset % HOUR / MINUTE,
        };
        Ok(number as f64)
    }

    /// Extracts the field from an interval. For `epoch`, a year has 365.25 days and a month has 30.
    pub fn extract_from_interval(self, CalendarInterval { months, days, micros }: CalendarInterval) -> Result<f64> {
        let years = months / 12;
        let months = months % 12;
        Ok(match self {
            TimeField::SubDay(unit) => time_of_day_field(micros, unit),
            TimeField::Day => days.into(),
            TimeField::Month => months.into(),
            TimeField::Quarter => (months / 3 + 1).into(),
            TimeField::Year => years.into(),
            TimeField::Decade => (years / 10).into(),
            TimeField::Century => (years / 100).into(),
            TimeField::Millennium => (years / 1000).into(),
            TimeField::Epoch => {
                let days = f64::from(years) * 365.25 + f64::from(months) * 30.0 + f64::from(days);
                days * 86_400.0 + micros as f64 / SECOND as f64
            }
            _ => {
                return sql_err!(
                    InvalidParameterValue,
                    "unit not supported for intervals; use day, hour, minute, second or epoch"
                );
            }
        })
    }

    /// Returns the number of boundaries of this unit from one instant to another, as DuckDB's `date_diff` does. Weeks
    /// are whole periods of seven days.
    pub fn count_between(self, first: i64, last: i64, time_zone: TimeZoneRules) -> Result<i64> {
        let number = |instant: i64| -> Result<i64> {
            let local = time_zone.to_local(instant);
            let date = to_datetime(local)?.date();
            let months = i64::from(date.year()) * 12 + i64::from(date.month0());
            Ok(match self {
                TimeField::SubDay(_) => self.truncate(instant, time_zone)?,
                TimeField::Day | TimeField::Week => local.div_euclid(DAY),
                TimeField::Month => months,
                TimeField::Quarter => months.div_euclid(3),
                TimeField::Year => months.div_euclid(12),
                TimeField::Decade => months.div_euclid(120),
                TimeField::Century => months.div_euclid(1200),
                TimeField::Millennium => months.div_euclid(12_000),
                TimeField::IsoYear => date.iso_week().year().into(),
                _ => {
                    return sql_err!(
                        InvalidParameterValue,
                        "unit not supported by date_diff; use second, hour, day, week, month or year"
                    );
                }
            })
        };
        let difference = number(last)? - number(first)?;
        Ok(match self {
            TimeField::SubDay(unit) => difference / unit,
            TimeField::Week => difference / 7,
            _ => difference,
        })
    }

    /// Truncates an instant in a time zone. Units below a day preserve the UTC offset, so the two occurrences of a
    /// repeated hour stay distinct.
    pub fn truncate(self, instant: i64, time_zone: TimeZoneRules) -> Result<i64> {
        let local = time_zone.to_local(instant);
        if let TimeField::SubDay(unit) = self {
            return Ok(instant - local.rem_euclid(unit));
        }
        let date = to_datetime(local)?.date();
        let first_of = |year, month| NaiveDate::from_ymd_opt(year, month, 1);
        let start = match self {
            TimeField::Day => Some(date),
            TimeField::Week => date.week(chrono::Weekday::Mon).checked_first_day(),
            TimeField::Month => first_of(date.year(), date.month()),
            TimeField::Quarter => first_of(date.year(), date.month0() / 3 * 3 + 1),
            TimeField::Year => first_of(date.year(), 1),
            TimeField::Decade => first_of(date.year().div_euclid(10) * 10, 1),
            TimeField::Century => first_of((date.year() - 1).div_euclid(100) * 100 + 1, 1),
            TimeField::Millennium => first_of((date.year() - 1).div_euclid(1000) * 1000 + 1, 1),
            _ => {
                return sql_err!(
                    InvalidParameterValue,
                    "unit not supported by date_trunc; use hour, day, week, month or year"
                );
            }
        };
        Ok(time_zone.to_instant(midnight(start.ok_or_else(out_of_range)?)))
    }
}

/// Returns the hours, the minutes, or the seconds with their fraction in `unit`.
fn time_of_day_field(micros: i64, unit: i64) -> f64 {
    match unit {
        HOUR => (micros / HOUR) as f64,
        MINUTE => (micros % HOUR / MINUTE) as f64,
        _ => (micros % MINUTE) as f64 / unit as f64,
    }
}

impl CalendarInterval {
    /// Splits a difference of two times into days and the rest, as PostgreSQL's subtraction does.
    pub fn from_difference(micros: i64) -> CalendarInterval {
        // A 64-bit number of microseconds is less than 2^27 days.
        CalendarInterval { months: 0, days: (micros / DAY) as i32, micros: micros % DAY }
    }

    /// Adds the interval to an instant. Months and then days are added to the local time in `time_zone`, so a day may
    /// have 23 or 25 hours. Microseconds are added as elapsed time.
    pub fn add_to(self, mut instant: i64, time_zone: TimeZoneRules) -> Result<i64> {
        if self.months != 0 {
            let local = to_datetime(time_zone.to_local(instant))?;
            let months = Months::new(self.months.unsigned_abs());
            let shifted =
                if self.months < 0 { local.checked_sub_months(months) } else { local.checked_add_months(months) };
            instant = time_zone.to_instant(check_range(shifted.map(|shifted| shifted.and_utc().timestamp_micros()))?);
        }
        if self.days != 0 {
            let days = check_range(i64::from(self.days).checked_mul(DAY))?;
            instant = time_zone.to_instant(check_range(Some(time_zone.to_local(instant) + days))?);
        }
        check_range(instant.checked_add(self.micros))
    }

    /// Returns the start of the bucket that contains `time`, using this interval as the bucket width. Buckets are
    /// aligned to `origin`. If the width is in months, they are aligned to the first day of the month of `origin`.
    pub fn bucket(self, time: i64, origin: i64) -> Result<i64> {
        let width = check_range(i64::from(self.days).checked_mul(DAY))? + check_range(Some(self.micros))?;
        match (self.months, width) {
            (0, 1..) => check_range(time.checked_sub((time - origin).rem_euclid(width))),
            (1.., 0) => {
                let month_of = |time| to_datetime(time).map(|time| time.year() * 12 + time.month0() as i32);
                let month = month_of(time)?;
                let origin_month = month_of(origin)?;
                let start = month.saturating_sub((month - origin_month).rem_euclid(self.months));
                let date = NaiveDate::from_ymd_opt(start.div_euclid(12), start.rem_euclid(12) as u32 + 1, 1);
                check_range(date.map(midnight))
            }
            _ => sql_err!(
                InvalidParameterValue,
                "bucket width must be greater than zero and cannot mix months with shorter units"
            ),
        }
    }
}

/// Converts a time to calendar fields.
pub fn to_datetime(time: i64) -> Result<NaiveDateTime> {
    DateTime::from_timestamp_micros(time).map(|time| time.naive_utc()).ok_or_else(out_of_range)
}

/// Returns the time at which a date begins.
pub fn midnight(date: NaiveDate) -> i64 {
    NaiveDateTime::from(date).and_utc().timestamp_micros()
}

/// Checks that a computed time is in the supported range. `None` represents an overflow.
pub fn check_range(time: Option<i64>) -> Result<i64> {
    time.filter(|time| (-TIME_MAX..TIME_MAX).contains(time)).ok_or_else(out_of_range)
}

fn out_of_range() -> DataFusionError {
    sql_error!(DatetimeFieldOverflow, "timestamp out of range")
}
