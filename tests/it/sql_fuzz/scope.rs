//! The kinds of generated values, and the columns in scope at a point in a statement.

use std::collections::BTreeMap;
use std::rc::Rc;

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

/// The columns that only random tables have.
pub const EXTRA_COLUMNS: [(&str, Kind); 3] = [("flag", Kind::Boolean), ("opened", Kind::Date), ("checked", Kind::Time)];

/// Maps the names that generators use to those of a random table, whose columns have the same kinds. It is empty for
/// observations.
#[derive(Debug, Clone, Default)]
pub struct ColumnNames(pub Rc<BTreeMap<&'static str, String>>);

impl ColumnNames {
    /// Replaces the names in a generated statement. No keyword or literal contains one.
    pub fn translate(&self, sql: &str) -> String {
        let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
        let translate = |part: &str| {
            let word = part.trim_end_matches(is_separator);
            self.0.get(word).map_or(word, String::as_str).to_owned() + &part[word.len()..]
        };
        sql.split_inclusive(is_separator).map(translate).collect()
    }
}

pub fn columns_of(choices: &Choices, alias: &str) -> Vec<Column> {
    let extra_columns = EXTRA_COLUMNS.iter().filter(|(name, _)| choices.names.0.contains_key(name));
    let column = |(name, kind): &(&str, Kind)| Column { text: format!("{alias}.{name}"), kind: *kind };
    OBSERVATION_COLUMNS.iter().chain(extra_columns).map(column).collect()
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
