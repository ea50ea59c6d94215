//! Applies the rules that all sources of [readings](overlay_core::readings) share to the select of a spec.

use arrow::datatypes::{DataType, Field, Schema};
use overlay_core::plural::plural;
use overlay_core::quote::{identifier, literal};
use overlay_core::table::Granularity;
use overlay_core::{TableSchema, readings};

use crate::convert::Target;
use crate::read::profile::Profile;
use crate::settings::Settings;
use crate::values::time::SourceTimeZone;
use crate::{Error, ImportSpec, Note, Readings, Stamp};

/// The name of the time if it is in the site's standard time. It is used where `utc` is null.
pub const LOCAL_TIME: &str = "local_time";
/// The name of a duration that the file does not state. It is used where `duration` is null.
const INFERRED_DURATION: &str = "inferred_duration";
/// The name of a column that is null unless a coordinate is out of range.
const BAD_POSITION: &str = "has_impossible_coordinate";

/// The columns that a select must return, besides one of the times.
const REQUIRED: [&str; 4] = ["site_id", "parameter", "value", "unit"];

/// The columns that a constant of the spec replaces. An instrument that a file names keeps its ID, because a site can
/// have several.
pub const REPLACEABLE: [&str; 2] = ["source", "site_id"];

/// The other columns, with their values if a select omits them.
const DEFAULTS: [(&str, &str); 13] = [
    ("monitor_id", "site_id"),
    ("utc", "NULL::timestamptz"),
    (LOCAL_TIME, "NULL::timestamp"),
    ("duration", "3600"),
    (INFERRED_DURATION, "NULL::bigint"),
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

/// Returns the instant and the site's standard time of a select whose input was read in `time_zone`.
fn times_in(time_zone: SourceTimeZone, output: &Schema) -> [String; 2] {
    let (instant, wall_clock) = match time_zone {
        SourceTimeZone::Offset(seconds) => (
            format!("(utc::timestamp - INTERVAL '{seconds} seconds')::timestamptz"),
            format!("local_time::timestamp + INTERVAL '{seconds} seconds'"),
        ),
        SourceTimeZone::Named(name) => {
            (format!("utc::timestamp AT TIME ZONE '{name}'"), format!("local_time AT TIME ZONE '{name}'"))
        }
    };
    let data_type = |name| output.field_with_name(name).map(Field::data_type);
    let utc = match data_type("utc") {
        Ok(DataType::Timestamp(_, None) | DataType::Date32) => instant,
        Ok(DataType::Utf8 | DataType::Utf8View | DataType::Dictionary(..)) => {
            format!(r"CASE WHEN utc ~ ':[0-9.]+\s*[-+A-Za-z]' THEN utc::timestamptz ELSE {instant} END")
        }
        _ => "utc::timestamptz".to_owned(),
    };
    let is_converted = matches!(data_type(LOCAL_TIME), Ok(DataType::Timestamp(_, Some(_))));
    [utc, if is_converted { wall_clock } else { "local_time::timestamp".to_owned() }]
}

/// Wraps `select`, which has the columns `output`, in a statement that returns all columns of a reading, followed by any
/// others of `output` and by those of [`Findings`].
pub fn complete(select: &str, output: &Schema, spec: &ImportSpec, rules: Readings) -> Result<String, Error> {
    let has = |name: &str| output.index_of(name).is_ok();
    if let Some(name) = REQUIRED.into_iter().chain((!has(LOCAL_TIME)).then_some("utc")).find(|name| !has(name)) {
        return Err(Error::usage(format!("the select of a spec with [readings] must return the column {name}")));
    }
    let source = literal(spec.preset.as_ref().map_or("import", |preset| &preset.name));
    let omitted = DEFAULTS.into_iter().chain([("source", source.as_str())]).filter(|(name, _)| !has(name));
    let defaults: String = omitted.map(|(name, value)| format!(", {value} AS {name}")).collect();
    let is_known = |name: &str| {
        [LOCAL_TIME, INFERRED_DURATION].contains(&name) || readings::columns().iter().any(|column| column.name == name)
    };
    let others = output.fields().iter().filter(|field| !is_known(field.name()));
    let others: String = others.map(|field| format!(", {}", identifier(field.name()))).collect();
    let time_zone = SourceTimeZone::new(spec.time_zone.as_deref().unwrap_or("UTC"))?;
    let default_time_zone = match time_zone {
        SourceTimeZone::Offset(seconds) => format!("time_zone_of_offset({})", f64::from(seconds) / 3600.0),
        SourceTimeZone::Named(time_zone) => format!("'{time_zone}'"),
    };
    let [utc, local_time] = match spec.time_zone.is_some() && !rules.keeps_file_times {
        true => times_in(time_zone, output),
        false => ["utc::timestamptz", "local_time::timestamp"].map(str::to_owned),
    };
    let select = select.trim_end().trim_end_matches(';');
    let shift = if rules.stamp == Stamp::End { "length_s" } else { "0" };
    let has_value = if rules.keeps_invalid_values { "true" } else { "is_valid" };
    // The time zone at the coordinates has the better name, so it replaces a stated offset with which it agrees.
    let agrees = "(time_zone LIKE 'Etc/%' OR time_zone LIKE '<%') \
        AND from_standard_time(near_time, time_zone) = from_standard_time(near_time, found_zone)";
    let agrees = if has("time_zone") && (rules.infers_source || !has("source")) { agrees } else { "false" };
    let [source, site_id] =
        REPLACEABLE.map(|name| spec.constants.get(name).map_or(name.to_owned(), |text| literal(text)));
    // Publishers put a site without coordinates at 0, 0.
    Ok(format!(
        "SELECT {source} AS source, {site_id}::text AS site_id, monitor_id::text AS monitor_id,
            parameter_name(parameter) AS parameter,
            to_timestamp_seconds(
                to_unixtime(coalesce({utc}, from_standard_time({local_time}, site_zone))) - {shift}
            ) AS utc,
            CASE WHEN length_s >= 0 THEN length_s END AS duration, CASE WHEN {has_value} THEN value::float8 END AS value, unit_name(unit) AS unit, is_valid AS valid,
            flag, statistic, variant, nullif(trim(site_name), 'N/A') AS site_name,
            north AS latitude, east AS longitude, site_zone AS time_zone{others},
            CASE WHEN duration IS NULL THEN true END AS {INFERRED_DURATION},
            CASE WHEN abs(latitude) > 90 OR abs(longitude) > 180 THEN true END AS {BAD_POSITION}
        FROM (
            SELECT *, CASE WHEN {agrees} THEN found_zone
                ELSE coalesce(time_zone, found_zone, {default_time_zone}) END AS site_zone
            FROM (
                SELECT *, time_zone_at(north, east) AS found_zone, coalesce(utc::timestamp, local_time::timestamp) AS near_time
                FROM (
                    SELECT *, coalesce(valid AND abs(value::float8) < 'Infinity'::float8, false) AS is_valid,
                        coalesce(duration, {INFERRED_DURATION}) AS length_s,
                        CASE WHEN (latitude <> 0 OR longitude <> 0) AND abs(latitude) <= 90 THEN latitude END AS north,
                        CASE WHEN (latitude <> 0 OR longitude <> 0) AND abs(longitude) <= 180 THEN longitude END AS east
                    FROM (SELECT *{defaults} FROM ({select}\n))
                )
            )
        )"
    ))
}

/// The facts about an import that the statement of [`complete`] returns in extra columns.
#[derive(Default)]
pub struct Findings {
    /// The indices of the columns that the files do not state.
    pub unstated: Vec<usize>,
    pub warning: Option<Note>,
}

impl Findings {
    /// Removes the extra columns from `targets`, and evaluates them.
    pub fn take(targets: &mut Vec<Target>, profiles: &[Profile], rules: Readings, settings: &Settings) -> Findings {
        let [inferred, impossible] = [INFERRED_DURATION, BAD_POSITION].map(|name| {
            targets.retain(|target| target.name != name);
            profiles.iter().find(|profile| profile.name == name).map_or(0, |profile| profile.values)
        });
        let is_absent = |name: &str| profiles.iter().all(|profile| profile.name != name || profile.values == 0);
        let is_unstated = |name: &str| match name {
            // A start that was computed from another duration is that of another reading.
            "duration" => inferred > 0 && rules.stamp == Stamp::Start,
            "source" => rules.infers_source,
            _ if rules.keeps_invalid_values => false,
            "site_name" | "latitude" | "longitude" => is_absent(name),
            "time_zone" => {
                is_absent("latitude") && !settings.select_mentions(name) && settings.chosen.time_zone.is_none()
            }
            _ => false,
        };
        let columns = readings::columns();
        Findings {
            unstated: (0..columns.len()).filter(|column| is_unstated(&columns[*column].name)).collect(),
            warning: (impossible > 0)
                .then(|| Note::warning(format!("an impossible coordinate is null in {}.", plural(impossible, "row")))),
        }
    }
}

/// Describes how times are interpreted.
pub fn assumptions(spec: &ImportSpec, stamp: Stamp) -> [String; 2] {
    let (used, other) = if stamp == Stamp::End { ("end", "start") } else { ("start", "end") };
    let time_zone = spec.time_zone.as_deref().unwrap_or("UTC");
    [
        format!("A time in the file is the {used} of its interval; --stamp {other} changes that. utc is the start."),
        format!(
            "A site's time zone is the file's, or else that of its coordinates, or else {time_zone}, \
             which --time-zone changes."
        ),
    ]
}
