//! Decides the columns, time and key of the table from the profiles of the input, the spec and the existing table.
//!
//! The spec takes precedence over inference. An existing table takes precedence over inference too, and a spec that
//! contradicts it is an error. The table's types are widened if the input needs that.
//!
//! - `time_options` first looks for a time in several columns or in another format.
//! - `time` chooses the time column of a new table, and the way in which times are parsed.
//! - `existing` matches the input to an existing table, and `widening` chooses wider types for it.
//! - `layout` chooses the sort order and the tags, once the rows of one bucket are known.

pub mod existing;
pub mod layout;
mod time;
pub mod time_options;
mod widening;

use std::collections::BTreeSet;

use arrow::datatypes::DataType;
use overlay_core::TableSchema;
use overlay_core::table::dictionary_type;
use overlay_core::upsert::UnstatedColumns;

use crate::convert::Target;
use crate::read::Inputs;
use crate::read::profile::Profile;
use crate::read::staged::Staged;
use crate::settings::Settings;
use crate::sql_types::{parse_type, utc_timestamp};
use crate::values::Classes;
use crate::{Error, names};

pub use time::choose_syntax;

/// The number of distinct strings up to which a column is a dictionary even if no value repeats. The first import into
/// a table may be a single row.
const FEW_STRINGS: u64 = 64;

/// The corresponding limit for a key column of a time series, whose values repeat at other times.
const FEW_KEY_STRINGS: u64 = 1 << 14;

/// The number of distinct strings above which a column is never a dictionary, because they would hardly repeat within a
/// partition.
const DICTIONARY_STRINGS_MAX: u64 = 1 << 18;

/// The columns of the table.
pub struct Plan {
    pub targets: Vec<Target>,
    pub time: Option<usize>,
    /// The unique key without the time column, if there is one.
    pub key: Option<Vec<usize>>,
    pub unstated: UnstatedColumns,
}

impl Plan {
    /// Completes the result of [`input_columns`] or [`output_columns`].
    pub fn new(
        mut targets: Vec<Target>,
        staged: &Staged,
        settings: &Settings,
        existing: Option<&TableSchema>,
    ) -> Result<Plan, Error> {
        let has_joined_time =
            existing.is_some() && targets.iter().any(|target| target.name == settings.joined_time_name);
        for part in settings.time_parts.iter().filter(|_| !has_joined_time) {
            names::resolve(targets.iter().map(|target| target.name.as_str()), part, "time")?;
        }
        let mut plan = match existing {
            Some(table) => existing::plan(targets, staged, settings, table)?,
            None => {
                let time = time::choose(&mut targets, staged, settings)?;
                let mut plan = Plan { targets, time, key: None, unstated: UnstatedColumns::default() };
                plan.key = settings.spec.key.as_ref().map(|key| plan.resolve_list(key, "key")).transpose()?;
                plan
            }
        };
        let old_columns = existing.map_or(0, |table| table.columns.len());
        for (index, target) in plan.targets.iter_mut().enumerate() {
            let is_omitted = target.source.is_none_or(|source| staged.profiles[source].stated_rows < staged.rows);
            if is_omitted && !target.is_required && plan.key.as_ref().is_some_and(|key| !key.contains(&index)) {
                plan.unstated.0.insert(index);
            }
            let Some(profile) = target.source.map(|source| &staged.profiles[source]) else { continue };
            let is_series_key = plan.time.is_some() && plan.key.as_ref().is_some_and(|key| key.contains(&index));
            let few = if is_series_key { FEW_KEY_STRINGS } else { FEW_STRINGS };
            let repeats = profile.distinct_strings() <= (profile.values / 2).clamp(few, DICTIONARY_STRINGS_MAX);
            if index >= old_columns && target.data_type == DataType::Utf8 && repeats {
                target.data_type = dictionary_type();
            }
            target.is_time = plan.time == Some(index);
            target.is_required |= target.is_time;
            target.is_untyped &= !target.is_time;
            time::choose_syntax(target, profile, settings)?;
        }
        Ok(plan)
    }

    /// Removes the columns that are not `wanted`, but leaves at least one. There must be no key.
    pub fn retain(&mut self, wanted: &BTreeSet<String>) {
        let is_wanted = |target: &Target| wanted.contains(&target.name);
        if self.targets.iter().any(is_wanted) {
            self.targets.retain(is_wanted);
        } else {
            self.targets.truncate(1);
        }
        self.time = self.targets.iter().position(|target| target.is_time);
    }

