//! Calendar dates and inclusive date ranges.

use std::fmt;
use std::str::FromStr;

use chrono::{Datelike, NaiveDate};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const SECONDS_PER_DAY: i64 = 86_400;

/// A UTC day, stored as the number of days since 1970-01-01.
///
/// It is formatted as `YYYY-MM-DD`. Parsing also accepts the [compact](Date::compact) form.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Date(i32);

/// The error returned when a string is not a valid date in the format `YYYY-MM-DD` or `YYYYMMDD`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a date; use YYYY-MM-DD or YYYYMMDD, for example 2020-08-10")]
pub struct BadDate(pub String);

impl Date {
    /// The date of the partitions of a table without a time column. No row has this date, because times start in year 1.
    pub const NONE: Date = DateRange::ALL.from;

    /// Creates a date from a year (0 to 9999), a month (1 to 12) and a day (1 to 31). Returns `None` if no such date
    /// exists.
    pub fn new(year: u16, month: u8, day: u8) -> Option<Date> {
        let date = NaiveDate::from_ymd_opt(year.into(), month.into(), day.into())?;
        (year <= 9999).then(|| Date(date.to_epoch_days()))
    }

    /// Returns the day that contains a Unix time in seconds, or `None` if its year is outside 0 to 9999.
    pub fn from_unix_seconds(seconds: i64) -> Option<Date> {
        let date = Date(i32::try_from(seconds.div_euclid(SECONDS_PER_DAY)).ok()?);
        DateRange::ALL.contains(date).then_some(date)
    }

    /// Returns the start of the day as Unix time in seconds.
    pub fn unix_seconds(self) -> i64 {
        i64::from(self.0) * SECONDS_PER_DAY
    }

    /// Returns the number of days since 1970-01-01.
    pub fn days(self) -> i32 {
        self.0
    }

    /// Returns the following day.
    pub fn next(self) -> Date {
        Date(self.0 + 1)
    }

    /// Returns the year, the month (1 to 12) and the day (1 to 31).
    pub fn ymd(self) -> (u16, u8, u8) {
        let date = NaiveDate::from_epoch_days(self.0).expect("chrono's range exceeds four-digit years");
        (date.year() as u16, date.month() as u8, date.day() as u8)
    }

    /// Formats the date as `YYYYMMDD`, the form used in file names, partition ids, digests and configurations.
    pub fn compact(self) -> String {
        let (year, month, day) = self.ymd();
        format!("{year:04}{month:02}{day:02}")
    }
}

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (year, month, day) = self.ymd();
        write!(f, "{year:04}-{month:02}-{day:02}")
    }
}

impl fmt::Debug for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Date {
    type Err = BadDate;

    fn from_str(text: &str) -> Result<Date, BadDate> {
        let invalid_date = || BadDate(text.chars().take(40).collect());
        let digits = match *text.as_bytes() {
            [y1, y2, y3, y4, m1, m2, d1, d2] | [y1, y2, y3, y4, b'-', m1, m2, b'-', d1, d2] => {
                [y1, y2, y3, y4, m1, m2, d1, d2]
            }
            _ => return Err(invalid_date()),
        };
        if !digits.iter().all(u8::is_ascii_digit) {
            return Err(invalid_date());
        }
        let number = digits.iter().fold(0, |number, digit| number * 10 + u32::from(digit - b'0'));
        let year = number / 10_000;
        let month = number / 100 % 100;
        let day = number % 100;
        Date::new(year as u16, month as u8, day as u8).ok_or_else(invalid_date)
    }
}

impl Serialize for Date {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Date {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Date, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// An inclusive range of days.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DateRange {
    pub from: Date,
    pub to: Date,
}

impl DateRange {
    /// All dates from year 0 to year 9999.
    pub const ALL: DateRange = DateRange { from: Date(-719_528), to: Date(2_932_896) };

    /// Returns the range between two optional bounds, or `None` if both are missing.
    pub fn from_bounds(from: Option<Date>, to: Option<Date>) -> Option<DateRange> {
        (from.is_some() || to.is_some())
            .then(|| DateRange { from: from.unwrap_or(DateRange::ALL.from), to: to.unwrap_or(DateRange::ALL.to) })
    }

    /// Returns whether the range contains `date`.
    pub fn contains(&self, date: Date) -> bool {
        self.from <= date && date <= self.to
    }

    /// Returns whether the two ranges have a day in common.
    pub fn overlaps(&self, other: &DateRange) -> bool {
        self.from <= other.to && other.from <= self.to
    }

    /// Joins the ranges that have a day in common. Returns disjoint ranges in ascending order.
    pub fn join_overlapping(ranges: impl IntoIterator<Item = DateRange>) -> Vec<DateRange> {
        let mut ranges = Vec::from_iter(ranges);
        ranges.sort_by_key(|range| range.from);
        let mut joined: Vec<DateRange> = Vec::new();
        for range in ranges {
            match joined.last_mut() {
                Some(last) if range.from <= last.to => last.to = last.to.max(range.to),
                _ => joined.push(range),
            }
        }
        joined
    }

    /// Returns the days in ascending order.
    pub fn days(self) -> impl Iterator<Item = Date> {
        (self.from.0..=self.to.0).map(Date)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_dates_follow_the_calendar() {
        let mut date = Date::new(1999, 12, 31).unwrap();
        let mut count = 0;
        for year in 2000..=2100u16 {
            for month in 1..=12 {
                for day in (1..=31).filter(|day| Date::new(year, month, *day).is_some()) {
                    date = date.next();
                    count += 1;
                    assert_eq!(date.ymd(), (year, month, day));
                    assert_eq!(Date::new(year, month, day), Some(date));
                }
            }
        }
        assert_eq!(count, 36_525 + 365);
        assert_eq!(Date::new(1970, 1, 1).unwrap().unix_seconds(), 0);
        assert_eq!(Date::new(0, 1, 1).unwrap(), DateRange::ALL.from);
        assert_eq!(Date::new(9999, 12, 31).unwrap(), DateRange::ALL.to);
    }

    #[test]
    fn parses_valid_dates_with_or_without_hyphens() {
        assert_eq!("20200229".parse::<Date>().unwrap().to_string(), "2020-02-29");
        assert_eq!("2020-02-29".parse::<Date>().unwrap().compact(), "20200229");
        assert_eq!("2020-02-29".parse::<Date>(), "20200229".parse());
        for text in ["2021-02-29", "2020-0229", "202002-29", "2020/02/29", "+020-02-29", "2020-02-29T00", "2020-02-2x"]
        {
            assert!(text.parse::<Date>().is_err(), "{text}");
        }
        for text in ["20210229", "2020081", "202008100", "2020-8-1", "20201301", "20200800", "2020081x", ""] {
            assert!(text.parse::<Date>().is_err(), "{text}");
        }
    }
}
