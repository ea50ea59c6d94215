//! What a value may be, and which columns a place in a statement sees.

use super::choices::Choices;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Whole,
    /// A sum of few powers of two, so that sums are the same in whatever order they are made.
    Exact,
    /// Any other float: shown and compared, but never grouped by, because its last digit depends on the order of work.
    Rounded,
    Text,
    Truth,
    Time,
    Date,
    /// The time between two times.
    Span,
}

/// Those that a column of an answer may have and that can be grouped and joined by.
pub const KEYS: [Kind; 6] = [Kind::Text, Kind::Whole, Kind::Exact, Kind::Time, Kind::Date, Kind::Truth];

/// A column as a statement names it.
#[derive(Debug, Clone)]
pub struct Column {
    pub text: String,
    pub kind: Kind,
}

/// The columns of the table; the first of a kind is the simplest.
pub const OBSERVATIONS: [(&str, Kind); 13] = [
    ("parameter", Kind::Text),
    ("utc", Kind::Time),
    ("aqi", Kind::Whole),
    ("category", Kind::Whole),
    ("concentration", Kind::Exact),
    ("raw_concentration", Kind::Exact),
    ("site_name", Kind::Text),
    ("agency", Kind::Text),
    ("unit", Kind::Text),
    ("latitude", Kind::Exact),
    ("longitude", Kind::Exact),
    ("full_aqs_id", Kind::Text),
    ("aqs_id", Kind::Text),
];

pub fn columns_of(alias: &str) -> Vec<Column> {
    OBSERVATIONS.iter().map(|(name, kind)| Column { text: format!("{alias}.{name}"), kind: *kind }).collect()
}

pub fn any_kind(choices: &mut Choices) -> Kind {
    match choices.below(9) {
        0 | 1 => Kind::Whole,
        2 | 3 => Kind::Text,
        4 => Kind::Exact,
        5 => Kind::Time,
        6 => Kind::Date,
        7 => Kind::Truth,
        _ => Kind::Rounded,
    }
}

pub fn key_kind(choices: &mut Choices) -> Kind {
    KEYS[choices.below(KEYS.len())]
}
