//! The statements of the alert templates and of the public page. They read only the views of a table.

pub mod alert_text;
mod headline;
pub mod public_hours;
pub mod public_sites;

use std::collections::BTreeMap;

use overlay_air_rules::HOUR_S;
use overlay_air_rules::silence::WRONG_CLOCK_S;
use overlay_air_rules::site_status::SiteStatus;
use overlay_air_rules::stuck::SPREAD_MAX;
use overlay_cluster::alerts::{AlertRule, Instance, Row, SITE_ID, Template};
use overlay_core::TableSchema;
use overlay_core::air_index::AirIndex;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::quote::{identifier, literal};
use serde_json::Value;

use crate::model::layout::has_views;
use crate::model::site_tables::has_status;
use crate::operations::declare::{Sample, advice};
pub use crate::views::current::pollutants;
use crate::views::current::{self, is_pollutant};
use crate::views::health::REASON_COLUMN;

/// How long the last hour of a silent site counts for an alert, so that an outage does not end the alert at once.
const ALERT_HOURS: u32 = 24;
/// An instance of a high index lasts until the concentration is below this fraction of the threshold's.
const HYSTERESIS: f64 = 0.8;
/// The length of a site's public history, and the time for which a silent site stays on the page.
const HISTORY_HOURS: u32 = 7 * 24;

/// The reason why a table cannot have an alert or a page.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MonitoringError {
    #[error("table {table:?} has no air-quality views without a declaration; {advice}")]
    NoViews { table: String, advice: String },
    #[error("the {label} never reaches {lowest}; choose at most {highest}, or another index")]
    UnreachableIndex { label: &'static str, lowest: u32, highest: u32 },
    #[error("a stuck value is detected in whole hours, at least 2, but the period is {seconds} s")]
    StuckPeriod { seconds: u32 },
}

impl From<MonitoringError> for Failure {
    fn from(error: MonitoringError) -> Failure {
        Failure::new(Reason::InvalidQuery, error.to_string())
    }
}

/// Checks that a table has the views that these statements read.
///
/// # Errors
/// [`MonitoringError::NoViews`], which suggests a declaration.
pub fn check_views(table: &str, schema: &TableSchema) -> Result<(), MonitoringError> {
    if has_views(schema) {
        return Ok(());
    }
    Err(MonitoringError::NoViews { table: table.to_owned(), advice: advice(table, schema, &Sample::default()) })
}

/// Returns the statement of a template, and the one that checks whether the data is of use for it. If `sites` is not
/// empty, both cover only those.
///
/// # Errors
/// Fails if an option of the template is out of range.
pub fn alert_statements(
    table: &str,
    template: Template,
    stale_after_s: u32,
    sites: &[String],
) -> Result<(String, Option<String>), MonitoringError> {
    let (sql, check) = match template {
        Template::Silent { seconds } => (silent_sites(table, seconds), None),
        Template::Aqi { index, lowest } => {
            (high_aqi(table, index, lowest, false)?, Some(missing_aqi(table, index, stale_after_s, sites)))
        }
        Template::Stuck { seconds } => (stuck_values(table, seconds)?, None),
        Template::Health => (sensor_problems(table), None),
    };
    Ok((worst_first(&sql, template, sites), check))
}

/// Limits the statement of a template to `sites`, and orders it so that a limit cuts off the least bad rows.
fn worst_first(sql: &str, template: Template, sites: &[String]) -> String {
    let severity = match template {
        Template::Silent { .. } => "last_seen NULLS FIRST, ",
        Template::Aqi { .. } => "greatest(aqi, warning_aqi) DESC NULLS LAST, ",
        Template::Stuck { .. } => "",
        Template::Health => "removes_values DESC NULLS LAST, ",
    };
    format!("SELECT * FROM (\n{sql}\n) AS found WHERE {} ORDER BY {severity}site_id", is_watched(sites))
}

