//! Defines `TABLE_current`: the present index of each site and pollutant, from the checked hours of `TABLE_recent`.
//!
//! The console, the public page and the alerts all read this view, so they agree. `index_mean` averages the hours,
//! `hourly_index` rates the mean, and `index_warning` compares the result with the latest readings.

use overlay_air_rules::silence::{AGENCY_STALE_HOURS, HOURLY_SENSOR_STALE_HOURS, SENSOR_STALE_HOURS};
use overlay_air_rules::site_status::SiteStatus;
use overlay_air_rules::warning::MUCH_WORSE_RATIO;
use overlay_core::air_index::AirIndex;
use overlay_core::quote::{identifier, literal};
use overlay_planner::extension::ViewArguments;

use crate::functions::index_mean::Averaging;
use crate::model::site_tables::has_status;

/// The greatest age of a reading that the view can be asked for. The console needs a little over three days.
pub const HOURS_MAX: u32 = 7 * 24;

/// The names of the arguments.
pub const PARAMETERS: &[&str] = &["hours", "index", "at", "bridge_gaps"];

/// Returns the parameters that the view and a public page show. Others, such as an indoor temperature, could reveal
/// whether a home is occupied.
pub fn pollutants(index: AirIndex) -> &'static [&'static str] {
    match index {
        AirIndex::India => &["PM1", "PM2.5", "PM10", "OZONE", "NO2", "SO2", "CO", "NH3"],
        _ => &["PM1", "PM2.5", "PM10", "OZONE", "NO2", "SO2", "CO"],
    }
}

/// Returns the condition that `parameter` is one of the [`pollutants`].
pub fn is_pollutant(index: AirIndex) -> String {
    format!("parameter IN ('{}')", pollutants(index).join("', '"))
}

/// Returns the query of the view of `table`, whose jurisdiction has `own_index`.
///
/// # Errors
/// Returns a message about an invalid argument. `TABLE_recent` validates `at`.
pub fn query(table: &str, own_index: AirIndex, arguments: &ViewArguments) -> Result<String, String> {
    let hours = match arguments.get("hours") {
        Some(text) => parse_hours(text)?,
        None => AGENCY_STALE_HOURS,
    };
    let index = match arguments.get("index") {
        Some(name) => name.parse()?,
        None => own_index,
    };
    let lag_max = match arguments.get("bridge_gaps").map(String::as_str) {
        None | Some("false") => 0,
        Some("true") => hours,
        Some(other) => return Err(format!("bridge_gaps must be true or false, not {other}")),
    };
    let means = means(table, index, hours, lag_max, arguments.get("at").map(String::as_str));
    let name = literal(index.scale().name);
    let rated = match index {
        AirIndex::Canada => rated_together(&means),
        _ => rated_separately(index, &means),
    };
    // The mean can leave its interval if the error of some hours is unknown. Its own error is then unknown too.
    let indices = format!(
        "SELECT site_id, parameter, unit, last_utc, round(raw, 3) AS raw, round(rated, 3) AS value,
            CASE WHEN rated BETWEEN rated_low AND rated_high THEN round(rated_low, 3) END AS value_low,
            CASE WHEN rated BETWEEN rated_low AND rated_high THEN round(rated_high, 3) END AS value_high,
            CASE WHEN status NOT IN ('ok', 'extrapolated', 'one channel', 'incomplete') THEN status
                WHEN rated IS NULL THEN 'too few hours' WHEN aqi IS NULL THEN 'no index'
                WHEN status = 'incomplete' THEN 'ok' ELSE status END AS status,
            calibration, aqi, index_category({name}, aqi) AS category, index_category_name({name}, aqi) AS category_name,
            CASE WHEN NOT is_stale THEN round(latest, 3) END AS latest, site_name, latitude, longitude, site_status, is_stale
        FROM ({rated}) AS rated_means"
    );
    Ok(with_warnings(index, &indices))
}

/// Adds the columns of the warning to `indices`.
///
/// PM10 includes PM2.5, so a warning for PM10 must exceed the categories of both. A filter on `parameter`
/// therefore cannot skip the other rows. The advice is for the outdoors, so an indoor site is warned only of a steep rise.
fn with_warnings(index: AirIndex, indices: &str) -> String {
    format!(
        "SELECT site_id, parameter, unit, last_utc, raw, value, value_low, value_high, status, calibration, aqi, category,
            category_name, latest, get_field(finding, 'kind') AS warning, get_field(finding, 'value') AS warning_value,
            get_field(finding, 'aqi') AS warning_aqi, site_name, latitude, longitude, site_status, is_stale
        FROM (
            SELECT *, index_warning({name}, parameter::text, CASE WHEN {is_ambient} THEN latitude END, longitude,
                ({is_public}) IS TRUE, unit::text, value, CASE WHEN NOT is_stale THEN greatest(category, fine) END,
                CASE WHEN {is_ambient} OR (latest < {MUCH_WORSE_RATIO} * value) IS NOT TRUE THEN latest END)
                OVER (PARTITION BY parameter) AS finding
            FROM (
                SELECT *, max(CASE WHEN parameter = 'PM2.5' AND NOT is_stale THEN category END)
                    OVER (PARTITION BY site_id) AS fine
                FROM ({indices}) AS indices
            ) AS sites
        ) AS findings",
        name = literal(index.scale().name),
        is_ambient = has_status("site_status", SiteStatus::is_ambient),
        is_public = has_status("site_status", SiteStatus::is_public),
    )
}

