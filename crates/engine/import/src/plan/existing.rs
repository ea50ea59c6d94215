//! Matches the columns of the input to those of an existing table.

use std::collections::BTreeSet;

use arrow::datatypes::DataType;
use overlay_core::{TableSchema, observations, readings};

use super::widening::widened_type;
use super::{Plan, time};
use crate::convert::Target;
use crate::read::staged::Staged;
use crate::settings::Settings;
use crate::sql_types::{is_convertible, is_time, type_name};
use crate::{Error, ImportSpec, NO_TIME, names};

const REPLACE_HINT: &str = "use --replace to start the table again, or import into another table";

/// Returns the columns of the table, followed by those that only the input has.
pub fn plan(inputs: Vec<Target>, staged: &Staged, settings: &Settings, table: &TableSchema) -> Result<Plan, Error> {
    let mut matched: Vec<Option<Target>> = vec![None; table.columns.len()];
    let mut added = Vec::new();
    let table_names = || table.columns.iter().map(|column| column.name.as_str());
    let input_names: BTreeSet<String> = inputs.iter().map(|input| input.name.clone()).collect();
    for input in inputs {
        // A table may have names that differ only in case, so the spelling in the file is tried first.
        let label = input.source.map_or(&input.name, |source| &staged.profiles[source].label);
        let is_free = |index: &usize| {
            let name = &table.columns[*index].name;
            matched[*index].is_none() && (*name == input.name || name == label || !input_names.contains(name))
        };
        let by_label = table_names().position(|name| name == label).filter(|_| label.eq_ignore_ascii_case(&input.name));
        match by_label.or_else(|| names::find(table_names(), &input.name)).filter(is_free) {
            Some(index) => matched[index] = Some(input),
            None => added.push(input),
        }
    }

    let fixed_count = fixed_column_count(table);
    let stated = settings.stored.iter().flat_map(|stored| stored.types.keys()).map(String::as_str);
    let mut targets = Vec::new();
    for (index, (column, input)) in table.columns.iter().zip(matched).enumerate() {
        let name = &column.name;
        let is_key = table.has_unique_key && table.series_key.contains(&index);
        let target = match input {
            Some(input) if !input.is_declared && !column.is_untyped && names::find(stated.clone(), name).is_some() => {
                Target {
                    name: name.clone(),
                    data_type: column.data_type.clone(),
                    is_declared: true,
                    is_untyped: false,
                    ..input
                }
            }
            Some(input) => {
                let data_type = match input.source.filter(|_| index >= fixed_count) {
                    Some(source) => widened_type(column, &input, source, staged, settings)?,
                    None => column.data_type.clone(),
                };
                if !column.is_untyped {
                    check_type(&input, &data_type, staged, settings)?;
                }
                Target { name: name.clone(), data_type, is_untyped: column.is_untyped && input.is_untyped, ..input }
            }
            None if column.default.is_some() => {
                return Err(Error::input(format!("the input lacks the column {name:?}, which has a default"))
                    .with_hint("only INSERT applies defaults; add the column to the input"));
            }
            None if column.nullable && (!is_key || column.is_optional_key) => {
                Target { is_untyped: column.is_untyped, ..Target::new(name, column.data_type.clone()) }
            }
            None => {
                let found = input_names.iter().cloned().collect::<Vec<_>>().join(", ");
                return Err(Error::input(format!("the input lacks the column {name:?}, which the table requires"))
                    .with_hint(format!("it has {found}; check the header, or pass the spec of the first import")));
            }
        };
        targets.push(Target { is_required: !column.nullable, ..target });
    }
    if targets.iter().all(|target| target.source.is_none()) {
        return Err(Error::input("the input has none of the table's columns").with_hint(REPLACE_HINT));
    }
    targets.extend(added);
    let plan = Plan {
        targets,
        time: table.time_column(),
        key: table.has_unique_key.then(|| table.series_key.clone()),
        unstated: Default::default(),
    };
    check_layout(&plan, settings, table)?;
    Ok(plan)
}