/// Returns the condition that a row is of one of `sites`, or of any site if there are none.
fn is_watched(sites: &[String]) -> String {
    if sites.is_empty() { "true".to_owned() } else { format!("site_id::text IN ({})", literals(sites)) }
}

fn literals(texts: &[String]) -> String {
    Vec::from_iter(texts.iter().map(|text| literal(text))).join(", ")
}

/// Selects the `site_id` and `site_name` of the sites that have one of `names` as either.
pub fn named_sites(table: &str, names: &[String]) -> String {
    format!(
        "SELECT site_id, site_name FROM {}(skip_lost => true) WHERE {} OR site_name IN ({})",
        view(table, "site_states"),
        is_watched(names),
        literals(names)
    )
}

/// Selects the sites that have had no reading for `seconds`, and those whose silence a reading from the future would hide.
/// Retired sites are omitted. It reads the whole table, because a silence can be of any length; see [`silence_digest`].
fn silent_sites(table: &str, seconds: u32) -> String {
    format!(
        "SELECT site_id, site_name, time_zone, last_seen FROM {}(skip_lost => true)\nWHERE {}",
        view(table, "site_states"),
        is_silent(seconds)
    )
}

/// Returns the condition of [`silent_sites`]. It is not true for a site that has never reported.
fn is_silent(seconds: u32) -> String {
    format!(
        "is_in_service AND (coalesce(last_seen, first_utc) < now() - INTERVAL '{seconds} seconds'
  OR last_seen > now() + INTERVAL '{WRONG_CLOCK_S} seconds')"
    )
}

/// Selects a digest that changes when a site falls silent, reports again or is edited. While it is the same, so is the
/// result of the template, unless old rows were changed. It reads only the last `seconds` and one day before them.
pub fn silence_digest(table: &str, seconds: u32) -> String {
    format!(
        "SELECT string_agg(state, ',' ORDER BY state) AS digest FROM (
  SELECT concat_ws(' ', site_id::text, site_name, time_zone::text, is_in_service, {}) AS state FROM {}(hours => {})
  UNION ALL SELECT concat_ws(' ', site_id, site_name, site_status, latitude, longitude) FROM {}
) AS states",
        is_silent(seconds),
        view(table, "site_states"),
        seconds.div_ceil(3600) + ALERT_HOURS,
        view(table, "site_details"),
    )
}

/// Selects the outdoor and private sites, and their pollutants, whose current `index` or own warning is at least
/// `lowest`. `last_seen` is NULL unless the value is stale.
///
/// With `has_hysteresis`, it also selects the rows with which an instance may continue, for [`retain_firing`].
///
/// # Errors
/// Fails if the index never reaches `lowest`.
fn high_aqi(table: &str, index: AirIndex, lowest: u32, has_hysteresis: bool) -> Result<String, MonitoringError> {
    if let Some(highest) = index.highest()
        && lowest > highest
    {
        return Err(MonitoringError::UnreachableIndex { label: index.scale().label, lowest, highest });
    }
    let mut condition = reaches(index, lowest);
    let mut columns = String::new();
    if has_hysteresis {
        let name = literal(index.scale().name);
        let raised = format!("hourly_index({name}, parameter, greatest(value, latest) / {HYSTERESIS}, unit)");
        let remains = format!("greatest(warning_aqi, {raised}) >= {lowest}");
        let is_unknown = "aqi IS NULL OR is_stale OR (parameter = 'PM2.5' AND latest IS NULL)";
        columns = format!(", ({condition}) AS starts, ({remains}) AS remains");
        condition = format!("{condition} OR (parameter <> 'PM1' AND ({is_unknown} OR {remains}))");
    }
    // The status in `TABLE_current` is that of the last reading, which can precede the site's retirement.
    Ok(format!(
        "SELECT site_id, site.site_name, time_zone, (is_public AND {is_public_hour}) IS NOT TRUE AS is_private,
  parameter, unit, value, aqi, warning_aqi, CASE WHEN is_stale THEN last_utc END AS last_seen{columns}
FROM {} AS air {}
WHERE ({condition}) AND {is_ambient_hour} AND is_ambient IS NOT FALSE",
        bridged(table, index, ALERT_HOURS),
        join_sites(table, i64::from(ALERT_HOURS)),
        is_public_hour = has_status("site_status", SiteStatus::is_public),
        is_ambient_hour = has_status("site_status", SiteStatus::is_ambient),
    ))
}

