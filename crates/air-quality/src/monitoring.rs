//! The statements of the alert templates, the public page and `TABLE_current_aqi`. They read only the views of a table.

use overlay_core::TableSchema;

use super::declare::{DECLARED_SOURCE, advice};
use super::sql_layout::{identifier, literal};
use super::time_zones::HOUR_S;
use super::views::{VIEWS, has_views};

/// The parameters that a public page shows. Others, such as an indoor temperature, could reveal who is at home.
const POLLUTANTS: &str = "'PM1', 'PM2.5', 'PM10', 'OZONE', 'NO2', 'SO2', 'CO'";
/// The parameters that have a NowCast.
const PARTICLES: &str = "'PM2.5', 'PM10'";
/// The US AQI of `value`, or NULL if `parameter` has none in `unit`. Ozone has none above 200 ppb, which must not pass for
/// clean air.
const INDEX: &str = "aqi(CASE WHEN parameter IN ('PM2.5', 'PM10') AND unit = 'UG/M3'
      OR parameter IN ('OZONE', 'NO2', 'SO2', 'CO') AND unit IN ('PPB', 'PPM') THEN parameter END,
    least(round(value * CASE WHEN unit = 'PPM' THEN 1000 ELSE 1 END / CASE WHEN parameter = 'CO' THEN 1000 ELSE 1 END, 6),
      CASE WHEN parameter = 'OZONE' THEN 200 ELSE 1e6 END), '2024')";
/// The number of hours from which the NowCast is computed.
const NOWCAST_HOURS: u32 = 12;
/// How long the last hour of a silent site counts for an alert, so that an outage does not end the alert at once.
const ALERT_HOURS: u32 = 24;
/// How long the last hour of a silent site is shown to visitors. Agencies publish an hour up to two hours after its end.
pub(crate) const PUBLIC_HOURS: u32 = 4;
/// The greatest age of an index that `TABLE_current_aqi` can be asked for. The console needs a little over three days.
pub(crate) const CURRENT_HOURS_MAX: u32 = 7 * 24;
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

/// Selects the sites that have had no reading for `seconds`, and those whose silence a reading from the future would hide.
pub fn silent_sites(table: &str, seconds: u32) -> String {
    format!(
        "SELECT site_id, max(last_seen) AS last_seen FROM {} GROUP BY site_id
HAVING max(coalesce(last_seen, first_utc)) < now() - INTERVAL '{seconds} seconds'
  OR max(last_seen) > now() + INTERVAL '1 day'",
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

/// Selects a `problem` unless some site has an index from the last `seconds`, or from the last day if that is 0.
pub fn missing_aqi(table: &str, seconds: u32) -> String {
    // An hour is dated by its start.
    let hours = if seconds == 0 { ALERT_HOURS } else { seconds.div_ceil(3600) + 1 };
    format!(
        "SELECT 'no recent reading has a US AQI, which needs particles in UG/M3 or gases in PPB or PPM' AS problem
FROM ({}) AS hours HAVING count({INDEX}) = 0",
        hourly(table, hours, &format!("parameter IN ({POLLUTANTS})"))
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
    // The means of a constant differ by rounding. Rain and sunshine are zero for hours on end. Up to half of the hours may
    // be missing, so that a gap does not end the alert.
    Ok(format!(
        "SELECT site_id, monitor_id, parameter, unit, variant, min(value) AS value FROM (
SELECT site_id, monitor_id, parameter, unit, variant, round(avg(value), 6) AS value FROM (
  SELECT *, max(value) OVER later - min(value) OVER later AS spread FROM {}
  WHERE utc BETWEEN now() - INTERVAL '{} hours' AND now() AND value IS NOT NULL AND parameter NOT IN ('PRECIP', 'SRAD')
  WINDOW later AS (PARTITION BY source, site_id, monitor_id, parameter, unit, variant ORDER BY utc DESC)) AS hours
WHERE spread < 1e-9 GROUP BY source, site_id, monitor_id, parameter, unit, variant
HAVING max(utc) >= min(utc) + INTERVAL '{hours} hours' AND 2 * count(*) > {hours}
) AS sources GROUP BY site_id, monitor_id, parameter, unit, variant",
        view(table, "hourly"),
        hours + i64::from(ALERT_HOURS)
    ))
}

/// Selects each site that has a position and a pollutant, with its worst. The columns are `id`, `name`, `north`, `east`,
/// `last_seen` in Unix milliseconds, `parameter`, `unit`, `value` and `aqi`.
pub fn public_sites(table: &str) -> String {
    let pollutants = POLLUTANTS.replace('\'', "").replace(", ", "|");
    format!(
        "SELECT DISTINCT ON (site.site_id) site.site_id AS id, site_name AS name, latitude AS north, longitude AS east,
            least(to_unixtime(last_seen), to_unixtime(now())) * 1000 AS last_seen, parameter, unit, value, aqi
        FROM {} AS site LEFT JOIN ({}) AS air ON air.site_id = site.site_id
        WHERE latitude BETWEEN -90 AND 90 AND longitude BETWEEN -180 AND 180 AND last_seen IS NOT NULL
            AND parameters::text ~ '(^|, ?)({pollutants})(,|$)'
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
            {INDEX} AS aqi
        FROM ({hours}) AS hours ORDER BY parameter, unit, utc"
    )
}

/// Selects the latest value and index of each site and pollutant within `hours`: the NowCast of particles if there are
/// enough hours for it, and otherwise the hourly mean.
pub(crate) fn current(table: &str, hours: u32) -> String {
    let particles = hourly(table, hours + NOWCAST_HOURS, &format!("parameter IN ({PARTICLES})"));
    let others = hourly(table, hours, &format!("parameter IN ({POLLUTANTS}) AND parameter NOT IN ({PARTICLES})"));
    format!(
        "
  SELECT DISTINCT ON (site_id, parameter, unit) site_id, parameter, unit, round(value, 3) AS value,
    {INDEX} AS aqi
  FROM (
    SELECT site_id, parameter, unit, utc,
      coalesce(nowcast(value) OVER (PARTITION BY site_id, parameter, unit ORDER BY utc), value) AS value
    FROM ({particles}) AS particles
    UNION ALL SELECT * FROM ({others}) AS others) AS hours
  WHERE utc >= now() - INTERVAL '{hours} hours' ORDER BY site_id, parameter, unit, utc DESC"
    )
}

/// Selects the means over the monitors of each site in the last `hours`.
///
/// Each hour comes from one database and retention policy, because another may hold means of the same readings. Default
/// policies take precedence, and then the table's own database. The others still count where those have no reading, so
/// that no site is left out.
fn hourly(table: &str, hours: u32, condition: &str) -> String {
    format!(
        "SELECT DISTINCT ON (site_id, parameter, unit, utc) site_id, parameter, unit, utc, value FROM (
      SELECT site_id::text AS site_id, parameter::text AS parameter, unit::text AS unit, utc,
        CASE WHEN source::text ~ '^{DECLARED_SOURCE}[:/]' THEN source::text ELSE '' END AS origin, avg(value) AS value
      FROM {} WHERE utc BETWEEN now() - INTERVAL '{hours} hours' AND now() AND value IS NOT NULL
      AND {condition} GROUP BY 1, 2, 3, 4, 5) AS origins
      ORDER BY site_id, parameter, unit, utc, origin LIKE '%/%', origin",
        view(table, "hourly")
    )
}

fn view(table: &str, suffix: &str) -> String {
    identifier(&format!("{table}_{suffix}"))
}
