//! Parses dates and timestamps, and converts local times to UTC.

use chrono::format::{Item, Parsed, StrftimeItems, parse_and_remainder};
use chrono::{DateTime, Datelike, MappedLocalTime, NaiveDate, NaiveTime, TimeZone as _, Timelike};
use overlay_core::time_zone::TimeZone;

use super::number::parse_scaled;
use crate::Error;

pub const DAY_SECONDS: i64 = 86_400;

/// The units of [`TimeFormat::Since`], each with its milliseconds.
const UNITS_MS: [(&str, i128); 5] =
    [("millisecond", 1), ("second", 1000), ("minute", 60_000), ("hour", 3_600_000), ("day", 86_400_000)];

/// A date or time as it was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// The seconds since 1970 on the local clock.
    pub seconds: i64,
    pub nanoseconds: u32,
    /// The distance east of UTC, if it was stated.
    pub offset_seconds: Option<i32>,
    pub has_time: bool,
}

/// The first of the three numbers of a date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DateOrder {
    Year,
    Day,
    Month,
}

/// Parses a date with a four-digit year and `-`, `/` or `.` as the separator, and an optional time of day and offset.
/// A date that starts with the year is accepted in any `order`.
pub fn parse(text: &str, order: DateOrder) -> Option<Moment> {
    // Some publishers add apostrophes to keep spreadsheets from converting a time.
    let mut cursor = Cursor(text.trim_matches('\'').as_bytes());
    let (year, month, day) = match (cursor.date()?, order) {
        ([(year, 4), (month, 1..=2), (day, 1..=2)], _)
        | ([(day, 1..=2), (month, 1..=2), (year, 4)], DateOrder::Day)
        | ([(month, 1..=2), (day, 1..=2), (year, 4)], DateOrder::Month) => (year, month, day),
        _ => return None,
    };
    cursor.finish(NaiveDate::from_ymd_opt(year as i32, month, day).filter(|_| year > 0)?)
}

/// Returns whether the text has the form of a date with a two-digit year.
pub fn has_short_year(text: &str) -> bool {
    let mut cursor = Cursor(text.as_bytes());
    matches!(cursor.date(), Some([(_, 1..=2), (1..=31, 1..=2), (_, 2)])) && cursor.finish(NaiveDate::MIN).is_some()
}

pub fn is_time_of_day(text: &str) -> bool {
    let mut cursor = Cursor(text.as_bytes());
    cursor.time_of_day().is_some() && cursor.0.is_empty()
}

/// The unparsed rest of a value.
struct Cursor<'a>(&'a [u8]);