/// Returns the condition under which an instance of a high index starts.
fn reaches(index: AirIndex, lowest: u32) -> String {
    // A warning from the neighbours may have replaced the site's own.
    let own = format!("hourly_index({}, parameter, latest, unit)", literal(index.scale().name));
    format!("aqi >= {lowest} OR (warning_aqi >= {lowest} AND (warning = 'rising' OR {own} >= {lowest}))")
}

/// Returns a statement that has a row only if the check of `rule` passes and no instance starts. It reads one view,
/// where the rule's own statements read three. Only a rule for a high index has one.
pub fn all_clear(rule: &AlertRule) -> Option<String> {
    let Some(Template::Aqi { index, lowest }) = rule.template else { return None };
    // No index rates PM1, which is a third of the work for most sensors.
    Some(format!(
        "SELECT 1 AS is_clear FROM {} WHERE parameter <> 'PM1' AND {}
HAVING count(aqi) FILTER (WHERE last_utc >= now() - INTERVAL '{} hours') > 0 AND count(CASE WHEN {} THEN 1 END) = 0",
        bridged(rule.table.as_deref()?, index, ALERT_HOURS),
        can_fire(&rule.sites),
        recent_hours(rule.stale_after_s),
        reaches(index, lowest),
    ))
}

/// Returns the condition that an index is of the outdoor air at one of `sites`.
fn can_fire(sites: &[String]) -> String {
    format!("{} AND {}", is_watched(sites), has_status("site_status", SiteStatus::is_ambient))
}

/// Returns the age in hours up to which an index is recent.
fn recent_hours(stale_after_s: u32) -> u32 {
    // An hour is dated by its start.
    if stale_after_s == 0 { ALERT_HOURS } else { stale_after_s.div_ceil(3600) + 1 }
}

/// Selects a `problem` unless one of `sites` has an outdoor index from the last `seconds`, or from the last day if that is 0. Also
/// counts the `sites` whose index could fire.
fn missing_aqi(table: &str, index: AirIndex, seconds: u32, sites: &[String]) -> String {
    let hours = recent_hours(seconds);
    let problem = format!("no site has a recent {}; see the column status of {table}_current", index.scale().label);
    format!(
        "SELECT CASE WHEN count(aqi) FILTER (WHERE last_utc >= now() - INTERVAL '{hours} hours') = 0 THEN {} END AS problem,
  count(DISTINCT CASE WHEN aqi IS NOT NULL THEN site_id::text END) AS sites
FROM {} WHERE {}",
        literal(&problem),
        bridged(table, index, hours.clamp(ALERT_HOURS, current::HOURS_MAX)),
        can_fire(sites),
    )
}

/// Selects the sites and parameters whose hourly means have been equal for `seconds`, unless the site is retired or
/// healthy sensors repeat the value; see [`overlay_air_rules::stuck`].
///
/// # Errors
/// Fails unless that is a whole number of hours, and at least two.
fn stuck_values(table: &str, seconds: u32) -> Result<String, MonitoringError> {
    let hours = i64::from(seconds) / HOUR_S;
    if hours < 2 || hours * HOUR_S != i64::from(seconds) {
        return Err(MonitoringError::StuckPeriod { seconds });
    }
    // Up to half of the hours may be missing, so that a gap does not end the alert.
    Ok(format!(
        "SELECT site_id, site_name, time_zone, monitor_id, parameter, unit, variant, min(value) AS value FROM (
SELECT site_id, monitor_id, parameter, unit, variant, round(avg(value), 6) AS value FROM (
  SELECT *, max(value) OVER later - min(value) OVER later AS spread FROM {}
  WHERE utc BETWEEN now() - INTERVAL '{} hours' AND now() AND value IS NOT NULL
  WINDOW later AS (PARTITION BY source, site_id, monitor_id, parameter, unit, variant ORDER BY utc DESC)) AS hours
WHERE spread < {SPREAD_MAX:e} GROUP BY source, site_id, monitor_id, parameter, unit, variant
HAVING max(utc) >= min(utc) + INTERVAL '{hours} hours' AND 2 * count(*) > {hours}
) AS sources {}
WHERE can_be_stuck(parameter, value, coalesce(unit::text, '')) AND is_in_service IS NOT FALSE
GROUP BY site_id, site_name, time_zone, monitor_id, parameter, unit, variant",
        view(table, "hourly"),
        hours + i64::from(ALERT_HOURS),
        join_sites(table, i64::from(ALERT_HOURS) + hours)
    ))
}

