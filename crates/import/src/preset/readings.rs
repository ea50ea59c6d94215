//! Applies the rules that all sources of [readings](overlay_core::readings) share to the select of a spec.

use arrow::datatypes::Schema;
use overlay_core::table::Granularity;
use overlay_core::{TableSchema, readings};

use crate::values::time::Zone;
use crate::{Error, ImportSpec, Stamp};

/// The name of the time if it is in the site's standard time. It is used where `utc` is null.
const LOCAL_TIME: &str = "local_time";

/// The columns that a select must return, besides one of the times.
const REQUIRED: [&str; 4] = ["site_id", "parameter", "value", "unit"];

/// The other columns, with their values if a select omits them.
const DEFAULTS: [(&str, &str); 12] = [
    ("monitor_id", "site_id"),
    ("utc", "NULL::timestamptz"),
    (LOCAL_TIME, "NULL::timestamp"),
    ("duration", "3600"),
    ("valid", "true"),
    ("flag", "NULL::text"),
    ("statistic", "'mean'"),
    ("variant", "NULL::text"),
    ("site_name", "NULL::text"),
    ("latitude", "NULL::float8"),
    ("longitude", "NULL::float8"),
    ("time_zone", "NULL::text"),
];

/// Returns the schema that the rows must fit: that of the existing table, or that of readings if the spec produces them.
pub fn target_schema(spec: &ImportSpec, existing: Option<&TableSchema>) -> Result<Option<TableSchema>, Error> {
    match (existing, &spec.readings) {
        (None, Some(_)) => Ok(Some(readings::table(spec.granularity.unwrap_or(Granularity::Month)))),
        (Some(table), Some(_)) if !readings::is_table(table) => {
            Err(Error::usage("the table exists, and does not have the columns of readings")
                .with_hint("choose another --table, or pass --replace"))
        }
        _ => Ok(existing.cloned()),
    }
}

/// Wraps `select`, which has the columns `output`, in a statement that returns all columns of a reading, followed by any
/// others of `output`.
pub fn complete(select: &str, output: &Schema, spec: &ImportSpec, stamp: Stamp) -> Result<String, Error> {
    let has = |name: &str| output.index_of(name).is_ok();
    if let Some(name) = REQUIRED.into_iter().chain((!has(LOCAL_TIME)).then_some("utc")).find(|name| !has(name)) {
        return Err(Error::usage(format!("the select of a spec with [readings] must return the column {name}")));
    }
    let source = format!("'{}'", spec.preset.as_ref().map_or("import", |preset| &preset.name).replace('\'', "''"));
    let omitted = DEFAULTS.into_iter().chain([("source", source.as_str())]).filter(|(name, _)| !has(name));
    let defaults: String = omitted.map(|(name, value)| format!(", {value} AS {name}")).collect();
    let is_known = |name: &str| name == LOCAL_TIME || readings::columns().iter().any(|column| column.name == name);
    let others = output.fields().iter().filter(|field| !is_known(field.name()));
    let others: String = others.map(|field| format!(", \"{}\"", field.name().replace('"', "\"\""))).collect();
    let default_zone = match Zone::new(spec.time_zone.as_deref().unwrap_or("UTC"))? {
        Zone::Offset(seconds) => format!("time_zone_of_offset({})", f64::from(seconds) / 3600.0),
        Zone::Named(zone) => format!("'{zone}'"),
    };
    let (select, shift) = (select.trim_end().trim_end_matches(';'), if stamp == Stamp::End { "duration" } else { "0" });
    // Publishers put a site without coordinates at 0, 0.
    Ok(format!(
        "SELECT source, site_id::text AS site_id, monitor_id::text AS monitor_id, parameter_name(parameter) AS parameter,
            to_timestamp_seconds(
                to_unixtime(coalesce(utc::timestamptz, from_standard_time(local_time::timestamp, site_zone))) - {shift}
            ) AS utc,
            CASE WHEN duration >= 0 THEN duration END AS duration,
            CASE WHEN is_valid THEN value::float8 END AS value, unit_name(unit) AS unit, is_valid AS valid,
            flag, statistic, variant, nullif(trim(site_name), 'N/A') AS site_name,
            north AS latitude, east AS longitude, site_zone AS time_zone{others}
        FROM (
            SELECT *, coalesce(time_zone_at(north, east), time_zone, {default_zone}) AS site_zone
            FROM (
                SELECT *, coalesce(valid AND abs(value::float8) < 'Infinity'::float8, false) AS is_valid,
                    CASE WHEN latitude <> 0 OR longitude <> 0 THEN latitude END AS north,
                    CASE WHEN latitude <> 0 OR longitude <> 0 THEN longitude END AS east
                FROM (SELECT *{defaults} FROM ({select}\n))
            )
        )"
    ))
}

/// Describes how times are interpreted.
pub fn assumptions(spec: &ImportSpec, stamp: Stamp) -> [String; 2] {
    let (used, other) = if stamp == Stamp::End { ("end", "start") } else { ("start", "end") };
    let zone = spec.time_zone.as_deref().unwrap_or("UTC");
    [
        format!("A time in the file is the {used} of its interval; --stamp {other} changes that. utc is the start."),
        format!(
            "A site's time zone is that of its coordinates, or else the file's, or else {zone}, which --time-zone changes."
        ),
    ]
}
