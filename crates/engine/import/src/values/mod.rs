//! Interprets single text values.
//!
//! Invariant: a value that [`Classes::of`] assigns to a type is accepted by that type's parser, so a column whose type
//! was inferred has no rejects.

pub mod number;
pub mod time;

use std::ops::{BitOr, BitOrAssign};

use time::{DateOrder, Moment, TimeFormat};

/// A set of classes of text values. The union over a column determines its type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Classes(u32);

impl Classes {
    /// A value for which [`is_null_marker`] holds.
    pub const MARKER: Classes = Classes(1);
    pub const TEXT: Classes = Classes(1 << 1);
    pub const BOOLEAN: Classes = Classes(1 << 2);
    pub const INTEGER: Classes = Classes(1 << 3);
    /// A `BIGINT` that a `DOUBLE` cannot hold.
    pub const LONG_INTEGER: Classes = Classes(1 << 4);
    /// Digits that no numeric type preserves, such as `007`.
    pub const CODE: Classes = Classes(1 << 5);
    /// A number with an exponent but no separator, or infinity.
    pub const FLOAT: Classes = Classes(1 << 6);
    pub const DECIMAL_POINT: Classes = Classes(1 << 7);
    pub const DECIMAL_COMMA: Classes = Classes(1 << 8);
    /// A number such as `1,234`, whose comma may separate decimals or thousands.
    pub const AMBIGUOUS_COMMA: Classes = Classes(1 << 9);
    pub const YEAR_FIRST: Classes = Classes(1 << 10);
    pub const DAY_FIRST: Classes = Classes(1 << 11);
    pub const MONTH_FIRST: Classes = Classes(1 << 12);
    /// A date that is valid both day first and month first.
    pub const EITHER_FIRST: Classes = Classes(1 << 13);
    /// A date such as `04/10/24`, in which any number may be the year.
    pub const SHORT_YEAR: Classes = Classes(1 << 14);
    pub const TIME_OF_DAY: Classes = Classes(1 << 15);

    // The remaining classes are properties of a value that also has one of those above.
    pub const MATCHES_FORMAT: Classes = Classes(1 << 16);
    pub const DIFFERS_FROM_FORMAT: Classes = Classes(1 << 17);
    pub const HAS_TIME: Classes = Classes(1 << 18);
    /// A timestamp that states no time zone.
    pub const NAIVE: Classes = Classes(1 << 19);
    pub const HAS_NANOSECONDS: Classes = Classes(1 << 20);
    /// A time that 64 bits of nanoseconds cannot hold.
    pub const DISTANT: Classes = Classes(1 << 21);

    /// All classes from `INTEGER` to `AMBIGUOUS_COMMA`.
    pub const NUMERIC: Classes = Classes(0b111_1111 << 3);
    /// All classes from `YEAR_FIRST` to `SHORT_YEAR`.
    pub const DATES: Classes = Classes(0b1_1111 << 10);
    /// All classes from `TEXT` to `TIME_OF_DAY`.
    pub const VALUES: Classes = Classes(0xfffe);

    /// Returns the classes of numbers that need a `DOUBLE`.
    pub fn fractions(has_decimal_comma: bool) -> Classes {
        Classes::FLOAT
            | if has_decimal_comma { Classes::DECIMAL_COMMA | Classes::AMBIGUOUS_COMMA } else { Classes::DECIMAL_POINT }
    }

    /// Classifies a value, ignoring the spaces around it.
    pub fn of(text: &str, format: Option<&TimeFormat>) -> Classes {
        let text = text.trim_ascii();
        if is_null_marker(text) {
            return Classes::MARKER;
        }
        let (class, moment) = match number::classify(text) {
            Some(class) => (class, None),
            None => Classes::of_non_number(text),
        };
        match format.map(|format| format.parse(text)) {
            Some(Some(moment)) => class | Classes::MATCHES_FORMAT | Classes::of_moment(Some(moment)),
            Some(None) => class | Classes::DIFFERS_FROM_FORMAT | Classes::of_moment(moment),
            None => class | Classes::of_moment(moment),
        }
    }

    fn of_non_number(text: &str) -> (Classes, Option<Moment>) {
        if !text.starts_with(|c: char| c.is_ascii_digit() || c == '\'') {
            let is_boolean = text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false");
            return (if is_boolean { Classes::BOOLEAN } else { Classes::TEXT }, None);
        }
        if let Some(moment) = time::parse(text, DateOrder::Year) {
            return (Classes::YEAR_FIRST, Some(moment));
        }
        match (time::parse(text, DateOrder::Day), time::parse(text, DateOrder::Month)) {
            (Some(moment), Some(_)) => (Classes::EITHER_FIRST, Some(moment)),
            (Some(moment), None) => (Classes::DAY_FIRST, Some(moment)),
            (None, Some(moment)) => (Classes::MONTH_FIRST, Some(moment)),
            (None, None) if time::has_short_year(text) => (Classes::SHORT_YEAR, None),
            (None, None) if time::is_time_of_day(text) => (Classes::TIME_OF_DAY, None),
            (None, None) => (Classes::TEXT, None),
        }
    }

    fn of_moment(moment: Option<Moment>) -> Classes {
        let Some(Moment { seconds, nanoseconds, offset_seconds, has_time }) = moment else { return Classes(0) };
        let when = |condition: bool, class: Classes| if condition { class } else { Classes(0) };
        when(has_time, Classes::HAS_TIME)
            | when(has_time && offset_seconds.is_none(), Classes::NAIVE)
            | when(nanoseconds % 1000 != 0, Classes::HAS_NANOSECONDS)
            | when(seconds.abs() > i64::MAX / 1_000_000_000 - 86_400, Classes::DISTANT)
    }

    /// Returns whether some value has one of the given classes.
    pub fn any(self, classes: Classes) -> bool {
        self.0 & classes.0 != 0
    }

    /// Returns whether there are values other than null markers, and all have one of the given classes.
    pub fn only(self, classes: Classes) -> bool {
        self.any(Classes::VALUES) && self.0 & Classes::VALUES.0 & !classes.0 == 0
    }
}

impl BitOr for Classes {
    type Output = Classes;

    fn bitor(self, other: Classes) -> Classes {
        Classes(self.0 | other.0)
    }
}

impl BitOrAssign for Classes {
    fn bitor_assign(&mut self, other: Classes) {
        self.0 |= other.0;
    }
}

/// Returns whether a trimmed value means null in a column that is not a string.
pub fn is_null_marker(text: &str) -> bool {
    const MARKERS: [&str; 15] =
        ["", "N.A.", "NoData", "No data", "-", "--", "---", "NA", "N/A", "#N/A", "NULL", "NaN", "NaT", "None", "\\N"];
    text.len() <= 7
        && !text.ends_with(|c: char| c.is_ascii_digit())
        && // These marks of NOAA would be units in lower case.
(matches!(text, "M" | "MM") || MARKERS.iter().any(|marker| marker.eq_ignore_ascii_case(text)))
}

/// Parses a value of a column that is declared as `BOOLEAN`.
pub fn parse_boolean(text: &str) -> Option<bool> {
    let is_one_of = |words: [&str; 5]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
    let is_true = is_one_of(["true", "t", "yes", "y", "1"]);
    (is_true || is_one_of(["false", "f", "no", "n", "0"])).then_some(is_true)
}
