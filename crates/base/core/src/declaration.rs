//! Declares which columns of a table hold air-quality readings. The air-quality views interpret the declaration; here it
//! is only stored and checked against the columns.

use std::collections::BTreeSet;

use arrow_schema::DataType;
use serde::{Deserialize, Serialize};

use crate::suggestion::suggestion;
use crate::table::{SchemaError, TableDefinition};
use crate::value_expression;

/// The maximum number of value columns. The views scan the table once for each.
pub const VALUES_MAX: usize = 64;
/// The maximum number of error values of a value. Every reading is compared with each.
pub const ERROR_VALUES_MAX: usize = 16;
/// The column in which devices report the status of their site. It need not be declared.
pub const STATUS_COLUMN: &str = "site_status";
/// The column that marks the readings of an instrument that reports on change. It has the greatest number of seconds
/// between two reports, for which a reading stays in force. It need not be declared.
pub const HOLD_COLUMN: &str = "hold_s";

/// The meaning of a table's columns. The time of a reading is in the time column.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    pub site: Term,
    /// The column that tells the instruments of a site apart.
    pub monitor: Option<String>,
    /// Between 1 and [`VALUES_MAX`] columns. A row has one reading for each.
    pub values: Vec<DeclaredValue>,
    /// The table that has `site_name`, `latitude` and `longitude`, unless the declared one does.
    pub sites: Option<SitesTable>,
    pub site_name: Option<String>,
    /// The column of degrees north. It is given if and only if `longitude` is.
    pub latitude: Option<String>,
    pub longitude: Option<String>,
    /// The time zone of sites without coordinates, as in an import spec. The default is UTC.
    pub time_zone: Option<String>,
    /// The length of a reading. The default is a day if the times are dates, and otherwise 0.
    pub duration_s: Option<u32>,
    /// Whether a time is the end of its reading instead of the start.
    pub is_end_stamped: bool,
    /// The seconds from one reading of a series to the next, at least 1. By default they are inferred.
    #[serde(default, skip_serializing_if = "is_default")]
    pub interval_s: Option<u32>,
    /// Whether an agency has checked the readings, so that only flags remove any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_checked: bool,
    /// The column that says whether a site is outdoor, indoor, private or retired. It is where `site_name` is.
    #[serde(default, skip_serializing_if = "is_default")]
    pub site_status: Option<String>,
    /// The values that earlier declarations had. Devices do not declare them again.
    #[serde(default, skip_serializing_if = "is_default")]
    pub removed: BTreeSet<String>,
}

/// A string that each row has in a column, or that all rows share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Term {
    Column(String),
    Constant(String),
}

/// A column of measurements, or an expression that computes them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredValue {
    /// The column. With an `expression`, it is only the name of the value.
    pub column: String,
    pub parameter: Term,
    pub unit: Option<Term>,
    /// SQL over the columns of a row, in the stored form of [`value_expression`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub expression: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub checks: Checks,
}

/// How the readings of a value are checked and corrected.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Checks {
    /// The lowest and the highest valid reading, in the unit of the value. The default depends on the parameter.
    pub range: Option<[Number; 2]>,
    /// The readings by which the instrument reports an error.
    pub error_values: Vec<Number>,
    /// Whether the value is one of the two channels of an instrument. See [`Declaration::first_channel`].
    pub is_channel: bool,
    /// The correction of the hours that no calibration covers.
    pub correction: Option<Correction>,
}

/// A finite number.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Number(pub f64);

impl Eq for Number {}

/// A published correction that needs no fit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Correction {
    /// EPA's correction of PM2.5 from PurpleAir sensors, which needs the relative humidity.
    Epa,
}

/// A table that describes sites.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SitesTable {
    pub table: String,
    /// Its column of site IDs.
    pub site: String,
}

/// The types that a column may have.
#[derive(Debug, Clone, Copy)]
pub enum ColumnKind {
    /// A string or an integer.
    Id,
    Text,
    Number,
    /// A number or a string, because a tag of line protocol is always a string.
    Coordinate,
    /// A number, a string or a Boolean. An expression with a time could depend on the session time zone.
    Operand,
    /// A timestamp or a date.
    Time,
}

