//! Extends the declaration of a table as devices add columns to it.

use overlay_core::declaration::{Checks, ColumnKind, Correction, Declaration, DeclaredValue, Term, VALUES_MAX};
use overlay_core::table::{ColumnDef, TableDefinition};

use crate::mapping::{Column, Mapping, STANDARD};
use crate::{CHANNEL_SUFFIXES, POSITION_COLUMNS, SITE_TAG, UNCORRECTED_COLUMN};

/// A declaration with nothing but the site.
const EMPTY: &str = r#"{"site": {"column": "sensor"}, "values": [], "is_end_stamped": false}"#;

/// Returns the declaration that `table` should have now, or `None` if `current` should stay.
///
/// It only adds to `current`, and only columns that follow the last declared value. A table gets new columns at its
/// end, so earlier ones were left out on purpose. A table with another site column, or with an agency's data, is left alone.
pub fn declaration(
    current: Option<&Declaration>,
    mapping: Option<&Mapping>,
    table: &TableDefinition,
) -> Option<Declaration> {
    let mut next = current.cloned().or_else(|| Declaration::from_json(EMPTY).ok())?;
    if next.site.column() != Some(SITE_TAG) || next.is_checked {
        return None;
    }
    let position = |name: &str| table.columns.iter().position(|column| column.name == name);
    let last = next.values.iter().filter_map(|value| position(&value.column)).max();
    // EPA's correction needs a humidity, even one that was left out before the first device that needs it came.
    let is_later = |column: &ColumnDef| column.name.starts_with(UNCORRECTED_COLUMN) && position(&column.name) > last;
    let needs_humidity = table.columns.iter().any(is_later) && !next.values.iter().any(is_humidity);
    let is_new = |name: &str| {
        let is_wanted = position(name) > last || (needs_humidity && name == "humidity");
        is_wanted && !next.removed.contains(name) && ColumnKind::Number.check(table, name).is_ok()
    };

    let own_columns = mapping.iter().flat_map(|mapping| &mapping.columns);
    for (name, column) in STANDARD.columns.iter().chain(own_columns) {
        let channels = CHANNEL_SUFFIXES.map(|suffix| format!("{name}{suffix}"));
        // The views prefer the first alternative, and two channels are better checked than one.
        if channels.iter().all(|channel| is_new(channel)) {
            let index = next.values.iter().position(|value| value.column == *name).unwrap_or(next.values.len());
            insert(&mut next.values, index, &channels, column);
        }
        if is_new(name) {
            let index = next.values.len();
            insert(&mut next.values, index, std::slice::from_ref(name), column);
        }
    }
    add_corrections(&mut next.values, current.map_or(&[][..], |current| &current.values[..]));

    // With a table of sites, these fields name its columns.
    if next.sites.is_none() && next.latitude.is_none() && POSITION_COLUMNS.into_iter().all(is_new) {
        [next.latitude, next.longitude] = POSITION_COLUMNS.map(|name| Some(name.to_owned()));
    }
    (current != Some(&next) && next.check(table).is_ok()).then_some(next)
}

/// Declares one column or two channels at `index`, if they have a parameter and there is room.
fn insert(values: &mut Vec<DeclaredValue>, index: usize, names: &[String], column: &Column) {
    let Some(parameter) = &column.parameter else { return };
    if values.len() + names.len() > VALUES_MAX {
        return;
    }
    let mut value = DeclaredValue {
        column: String::new(),
        parameter: Term::Constant(parameter.clone()),
        unit: column.unit.clone().map(Term::Constant),
        expression: None,
        checks: Checks { range: column.range, ..Checks::default() },
    };
    // A parameter can have one pair of channels. A second pair becomes two alternatives.
    let has_pair = values.iter().any(|other| other.checks.is_channel && other.is_twin_of(&value));
    value.checks.is_channel = names.len() == 2 && !has_pair;
    for name in names.iter().rev() {
        values.insert(index, DeclaredValue { column: name.clone(), ..value.clone() });
    }
}

/// Corrects the values that are new, or that could not be corrected `before` for lack of a humidity.
fn add_corrections(values: &mut [DeclaredValue], before: &[DeclaredValue]) {
    if !values.iter().any(is_humidity) {
        return;
    }
    let had_humidity = before.iter().any(is_humidity);
    for value in values.iter_mut().filter(|value| value.column.starts_with(UNCORRECTED_COLUMN)) {
        if !had_humidity || before.iter().all(|old| old.column != value.column) {
            value.checks.correction = Some(Correction::Epa);
        }
    }
}

fn is_humidity(value: &DeclaredValue) -> bool {
    matches!(&value.parameter, Term::Constant(parameter) if parameter == "RHUM")
}