/// Selects the rows of `TABLE_health`. `site_id` and `problem` identify a row; see [`REASON_COLUMN`].
fn sensor_problems(table: &str) -> String {
    format!(
        "SELECT site_id, health.site_name, time_zone, problem, {REASON_COLUMN}, since_utc, removes_values
FROM {} AS health {}",
        view(table, "health"),
        join_sites(table, HISTORY_HOURS.into())
    )
}

/// Returns `rule` with the present statements of its template. The labels are the same in every release, so the
/// instances that fire continue.
pub fn upgrade(rule: &AlertRule) -> AlertRule {
    let Some(table) = rule.table.as_deref() else { return rule.clone() };
    let Some(template) = rule.template else { return rule.clone() };
    match alert_statements(table, template, rule.stale_after_s, &rule.sites) {
        Ok((sql, check)) => AlertRule { sql, check, ..rule.clone() },
        Err(_) => rule.clone(),
    }
}

/// Returns `rule` with the statement for its next evaluation, whose rows must then pass [`retain_firing`].
pub fn with_hysteresis(rule: &AlertRule, firing: &[Instance]) -> AlertRule {
    if let Some(template @ Template::Aqi { index, lowest }) = rule.template
        && let Some(table) = &rule.table
        && let Ok(sql) = high_aqi(table, index, lowest, firing.iter().any(Instance::is_row))
    {
        return AlertRule { sql: worst_first(&sql, template, &rule.sites), ..rule.clone() };
    }
    rule.clone()
}

/// Keeps the rows of a high index that start an instance, or continue one that is `firing`.
///
/// An instance remains within the [`HYSTERESIS`], and while its neighbours reach the threshold. One that loses its index or
/// becomes stale is kept once more, so that its end is not reported as clean air. For that reason, PM2.5 also remains while
/// only its latest readings are unusable.
pub fn retain_firing(rule: &AlertRule, rows: &mut Vec<Row>, firing: &[Instance]) {
    if !matches!(rule.template, Some(Template::Aqi { .. })) {
        return;
    }
    let key = |row: &Row| [SITE_ID, "parameter"].map(|label| row.labels.get(label).cloned());
    let has_index = BTreeMap::from_iter(firing.iter().map(|it| (key(&it.row), it.row.has_fresh_index())));
    rows.retain_mut(|row| {
        let Some(starts) = row.values.remove("starts") else { return true };
        let remains = row.values.remove("remains") == Some(Value::Bool(true));
        starts == true || has_index.get(&key(row)).is_some_and(|&has_index| has_index || remains)
    });
}

/// The reader of a public page.
#[derive(Clone, Copy)]
pub enum Audience {
    Visitor,
    /// Sees a preview, which includes the sites that the first publication would accept.
    Operator,
}

