//! Describes where the rows of a table have the parts of a reading.

use overlay_air_rules::DAY_S;
use overlay_columnar::line_protocol::{DATABASE_TAG, RETENTION_POLICY_TAG};
use overlay_core::declaration::Declaration;
use overlay_core::{TableSchema, observations, readings};
use overlay_import::SourceTimeZone;

use crate::functions::time_zones;

/// The `source` of a declared table, which is also that of a spec without a preset.
pub(crate) const DECLARED_SOURCE: &str = "import";

pub fn has_views(table: &TableSchema) -> bool {
    table.declaration.is_some() || readings::is_table(table) || table.starts_with(&observations::table().columns)
}

pub fn missing_views_message(table: &str) -> String {
    format!("\"{table}\" has no air-quality views until you name its columns with `overlay table declare {table}`")
}

/// Returns the name of the time zone of sites without coordinates.
pub(crate) fn default_time_zone(declaration: &Declaration) -> Result<String, String> {
    match SourceTimeZone::new(declaration.time_zone.as_deref().unwrap_or("UTC")).map_err(|error| error.to_string())? {
        SourceTimeZone::Offset(seconds) => time_zones::of_offset(f64::from(seconds) / 3600.0),
        SourceTimeZone::Named(time_zone) => Ok(time_zone.name().to_owned()),
    }
}

/// Returns the columns that keep the sources of a table apart. Each comes with the text that precedes its value when
/// that is appended to [`DECLARED_SOURCE`].
pub(crate) fn source_tags(schema: &TableSchema) -> Vec<(&'static str, &'static str)> {
    let tags = [(DATABASE_TAG, ":"), (RETENTION_POLICY_TAG, "/")];
    tags.into_iter().filter(|(name, _)| is_key(schema, name)).collect()
}

pub(crate) fn duration_s(declaration: &Declaration, schema: &TableSchema) -> i64 {
    declaration.duration_s.map_or(if schema.is_time_a_date() { DAY_S } else { 0 }, i64::from)
}

/// Returns the seconds from the start of a reading to its stored time.
pub(crate) fn shift_s(declaration: &Declaration, schema: &TableSchema) -> i64 {
    if declaration.is_end_stamped { duration_s(declaration, schema) } else { 0 }
}

pub(crate) fn is_key(schema: &TableSchema, name: &str) -> bool {
    schema.series_key.iter().any(|key| schema.columns[*key].name == name)
}