/// Returns whether a column of `table` keeps its type, whatever values arrive without options of their own.
pub fn has_fixed_type(table: &TableSchema, index: usize) -> bool {
    if index < fixed_column_count(table) {
        return true;
    }
    // The views read a date as a whole local day, and a timestamp as an instant.
    if table.declaration.is_some() && table.time_column() == Some(index) && table.is_time_a_date() {
        return true;
    }
    let Some(Ok(spec)) = table.reader_options.get("").map(|text| ImportSpec::from_toml(text)) else { return false };
    let column = &table.columns[index];
    if table.time_column() == Some(index) {
        // Stored dates would become midnights in UTC. A finer unit is always allowed, because arrival times need it.
        return column.data_type == DataType::Date32 && spec.time_zone.is_some();
    }
    !column.is_untyped && names::find(spec.types.keys().map(String::as_str), &column.name).is_some()
}

/// Returns the number of leading columns on whose types the air-quality views depend.
fn fixed_column_count(table: &TableSchema) -> usize {
    let observations = observations::table();
    let fixed = [readings::columns(), &observations.columns].into_iter().find(|columns| table.starts_with(columns));
    fixed.map_or(0, <[_]>::len)
}

fn check_type(input: &Target, to: &DataType, staged: &Staged, settings: &Settings) -> Result<(), Error> {
    let mismatch =
        |from| format!("column {:?} has type {}, but the table has {}", input.name, type_name(from), type_name(to));
    if input.is_declared {
        let are_timestamps = matches!((&input.data_type, to), (DataType::Timestamp(..), DataType::Timestamp(..)));
        let agrees = are_timestamps || type_name(&input.data_type) == type_name(to);
        return if agrees { Ok(()) } else { Err(Error::usage(mismatch(&input.data_type)).with_hint(REPLACE_HINT)) };
    }
    // Strings and numbers that were read as times when the table was created are read so again.
    let is_parsed = |from: &DataType| {
        is_time(to) && (*from == DataType::Utf8 || (from.is_numeric() && settings.time_format.is_some()))
    };
    let mut types = input.source.iter().flat_map(|source| &staged.profiles[*source].types);
    match types.find(|from| !is_convertible(from, to) && !is_parsed(from)) {
        Some(from) => {
            Err(Error::input(mismatch(from))
                .with_hint(format!("--type converts the values that fit; or {REPLACE_HINT}")))
        }
        None => Ok(()),
    }
}

fn check_layout(plan: &Plan, settings: &Settings, table: &TableSchema) -> Result<(), Error> {
    let name = |column: usize| table.columns[column].name.as_str();
    let conflict = |setting: &str, stated: &str, actual: &str| {
        Err(Error::usage(format!("the {setting} is given as {stated}, but the table has {actual}"))
            .with_hint(REPLACE_HINT))
    };
    if let Some(stated) = time::stated_name(settings) {
        let column = if settings.declines_time() { None } else { Some(plan.resolve(stated, "time")?) };
        if column != plan.time {
            return conflict("time", stated, plan.time.map_or(NO_TIME, name));
        }
    }
    if let Some(stated) = &settings.spec.key {
        let columns = BTreeSet::from_iter(plan.resolve_list(stated, "key")?);
        if plan.key.as_ref().is_none_or(|key| columns != key.iter().copied().collect()) {
            let actual = table.sort_columns().into_iter().map(name).collect::<Vec<_>>().join(",");
            return conflict("key", &stated.join(","), if table.has_unique_key { &actual } else { "no key" });
        }
    }
    match settings.spec.granularity.filter(|stated| Some(*stated) != table.granularity) {
        Some(stated) => {
            let actual = table.granularity.map_or("no time column".to_owned(), |actual| actual.to_string());
            conflict("granularity", &stated.to_string(), &actual)
        }
        None => Ok(()),
    }
}