impl Cursor<'_> {
    /// Consumes one to nine digits, and returns their value and count.
    fn number(&mut self) -> Option<(u32, usize)> {
        let count = self.0.iter().take(9).take_while(|byte| byte.is_ascii_digit()).count();
        let value = self.0[..count].iter().fold(0, |value, digit| value * 10 + u32::from(digit - b'0'));
        self.0 = &self.0[count..];
        (count > 0).then_some((value, count))
    }

    fn sexagesimal(&mut self) -> Option<u32> {
        self.number().filter(|(value, digits)| *digits == 2 && *value < 60).map(|(value, _)| value)
    }

    fn one_of(&mut self, bytes: &[u8]) -> Option<u8> {
        let (first, rest) = self.0.split_first().filter(|(first, _)| bytes.contains(first))?;
        self.0 = rest;
        Some(*first)
    }

    /// Consumes a word in any case, and the spaces before it.
    fn word(&mut self, word: &str) -> bool {
        let parts = self.0.trim_ascii_start().split_at_checked(word.len());
        parts.filter(|(head, _)| head.eq_ignore_ascii_case(word.as_bytes())).map(|(_, rest)| self.0 = rest).is_some()
    }

    fn date(&mut self) -> Option<[(u32, usize); 3]> {
        let first = self.number()?;
        let separator = self.one_of(b"-/.")?;
        let second = self.number()?;
        self.one_of(&[separator])?;
        Some([first, second, self.number()?])
    }

    /// Consumes a time of day, and returns its seconds and nanoseconds. `24:00` is the end of the day.
    fn time_of_day(&mut self) -> Option<(u32, u32)> {
        let (mut hour, _) = self.number()?;
        let _ = self.one_of(b":")?;
        let minute = self.sexagesimal()?;
        let mut second = 0;
        let mut nanoseconds = 0;
        if self.one_of(b":").is_some() {
            second = self.sexagesimal()?;
            if self.one_of(b".,").is_some() {
                nanoseconds = self.number().map(|(value, digits)| value * 10u32.pow(9 - digits as u32))?;
            }
        }
        if let Some(half) = ["AM", "PM"].iter().position(|word| self.word(word)) {
            hour = (1..=12).contains(&hour).then_some(hour % 12 + 12 * half as u32)?;
        }
        let is_valid = hour < 24 || (hour, minute, second, nanoseconds) == (24, 0, 0, 0);
        is_valid.then(|| (hour * 3600 + minute * 60 + second, nanoseconds))
    }

    fn offset(&mut self) -> Option<i32> {
        if ["Z", "UTC", "GMT"].iter().any(|word| self.word(word)) {
            return Some(0);
        }
        self.0 = self.0.trim_ascii_start();
        let sign = if self.one_of(b"+-")? == b'-' { -1 } else { 1 };
        let (hours, minutes) = match self.number()? {
            (both, 4) => (both / 100, both % 100),
            (hours, 1..=2) if self.one_of(b":").is_some() => (hours, self.sexagesimal()?),
            (hours, 2) => (hours, 0),
            _ => return None,
        };
        (hours < 24 && minutes < 60).then(|| sign * (hours * 3600 + minutes * 60) as i32)
    }

    /// Parses all that follows a date.
    fn finish(mut self, date: NaiveDate) -> Option<Moment> {
        let midnight = date.and_time(NaiveTime::MIN).and_utc().timestamp();
        if self.0.is_empty() {
            return Some(Moment { seconds: midnight, nanoseconds: 0, offset_seconds: None, has_time: false });
        }
        self.one_of(b" Tt")?;
        self.0 = self.0.trim_ascii_start();
        let (seconds, nanoseconds) = match self.0.iter().position(|byte| b" Z".contains(byte)).unwrap_or(self.0.len()) {
            // A column of hours, from 0 to 23 or from 1 to 24, was joined to the date.
            1..=2 => (self.number().filter(|(hour, _)| *hour <= 24)?.0 * 3600, 0),
            4 if !self.0.contains(&b':') => {
                let (digits, _) =
                    self.number().filter(|(digits, count)| *count == 4 && *digits <= 2400 && digits % 100 < 60)?;
                (digits / 100 * 3600 + digits % 100 * 60, 0)
            }
            _ => self.time_of_day()?,
        };
        let offset_seconds = if self.0.is_empty() { None } else { Some(self.offset()?) };
        let seconds = midnight + i64::from(seconds);
        self.0.is_empty().then_some(Moment { seconds, nanoseconds, offset_seconds, has_time: true })
    }
}

