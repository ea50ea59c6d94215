//! Extends the declaration of a table to the columns that its instruments write.
//!
//! Invariant: the meaning of a number, and its rank among alternatives, depend neither on the other devices of the table
//! nor on the order in which they appear.

use arrow_schema::DataType;
use overlay_air_rules::units::KnownUnit;
use overlay_core::declaration::{Checks, ColumnKind, Correction, Declaration, DeclaredValue, Term, VALUES_MAX};
use overlay_core::quote::identifier;
use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition};
use overlay_core::{TableSchema, observations, readings, value_expression};

use crate::mapping::{Column, Columns, STANDARD};
use crate::vocabulary::{Quantity, quantities};
use crate::{CHANNEL_SUFFIXES, POSITION_COLUMNS, SITE_TAG, UNCORRECTED_COLUMN, base_name};

/// A declaration with nothing but the site.
const EMPTY: &str = r#"{"site": {"column": "sensor"}, "values": [], "is_end_stamped": false}"#;
const HUMIDITY_COLUMN: &str = "humidity";

/// A change of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extension {
    /// The numeric columns to add first: the other channel of a pair, and the humidity for a correction.
    pub missing_columns: Vec<String>,
    pub declaration: Declaration,
}

/// Returns whether devices can write a table, and whether its views would take their sites from [`SITE_TAG`].
pub fn takes_devices(table: &TableSchema) -> bool {
    let has_fixed_layout = readings::is_table(table) || table.starts_with(&observations::table().columns);
    let has_own_sites = table.declaration.as_ref().is_none_or(|it| it.site.column() == Some(SITE_TAG));
    !has_fixed_layout && has_own_sites && table.has_unique_key && table.granularity.is_some()
}

/// Returns the change that declares the `written` columns of a table, if it needs one.
///
/// Declared values stay as they are. One that the operator has removed returns only if it is the `assigned` column. The
/// first declaration includes all standard columns of the table. An agency's data is left alone.
pub fn extension(table: &TableSchema, written: &Columns, assigned: Option<&str>) -> Option<Extension> {
    let current = table.declaration.as_deref();
    let mut next = current.cloned().or_else(|| Declaration::from_json(EMPTY).ok())?;
    if !takes_devices(table) || next.is_checked || written.is_empty() {
        return None;
    }
    let mut wanted = if current.is_none() { STANDARD.columns.clone() } else { Columns::new() };
    wanted.extend(written.clone());
    next.removed.retain(|name| Some(name.as_str()) != assigned);
    pair_alternatives(&mut next);
    // If room is short, the standard columns have priority.
    let (standard, own): (Vec<_>, Vec<_>) = wanted.iter().partition(|(name, _)| STANDARD.columns.contains_key(*name));
    for (name, column) in standard.into_iter().chain(own) {
        insert_present(&mut next, name, column, table, &wanted);
    }
    divide_ambiguous_columns(&mut next, table, &wanted);
    add_corrections(&mut next, table, &wanted);

    let has_position = POSITION_COLUMNS.into_iter().all(|name| {
        wanted.contains_key(name) && !next.removed.contains(name) && ColumnKind::Number.check(table, name).is_ok()
    });
    // With a table of sites, these fields name its columns.
    if has_position && next.sites.is_none() && next.latitude.is_none() {
        [next.latitude, next.longitude] = POSITION_COLUMNS.map(|name| Some(name.to_owned()));
    }
    if current == Some(&next) {
        return None;
    }
    let missing = next.values.iter().filter(|value| value.expression.is_none() && !has_column(table, &value.column));
    let missing_columns = missing.map(|value| value.column.clone()).collect();
    let extension = Extension { missing_columns, declaration: next };
    extension.declaration.check(&extension.apply(table)).is_ok().then_some(extension)
}

impl Extension {
    /// Returns the table as it is after the change.
    pub fn apply(&self, table: &TableDefinition) -> TableDefinition {
        let mut table = table.clone();
        for name in &self.missing_columns {
            table.columns.push(ColumnDef::new(name, DataType::Float64, ColumnRole::Field));
        }
        table.declaration = Some(Box::new(self.declaration.clone()));
        table
    }
}

/// Returns one of `columns` that a table declares with another parameter or unit.
pub fn conflicting_column<'a>(table: &'a TableDefinition, columns: &Columns) -> Option<&'a str> {
    for value in table.declaration.iter().flat_map(|declaration| &declaration.values) {
        let Some(column) = columns.get(&value.column).or(columns.get(base_name(&value.column))) else { continue };
        let Some(own) = declared_value(&value.column, column) else { continue };
        let has_other_unit = value.unit.is_some() && value.unit != own.unit;
        if value.expression.is_none() && (value.parameter != own.parameter || has_other_unit) {
            return Some(&value.column);
        }
    }
    None
}