/// Selects the public sites that have a position and a pollutant in the last week, in order, for [`public_sites::read`].
///
/// A site has a row for each of its present [`pollutants`], or one without a `parameter`.
pub fn public_sites(table: &str, index: AirIndex, audience: Audience) -> String {
    let is_shown = match audience {
        Audience::Visitor => "is_public",
        Audience::Operator => "(is_public OR (listing = 'waiting' AND NOT has_list AND site.site_status = 'outdoor'))",
    };
    format!(
        "SELECT site.site_id, site.site_name, site.latitude, site.longitude, time_zone,
            to_unixtime(last_seen) * 1000 AS last_seen_ms, parameter, unit, to_unixtime(air.last_utc) * 1000 AS last_ms,
            parameters::text ~ '(^|,)PM2[.]5(,|$)' AS measures_pm25, raw, value_low, value_high, latest,
            value, status, calibration, aqi, category, is_stale, ({is_public_hour}) IS TRUE AS is_public_hour
        FROM {sites}(hours => {HISTORY_HOURS}) AS site
            LEFT JOIN {current}(index => {name}) AS air ON air.site_id::text = site.site_id::text
        WHERE {is_shown} AND abs(site.latitude) <= 90 AND abs(site.longitude) <= 180 AND last_seen IS NOT NULL
            AND parameters::text ~ '(^|,)({pollutants})(,|$)'
        ORDER BY 1",
        is_public_hour = has_status("air.site_status", SiteStatus::is_public),
        sites = view(table, "site_states"),
        current = view(table, "current"),
        pollutants = pollutants(index).join("|"),
        name = literal(index.scale().name),
    )
}

/// Selects the usable hours of the last `days` in which a site was outdoors, in no order. The site may not be public.
///
/// The columns are `site_id`, `parameter`, `unit`, `time` in Unix milliseconds, `value`, its `aqi` by `index` and its
/// `us_aqi`, `value_low`, `value_high`, `calibration`, `is_agency`, and the exact `latitude` and `longitude`.
pub fn public_hours(table: &str, index: AirIndex, days: u32) -> String {
    // The page knows the sources of a site only for its week, and an earlier one may not be published.
    let mut is_listed = "true".to_owned();
    if days * 24 > HISTORY_HOURS {
        let states = format!("{}(hours => {})", view(table, "site_states"), days * 24);
        is_listed = format!("site_id::text IN (SELECT site_id FROM {states} WHERE listing = 'listed')");
    }
    format!(
        "SELECT site_id, parameter, unit, to_unixtime(utc) * 1000 AS time, round(value, 3) AS value,
            hourly_index({name}, parameter, value, unit) AS aqi, hourly_index('us', parameter, value, unit) AS us_aqi,
            round(value_low, 3) AS value_low, round(value_high, 3) AS value_high, calibration, is_agency, latitude, longitude
        FROM {checked}
        WHERE {is_pollutant} AND utc BETWEEN now() - INTERVAL '{days} days' AND now()
            AND value IS NOT NULL AND {is_public_hour} AND {is_listed}",
        is_public_hour = has_status("site_status", SiteStatus::is_public),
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

/// Returns the join that adds the present `site_name`, `time_zone`, `is_public`, `is_ambient` and `is_in_service` to a
/// `site_id` that has reported in the last `hours`, or in the last year if that is shorter.
fn join_sites(table: &str, hours: i64) -> String {
    format!(
        "LEFT JOIN (
  SELECT site_id::text AS id, site_name, time_zone, is_public, is_ambient, is_in_service FROM {}(hours => {})
) AS site ON site.id = site_id::text",
        view(table, "site_states"),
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
            title: None,
            sql: "SELECT 1".to_owned(),
            interval_s: 60,
            table: Some("air".to_owned()),
            stale_after_s: 3600,
            is_template: true,
            template: Some(template),
            check: None,
            webhook: None,
            is_public_only: false,
            team: None,
            sites: Vec::new(),
            paused_until: None,
        };
        let (sql, check) = alert_statements("air", template, 3600, &[]).unwrap();
        assert_eq!(upgrade(&stored), AlertRule { sql, check, ..stored.clone() });
        let own = AlertRule { is_template: false, template: None, ..stored };
        assert_eq!(upgrade(&own), own);
    }
}