    /// Returns the index of the column that a setting of the spec names.
    pub fn resolve(&self, name: &str, setting: &str) -> Result<usize, Error> {
        names::resolve(self.targets.iter().map(|target| target.name.as_str()), name, setting)
    }

    /// Returns the indices of the listed columns, without the time column and repetitions.
    pub fn resolve_list(&self, names: &[String], setting: &str) -> Result<Vec<usize>, Error> {
        let mut columns = Vec::new();
        for name in names {
            let column = self.resolve(name, setting)?;
            if Some(column) != self.time && !columns.contains(&column) {
                columns.push(column);
            }
        }
        Ok(columns)
    }
}

/// Returns the columns of the input with their declared or inferred types.
pub fn input_columns(staged: &Staged, inputs: &Inputs, settings: &Settings) -> Result<Vec<Target>, Error> {
    let has_decimal_comma = has_decimal_comma(&staged.profiles, inputs, settings);
    let mut targets = inferred_columns(staged, settings, has_decimal_comma);
    for (name, type_name) in &settings.spec.types {
        let column = names::resolve(targets.iter().map(|target| target.name.as_str()), name, "a type")?;
        targets[column].data_type = parse_type(type_name)?;
        targets[column].is_declared = true;
        targets[column].is_untyped = false;
    }
    let mut profiles = staged.profiles.iter();
    targets.retain(|target| {
        let has_content = profiles.next().is_some_and(|profile| profile.is_named || profile.values > 0);
        has_content || target.is_declared || settings.select_mentions(&target.name)
    });
    if settings.spec.select.is_some() {
        for target in &mut targets {
            target.source.map_or(Ok(()), |source| time::choose_syntax(target, &staged.profiles[source], settings))?;
        }
    }
    Ok(targets)
}

/// Returns the columns of the select's output.
pub fn output_columns(staged: &Staged, settings: &Settings) -> Vec<Target> {
    inferred_columns(staged, settings, false)
}

fn inferred_columns(staged: &Staged, settings: &Settings, has_decimal_comma: bool) -> Vec<Target> {
    let targets = staged.profiles.iter().enumerate().map(|(index, profile)| {
        let data_type = match profile.inferred_type(has_decimal_comma) {
            DataType::Timestamp(unit, None) if settings.spec.time_zone.is_some() => utc_timestamp(unit),
            data_type => data_type,
        };
        Target {
            source: Some(index),
            is_untyped: !profile.has_values(),
            has_decimal_comma,
            ..Target::new(&profile.name, data_type)
        }
    });
    targets.collect()
}

fn has_decimal_comma(profiles: &[Profile], inputs: &Inputs, settings: &Settings) -> bool {
    if let Some(separator) = settings.spec.decimal {
        return separator == ',';
    }
    let delimiters = || inputs.files.iter().filter_map(|file| file.csv).map(|csv| csv.delimiter);
    if delimiters().next().is_none() || delimiters().any(|delimiter| delimiter == ',') {
        return false;
    }
    // Semicolons separate fields where commas separate decimals, so there `1,234` needs no further proof.
    let proof = match delimiters().all(|delimiter| delimiter == ';') {
        true => Classes::DECIMAL_COMMA | Classes::AMBIGUOUS_COMMA,
        false => Classes::DECIMAL_COMMA,
    };
    let count = |classes| profiles.iter().filter(|profile| profile.has_text && profile.classes.any(classes)).count();
    let points = count(Classes::DECIMAL_POINT);
    // A point may also separate thousands, as in `1.234`, so a certain decimal comma wins a tie.
    count(proof) > points || count(Classes::DECIMAL_COMMA) >= points.max(1)
}

/// Returns the flags that would make a column of ambiguous dates readable.
pub fn date_format_hint(profile: &Profile) -> String {
    let example = profile.date_example.as_deref().unwrap_or_default();
    let s = example.chars().find(|c| !c.is_ascii_digit()).unwrap_or('/');
    // Only this class proves that both formats fit every value.
    if !profile.classes.only(Classes::EITHER_FIRST) {
        return "they have two-digit years or several orders, and --time-format states one order".to_owned();
    }
    format!("pass --time-format '%d{s}%m{s}%Y' or --time-format '%m{s}%d{s}%Y'")
}
