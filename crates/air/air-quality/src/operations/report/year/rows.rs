//! Reads the statistics of a year, and the monthly means up to its end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use overlay_air_rules::DAY_S;
use overlay_air_rules::annual::Verdict;
use overlay_air_rules::limits::{DailyLimit, reference_celsius};
use overlay_air_rules::names::unit_symbol;
use overlay_air_rules::units::{Unit, convert};
use overlay_core::Date;
use overlay_core::quote::literal;
use serde::Deserialize;

use crate::operations::calibration::{distance_sql, format_utc};
use crate::operations::cluster::Cluster;
use crate::operations::error::{OperationError, Result};
use crate::operations::report::request::Request;
use crate::operations::report::rows::is_among;
use crate::operations::tables::view;

/// The years of a trend, including that of the report. One line describes a longer time poorly.
const TREND_YEARS: u16 = 10;
/// The share of a year's days that a site must complete to meet a limit of the request.
const COMPLETE_PERCENT_MIN: f64 = 75.0;

/// The rows of a report.
#[derive(Debug, Default)]
pub struct Rows {
    pub statistics: Vec<StatisticRow>,
    pub months: Vec<MonthRow>,
    /// The months in which a site had an hour that was not outdoor.
    pub hidden_months: BTreeSet<SiteMonth>,
}

/// A row of `TABLE_annual`. NULL is an empty string.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct StatisticRow {
    pub site_id: String,
    pub site_status: String,
    pub parameter: String,
    pub statistic: String,
    pub value: Option<f64>,
    pub unit: String,
    pub limit_value: Option<f64>,
    pub limit_name: String,
    pub level_unit: String,
    pub verdict: String,
    pub reason: String,
    /// In percent.
    pub completeness: f64,
    /// Whether that is as much as the rules require.
    pub complete: bool,
    pub indicative: bool,
    /// Whether the value is the least that the missing ones allow.
    pub is_lower_bound: bool,
    /// For a limit of the request, the days that are above it whatever their missing hours were.
    pub certain_days: f64,
    /// Whether the limit is one of the request.
    pub is_requested: bool,
}

/// The rows of `TABLE_daily` that have the same site, month, parameter and unit.
#[derive(Debug, Deserialize)]
pub struct MonthRow {
    #[serde(flatten)]
    pub key: SiteMonth,
    pub site_name: Option<String>,
    pub is_outdoor: bool,
    /// The greatest distance from the centre of the request's circle.
    pub distance_km: Option<f64>,
    /// Degrees north and east.
    pub latitude: Option<f64>,
    pub longitude: Option<f64>,
    pub parameter: String,
    #[serde(default)]
    pub unit: String,
    /// The statistic of the days, if an agency has published it instead of their mean.
    pub peak: Option<String>,
    /// The number of complete days, and their mean and maximum.
    pub days: usize,
    pub mean: Option<f64>,
    pub highest: Option<f64>,
}

/// A month at a site, in its local standard time.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct SiteMonth {
    pub site_id: String,
    pub first_day: Date,
}

/// The part of the views that a report reads.
pub struct Scope<'a> {
    request: &'a Request,
    pub days: Range<Date>,
    pub is_over: bool,
    trend_from: Date,
}

impl Rows {
    /// Returns whether any value is not an agency's.
    pub fn has_sensors(&self) -> bool {
        self.statistics.iter().any(|row| row.indicative)
    }
}

impl StatisticRow {
    /// Returns whether the rules limit the statistic. A mean that they cannot judge has no `limit_value`.
    fn has_limit(&self) -> bool {
        let reasons = [Verdict::NoLimit.name(), Verdict::HighReadingsRejected.name()];
        self.limit_value.is_some() || !reasons.contains(&self.reason.as_str())
    }
}

impl MonthRow {
    /// Returns the year of the month.
    pub fn year(&self) -> u16 {
        self.key.first_day.ymd().0
    }
}

