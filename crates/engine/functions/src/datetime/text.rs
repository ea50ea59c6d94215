//! PostgreSQL's input and output formats for timestamps, intervals and floats.

use arrow::compute::kernels::cast_utils::{IntervalParseConfig, IntervalUnit, parse_interval_month_day_nano_config};
use arrow::datatypes::IntervalMonthDayNano;
use chrono::NaiveDate;
use datafusion::common::Result;

use super::calendar::{DAY, HOUR, MINUTE, SECOND, midnight, to_datetime};
use super::time_zone_rules::{TimeZoneRules, parse_offset};
use crate::error::{self, SqlState};
use crate::sql_error;

/// Parses `2020-09-10[ 01:00[:00[.5]][ time_zone]]`. The date may also be written `20200910`, and `T` may precede the
/// time.
///
/// If `session` is set, returns an instant and interprets a string without a time zone in the session time zone.
/// Otherwise, returns the wall-clock time as written and ignores any time zone in the string, as PostgreSQL does.
pub fn parse_timestamp(text: &str, session: Option<TimeZoneRules>) -> Result<i64> {
    let (local, time_zone) = split_timestamp(text.trim()).ok_or_else(|| {
        let excerpt: String = text.chars().take(64).collect();
        // Every field accepts a number that consists of ones, so only a wrong format remains an error.
        let has_valid_format = split_timestamp(&text.trim().replace(|c: char| c.is_ascii_digit(), "1")).is_some();
        let state = if has_valid_format { SqlState::DatetimeFieldOverflow } else { SqlState::InvalidDatetimeFormat };
        error::wrap(
            state,
            format_args!(
                "invalid input syntax for date or timestamp: {excerpt:?}; use 2020-09-10, 2020-09-10T01:00, \
                 2020-09-10 01:00:00 or 2020-09-10T01:00:00Z"
            ),
        )
    })?;
    Ok(session.map_or(local, |session| time_zone.unwrap_or(session).to_instant(local)))
}

fn split_timestamp(text: &str) -> Option<(i64, Option<TimeZoneRules>)> {
    let (date, rest) = text.split_once([' ', 'T', 't']).unwrap_or((text, ""));
    let rest = rest.trim_start();
    let (time, time_zone) =
        rest.split_at(rest.find(|c: char| !matches!(c, '0'..='9' | ':' | '.')).unwrap_or(rest.len()));
    let local = midnight(parse_date(date)?) + if time.is_empty() { 0 } else { parse_time(time)? };
    let time_zone = match time_zone.trim_start() {
        "" => None,
        // The sign follows ISO 8601 here, unlike in a POSIX time zone name.
        offset if offset.starts_with(['+', '-']) => {
            let compact = || parse_offset(&format!("{}:{}", offset.get(..3)?, offset.get(3..)?));
            Some(TimeZoneRules::Fixed(parse_offset(offset).or_else(compact)?))
        }
        name => Some(name.parse().ok()?),
    };
    Some((local, time_zone))
}

fn parse_date(text: &str) -> Option<NaiveDate> {
    let parts: Vec<&str> = match text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_digit()) {
        true => vec![&text[..4], &text[4..6], &text[6..]],
        false => text.splitn(4, ['-', '/']).collect(),
    };
    let [year, month, day] = parts[..] else { return None };
    let year = year.parse().ok().filter(|number| year.len() == 4 && *number > 0)?;
    NaiveDate::from_ymd_opt(year, month.parse().ok()?, day.parse().ok()?)
}

/// Parses `HH:MM[:SS[.f]]`, up to 24:00, into microseconds.
fn parse_time(text: &str) -> Option<i64> {
    let mut parts = text.splitn(3, ':');
    let hour: u8 = parts.next()?.parse().ok()?;
    let minute: u8 = parts.next()?.parse().ok()?;
    let second = parts.next().unwrap_or("0");
    // Stored nanoseconds are rounded down too, so that a row is equal to its printed time.
    let (second, excess) =
        second.find('.').and_then(|point| second.split_at_checked(point + 7)).unwrap_or((second, ""));
    if !excess.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let second: f64 = second.parse().ok()?;
    let fraction = (second.min(61.0) * SECOND as f64).round_ties_even() as i64;
    let time = i64::from(hour) * HOUR + i64::from(minute) * MINUTE + fraction;
    (minute < 60 && second <= 60.0 && time <= DAY).then_some(time)
}

/// Parses `1 year 2 months 3 days 04:05:06`. A number without a unit means seconds, whereas Arrow's cast reads it as
/// months.
pub fn parse_interval(text: &str) -> Result<IntervalMonthDayNano> {
    let config = IntervalParseConfig::new(IntervalUnit::Second);
    parse_interval_month_day_nano_config(&expand_interval_time(text), config).map_err(|_| {
        let excerpt: String = text.chars().take(64).collect();
        sql_error!(
            InvalidDatetimeFormat,
            "invalid interval {excerpt:?}; use a value such as '3 days', '1 year 2 months' or '3 days 02:00:00'"
        )
    })
}

/// Replaces `[-]H:MM[:SS]` in an interval by hours, minutes and seconds, which Arrow can parse.
pub fn expand_interval_time(text: &str) -> String {
    let expand = |word: &str| {
        if !word.contains(':') || word.matches(':').count() > 2 {
            return word.to_owned();
        }
        let sign = if word.starts_with('-') { "-" } else { "" };
        let parts = word.trim_start_matches(['+', '-']).split(':').zip(["hours", "minutes", "seconds"]);
        parts.map(|(count, unit)| format!("{sign}{count} {unit}")).collect::<Vec<_>>().join(" ")
    };
    text.split_whitespace().map(expand).collect::<Vec<_>>().join(" ")
}

/// Formats a wall-clock time, or with `time_zone` an instant: `2020-09-10 01:00:00.5-07`.
pub fn format_timestamp(time: i64, time_zone: Option<TimeZoneRules>) -> Result<String> {
    let offset = time_zone.map(|time_zone| time_zone.offset_at(time));
    let local = time + offset.unwrap_or(0);
    let mut text = format!("{} {}", to_datetime(local)?.date(), format_time_of_day(local.rem_euclid(DAY)));
    if let Some(offset) = offset {
        let digits = format_time_of_day(offset.abs());
        let trimmed_offset = digits.strip_suffix(":00:00").or_else(|| digits.strip_suffix(":00")).unwrap_or(&digits);
        text.extend([if offset < 0 { "-" } else { "+" }, trimmed_offset]);
    }
    Ok(text)
}

/// Formats microseconds since midnight: `01:00:00.5`.
pub fn format_time_of_day(micros: i64) -> String {
    let text = format!("{:02}:{:02}:{:02}", micros / HOUR, micros % HOUR / MINUTE, micros % MINUTE / SECOND);
    match micros % SECOND {
        0 => text,
        fraction => format!("{text}.{fraction:06}").trim_end_matches('0').to_owned(),
    }
}

/// Formats a float with the fewest digits that identify it: `2020`, `0.5`, `1e+20`.
pub fn format_float(value: f64) -> String {
    if value.is_infinite() {
        return if value < 0.0 { "-Infinity" } else { "Infinity" }.to_owned();
    }
    let scientific = format!("{value:e}");
    match scientific.split_once('e').and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?))) {
        Some((digits, exponent)) if !(-4..15).contains(&exponent) => format!("{digits}e{exponent:+03}"),
        _ => value.to_string(),
    }
}