/// The `time_format` of a spec.
#[derive(Debug, Clone)]
pub enum TimeFormat {
    /// A number of units since 1970, where a unit is 10 to the power of `scale` nanoseconds.
    Epoch { scale: i32 },
    /// A number of units since an origin, as in the CF conventions. It is rounded to microseconds, or to seconds if the
    /// unit is longer than that, because 0.333333 days stand for 08:00.
    Since { unit_ns: i128, origin: Moment },
    /// A `strftime` format. If it describes only the date, a time of day may follow as in [`parse`].
    Pattern(Vec<Item<'static>>),
}

impl TimeFormat {
    pub fn new(format: &str) -> Result<TimeFormat, Error> {
        let epochs = [("epoch", 9), ("epoch_s", 9), ("%s", 9), ("epoch_ms", 6), ("epoch_us", 3), ("epoch_ns", 0)];
        if let Some((_, scale)) = epochs.into_iter().find(|(name, _)| *name == format) {
            return Ok(TimeFormat::Epoch { scale });
        }
        if let Some((unit, origin)) = format.split_once(" since ") {
            let unit = UNITS_MS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit.trim().trim_end_matches('s')));
            let Some(((_, unit_ms), origin)) = unit.zip(parse(origin.trim(), DateOrder::Year)) else {
                return Err(Error::usage(format!("{format:?} has an invalid unit or origin")).with_hint(
                    "use milliseconds, seconds, minutes, hours or days, as in 'seconds since 2020-01-01 00:00'",
                ));
            };
            return Ok(TimeFormat::Since { unit_ns: unit_ms * 1_000_000, origin });
        }
        let items = StrftimeItems::new(format).parse_to_owned().ok().filter(|_| format.contains('%'));
        items.map(TimeFormat::Pattern).ok_or_else(|| {
            Error::usage(format!("{format:?} is not a time format"))
                .with_hint("use a strftime format such as '%d/%m/%Y %H:%M', or epoch, epoch_ms, epoch_us or epoch_ns")
        })
    }

    pub fn parse(&self, text: &str) -> Option<Moment> {
        match self {
            TimeFormat::Epoch { scale } => {
                let total = parse_scaled(text, *scale)?;
                let seconds = i64::try_from(total.div_euclid(1_000_000_000)).ok()?;
                DateTime::from_timestamp(seconds, 0).filter(|time| (1..=9999).contains(&time.year()))?;
                let nanoseconds = total.rem_euclid(1_000_000_000) as u32;
                Some(Moment { seconds, nanoseconds, offset_seconds: Some(0), has_time: true })
            }
            TimeFormat::Since { unit_ns, origin } => parse_count(text, *unit_ns, *origin),
            TimeFormat::Pattern(items) => parse_pattern(text, items).or_else(|| {
                // chrono has no hour 24.
                let mut candidates =
                    text.rmatch_indices("24").take(2).map(|(at, _)| format!("{}00{}", &text[..at], &text[at + 2..]));
                let start =
                    candidates.find_map(|candidate| parse_pattern(&candidate, items)).filter(|start| start.has_time)?;
                let is_midnight = start.seconds % DAY_SECONDS == 0 && start.nanoseconds == 0;
                is_midnight.then_some(Moment { seconds: start.seconds + DAY_SECONDS, ..start })
            }),
        }
    }
}

/// Parses a value of [`TimeFormat::Since`].
fn parse_count(text: &str, unit_ns: i128, origin: Moment) -> Option<Moment> {
    const SECOND_NS: i128 = 1_000_000_000;
    const DECIMALS: u32 = 18;
    let scaled = parse_scaled(&text.replace(',', "."), DECIMALS as i32)?;
    let elapsed_ns = scaled.checked_mul(unit_ns)? / 10i128.pow(DECIMALS);
    let step_ns = if unit_ns > SECOND_NS { SECOND_NS } else { 1000 };
    let total_ns = (elapsed_ns + step_ns / 2).div_euclid(step_ns) * step_ns + i128::from(origin.nanoseconds);
    let seconds = i64::try_from(total_ns.div_euclid(SECOND_NS)).ok()?.checked_add(origin.seconds)?;
    DateTime::from_timestamp(seconds, 0).filter(|time| (1..=9999).contains(&time.year()))?;
    Some(Moment { seconds, nanoseconds: total_ns.rem_euclid(SECOND_NS) as u32, has_time: true, ..origin })
}

