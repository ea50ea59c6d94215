//! The kinds of generated values, and the columns in scope at a point in a statement.

use super::choices::Choices;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Integer,
    /// A float with few binary digits, whose sums are exact in any order.
    ExactFloat,
    /// Any other float. It may appear in select lists and comparisons, but not in GROUP BY, because its last digit
    /// depends on evaluation order.
    InexactFloat,
    Text,
    Boolean,
    Time,
    Date,
    /// The difference between two times.
    Interval,
}

/// The kinds that can be result columns, grouping keys and join keys.
pub const KEY_KINDS: [Kind; 6] = [Kind::Text, Kind::Integer, Kind::ExactFloat, Kind::Time, Kind::Date, Kind::Boolean];

/// A column reference or expression, and its kind.
#[derive(Debug, Clone)]
pub struct Column {
    pub text: String,
    pub kind: Kind,
}

/// The columns of the table; the first of a kind is the simplest.
pub const OBSERVATION_COLUMNS: [(&str, Kind); 13] = [
    ("parameter", Kind::Text),
    ("utc", Kind::Time),
    ("aqi", Kind::Integer),
    ("category", Kind::Integer),
    ("concentration", Kind::ExactFloat),
    ("raw_concentration", Kind::ExactFloat),
    ("site_name", Kind::Text),
    ("agency", Kind::Text),
    ("unit", Kind::Text),
    ("latitude", Kind::ExactFloat),
    ("longitude", Kind::ExactFloat),
    ("full_aqs_id", Kind::Text),
    ("aqs_id", Kind::Text),
];

pub fn columns_of(alias: &str) -> Vec<Column> {
    OBSERVATION_COLUMNS.iter().map(|(name, kind)| Column { text: format!("{alias}.{name}"), kind: *kind }).collect()
}

pub fn any_kind(choices: &mut Choices) -> Kind {
    match choices.below(9) {
        0 | 1 => Kind::Integer,
        2 | 3 => Kind::Text,
        4 => Kind::ExactFloat,
        5 => Kind::Time,
        6 => Kind::Date,
        7 => Kind::Boolean,
        _ => Kind::InexactFloat,
    }
}

pub fn key_kind(choices: &mut Choices) -> Kind {
    KEY_KINDS[choices.below(KEY_KINDS.len())]
}