/// Returns a column of the table that its views do not read, and to which a device could give a meaning. It can write
/// the standard columns, `columns`, and fields with the usual names of further parameters.
pub fn undeclared_column(table: &TableSchema, columns: Columns) -> Option<&str> {
    let mut written: Columns = STANDARD.columns.clone().into_iter().chain(columns).collect();
    for Quantity { name, parameter, column, .. } in quantities_of(table) {
        let mut values = table.declaration.iter().flat_map(|declaration| &declaration.values);
        if let Some(column) = column
            && !values.any(|value| has_parameter(value, parameter))
        {
            written.entry(name.to_owned()).or_insert(column);
        }
    }
    let extended = extension(table, &written, None)?.declaration;
    let is_declared = |name| table.declaration.as_ref().is_some_and(|it| describe_column(it, name).is_some());
    let mut names = table.columns.iter().map(|column| column.name.as_str());
    names.find(|name| describe_column(&extended, name).is_some() && !is_declared(name))
}

/// Describes what the views make of a column, as in `PM2.5:UG/M3 in pm25`. Returns `None` if they do not read it.
pub fn describe_column(declaration: &Declaration, column: &str) -> Option<String> {
    let position = [&declaration.latitude, &declaration.longitude];
    if declaration.sites.is_none() && position.into_iter().flatten().any(|name| name == column) {
        return Some(format!("the position in {column}"));
    }
    let named = declaration.values.iter().find(|value| value.column == column);
    let value = named.or_else(|| declaration.values.iter().find(|value| reads_column(value, column)))?;
    let (Term::Constant(parameter) | Term::Column(parameter)) = &value.parameter;
    let unit = match &value.unit {
        Some(Term::Constant(unit)) if KnownUnit::find(unit).is_none() => format!(":{unit} (unknown unit)"),
        Some(Term::Constant(unit) | Term::Column(unit)) => format!(":{unit}"),
        None => String::new(),
    };
    Some(format!("{parameter}{unit} in {column}"))
}

/// Makes a value convert points of the compass to degrees, if it is a direction whose column has strings.
pub fn with_compass_points(mut value: DeclaredValue, table: &TableDefinition) -> DeclaredValue {
    let is_direction = has_parameter(&value, "WD") || has_parameter(&value, "RWD");
    let column = table.columns.iter().find(|column| column.name.eq_ignore_ascii_case(&value.column));
    if let Some(ColumnDef { name, .. }) = column
        && is_direction
        && value.expression.is_none()
        && ColumnKind::Number.check(table, name).is_err()
        && ColumnKind::Text.check(table, name).is_ok()
    {
        value.expression = Some(format!("compass_degrees({})", identifier(name)));
    }
    value
}

/// Reads a shared column by the other fields of its row, where these can change its meaning. One table may have devices
/// whose `pm10` is PM10, and others that send `pm100` and whose `pm10` is PM1.
fn divide_ambiguous_columns(next: &mut Declaration, table: &TableDefinition, wanted: &Columns) {
    let quantities = quantities_of(table);
    for quantity in &quantities {
        let (Some(alias), Some(beside), Some(column)) = (quantity.alias(), quantity.beside, &quantity.column) else {
            continue;
        };
        if let Some(Quantity { column: Some(other), .. }) = quantities.iter().find(|other| other.name == beside) {
            insert_present(next, beside, other, table, wanted);
        }
        for suffix in [""].into_iter().chain(CHANNEL_SUFFIXES) {
            let [name, beside, alias] = [quantity.name, beside, &alias].map(|name| format!("{name}{suffix}"));
            let Some(value) = next.values.iter_mut().find(|value| value.column == name) else { continue };
            let is_decided = value.expression.is_some() || has_parameter(value, quantity.parameter);
            if is_decided || !has_column(table, &name) || !has_column(table, &beside) {
                continue;
            }
            let when = |test| Some(format!("CASE WHEN {} {test} THEN {} END", identifier(&beside), identifier(&name)));
            value.expression = when("IS NULL");
            if next.values.len() < VALUES_MAX && next.values.iter().all(|value| value.column != alias) {
                let added = declared_value(&alias, column);
                next.values.extend(added.map(|added| DeclaredValue { expression: when("IS NOT NULL"), ..added }));
            }
        }
    }
}

/// Returns the meanings of the numeric columns, without the suffixes of channels.
fn quantities_of(table: &TableDefinition) -> Vec<Quantity<'_>> {
    let numeric = table.columns.iter().filter(|column| column.data_type.is_numeric());
    quantities(&Vec::from_iter(numeric.map(|column| base_name(&column.name))))
}

/// Declares the column `name` and its channels, as far as the table has them.
fn insert_present(next: &mut Declaration, name: &str, column: &Column, table: &TableDefinition, wanted: &Columns) {
    let channels = CHANNEL_SUFFIXES.map(|suffix| format!("{name}{suffix}"));
    for names in [channels.as_slice(), &[name.to_owned()]] {
        if names.iter().any(|name| has_column(table, name)) {
            insert(next, names, column, table, wanted);
        }
    }
}