fn parse_pattern(text: &str, items: &[Item<'static>]) -> Option<Moment> {
    let mut parsed = Parsed::new();
    let rest = parse_and_remainder(&mut parsed, text, items.iter()).ok()?;
    // chrono would read the 24 of 04/10/24 as the year 24.
    if parsed.year().is_some_and(|year| year < 1000 && !text.contains(&format!("{year:04}"))) {
        return None;
    }
    if parsed.day().is_none() && parsed.to_naive_date().is_err() {
        parsed.set_month(parsed.month().unwrap_or(1).into()).and_then(|()| parsed.set_day(1)).ok()?;
    }
    let date = parsed.to_naive_date().ok().filter(|date| (1..=9999).contains(&date.year()))?;
    if parsed.hour_mod_12().is_none() {
        return Cursor(rest.as_bytes()).finish(date);
    }
    parsed.set_minute(parsed.minute().unwrap_or(0).into()).ok()?;
    let time = parsed.to_naive_time().ok().filter(|time| rest.is_empty() && time.nanosecond() < 1_000_000_000)?;
    let seconds = date.and_time(time).and_utc().timestamp();
    Some(Moment { seconds, nanoseconds: time.nanosecond(), offset_seconds: parsed.offset(), has_time: true })
}

/// The `time_zone` of a spec.
#[derive(Debug, Clone, Copy)]
pub enum SourceTimeZone {
    /// The seconds east of UTC.
    Offset(i32),
    Named(TimeZone),
}

impl SourceTimeZone {
    pub fn new(name: &str) -> Result<SourceTimeZone, Error> {
        let mut cursor = Cursor(name.as_bytes());
        match cursor.offset().filter(|_| cursor.0.is_empty()) {
            Some(seconds) => Ok(SourceTimeZone::Offset(seconds)),
            None => {
                name.parse::<TimeZone>().map(SourceTimeZone::Named).map_err(|error| Error::usage(error.to_string()))
            }
        }
    }

    /// Converts seconds on the local clock to Unix seconds.
    pub fn to_utc(self, seconds: i64) -> MappedLocalTime<i64> {
        match (self, DateTime::from_timestamp(seconds, 0)) {
            (SourceTimeZone::Offset(offset), _) => MappedLocalTime::Single(seconds - i64::from(offset)),
            (SourceTimeZone::Named(time_zone), Some(local)) => {
                time_zone.rules().from_local_datetime(&local.naive_utc()).map(|time| time.timestamp())
            }
            (SourceTimeZone::Named(_), None) => MappedLocalTime::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_utc(moment: Option<Moment>) -> Option<String> {
        let Moment { seconds, nanoseconds, offset_seconds, .. } = moment?;
        let time = DateTime::from_timestamp(seconds - i64::from(offset_seconds.unwrap_or(0)), nanoseconds)?;
        Some(time.naive_utc().to_string())
    }

    #[test]
    fn parses_common_spellings() {
        for (text, expected) in [
            ("2020/09/10T00:01:23z", Some("2020-09-10 00:01:23")),
            ("2024-12-31 24:00:00", Some("2025-01-01 00:00:00")),
            ("2024-1-2 3:04:05.25 -0330", Some("2024-01-02 06:34:05.250")),
            ("2024-01-02 12:30 am", Some("2024-01-02 00:30:00")),
            ("2024-01-02 12:30:00 PM UTC", Some("2024-01-02 12:30:00")),
            ("2024-01-02T00:00+05:30", Some("2024-01-01 18:30:00")),
            ("2024-12-31 24:00:01", None),
            ("2023-02-29", None),
            ("2024-01/02", None),
            ("2024-01-02 10:00 PST", None),
            ("2024-01-02 10:00:00.1234567891", None),
            ("2024-01-02 999999999:00", None),
            ("01/02/2024", None),
        ] {
            assert_eq!(in_utc(parse(text, DateOrder::Year)).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn parses_formats() {
        for (format, text, expected) in [
            ("%d/%m/%Y %H:%M", "31/12/2024 24:00", Some("2025-01-01 00:00:00")),
            ("%d/%m/%Y", "01/02/2024 10:24:00", Some("2024-02-01 10:24:00")),
            ("%Y %m %d %H", "2014 01 02 03", Some("2014-01-02 03:00:00")),
            ("%b %Y", "Feb 2000", Some("2000-02-01 00:00:00")),
            ("%Y-%j", "2000-060", Some("2000-02-29 00:00:00")),
            ("%m/%d/%Y", "04/10/24", None),
            ("epoch", "-0.5", Some("1969-12-31 23:59:59.500")),
            ("epoch", "1700000000000", None),
            ("seconds since 2020-01-01", "36000.25", Some("2020-01-01 10:00:00.250")),
            ("days since 2020-01-01", "59.333333", Some("2020-02-29 08:00:00")),
            ("hours since 2020-01-01 06:00 +02:00", "-1,5", Some("2020-01-01 02:30:00")),
            ("days since 2020-01-01", "1e19", None),
            ("epoch_ms", "1700000000000", Some("2023-11-14 22:13:20")),
        ] {
            assert_eq!(in_utc(TimeFormat::new(format).unwrap().parse(text)).as_deref(), expected, "{text}");
        }
    }
}