impl ColumnKind {
    /// Checks that `table` has a column of this name and kind.
    ///
    /// # Errors
    /// Returns a message that starts with the word "column".
    pub fn check(self, table: &TableDefinition, name: &str) -> Result<(), String> {
        let Some(column) = table.columns.iter().find(|column| column.name == name) else {
            let names: Vec<&str> = table.columns.iter().map(|column| column.name.as_str()).collect();
            return Err(format!("column {name:?} does not exist; {}", suggestion(name, &names)));
        };
        let data_type = &column.data_type;
        let is_text = matches!(data_type, DataType::Utf8 | DataType::Dictionary(..));
        let (fits, expected) = match self {
            ColumnKind::Id => (is_text || data_type.is_integer(), "strings or integers"),
            ColumnKind::Text => (is_text, "strings"),
            ColumnKind::Number => (data_type.is_numeric(), "numbers"),
            ColumnKind::Coordinate => (is_text || data_type.is_numeric(), "numbers"),
            ColumnKind::Operand => {
                (is_text || data_type.is_numeric() || *data_type == DataType::Boolean, "numbers, strings or Booleans")
            }
            ColumnKind::Time => (matches!(data_type, DataType::Timestamp(..) | DataType::Date32), "timestamps"),
        };
        if fits || column.is_untyped { Ok(()) } else { Err(format!("column {name:?} must hold {expected}")) }
    }

    /// Checks a column as [`ColumnKind::check`] does, but accepts a table without it.
    pub fn check_if_present(self, table: &TableDefinition, name: &str) -> Result<(), String> {
        if table.columns.iter().any(|column| column.name == name) { self.check(table, name) } else { Ok(()) }
    }
}

impl Term {
    /// Returns the name of the column, if it is one.
    pub fn column(&self) -> Option<&str> {
        match self {
            Term::Column(name) => Some(name),
            Term::Constant(_) => None,
        }
    }

    fn column_mut(&mut self) -> Option<&mut String> {
        match self {
            Term::Column(name) => Some(name),
            Term::Constant(_) => None,
        }
    }
}

impl DeclaredValue {
    /// Returns whether two values have the same parameter and unit. The views tell such values apart by `variant`.
    pub fn is_twin_of(&self, other: &DeclaredValue) -> bool {
        self.parameter == other.parameter && self.unit == other.unit
    }

    fn has_parameter(&self, name: &str) -> bool {
        matches!(&self.parameter, Term::Constant(parameter) if parameter == name)
    }

    /// Checks the expression and the [`Checks`] of one of `values`.
    fn check(&self, values: &[DeclaredValue], table: &TableDefinition) -> Result<(), String> {
        if let Some(sql) = &self.expression {
            value_expression::columns(sql)?.iter().try_for_each(|name| ColumnKind::Operand.check(table, name))?;
            if values.iter().filter(|other| other.column == self.column).count() > 1 {
                return Err("another value has the same name".to_owned());
            }
        }
        let Checks { range, error_values, is_channel, correction } = &self.checks;
        if let Some([Number(min), Number(max)]) = range
            && min >= max
        {
            return Err(format!("its range must end above its start, but is from {min} to {max}"));
        }
        if error_values.len() > ERROR_VALUES_MAX {
            return Err(format!("it has {} error values, and the limit is {ERROR_VALUES_MAX}", error_values.len()));
        }
        let mut channels = Vec::from_iter(values.iter().filter(|other| other.is_twin_of(self)));
        channels.retain(|other| other.checks.is_channel);
        if *is_channel && channels.len() % 2 != 0 {
            return Err("the channels of a parameter and unit must form pairs".to_owned());
        }
        if *is_channel && channels.chunks(2).any(|pair| pair[0].checks.correction != pair[1].checks.correction) {
            return Err("both channels must have the same correction; name their parameter instead of one".to_owned());
        }
        if correction.is_some() {
            if !self.has_parameter("PM2.5") || self.unit != Some(Term::Constant("UG/M3".to_owned())) {
                return Err("EPA's correction applies only to PM2.5 in UG/M3".to_owned());
            }
            if !values.iter().any(|other| other.has_parameter("RHUM")) {
                return Err("EPA's correction needs the humidity; add --value COLUMN=RHUM".to_owned());
            }
        }
        Ok(())
    }
}

impl Declaration {
    /// Returns the index of channel A of the pair that has the value at `index`, if that is a channel. The channels of a
    /// parameter and unit form pairs in the order of the values.
    pub fn first_channel(&self, index: usize) -> Option<usize> {
        let value = &self.values[index];
        if !value.checks.is_channel {
            return None;
        }
        let mut earlier = Vec::from_iter(0..index);
        earlier.retain(|other| self.values[*other].checks.is_channel && self.values[*other].is_twin_of(value));
        if earlier.len() % 2 == 0 { Some(index) } else { earlier.pop() }
    }

