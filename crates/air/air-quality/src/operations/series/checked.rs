//! Reads the air-quality views, which decide every checked value, index and status.

use std::collections::BTreeSet;

use futures::future::try_join;
use overlay_air_rules::silence::AGENCY_STALE_HOURS;
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_core::quote::literal;
use serde::Deserialize;
use serde_json::{Value, json};

use super::parameters::Parameter;
use super::selection::{Period, Selection, Step, latest_steps};
use crate::operations::error::{OperationError, Result};
use crate::operations::flag;
use crate::operations::tables::Tables;
use crate::views::current::{HOURS_MAX, pollutants};

/// Sorts the rows that `TABLE_daily` has for one site and day. Those like the first stand for the day.
const DAY_ORDER: &str =
    "lacks_events, complete DESC, value IS NULL, aqi IS NULL, source, variant NULLS FIRST, monitor_id";
/// The reading of a row of [`days`]. An incomplete day has none, and `reason` says why.
const COMPLETE_DAY: &str = "CASE WHEN complete THEN amount END AS value, CASE WHEN complete THEN aqi END AS aqi,
    CASE WHEN amount IS NULL AND flagged > 0 THEN 'flagged' ELSE 'too few hours' END AS reason, named AS statistic";

/// Returns `site`, `time_ms`, `value`, `aqi`, the `reason` for a missing value, and the position at that time. `condition`
/// is empty, or restricts the hours further.
pub async fn frames(selection: &Selection<'_>, period: Period, condition: &str) -> Result<Value> {
    let step = selection.step;
    // A local standard day belongs to the step that has its date.
    let days = format!(
        "SELECT site, {} AS time_ms, {COMPLETE_DAY}, latitude, longitude, day FROM ({}) AS days",
        step.of("day"),
        days(selection, &period.on("day", "::date"))?
    );
    let sql = match step {
        Step::Minute | Step::Hour => format!(
            "SELECT site_id AS site, {} AS time_ms, value, {} AS aqi, status AS reason, latitude, longitude {} {} {condition}
            ORDER BY value IS NOT NULL, source DESC",
            step.of("utc"),
            selection.hourly_index(network(selection)?, "value"),
            rows(selection, "checked", "")?,
            period.on("utc", "")
        ),
        Step::Day => days,
        // Means are never combined with maxima, and replace them.
        Step::Month => format!(
            "SELECT * FROM (
                SELECT site, time_ms, {} AS value, max(reason) AS reason,
                    CASE statistic WHEN 'sum' THEN 'sum of complete days' ELSE 'mean of daily ' || statistic END AS statistic,
                    last_value(latitude ORDER BY day) AS latitude, last_value(longitude ORDER BY day) AS longitude
                FROM ({days}) AS complete_days GROUP BY site, time_ms, complete_days.statistic
            ) AS months ORDER BY value IS NOT NULL, statistic IS NULL",
            if selection.parameter.is_additive { "sum(value)".to_owned() } else { selection.mean("value", "") }
        ),
    };
    selection.select(sql).await
}

/// Returns the [`frames`] of only the hours that have flagged readings.
pub async fn flagged_hours(selection: &Selection<'_>, period: Period) -> Result<Value> {
    let name = Some(selection.parameter.name.as_str());
    let rules = flag::covering(selection.cluster, &network(selection)?.name, name, None).await?;
    let sites = BTreeSet::from_iter(rules.iter().filter_map(|rule| rule.site_id.as_deref()).map(literal));
    if sites.is_empty() {
        return Ok(json!({}));
    }
    frames(selection, period, &format!("AND site_id IN ({}) AND flagged > 0", Vec::from_iter(sites).join(", "))).await
}

/// Returns the present `value`, `aqi` and `reason` of each site that has a reading of at most this age, or a fresh one. A
/// pollutant also has `is_stale` and the warning of `TABLE_current`.
pub async fn current(selection: &Selection<'_>, age_ms: u32) -> Result<Value> {
    let index = network(selection)?.jurisdiction().index();
    // An hour is dated by its start.
    let hours = (age_ms.div_ceil(1000 * HOUR_S as u32) + 1).clamp(AGENCY_STALE_HOURS, HOURS_MAX);
    let recent = format!("(hours => {hours})");
    let sql = if selection.parameter.is_daily {
        // The dates at a site may differ from those of the session.
        let day_ms = 1000.0 * DAY_S as f64;
        let from_ms = Some(selection.now_ms - f64::from(age_ms) - day_ms);
        let dates = Period { from_ms, to_ms: Some(selection.now_ms + 2.0 * day_ms) }.on("day", "::date");
        let days = days(selection, &dates)?;
        format!("SELECT DISTINCT ON (site) site, {COMPLETE_DAY} FROM ({days}) AS days ORDER BY site, day DESC")
    } else if pollutants(index).contains(&selection.parameter.name.as_str()) {
        let rows = rows(selection, "current", &recent)?;
        format!("SELECT site_id AS site, value, aqi, status AS reason, is_stale, warning, warning_value {rows}")
    } else {
        let rows = rows(selection, "recent", &recent)?;
        format!("SELECT site_id AS site, value, status AS reason {rows} AND hours_ago = 0")
    };
    selection.select(sql).await
}