/// Declares one column or two channels, unless the operator has decided on them or there is no room.
fn insert(next: &mut Declaration, names: &[String], column: &Column, table: &TableDefinition, wanted: &Columns) {
    let mut added = Vec::new();
    for name in names {
        let is_declared = next.values.iter().any(|value| value.column == *name || reads_column(value, name));
        let Some(value) = declared_value(name, column) else { return };
        let mut value = with_compass_points(value, table);
        let has_numbers = value.expression.is_some() || ColumnKind::Number.check_if_present(table, name).is_ok();
        if is_declared || next.removed.contains(name) || !has_numbers {
            return;
        }
        value.checks.is_channel = names.len() == 2;
        added.push(value);
    }
    if next.values.len() + added.len() > VALUES_MAX {
        return;
    }
    // The operator's own columns keep their precedence.
    let successor = next.values.iter().position(|other| {
        let base = base_name(&other.column);
        let is_of_devices = wanted.contains_key(base) || STANDARD.columns.contains_key(base);
        is_of_devices && other.parameter == added[0].parameter && rank(other) > rank(&added[0])
    });
    let mut index = successor.unwrap_or(next.values.len());
    // A pair must not come between the channels of another.
    for later in (0..next.values.len()).rev() {
        if later >= index {
            index = index.min(next.first_channel(later).unwrap_or(later));
        }
    }
    next.values.splice(index..index, added);
}

/// Orders alternatives. The views prefer the first, and two channels are better checked than one.
fn rank(value: &DeclaredValue) -> (bool, &str) {
    (!value.checks.is_channel, base_name(&value.column))
}

/// Restores the channels that release 0.2.0 declared as alternatives, because their parameter had a pair already.
fn pair_alternatives(next: &mut Declaration) {
    for index in 1..next.values.len() {
        let [a, b] = [&next.values[index - 1], &next.values[index]];
        let names = CHANNEL_SUFFIXES.map(|suffix| format!("{}{suffix}", base_name(&a.column)));
        let is_pair = names == [a.column.as_str(), &b.column] && a.is_twin_of(b) && a.checks == b.checks;
        let [before, after] = [&next.values[..index - 1], &next.values[index + 1..]]
            .map(|values| values.iter().filter(|other| other.checks.is_channel && other.is_twin_of(a)).count());
        if is_pair && before + after > 0 && before % 2 == 0 {
            next.values[index - 1].checks.is_channel = true;
            next.values[index].checks.is_channel = true;
        }
    }
}

/// Corrects the new uncorrected values, and those that were declared before the table had a humidity.
fn add_corrections(next: &mut Declaration, table: &TableDefinition, wanted: &Columns) {
    let before = table.declaration.as_ref().map_or(&[][..], |declaration| &declaration.values);
    let has_new_value = next.values.iter().any(|value| is_uncorrected(value) && is_new(value, before));
    if has_new_value && !next.values.iter().any(is_humidity) {
        insert(next, &[HUMIDITY_COLUMN.to_owned()], &STANDARD.columns[HUMIDITY_COLUMN], table, wanted);
    }
    if !next.values.iter().any(is_humidity) {
        return;
    }
    let had_humidity = before.iter().any(is_humidity);
    for value in &mut next.values {
        if is_uncorrected(value) && (!had_humidity || is_new(value, before)) {
            value.checks.correction = Some(Correction::Epa);
        }
    }
}

fn declared_value(name: &str, column: &Column) -> Option<DeclaredValue> {
    Some(DeclaredValue {
        column: name.to_owned(),
        parameter: Term::Constant(column.parameter.clone()?),
        unit: column.unit.clone().map(Term::Constant),
        expression: None,
        checks: Checks { range: column.range, ..Checks::default() },
    })
}

fn reads_column(value: &DeclaredValue, name: &str) -> bool {
    match &value.expression {
        Some(sql) => value_expression::columns(sql).is_ok_and(|columns| columns.iter().any(|column| column == name)),
        None => value.column == name,
    }
}

fn has_column(table: &TableDefinition, name: &str) -> bool {
    table.columns.iter().any(|column| column.name == name)
}

fn is_new(value: &DeclaredValue, before: &[DeclaredValue]) -> bool {
    before.iter().all(|old| old.column != value.column)
}

fn is_uncorrected(value: &DeclaredValue) -> bool {
    base_name(&value.column) == UNCORRECTED_COLUMN
}

fn is_humidity(value: &DeclaredValue) -> bool {
    has_parameter(value, "RHUM")
}

fn has_parameter(value: &DeclaredValue, name: &str) -> bool {
    matches!(&value.parameter, Term::Constant(parameter) if parameter == name)
}
