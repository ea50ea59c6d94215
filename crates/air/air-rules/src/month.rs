//! A month of the calendar.

use std::fmt;
use std::str::FromStr;

use overlay_core::Date;

use crate::DAY_S;

const NAMES: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];

/// A month, which is formatted and parsed as `YYYY-MM`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Month {
    first: Date,
}

impl Month {
    /// Returns the month that contains a day.
    pub fn of(date: Date) -> Month {
        let (year, month, _) = date.ymd();
        Month { first: Date::new(year, month, 1).unwrap_or(date) }
    }

    /// Returns the first day.
    pub fn first(self) -> Date {
        self.first
    }

    /// Returns the first day of the next month.
    pub fn end(self) -> Date {
        self.days().last().unwrap_or(self.first).next()
    }

    /// Returns the days in order.
    pub fn days(self) -> impl Iterator<Item = Date> {
        std::iter::successors(Some(self.first), |day| Some(day.next())).take_while(move |day| Month::of(*day) == self)
    }

    /// Returns the month before this one.
    pub fn previous(self) -> Month {
        Date::from_unix_seconds(self.first.unix_seconds() - DAY_S).map_or(self, Month::of)
    }

    /// Returns the English name, without the year.
    pub fn name(self) -> &'static str {
        let (_, month, _) = self.first.ymd();
        NAMES[usize::from(month) - 1]
    }
}

impl fmt::Display for Month {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (year, month, _) = self.first.ymd();
        write!(f, "{year:04}-{month:02}")
    }
}

/// A string that is not a month from 1900 to 9998.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a month; use YYYY-MM, for example 2024-06")]
pub struct ParseMonthError(String);

impl FromStr for Month {
    type Err = ParseMonthError;

    fn from_str(text: &str) -> Result<Month, ParseMonthError> {
        match format!("{text}-01").parse::<Date>() {
            Ok(first) if (1900..9999).contains(&first.ymd().0) => Ok(Month { first }),
            _ => Err(ParseMonthError(text.to_owned())),
        }
    }
}

/// Returns the day of the week, from 0 for Monday.
pub fn weekday(date: Date) -> usize {
    // 1 January 1970 was a Thursday.
    (date.days() + 3).rem_euclid(7) as usize
}

/// Lists ascending months, and joins consecutive ones into a range.
pub fn enumerate(months: &[Month]) -> String {
    let mut ranges = Vec::new();
    for run in months.chunk_by(|earlier, later| later.previous() == *earlier) {
        match run {
            [first, .., last] => ranges.push(format!("{first} to {last}")),
            _ => ranges.extend(run.iter().map(Month::to_string)),
        }
    }
    ranges.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn month(text: &str) -> Month {
        text.parse().unwrap()
    }

    #[test]
    fn knows_leap_years_the_turn_of_the_year_and_weekdays() {
        assert_eq!(month("2024-02").days().count(), 29);
        assert_eq!(month("2026-12").end().to_string(), "2027-01-01");
        assert_eq!(month("2027-01").previous(), month("2026-12"));
        assert_eq!([month("2024-01").name(), month("2024-12").name()], ["January", "December"]);
        assert_eq!(weekday(month("2024-06").first()), 5);
    }

    #[test]
    fn rejects_other_forms() {
        for text in ["2024-13", "2024-6", "2024-06-01", "202406", "9999-12", ""] {
            assert!(text.parse::<Month>().is_err(), "{text}");
        }
    }

    #[test]
    fn joins_consecutive_months() {
        assert_eq!(enumerate(&["2023-12", "2024-01", "2024-02", "2024-06"].map(month)), "2023-12 to 2024-02, 2024-06");
    }
}
