//! The statements of the alert templates and of the public page. They read only the views of a table.

pub mod alert_text;
pub mod public_hours;

use overlay_air_rules::HOUR_S;
use overlay_cluster::alerts::{AlertRule, Template};
use overlay_core::TableSchema;
use overlay_core::air_index::AirIndex;

use crate::model::layout::has_views;
use crate::operations::declare::advice;
use crate::sql_text::{identifier, literal};
use crate::views::VIEWS;
use crate::views::current::{self, is_pollutant, pollutants};

/// How long the last hour of a silent site counts for an alert, so that an outage does not end the alert at once.
const ALERT_HOURS: u32 = 24;
/// The length of a site's public history, and the time for which a silent site stays on the page.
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

/// Returns the statement of a template, and the one that checks whether the data is of use for it.
///
/// # Errors
/// Returns a message about an invalid option.
pub fn alert_statements(
    table: &str,
    template: Template,
    stale_after_s: u32,
) -> Result<(String, Option<String>), String> {
    Ok(match template {
        Template::Silent { seconds } => (silent_sites(table, seconds), None),
        Template::Aqi { index, lowest } => {
            (high_aqi(table, index, lowest)?, Some(missing_aqi(table, index, stale_after_s)))
        }
        Template::Stuck { seconds } => (stuck_values(table, seconds)?, None),
        Template::Health => (crate::views::health::alert(table, &join_sites(table, 7 * 24)), None),
    })
}

/// Selects the sites that have had no reading for `seconds`, and those whose silence a reading from the future would hide.
/// Retired sites are omitted. It reads the whole table, because a silence can be of any length; see [`silence_digest`].
fn silent_sites(table: &str, seconds: u32) -> String {
    format!(
        "SELECT site_id, last_value(site_name::text ORDER BY last_utc) AS site_name,
  last_value(time_zone::text ORDER BY last_utc) AS time_zone, max(last_seen) AS last_seen
FROM {} GROUP BY site_id
HAVING (max(coalesce(last_seen, first_utc)) < now() - INTERVAL '{seconds} seconds'
  OR max(last_seen) > now() + INTERVAL '1 day') AND NOT bool_or(site_status = 'retired')",
        view(table, "sites")
    )
}

/// Selects a digest that changes when a site falls silent, reports again or is edited. While it is the same, so is the
/// result of the template, unless old rows were changed. It reads only the last `seconds` and one day before them.
pub fn silence_digest(table: &str, seconds: u32) -> String {
    format!(
        "SELECT string_agg(state, ',' ORDER BY state) AS digest FROM (
  SELECT concat(site_id::text, ' ', site_name::text, ' ', site_status::text, last_seen > now() + INTERVAL '1 day',
    coalesce(last_seen, first_utc) < now() - INTERVAL '{seconds} seconds') AS state FROM {}(hours => {})
  UNION ALL SELECT concat(site_id, ' ', site_name, ' ', site_status, latitude, longitude) FROM {}
) AS states",
        view(table, "sites"),
        seconds.div_ceil(3600) + ALERT_HOURS,
        view(table, "site_details")
    )
}

/// Selects the outdoor and private sites, and their pollutants, whose current `index` is at least `lowest`. `last_seen` is
/// NULL unless the value is stale.
///
/// # Errors
/// Returns a message if the index never reaches `lowest`.
fn high_aqi(table: &str, index: AirIndex, lowest: u32) -> Result<String, String> {
    if let Some(highest) = index.highest()
        && lowest > highest
    {
        return Err(format!("the {} never reaches {lowest}; choose at most {highest}", index.scale().label));
    }
    // The status in `TABLE_current` is that of the last reading, which can precede the site's retirement.
    Ok(format!(
        "SELECT site_id, site.site_name, time_zone, is_private OR site_status = 'private' AS is_private,
  parameter, unit, value, aqi, CASE WHEN is_stale THEN last_utc END AS last_seen
FROM {} AS air {}
WHERE aqi >= {lowest} AND site_status IN ('outdoor', 'private') AND (is_indoor OR is_retired) IS NOT TRUE",
        bridged(table, index, ALERT_HOURS),
        join_sites(table, i64::from(ALERT_HOURS))
    ))
}

/// Selects a `problem` unless some site has an index from the last `seconds`, or from the last day if that is 0.
fn missing_aqi(table: &str, index: AirIndex, seconds: u32) -> String {
    // An hour is dated by its start.
    let hours = if seconds == 0 { ALERT_HOURS } else { seconds.div_ceil(3600) + 1 };
    let problem = format!("no site has a recent {}; see the column status of {table}_current", index.scale().label);
    format!(
        "SELECT {} AS problem FROM {}
HAVING count(aqi) FILTER (WHERE last_utc >= now() - INTERVAL '{hours} hours') = 0",
        literal(&problem),
        bridged(table, index, hours.clamp(ALERT_HOURS, current::HOURS_MAX))
    )
}