impl<'a> Scope<'a> {
    /// Creates the scope of a year from 1900 to 9998. The request must have been resolved.
    pub fn new(request: &'a Request, year: u16, now_s: i64) -> Result<Scope<'a>> {
        if !(1900..9999).contains(&year) {
            return Err(OperationError::InvalidYear(year.to_string()));
        }
        let years = [year + 1 - TREND_YEARS, year, year + 1];
        let [trend_from, first, end] = years.map(|year| Date::new(year, 1, 1).unwrap_or(Date::NONE));
        // The last time zone is half a day behind UTC.
        let is_over = now_s >= end.unix_seconds() + DAY_S / 2;
        Ok(Scope { request, days: first..end, is_over, trend_from })
    }

    /// Reads the parameter of the request, or else all that have a limit.
    pub async fn read(&self, cluster: &dyn Cluster) -> Result<Rows> {
        let mut parameters = BTreeSet::new();
        if !self.request.parameter.is_empty() {
            parameters.insert(self.request.parameter.clone());
        }
        let mut statistics: Vec<StatisticRow> = cluster.rows(self.statistics_sql(&self.subject(&parameters))).await?;
        let has_limits = statistics.iter().any(StatisticRow::has_limit);
        for row in &statistics {
            if !has_limits || row.has_limit() {
                parameters.insert(row.parameter.clone());
            }
        }
        if parameters.is_empty() {
            return Ok(Rows::default());
        }
        let subject = self.subject(&parameters);
        let months: Vec<MonthRow> = cluster.rows(self.months_sql(&subject)).await?;
        let unit = self.commonest_unit(&months);
        for limit in &self.request.limits {
            let boundary = self.boundary_sql(limit, unit, &months);
            let counts: Vec<StatisticRow> = cluster.rows(self.days_above_sql(&subject, &boundary, unit)).await?;
            for row in counts {
                statistics.push(judge_days(row, limit, unit, self.is_over, &statistics));
            }
        }
        // A day has the status of its first reading, so only the hours show all statuses.
        let hidden_months: Vec<SiteMonth> = cluster.rows(self.hidden_months_sql(&subject)).await?;
        Ok(Rows { statistics, months, hidden_months: BTreeSet::from_iter(hidden_months) })
    }

    /// Returns the unit of most of the year's days. The limits of the request are in that unit.
    fn commonest_unit<'m>(&self, months: &'m [MonthRow]) -> &'m str {
        let radius_km = self.request.near.map(|circle| circle.radius_km);
        let mut days = BTreeMap::<&str, usize>::new();
        for row in months {
            let is_inside = radius_km.is_none() || (row.distance_km.is_some() && row.distance_km <= radius_km);
            let is_shown = row.is_outdoor || self.request.has_all_sites;
            if self.days.contains(&row.key.first_day) && is_inside && is_shown {
                *days.entry(&row.unit).or_default() += row.days;
            }
        }
        days.into_iter().max_by_key(|(_, count)| *count).map_or("", |(unit, _)| unit)
    }

    /// Returns the condition for the sites and the parameters. An empty list means all.
    fn subject(&self, parameters: &BTreeSet<String>) -> String {
        format!("{} AND {}", is_among("parameter", parameters), is_among("site_id", &self.request.sites))
    }

    fn statistics_sql(&self, subject: &str) -> String {
        format!(
            "SELECT site_id, site_status, parameter, statistic, coalesce(at_least, value) AS value, unit, limit_value,
                limit_name, level_unit, verdict, reason, completeness, complete, indicative,
                at_least IS NOT NULL AS is_lower_bound
            FROM {}(year => {}, jurisdiction => '{}') WHERE {subject}",
            view(&self.request.table, "annual"),
            self.days.start.ymd().0,
            self.request.jurisdiction()
        )
    }

    /// Returns the query of the months. A day counts once, however many monitors an agency ran on it.
    fn months_sql(&self, subject: &str) -> String {
        let distance = distance_sql(self.request.near.map(|circle| (circle.latitude, circle.longitude)));
        format!(
            "SELECT site_id, date_trunc('month', day::timestamp)::date AS first_day, parameter, unit, site_name, peak,
                bool_and(is_outdoor) AS is_outdoor, max(distance_km) AS distance_km, avg(latitude) AS latitude,
                avg(longitude) AS longitude, count(mean) AS days, avg(mean) AS mean, max(highest) AS highest
            FROM (SELECT site_id, day, parameter, unit, site_name,
                    CASE WHEN hours IS NULL AND mean IS NULL AND statistic <> 'mean' THEN statistic END AS peak,
                    bool_and(site_status = 'outdoor') AS is_outdoor, max({distance}) AS distance_km,
                    max(latitude) AS latitude, max(longitude) AS longitude,
                    avg(coalesce(mean, value)) FILTER (WHERE complete) AS mean,
                    max(coalesce(mean, value)) FILTER (WHERE complete AND duration < 2 * {DAY_S}) AS highest
                FROM {} AND {subject} GROUP BY 1, 2, 3, 4, 5, 6) AS days
            GROUP BY 1, 2, 3, 4, 5, 6 ORDER BY 2, 1, 5",
            self.days_since(self.trend_from)
        )
    }

    /// Returns the value above which a day exceeds a limit in `unit`. It is in the day's own unit, or NULL if that cannot
    /// be converted.
    fn boundary_sql(&self, limit: &DailyLimit, unit: &str, months: &[MonthRow]) -> String {
        let celsius = reference_celsius(self.request.jurisdiction());
        let mut units = BTreeSet::from([unit]);
        units.extend(months.iter().map(|row| row.unit.as_str()));
        let mut cases = String::new();
        for own in units {
            if let Some(factor) = factor(&self.request.parameter, unit, own, celsius) {
                cases += &format!(" WHEN {} THEN '{}'::float8", literal(own), limit.boundary * factor);
            }
        }
        format!("CASE coalesce(unit::text, ''){cases} END")
    }

    /// Returns the query that counts the days above `boundary`. It avoids `value`, which the jurisdiction may truncate.
    fn days_above_sql(&self, subject: &str, boundary: &str, unit: &str) -> String {
        // A missing hour cannot lower a maximum, and a concentration is at least zero.
        let lowest_mean = if unit.parse::<Unit>().is_ok() { "exact * hours / 24" } else { "NULL" };
        format!(
            "SELECT site_id, site_status, parameter, statistic, CASE WHEN boundary IS NULL THEN '{}' END AS reason,
                count(DISTINCT CASE WHEN complete AND exact > boundary THEN day END) AS value,
                count(DISTINCT CASE WHEN CASE WHEN statistic = 'mean' THEN {lowest_mean} ELSE exact END > boundary THEN day END)
                    AS certain_days,
                count(DISTINCT CASE WHEN complete THEN day END)::float8 * 100 / {} AS completeness
            FROM (SELECT site_id, site_status, parameter, statistic, day, hours, complete, {boundary} AS boundary,
                    coalesce(CASE statistic::text WHEN 'mean' THEN mean WHEN 'max 1-hour mean' THEN max_hour END, value, partial_value) AS exact
                FROM {} AND {subject}) AS days
            GROUP BY 1, 2, 3, 4, 5",
            Verdict::UnknownUnit.name(),
            self.days.end.days() - self.days.start.days(),
            self.days_since(self.days.start)
        )
    }

    fn hidden_months_sql(&self, subject: &str) -> String {
        format!(
            "SELECT DISTINCT site_id, date_trunc('month', local_time)::date AS first_day FROM {}(neighbours => false)
            WHERE {subject} AND site_status <> 'outdoor' AND utc >= '{}'::timestamptz AND utc < '{}'::timestamptz",
            view(&self.request.table, "checked"),
            format_utc(self.trend_from.unix_seconds() - DAY_S),
            format_utc(self.days.end.unix_seconds() + DAY_S)
        )
    }

    /// Returns the FROM and WHERE clauses of the days until the end of the year, without those from which an agency
    /// has removed smoke.
    fn days_since(&self, first: Date) -> String {
        format!(
            "{}(jurisdiction => '{}') WHERE day >= '{first}'::date AND day < '{}'::date
                AND coalesce(variant::text, '') NOT LIKE '%events excluded%'",
            view(&self.request.table, "daily"),
            self.request.jurisdiction(),
            self.days.end
        )
    }
}