fn parse_hours(text: &str) -> Result<u32, String> {
    let hours = text.parse().ok().filter(|hours| (1..=HOURS_MAX).contains(hours));
    hours.ok_or_else(|| format!("hours must be a whole number from 1 to {HOURS_MAX}, not {text}"))
}

/// Selects the newest hour of each site and pollutant, with the `mean` that the index rates.
///
/// A mean has only hours with the site's newest status, so that indoor air is not published after a sensor is put outside.
/// An incomplete hour has no calibration, so it takes that of the hours before it. The ends of the intervals are averaged
/// like the values, because the errors of successive hours do not cancel.
fn means(table: &str, index: AirIndex, hours: u32, lag_max: u32, at: Option<&str>) -> String {
    let periods = pollutants(index).iter().map(|parameter| Averaging::of(index, parameter).period_hours());
    let hours_read = hours as usize + periods.max().unwrap_or(0);
    let (now, at) = match at.map(literal) {
        Some(time) => (format!("{time}::timestamptz"), format!(", at => {time}")),
        None => ("now()".to_owned(), String::new()),
    };
    format!(
        "SELECT site_id, parameter, unit, last_utc, raw, value, status, mean, site_name, latitude, longitude, site_status,
            latest, previous, value_low, value_high, mean_low, mean_high,
            CASE WHEN status = 'incomplete' THEN earlier_calibration ELSE calibration END AS calibration,
            to_unixtime({now}) - to_unixtime(last_utc) > 3600 * CASE WHEN is_agency THEN {AGENCY_STALE_HOURS}
                WHEN expected > 1 THEN {SENSOR_STALE_HOURS} ELSE {HOURLY_SENSOR_STALE_HOURS} END AS is_stale
        FROM (
            SELECT site_id, parameter, unit, last_utc, hours_ago, raw, value, status::text AS status, is_agency, expected,
                calibration::text AS calibration, site_name, latitude, longitude, site_status, latest, value_low, value_high,
                {mean} OVER series AS mean, {low} OVER series AS mean_low, {high} OVER series AS mean_high,
                max(CASE WHEN hours_ago = 1 THEN value END) OVER series AS previous,
                max(CASE WHEN hours_ago < 3 THEN calibration::text END) OVER series AS earlier_calibration
            FROM {recent}(hours => {hours_read}{at}) WHERE {is_pollutant}
            WINDOW series AS (PARTITION BY site_id, parameter, unit, site_status)
        ) AS recent_hours
        WHERE hours_ago = 0 AND last_utc >= {now} - INTERVAL '{hours} hours'",
        mean = index_mean(index, lag_max, "value"),
        low = index_mean(index, lag_max, "value_low"),
        high = index_mean(index, lag_max, "value_high"),
        recent = identifier(&format!("{table}_recent")),
        is_pollutant = is_pollutant(index),
    )
}

fn index_mean(index: AirIndex, lag_max: u32, column: &str) -> String {
    let name = literal(index.scale().name);
    format!("index_mean({name}, {lag_max}, parameter, unit, hours_ago, {column}, status, is_agency, expected)")
}

/// Adds `rated`, its interval and `aqi` to `means`, for an index that rates each pollutant by itself.
fn rated_separately(index: AirIndex, means: &str) -> String {
    let mut aqi = format!("hourly_index({}, parameter, mean, unit)", literal(index.scale().name));
    if index == AirIndex::Uk {
        aqi = format!(
            "CASE WHEN mean IS NOT NULL THEN greatest({aqi}, uk_trigger(parameter, previous, value, unit)) END"
        );
    }
    format!(
        "SELECT *, mean AS rated, mean_low AS rated_low, mean_high AS rated_high, {aqi} AS aqi FROM ({means}) AS means"
    )
}

/// Adds those columns to `means` for Canada. The AQHI combines three pollutants, so each of them has it. PM2.5 has
/// the AQHI-Plus of its newest hour instead if that is greater, or if a gas is missing.
fn rated_together(means: &str) -> String {
    let of_site = |parameter: &str, units: &str, unit: &str| {
        let mean = format!("CASE WHEN parameter = '{parameter}' AND unit IN ({units}) THEN mean END");
        format!("max(convert_unit(parameter, {mean}, unit, '{unit}', 25)) OVER (PARTITION BY site_id, is_stale)")
    };
    let by_mass = "'NG/M3', 'UG/M3', 'MG/M3'";
    let any_unit = format!("{by_mass}, 'PPB', 'PPM'");
    format!(
        "SELECT *, CASE WHEN plus > coalesce(combined, 0) THEN coalesce(value, mean) ELSE mean END AS rated,
            CASE WHEN plus > coalesce(combined, 0) THEN coalesce(value_low, mean_low) ELSE mean_low END AS rated_low,
            CASE WHEN plus > coalesce(combined, 0) THEN coalesce(value_high, mean_high) ELSE mean_high END AS rated_high,
            CASE WHEN parameter IN ('PM2.5', 'OZONE', 'NO2') THEN greatest(combined, plus) END AS aqi
        FROM (
            SELECT *, aqhi({}, {}, {}) AS combined,
                CASE WHEN mean IS NOT NULL THEN hourly_index('canada', parameter, coalesce(value, mean), unit) END AS plus
            FROM ({means}) AS means
        ) AS both_indices",
        of_site("OZONE", &any_unit, "PPB"),
        of_site("NO2", &any_unit, "PPB"),
        of_site("PM2.5", by_mass, "UG/M3"),
    )
}