/// Selects the sites and parameters whose hourly means have been equal for `seconds`, unless the site is retired or
/// the value is at an end of its physical range.
///
/// # Errors
/// Returns a message unless that is a whole number of hours, and at least two.
fn stuck_values(table: &str, seconds: u32) -> Result<String, String> {
    let hours = i64::from(seconds) / HOUR_S;
    if hours < 2 || hours * HOUR_S != i64::from(seconds) {
        return Err(format!("a stuck value is detected in whole hours, at least 2, but the period is {seconds} s"));
    }
    // The means of a constant differ by rounding. Up to half of the hours may be missing, so that a gap does not end the
    // alert. Healthy sensors report no ozone all night, saturated air in fog, and north in a calm.
    Ok(format!(
        "SELECT site_id, site_name, time_zone, monitor_id, parameter, unit, variant, min(value) AS value FROM (
SELECT site_id, monitor_id, parameter, unit, variant, round(avg(value), 6) AS value FROM (
  SELECT *, max(value) OVER later - min(value) OVER later AS spread FROM {}
  WHERE utc BETWEEN now() - INTERVAL '{} hours' AND now() AND value IS NOT NULL AND parameter NOT IN ('PRECIP', 'SRAD')
  WINDOW later AS (PARTITION BY source, site_id, monitor_id, parameter, unit, variant ORDER BY utc DESC)) AS hours
WHERE spread < 1e-9 GROUP BY source, site_id, monitor_id, parameter, unit, variant
HAVING max(utc) >= min(utc) + INTERVAL '{hours} hours' AND 2 * count(*) > {hours}
) AS sources {}
WHERE value <> 0 AND NOT (parameter = 'RHUM' AND value BETWEEN 99 AND 100)
  AND NOT (parameter IN ('WD', 'RWD') AND value = 360) AND is_retired IS NOT TRUE
GROUP BY site_id, site_name, time_zone, monitor_id, parameter, unit, variant",
        view(table, "hourly"),
        hours + i64::from(ALERT_HOURS),
        join_sites(table, i64::from(ALERT_HOURS) + hours)
    ))
}

/// Returns `rule` with the present statements of its template. The labels are the same in every release, so the
/// instances that fire continue.
pub fn upgrade(rule: &AlertRule) -> AlertRule {
    let Some(table) = rule.table.as_deref() else { return rule.clone() };
    let Some(template) = rule.template else { return rule.clone() };
    match alert_statements(table, template, rule.stale_after_s) {
        Ok((sql, check)) => AlertRule { sql, check, ..rule.clone() },
        Err(_) => rule.clone(),
    }
}

/// Selects each outdoor site that has a position and a pollutant in the last week, with the worst of its fresh
/// pollutants.
///
/// The columns are `site_id`, `name`, `latitude`, `longitude`, `time_zone`, `last_seen` in Unix milliseconds, `status`,
/// `parameter`, `unit`, `value`, `aqi`, `category`, `is_calibrated`, `is_corrected` if the calibration is a general one,
/// and `unrated`, which has the pollutants that the index should include but does not, separated by commas.
/// A site is not put in the best category while a pollutant has an unknown unit, and has no value until its newest hour
/// was outdoors throughout.
pub fn public_sites(table: &str, index: AirIndex) -> String {
    let worst = ["parameter", "unit", "last_utc", "value", "status", "calibration", "aqi", "category"];
    let worst = worst.map(|column| format!("max(CASE WHEN severity = 1 THEN {column} END) AS {column}")).join(", ");
    format!(
        "SELECT site.site_id, site.site_name AS name, site.latitude, site.longitude, site.time_zone,
            least(to_unixtime(coalesce(last_utc, last_seen)), to_unixtime(now())) * 1000 AS last_seen,
            CASE WHEN coalesce(is_stale, true) THEN 'silent' WHEN is_shown OR aqi IS NULL THEN status
                ELSE 'no index' END AS status,
            parameter, unit, CASE WHEN is_shown THEN value END AS value, CASE WHEN is_shown THEN aqi END AS aqi,
            CASE WHEN is_shown THEN category END AS category,
            coalesce(is_shown AND calibration IS NOT NULL, false) AS is_calibrated,
            coalesce(is_shown AND calibration = 'epa', false) AS is_corrected, coalesce(unrated, '') AS unrated
        FROM (
            SELECT site_id, site_name, latitude, longitude, time_zone, site_status, last_seen,
                row_number() OVER (PARTITION BY site_id ORDER BY last_seen DESC, source) AS recency
            FROM {sites}(hours => {HISTORY_HOURS})
            WHERE latitude BETWEEN -90 AND 90 AND longitude BETWEEN -180 AND 180 AND last_seen IS NOT NULL
                AND parameters::text ~ '(^|, ?)({pollutants})(,|$)'
        ) AS site LEFT JOIN (
            SELECT *, NOT is_stale AND aqi IS NOT NULL AND (category > 1 OR NOT has_unknown_unit) AS is_shown FROM (
                SELECT site_id, {worst},
                    string_agg(CASE WHEN is_covered AND (is_stale OR aqi IS NULL) THEN parameter END, ',') AS unrated,
                    bool_or(is_covered AND NOT is_stale AND hourly_index({name}, parameter, 0, unit) IS NULL)
                        AS has_unknown_unit,
                    bool_and(is_stale) AS is_stale
                FROM (
                    SELECT site_id::text AS site_id, parameter::text AS parameter, unit::text AS unit, last_utc, value,
                        status, calibration::text AS calibration, aqi, category, is_stale,
                        hourly_index({name}, parameter, 0, 'UG/M3') IS NOT NULL AS is_covered,
                        row_number() OVER (PARTITION BY site_id
                            ORDER BY is_stale, aqi DESC NULLS LAST, status = 'no index', parameter DESC) AS severity
                    FROM (
                        SELECT site_id, parameter, unit, last_utc, value, calibration, category, is_stale,
                            CASE WHEN site_status = 'outdoor' THEN aqi END AS aqi,
                            CASE WHEN site_status = 'outdoor' THEN status ELSE 'too few hours' END AS status
                        FROM {current}(index => {name})
                    ) AS outdoors
                ) AS ranked GROUP BY site_id
            ) AS worst
        ) AS air ON air.site_id = site.site_id::text
        WHERE recency = 1 AND site.site_status = 'outdoor' ORDER BY 1",
        sites = view(table, "sites"),
        current = view(table, "current"),
        pollutants = pollutants(index).join("|"),
        name = literal(index.scale().name),
    )
}

