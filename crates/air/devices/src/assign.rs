//! Binds a key as an operator says, and builds the statements that apply this to the stored readings.
//!
//! The numbers of an assigned key are always kept in `other_values`, and those of a replaced key are copied there first.
//! A later assignment can therefore use either.

use std::collections::BTreeSet;
use std::str::FromStr;

use overlay_air_rules::names::{fold, parameter_name, unit_name};
use overlay_air_rules::units::{convert_unit, unit_for, units_of};
use overlay_core::quote::{identifier, literal};
use overlay_core::table::TableDefinition;

use crate::instrument::{Binding, Instrument};
use crate::mapping::{Channel, Column, DECIMALS, Mapping, STANDARD, is_free_column_name};
use crate::{OTHER_COLUMN, SITE_TAG};

/// The reason why a key cannot be assigned.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AssignError {
    #[error("{0:?} is not PARAMETER[:UNIT]; write it as in OZONE:PPM")]
    Malformed(String),
    #[error("{0} needs one of the units {units}, after a colon", units = units_of(.0).join(", "))]
    Unit(String),
    #[error("several keys end in {0:?}; give the whole key, as `overlay device list` shows it")]
    Ambiguous(String),
    #[error("the device has not sent the key {0:?}; see `overlay device list`")]
    Unseen(String),
}

/// The parameter and the unit of a key's numbers, in their usual spellings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Meaning {
    parameter: String,
    unit: Option<String>,
}

/// The effect of an assignment on the stored readings of an instrument.
#[derive(Debug, Clone, PartialEq)]
pub struct Backfill {
    key: String,
    /// The name and the meaning of the column that the key fills.
    pub column: String,
    pub target: Column,
    conversion: Conversion,
    error_values: Vec<f64>,
    replaced: Vec<Replaced>,
}

/// A binding that an assignment has ended.
#[derive(Debug, Clone, PartialEq)]
struct Replaced {
    key: String,
    /// The column of its channel, and the one that it filled before the other channel was seen.
    columns: [String; 2],
    /// `None` if its numbers are in `other_values` already.
    conversion: Option<Conversion>,
}

/// A column holds `factor` times a key's number, plus `offset`.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Conversion {
    factor: f64,
    offset: f64,
}

impl FromStr for Meaning {
    type Err = AssignError;

    fn from_str(text: &str) -> Result<Meaning, AssignError> {
        let (parameter, unit) = text.split_once(':').unwrap_or((text, ""));
        let parameter = parameter_name(parameter);
        let unit = match unit_for(&parameter, unit) {
            Some(known) => Some(known.to_owned()),
            None if !units_of(&parameter).is_empty() => return Err(AssignError::Unit(parameter)),
            None if unit.is_empty() => None,
            None => Some(unit_name(unit)),
        };
        let meaning = Meaning { parameter, unit };
        if meaning.standard_column().is_none() && !is_free_column_name(&meaning.column().0) {
            return Err(AssignError::Malformed(text.to_owned()));
        }
        Ok(meaning)
    }
}

impl Meaning {
    /// Returns the column for such numbers: a standard one if they can be converted to its unit, or else their own.
    fn column(&self) -> (String, Column) {
        if let Some((name, column)) = self.standard_column() {
            return (name.clone(), column.clone());
        }
        let words = Vec::from_iter(self.parameter.split('_').chain(self.unit.as_deref()).map(fold));
        (words.join("_"), self.unconverted())
    }

    /// Describes a column that holds the numbers as they are.
    pub fn unconverted(&self) -> Column {
        Column { parameter: Some(self.parameter.clone()), unit: self.unit.clone(), range: None }
    }

    /// Prefers the column that the mapping has for a key, because that may have a correction.
    fn column_for(&self, key: &str, mapping: &Mapping) -> (String, Column) {
        if let Some(rule) = mapping.first_rule(key)
            && let Some(column) = mapping.column(&rule.column)
            && self.fits(column)
        {
            return (rule.column.clone(), column.clone());
        }
        self.column()
    }

    fn standard_column(&self) -> Option<(&'static String, &'static Column)> {
        STANDARD.columns.iter().find(|(_, column)| self.fits(column))
    }

    fn fits(&self, column: &Column) -> bool {
        column.parameter.as_ref() == Some(&self.parameter) && column.convert(0.0, self.unit.as_deref()).is_some()
    }
}

impl Instrument {
    /// Returns the key that is `name`, or whose last levels are.
    ///
    /// # Errors
    /// Fails if there are several.
    pub fn find_key(&self, name: &str) -> Result<Option<String>, AssignError> {
        if self.bindings.contains_key(name) || self.unbound.contains(name) {
            return Ok(Some(name.to_owned()));
        }
        let ending = format!("/{name}");
        let mut keys = self.bindings.keys().chain(&self.unbound).filter(|key| key.ends_with(&ending));
        let first = keys.next().cloned();
        if keys.next().is_some() { Err(AssignError::Ambiguous(name.to_owned())) } else { Ok(first) }
    }