/// Returns the factor between two units, if there is one.
pub fn factor(parameter: &str, from: &str, to: &str, celsius: f64) -> Option<f64> {
    if from == to {
        return Some(1.0);
    }
    convert(parameter, 1.0, from.parse().ok()?, to.parse().ok()?, Some(celsius)).ok()
}

/// Completes a count of the days above a limit of the request, which is in `unit` and allows none.
fn judge_days(
    mut row: StatisticRow,
    limit: &DailyLimit,
    unit: &str,
    is_over: bool,
    annual: &[StatisticRow],
) -> StatisticRow {
    let rejected = Verdict::HighReadingsRejected.name();
    row.statistic = format!("daily {}s above {} {}", row.statistic, limit.value, unit_symbol(unit));
    row.unit = "days".to_owned();
    row.limit_value = Some(0.0);
    row.is_requested = true;
    row.limit_name.clone_from(&limit.name);
    if row.reason == Verdict::UnknownUnit.name() {
        row.value = None;
    } else if row.value > row.limit_value {
        row.verdict = "exceeded".to_owned();
    } else if row.certain_days > 0.0 && !(is_over && row.completeness >= COMPLETE_PERCENT_MIN) {
        row.value = Some(row.certain_days);
        row.is_lower_bound = true;
        row.verdict = "exceeded".to_owned();
    } else if !is_over {
        row.reason = "year not over".to_owned();
    } else if annual.iter().any(|other| other.site_id == row.site_id && other.reason == rejected) {
        row.reason = rejected.to_owned();
    } else if row.completeness >= COMPLETE_PERCENT_MIN {
        row.verdict = "met".to_owned();
    } else {
        row.reason = "incomplete".to_owned();
    }
    row
}