/// Selects the usable hours of the last week in which a site was outdoors, in no order. The site may be private now.
///
/// The columns are `site_id`, `parameter`, `unit`, `time` in Unix milliseconds, `value`, its `aqi` by `index` and its
/// `us_aqi`, and the exact `latitude` and `longitude`.
pub fn public_hours(table: &str, index: AirIndex) -> String {
    format!(
        "SELECT site_id, parameter, unit, to_unixtime(utc) * 1000 AS time, round(value, 3) AS value,
            hourly_index({name}, parameter, value, unit) AS aqi, hourly_index('us', parameter, value, unit) AS us_aqi,
            latitude, longitude
        FROM {checked}
        WHERE {is_pollutant} AND utc BETWEEN now() - INTERVAL '{HISTORY_HOURS} hours' AND now()
            AND value IS NOT NULL AND site_status = 'outdoor'",
        name = literal(index.scale().name),
        checked = view(table, "checked"),
        is_pollutant = is_pollutant(index),
    )
}

/// Reads all rows that give a status to a site, and no reading.
pub fn site_statuses(table: &str) -> String {
    format!("SELECT count(site_status) AS statuses FROM {}", view(table, "site_details"))
}

/// Returns the call of `TABLE_current` for alerts, in which a gap in the readings does not remove an index.
fn bridged(table: &str, index: AirIndex, hours: u32) -> String {
    let name = literal(index.scale().name);
    format!("{}(hours => {hours}, index => {name}, bridge_gaps => true)", view(table, "current"))
}

/// Returns the join that adds the present `site_name`, `time_zone`, `is_private`, `is_indoor` and `is_retired` to a
/// `site_id` that has reported in the last `hours`, or in the last year if that is shorter.
fn join_sites(table: &str, hours: i64) -> String {
    format!(
        "LEFT JOIN (
  SELECT site_id::text AS id, last_value(site_name::text ORDER BY last_utc) AS site_name,
    last_value(time_zone::text ORDER BY last_utc) AS time_zone, bool_or(site_status = 'private') AS is_private,
    bool_or(site_status = 'indoor') AS is_indoor, bool_or(site_status = 'retired') AS is_retired
  FROM {}(hours => {}) GROUP BY 1
) AS site ON site.id = site_id::text",
        view(table, "sites"),
        // An hour is dated by its start.
        (hours + 1).min(365 * 24)
    )
}

fn view(table: &str, suffix: &str) -> String {
    identifier(&format!("{table}_{suffix}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_templates_get_the_present_statements() {
        let template = Template::Silent { seconds: 1800 };
        let stored = AlertRule {
            name: "test".to_owned(),
            sql: "SELECT 1".to_owned(),
            interval_s: 60,
            table: Some("air".to_owned()),
            stale_after_s: 3600,
            is_template: true,
            template: Some(template),
            check: None,
            webhook: None,
            team: None,
        };
        let (sql, check) = alert_statements("air", template, 3600).unwrap();
        assert_eq!(upgrade(&stored), AlertRule { sql, check, ..stored.clone() });
        let own = AlertRule { is_template: false, template: None, ..stored };
        assert_eq!(upgrade(&own), own);
    }
}