    /// Makes the key that [`Instrument::find_key`] finds the only one of its parameter.
    ///
    /// # Errors
    /// Fails if a key that was never sent would replace another, because it is probably mistyped.
    pub fn assign(&mut self, name: &str, meaning: &Meaning, mapping: &Mapping) -> Result<Backfill, AssignError> {
        let seen = self.find_key(name)?;
        let key = seen.as_deref().unwrap_or(name);
        let (column, target) = meaning.column_for(key, mapping);
        let mut replaced = Vec::new();
        for (old_key, binding) in &self.bindings {
            let old = binding.meaning(mapping);
            if old_key != key && old.parameter != target.parameter {
                continue;
            }
            if seen.is_none() && binding.assigned.is_none() {
                return Err(AssignError::Unseen(name.to_owned()));
            }
            let rule = self.rule_of(old_key, binding, mapping);
            replaced.push(Replaced {
                key: old_key.clone(),
                columns: [self.column_of(binding), binding.column.clone()],
                conversion: rule.map(|rule| Conversion::new(rule.scale, binding.unit.as_deref(), &old)),
            });
        }
        for old in &replaced {
            self.unbind(&old.key);
        }
        let unit = meaning.unit.clone();
        let conversion = Conversion::new(None, unit.as_deref(), &target);
        let assigned = target.parameter.clone();
        self.bind(key, Binding { column: column.clone(), channel: Channel::Only, unit, assigned });
        let error_values = mapping.first_rule(key).map(|rule| rule.error_values.clone()).unwrap_or_default();
        Ok(Backfill { key: key.to_owned(), column, target, conversion, error_values, replaced })
    }
}

impl Backfill {
    /// Returns the keys that are no longer used.
    pub fn replaced_keys(&self) -> impl Iterator<Item = &str> {
        self.replaced.iter().map(|old| old.key.as_str()).filter(|key| *key != self.key)
    }

    /// Returns the statements that add the columns and save the replaced numbers. They change no result of a view, and
    /// must run before the new binding is stored.
    pub fn preparation(&self, name: &str, table: &TableDefinition, sites: &[String]) -> Vec<String> {
        let column = &self.column;
        let mut statements = vec![format!(
            "ALTER TABLE {name} ADD IF NOT EXISTS \"{column}\" float8, ADD IF NOT EXISTS {OTHER_COLUMN} text"
        )];
        for old in &self.replaced {
            let Some(Conversion { factor, offset }) = old.conversion else { continue };
            let columns = existing_columns(&old.columns, table);
            if columns.is_empty() {
                continue;
            }
            let value = format!("coalesce({})", columns.join(", "));
            let number = format!("round(({value} - '{offset}'::float8) / '{factor}'::float8, {DECIMALS})");
            statements.push(format!(
                "UPDATE {name}
                SET {OTHER_COLUMN} = '{{' || {} || {number}::text || coalesce(',' || substr({OTHER_COLUMN}, 2), '}}')
                WHERE {} AND {value} IS NOT NULL AND NOT {}",
                member(&old.key),
                has_site(sites),
                has_key(&old.key),
            ));
        }
        statements
    }

    /// Returns the statement that fills the column. The replaced keys keep the hours before the key's first number.
    pub fn update(&self, name: &str, table: &TableDefinition, sites: &[String]) -> String {
        let text = format!("rtrim(split_part(split_part({OTHER_COLUMN}, {}, 2), ',', 1), '}}')", member(&self.key));
        let mut number = format!("nullif({text}, '')::float8");
        for error in &self.error_values {
            number = format!("nullif({number}, '{error}'::float8)");
        }
        let Conversion { factor, offset } = self.conversion;
        if self.conversion != Conversion::NONE {
            number = format!("round({number} * '{factor}'::float8 + '{offset}'::float8, {DECIMALS})");
        }
        let target = format!("\"{}\"", self.column);
        let mut cleared =
            BTreeSet::from_iter(self.replaced.iter().flat_map(|old| existing_columns(&old.columns, table)));
        cleared.remove(&target);
        let cleared = String::from_iter(cleared.iter().map(|column| format!(", {column} = NULL")));
        let has_any_key = Vec::from_iter(self.replaced_keys().chain([self.key.as_str()]).map(has_key)).join(" OR ");
        let time = identifier(table.time_column().map_or("time", |index| &table.columns[index].name));
        format!(
            "UPDATE {name} SET {target} = {number}{cleared}
            FROM (
                SELECT {SITE_TAG} AS assigned_site, date_trunc('hour', min({time})) AS assigned_since
                FROM {name} WHERE {} AND {} GROUP BY 1
            ) AS assigned_sites
            WHERE {SITE_TAG} = assigned_site AND {time} >= assigned_since AND ({has_any_key})",
            has_site(sites),
            has_key(&self.key),
        )
    }
}

impl Conversion {
    const NONE: Conversion = Conversion { factor: 1.0, offset: 0.0 };

    fn new(scale: Option<f64>, unit: Option<&str>, column: &Column) -> Conversion {
        let units = unit.zip(column.unit.as_deref());
        let [offset, at_one] = [0.0, scale.unwrap_or(1.0)]
            .map(|number| units.and_then(|(from, to)| convert_unit(number, from, to)).unwrap_or(number));
        Conversion { factor: at_one - offset, offset }
    }
}

/// Quotes those of `names` that the table has.
fn existing_columns(names: &[String], table: &TableDefinition) -> Vec<String> {
    let existing = names.iter().filter(|name| table.columns.iter().any(|column| column.name == **name));
    existing.map(|name| format!("\"{name}\"")).collect()
}

fn has_site(sites: &[String]) -> String {
    format!("{SITE_TAG} IN ({})", Vec::from_iter(sites.iter().map(|site| literal(site))).join(", "))
}

fn has_key(key: &str) -> String {
    format!("(coalesce(strpos({OTHER_COLUMN}, {}), 0) > 0)", member(key))
}

/// Returns the text that precedes a key's number in `other_values`, as a literal.
fn member(key: &str) -> String {
    literal(&format!("{}:", serde_json::Value::from(key)))
}