    /// Returns the `variant` of the readings of one of the values: its name, if it has a twin.
    pub fn variant<'a>(&self, value: &'a DeclaredValue) -> Option<&'a str> {
        let has_twin = self.values.iter().filter(|other| other.is_twin_of(value)).count() > 1;
        has_twin.then_some(value.column.as_str())
    }

    /// Returns the names of the columns of the declared table, or with `of_sites` those of its table of sites. The
    /// columns of expressions are not included.
    pub fn columns_mut(&mut self, of_sites: bool) -> Vec<(&mut String, ColumnKind)> {
        use ColumnKind::{Coordinate, Id, Number, Text};
        let mut columns = Vec::new();
        if self.sites.is_some() == of_sites {
            columns.extend([(self.site_name.as_mut(), Id), (self.latitude.as_mut(), Coordinate)]);
            columns.extend([(self.longitude.as_mut(), Coordinate), (self.site_status.as_mut(), Text)]);
        }
        if of_sites {
            columns.push((self.sites.as_mut().map(|sites| &mut sites.site), Id));
        } else {
            columns.extend([(self.site.column_mut(), Id), (self.monitor.as_mut(), Id)]);
            for DeclaredValue { column, parameter, unit, expression, .. } in &mut self.values {
                columns.extend([(expression.is_none().then_some(column), Number), (parameter.column_mut(), Id)]);
                columns.push((unit.as_mut().and_then(Term::column_mut), Id));
            }
        }
        columns.into_iter().filter_map(|(name, kind)| Some((name?, kind))).collect()
    }

    /// Follows the renaming of a column of the declared table.
    pub fn rename_column(&mut self, from: &str, to: &str) {
        for (name, _) in self.columns_mut(false).into_iter().filter(|(name, _)| *name == from) {
            to.clone_into(name);
        }
        for value in &mut self.values {
            let Some(sql) = &value.expression else { continue };
            let renamed = value_expression::rename_column(sql, from, to);
            if value.column == value_expression::default_name(sql) {
                value.column = value_expression::default_name(&renamed);
            }
            value.expression = Some(renamed);
        }
    }

    /// Checks that the declaration fits the declared table.
    ///
    /// # Errors
    /// Returns a message if a rule that is stated on a field is violated, or if a column is missing or has another type.
    pub fn check(&self, table: &TableDefinition) -> Result<(), String> {
        if table.time_column().is_none() {
            return Err("the table has no time column".to_owned());
        }
        if !(1..=VALUES_MAX).contains(&self.values.len()) {
            return Err(format!("1 to {VALUES_MAX} value columns can be declared, not {}", self.values.len()));
        }
        if self.latitude.is_some() != self.longitude.is_some() {
            return Err("a latitude and a longitude must be declared together".to_owned());
        }
        if self.interval_s == Some(0) {
            return Err("the interval must be at least 1 s".to_owned());
        }
        for value in &self.values {
            value.check(&self.values, table).map_err(|reason| format!("value {}: {reason}", value.column))?;
        }
        self.clone().columns_mut(false).into_iter().try_for_each(|(name, kind)| kind.check(table, name))
    }

    /// Like [`Declaration::check`], for the table of sites.
    pub fn check_sites(&self, sites: &TableDefinition) -> Result<(), String> {
        self.clone().columns_mut(true).into_iter().try_for_each(|(name, kind)| kind.check(sites, name))
    }

    /// Returns the declaration as JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a declaration has only plain values")
    }

    /// Parses the result of [`Declaration::to_json`].
    pub fn from_json(json: &str) -> Result<Declaration, SchemaError> {
        serde_json::from_str(json).map_err(|error| SchemaError(format!("invalid declaration: {error}")))
    }
}

/// Returns whether a field is omitted from the JSON. The digests of partitions and backups cover that text, so it must
/// not change for a declaration that an earlier version has stored.
fn is_default<T: Default + PartialEq>(field: &T) -> bool {
    *field == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declaration_without_checks_keeps_its_json() {
        let json = concat!(
            r#"{"site":{"column":"s"},"monitor":null,"values":[{"column":"v","parameter":{"constant":"CO"},"unit":null}],"#,
            r#""sites":null,"site_name":null,"latitude":null,"longitude":null,"time_zone":null,"duration_s":null,"#,
            r#""is_end_stamped":false}"#
        );
        assert_eq!(Declaration::from_json(json).unwrap().to_json(), json);
    }
}
