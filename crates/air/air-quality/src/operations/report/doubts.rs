//! Finds the days of sensors that are probably faulty, and keeps them out of a report.
//!
//! Faulty sensors are the extremes, so a summary would otherwise name exactly those.

use std::collections::{BTreeMap, BTreeSet};

use overlay_air_rules::health::POLLUTANTS;
use overlay_air_rules::month::Month;
use overlay_air_rules::neighbours::{NEIGHBOURS_MIN, RUN_HOURS};
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_core::Date;
use overlay_core::quote::literal;
use serde::Deserialize;

use super::request::Request;
use super::rows::{DayRow, HourGroup};
use crate::operations::calibration::format_utc;
use crate::operations::cluster::Cluster;
use crate::operations::error::Result;
use crate::operations::flag::Rule;
use crate::operations::tables::view;

/// The time between the examinations of a month. Each reads three weeks, and dates a problem up to two weeks back.
const STEP_S: i64 = 8 * DAY_S;

/// A time in which a sensor is distrusted.
#[derive(Debug, Deserialize)]
pub struct Doubt {
    pub site_id: String,
    pub problem: String,
    /// The start and the excluded end, in Unix seconds.
    pub from_s: i64,
    to_s: i64,
}

/// A daily value that is left out.
#[derive(Debug)]
pub struct DoubtfulDay {
    pub date: Date,
    /// The problem, as in `TABLE_health`.
    pub problem: String,
    pub value: f64,
}

/// Returns the doubts about a month that has `hours`, at the Unix time `now_s`.
pub async fn read(
    cluster: &dyn Cluster,
    request: &Request,
    month: Month,
    hours: &[HourGroup],
    now_s: i64,
) -> Result<Vec<Doubt>> {
    let mut doubts = Vec::new();
    if !may_have_doubts(request, hours) {
        return Ok(doubts);
    }
    let parameter = literal(&request.parameter);
    let start_s = hours.iter().filter_map(|group| group.first_day).min().unwrap_or(month.first()).unix_seconds();
    let end_s = month.end().unix_seconds().min(now_s);
    for previous_s in (start_s..end_s).step_by(STEP_S as usize) {
        let at_s = end_s.min(previous_s + STEP_S);
        doubts.extend(examine(cluster, &request.table, &request.parameter, at_s).await?);
    }
    // The first hours of a run keep their values, and one of them can make a day the worst of the month.
    let sql = format!(
        "SELECT site_id, 'unconfirmed' AS problem, min(to_unixtime(utc)) - ({RUN_HOURS} - 1) * {HOUR_S} AS from_s,
            max(to_unixtime(utc)) + {HOUR_S} AS to_s
        FROM {} WHERE parameter = {parameter} AND status = 'unconfirmed'
            AND utc >= '{}'::timestamptz AND utc < '{}'::timestamptz
        GROUP BY site_id, local_time::date",
        view(&request.table, "checked"),
        format_utc(start_s - DAY_S),
        format_utc(end_s + DAY_S)
    );
    doubts.extend(cluster.rows::<Doubt>(sql).await?);
    Ok(doubts)
}

/// Returns the doubts that `TABLE_health` raises at the Unix time `at_s`.
pub async fn examine(cluster: &dyn Cluster, table: &str, parameter: &str, at_s: i64) -> Result<Vec<Doubt>> {
    let parameter = literal(parameter);
    // These problems leave wrong values, possibly until the next examination. The checks remove a short stuck period.
    let sql = format!(
        "SELECT site_id, problem, to_unixtime(since_utc) AS from_s, {at_s} + {STEP_S} AS to_s FROM {}(at => '{}')
        WHERE problem IN ('probably indoors', 'unlike neighbours', 'stuck')
            AND to_unixtime(since_utc) <= {at_s} - 2 * {DAY_S}
            AND (parameter IS NULL OR parameter = {parameter} OR (parameter = 'PM2.5' AND {parameter} LIKE 'PM%'))",
        view(table, "health"),
        format_utc(at_s)
    );
    cluster.rows(sql).await
}

/// Returns `false` if the month has no sensor that can be compared with neighbours.
fn may_have_doubts(request: &Request, hours: &[HourGroup]) -> bool {
    let sites: BTreeSet<_> = hours.iter().map(|group| &group.origin.site_id).collect();
    let may_have_neighbours = sites.len() > NEIGHBOURS_MIN || !request.sites.is_empty();
    may_have_neighbours
        && POLLUTANTS.contains(&request.parameter.as_str())
        && hours.iter().any(|group| !group.is_agency)
}

/// Takes the values of the `days` that a doubt touches, unless one of the `rules` confirms them. Returns them by the ID
/// of their site, in the order of `days`.
pub fn withhold(
    days: &mut [DayRow],
    hours: &[HourGroup],
    doubts: &[Doubt],
    rules: &[Rule],
) -> BTreeMap<String, Vec<DoubtfulDay>> {
    let offsets_s: BTreeMap<_, _> = hours.iter().map(|group| (&group.origin.site_id, group.offset_s)).collect();
    let mut by_site = BTreeMap::<&str, Vec<&Doubt>>::new();
    for doubt in doubts {
        by_site.entry(doubt.site_id.as_str()).or_default().push(doubt);
    }
    let mut withheld = BTreeMap::<String, Vec<DoubtfulDay>>::new();
    for row in days {
        let site_id = &row.origin.site_id;
        let Some(of_site) = by_site.get(site_id.as_str()) else { continue };
        let start_s = row.date.unix_seconds() - offsets_s.get(site_id).copied().unwrap_or(0);
        if let Some(doubt) = of_site.iter().find(|doubt| start_s < doubt.to_s && doubt.from_s < start_s + DAY_S)
            && !rules.iter().any(|rule| confirms_day(rule, site_id, start_s))
            && let Some(value) = row.value.take()
        {
            let day = DoubtfulDay { date: row.date, problem: doubt.problem.clone(), value };
            withheld.entry(site_id.clone()).or_default().push(day);
        }
    }
    withheld
}

/// Returns whether a stored rule confirms a part of the day from the Unix time `start_s`.
pub fn confirms_day(rule: &Rule, site_id: &str, start_s: i64) -> bool {
    // Times in UTC sort as their text does.
    rule.is_confirmation()
        && rule.site_id.as_deref() == Some(site_id)
        && rule.from_utc.as_ref().is_none_or(|from| *from < format_utc(start_s + DAY_S))
        && rule.to_utc.as_ref().is_none_or(|to| *to > format_utc(start_s))
}
