//! The statements of the alert templates and of the public page. They read only the views of a table.

use overlay_core::TableSchema;

use super::declare::advice;
use super::sql_layout::{identifier, literal};
use super::time_zones::HOUR_S;
use super::views::{VIEWS, has_views};

/// The parameters that a public page shows. Others, such as an indoor temperature, could reveal who is at home.
const POLLUTANTS: &str = "'PM1', 'PM2.5', 'PM10', 'OZONE', 'NO2', 'SO2', 'CO'";
/// The parameters that have a NowCast.
const PARTICLES: &str = "'PM2.5', 'PM10'";
/// The parameter if it has the unit that `aqi` expects, and otherwise NULL.
const INDEXED_PARAMETER: &str = "CASE WHEN parameter || ' ' || unit
    IN ('PM2.5 UG/M3', 'PM10 UG/M3', 'OZONE PPB', 'NO2 PPB', 'SO2 PPB', 'CO PPM') THEN parameter END";
/// The number of hours from which the NowCast is computed.
const NOWCAST_HOURS: u32 = 12;
/// How long the last hour of a silent site counts for an alert, so that an outage does not end the alert at once.
const ALERT_HOURS: u32 = 24;
/// How long the last hour of a silent site is shown to visitors. Agencies publish an hour up to two hours after its end.
const PUBLIC_HOURS: u32 = 4;
/// The length of a site's public history.
const HISTORY_HOURS: u32 = 7 * 24;

/// Checks that a table has the views that these statements read.
///
/// # Errors
/// Returns a message with a declaration for the table.
pub fn check_views(table: &str, schema: &TableSchema) -> Result<(), String> {
    match has_views(schema) {
        true => Ok(()),
        false => {
            Err(format!("table {table:?} has no air-quality views without a declaration; {}", advice(table, schema)))
        }
    }
}

/// Returns whether `name` is `table` or one of its views.
pub fn is_table_or_view(name: &str, table: &str) -> bool {
    name.strip_prefix(table).is_some_and(|rest| rest.is_empty() || VIEWS.iter().any(|view| view.suffix == rest))
}

/// Selects the sites that have had no reading for `seconds`.
pub fn silent_sites(table: &str, seconds: u32) -> String {
    format!(
        "SELECT site_id, max(last_seen) AS last_seen FROM {} GROUP BY site_id
HAVING max(coalesce(last_seen, first_utc)) < now() - INTERVAL '{seconds} seconds'",
        view(table, "sites")
    )
}

/// Selects the sites and pollutants whose current US AQI is at least `index`.
pub fn high_aqi(table: &str, index: u32) -> String {
    format!(
        "SELECT site_id, parameter, unit, value, aqi FROM ({}) AS air WHERE aqi >= {index}",
        current(table, ALERT_HOURS)
    )
}

/// Selects the sites and parameters whose hourly means have been equal for `seconds`.
///
/// # Errors
/// Returns a message unless that is a whole number of hours, and at least two.
pub fn stuck_values(table: &str, seconds: u32) -> Result<String, String> {
    let hours = i64::from(seconds) / HOUR_S;
    if hours < 2 || hours * HOUR_S != i64::from(seconds) {
        return Err(format!("a stuck value is detected in whole hours, at least 2, but the period is {seconds} s"));
    }
    // The means of a constant differ by rounding. Rain and sunshine are zero for hours on end.
    Ok(format!(
        "SELECT site_id, monitor_id, parameter, unit, round(avg(value), 6) AS value FROM {}
WHERE utc >= now() - INTERVAL '{} hours' AND value IS NOT NULL AND parameter NOT IN ('PRECIP', 'SRAD')
GROUP BY site_id, monitor_id, parameter, unit
HAVING count(DISTINCT utc) >= {hours} AND min(utc) < now() - INTERVAL '{hours} hours' AND max(value) - min(value) < 1e-9",
        view(table, "hourly"),
        hours + 1
    ))
}

/// Selects each site that has a position, with its worst pollutant. The columns are `id`, `name`, `north`, `east`,
/// `last_seen` in Unix milliseconds, `parameter`, `unit`, `value` and `aqi`.
pub fn public_sites(table: &str) -> String {
    format!(
        "SELECT DISTINCT ON (site.site_id) site.site_id AS id, site_name AS name, latitude AS north, longitude AS east,
            to_unixtime(last_seen) * 1000 AS last_seen, parameter, unit, value, aqi
        FROM {} AS site LEFT JOIN ({}) AS air ON air.site_id = site.site_id
        WHERE latitude BETWEEN -90 AND 90 AND longitude BETWEEN -180 AND 180 AND last_seen IS NOT NULL
        ORDER BY site.site_id, site.last_seen DESC, aqi DESC NULLS LAST, parameter DESC",
        view(table, "sites"),
        current(table, PUBLIC_HOURS)
    )
}

/// Selects the recent hourly means of a site, ordered by series and time. The columns are `parameter`, `unit`, `time` in
/// Unix milliseconds, `value` and `aqi`.
pub fn public_history(table: &str, site: &str) -> String {
    let hours = hourly(table, HISTORY_HOURS, &format!("parameter IN ({POLLUTANTS}) AND site_id = {}", literal(site)));
    format!(
        "SELECT parameter, unit, to_unixtime(utc) * 1000 AS time, round(value, 3) AS value,
            aqi({INDEXED_PARAMETER}, value, '2024') AS aqi
        FROM ({hours}) AS hours ORDER BY parameter, unit, utc"
    )
}

/// Selects the latest value and index of each site and pollutant within `hours`: the NowCast of particles if there are
/// enough hours for it, and otherwise the hourly mean.
fn current(table: &str, hours: u32) -> String {
    let particles = hourly(table, hours + NOWCAST_HOURS, &format!("parameter IN ({PARTICLES})"));
    let others = hourly(table, hours, &format!("parameter IN ({POLLUTANTS}) AND parameter NOT IN ({PARTICLES})"));
    format!(
        "
  SELECT DISTINCT ON (site_id, parameter, unit) site_id, parameter, unit, round(value, 3) AS value,
    aqi({INDEXED_PARAMETER}, value, '2024') AS aqi
  FROM (
    SELECT site_id, parameter, unit, utc,
      coalesce(nowcast(value) OVER (PARTITION BY site_id, parameter, unit ORDER BY utc), value) AS value
    FROM ({particles}) AS particles
    UNION ALL {others}) AS hours
  WHERE utc >= now() - INTERVAL '{hours} hours' ORDER BY site_id, parameter, unit, utc DESC"
    )
}

/// Selects the means over the monitors of each site in the last `hours`.
fn hourly(table: &str, hours: u32, condition: &str) -> String {
    format!(
        "SELECT site_id::text AS site_id, parameter::text AS parameter, unit::text AS unit, utc, avg(value) AS value
      FROM {} WHERE utc BETWEEN now() - INTERVAL '{hours} hours' AND now() AND value IS NOT NULL
      AND {condition} GROUP BY 1, 2, 3, 4",
        view(table, "hourly")
    )
}

fn view(table: &str, suffix: &str) -> String {
    identifier(&format!("{table}_{suffix}"))
}