/// Returns the hours of a site, latest first. Their `value` is the raw one.
pub async fn hours(selection: &Selection<'_>, site: &str, period: Period) -> Result<Value> {
    let sql = format!(
        "SELECT utc AS time_ms, raw AS value, value AS checked, status, calibration, channel_a, channel_b {}",
        rows_of_site(selection, "checked", site, period)?
    );
    selection.select(latest_steps(&sql)).await
}

/// Returns the days of a site, latest first, and the means of its checked values by `hour` of the day.
pub async fn patterns(selection: &Selection<'_>, site: &str, period: Period) -> Result<Value> {
    let days = format!(
        "SELECT day AS time_ms, amount AS value, aqi, complete AS is_complete, named AS statistic, time_zone
        FROM ({}) AS days WHERE amount IS NOT NULL",
        days(selection, &format!("AND site_id = {} {}", literal(site), period.on("day", "::date")))?
    );
    let hours = format!(
        "SELECT hour(local_time) AS hour, {} AS value {} AND value IS NOT NULL GROUP BY 1",
        selection.mean("value", ""),
        rows_of_site(selection, "checked", site, period)?
    );
    let (days, hours) = try_join(selection.select(latest_steps(&days)), selection.select(hours)).await?;
    Ok(json!({ "days": days, "hours": hours }))
}

/// Returns the variants of a site if it has several, and likewise its monitors.
pub async fn channels(selection: &Selection<'_>, site: &str, period: Period) -> Result<Value> {
    #[derive(Deserialize)]
    struct Series {
        variant: Option<String>,
        monitor_id: Option<String>,
    }
    let sql = format!("SELECT DISTINCT variant, monitor_id {}", rows_of_site(selection, "hourly", site, period)?);
    let series: Vec<Series> = selection.cluster.rows(sql).await?;
    let (variants, monitors): (BTreeSet<_>, BTreeSet<_>) =
        series.into_iter().map(|one| (one.variant, one.monitor_id)).unzip();
    Ok([variants, monitors].into_iter().filter(|names| names.len() > 1).flatten().flatten().collect())
}

/// Returns the query of one row for each site and day. Its `amount` is the mean, unless `named` is another statistic: the
/// sum of rain, or a maximum that was published without a mean. The `value` of the view is a maximum for most gases.
///
/// The monitors of a site are averaged, as in its hours and in a report. The index is the highest of theirs.
fn days(selection: &Selection<'_>, condition: &str) -> Result<String> {
    let lacks_mean = "mean IS NULL OR statistic = 'sum'";
    // DISTINCT ON would sort once for each column.
    Ok(format!(
        "SELECT * FROM (
            SELECT site_id AS site, day, complete, flagged, latitude, longitude, time_zone, named,
                {} AS amount, max(aqi) OVER monitors AS aqi,
                row_number() OVER (PARTITION BY site_id, day ORDER BY {DAY_ORDER}) AS precedence
            FROM (
                SELECT *, CASE WHEN {lacks_mean} THEN coalesce(value, partial_value) ELSE mean END AS own,
                    CASE WHEN {lacks_mean} THEN nullif(statistic::text, 'mean') END AS named,
                    coalesce(variant::text, '') LIKE '%events excluded%' AS lacks_events
                {} {condition}
            ) AS series WINDOW monitors AS (PARTITION BY site_id, day, complete, lacks_events, source, unit, named)
        ) AS instruments WHERE precedence = 1",
        selection.mean("own", "OVER monitors"),
        rows(selection, "daily", "")?
    ))
}

fn rows_of_site(selection: &Selection<'_>, suffix: &str, site: &str, period: Period) -> Result<String> {
    Ok(format!("{} AND site_id = {} {}", rows(selection, suffix, "")?, literal(site), period.on("utc", "")))
}

/// Returns the FROM and WHERE clauses of the parameter's rows in a view.
fn rows(selection: &Selection<'_>, suffix: &str, arguments: &str) -> Result<String> {
    let Parameter { name, unit, has_other_units, .. } = &selection.parameter;
    let mut sql = format!("FROM {}{arguments} WHERE parameter = {}", network(selection)?.view(suffix), literal(name));
    if *has_other_units && !unit.is_empty() {
        sql += &format!(" AND unit = {}", literal(unit));
    }
    Ok(sql)
}

fn network<'a>(selection: &'a Selection<'_>) -> Result<&'a Tables<'a>> {
    selection.network.as_ref().ok_or(OperationError::PlainColumns)
}
