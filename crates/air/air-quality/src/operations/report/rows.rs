//! Reads a month from the checked views, and the rules that were applied to it.

use std::collections::{BTreeMap, BTreeSet};

use overlay_air_rules::DAY_S;
use overlay_air_rules::month::Month;
use overlay_core::Date;
use overlay_core::api::failure::Failure;
use overlay_core::quote::{identifier, literal};
use serde::Deserialize;

use super::request::Request;
use crate::operations::calibration::{self, Calibration, distance_sql, format_utc};
use crate::operations::cluster::Cluster;
use crate::operations::error::Result;
use crate::operations::flag::{self, Rule};
use crate::operations::tables::{Tables, view};

/// The columns that start every row of days and of hours. NULL is an empty string.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Origin {
    pub site_id: String,
    pub site_name: String,
    pub site_status: String,
    pub time_zone: String,
    pub unit: String,
}

/// A row of `TABLE_daily`.
#[derive(Debug, Clone, Deserialize)]
pub struct DayRow {
    #[serde(flatten)]
    pub origin: Origin,
    pub date: Date,
    #[serde(default)]
    pub is_complete: bool,
    pub value: Option<f64>,
    pub mean: Option<f64>,
    pub max_hour: Option<f64>,
    /// Empty unless the value is of 24 hours.
    #[serde(default)]
    pub statistic: String,
    /// Degrees north and east.
    pub latitude: Option<f64>,
    pub longitude: Option<f64>,
    /// The distance from the centre of the request's circle.
    pub distance_km: Option<f64>,
}

/// The rows of `TABLE_checked` that have the same site, status and calibration.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct HourGroup {
    #[serde(flatten)]
    pub origin: Origin,
    pub status: String,
    #[serde(default)]
    pub calibration: String,
    pub is_agency: bool,
    pub hours: usize,
    /// The hours that have a value.
    pub usable: usize,
    /// The hours that have an interval, and the sums of the distances from their values to its ends.
    pub with_interval: usize,
    #[serde(default)]
    pub total_below: f64,
    #[serde(default)]
    pub total_above: f64,
    /// The seconds by which local standard time is ahead of UTC.
    pub offset_s: i64,
    /// The local date of the earliest hour.
    pub first_day: Option<Date>,
}

/// The reason to omit a site that has not been accepted.
pub const WAITING: &str = "waiting";

/// The contents of the tables that change what the views return.
#[derive(Debug, Default, PartialEq)]
pub struct Adjustments {
    pub hidden_sites: Vec<HiddenSite>,
    /// Whether sites that wait for acceptance count, as they do until the public list is started.
    pub has_waiting_sites: bool,
    /// The rules and the calibrations of the parameter.
    pub flags: Vec<Rule>,
    pub calibrations: Vec<Calibration>,
}

/// A site that is not on the public list, or is indoor now.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct HiddenSite {
    pub site_id: String,
    /// `indoor`, `private` or `waiting`.
    pub reason: String,
    pub has_list: bool,
}

/// Reads the adjustments of a parameter, or of all if it is empty.
pub async fn adjustments(cluster: &dyn Cluster, tables: &Tables<'_>, parameter: &str) -> Result<Adjustments> {
    let sql = format!(
        "SELECT site_id, has_list, CASE WHEN listing = 'withdrawn' THEN 'private'
            WHEN site_status = 'indoor' THEN 'indoor' ELSE 'waiting' END AS reason
        FROM {}(skip_lost => true) WHERE listing <> 'listed' OR site_status = 'indoor' ORDER BY 1",
        tables.view("site_states")
    );
    let mut hidden_sites: Vec<HiddenSite> = cluster.rows(sql).await?;
    let waiting = hidden_sites.extract_if(.., |site| site.reason == WAITING && !site.has_list);
    let has_waiting_sites = waiting.count() > 0;
    let parameter = if parameter.is_empty() { None } else { Some(parameter) };
    Ok(Adjustments {
        hidden_sites,
        has_waiting_sites,
        flags: flag::covering(cluster, &tables.name, parameter, None).await?,
        calibrations: calibration::list(cluster, &tables.name, parameter, None).await?,
    })
}

impl Adjustments {
    /// Returns these adjustments with only the rules and the calibrations of the parameter of a request.
    pub async fn narrowed(&self, cluster: &dyn Cluster, request: &Request) -> Result<Adjustments> {
        Ok(Adjustments {
            hidden_sites: self.hidden_sites.clone(),
            has_waiting_sites: self.has_waiting_sites,
            flags: flag::covering(cluster, &request.table, Some(&request.parameter), None).await?,
            calibrations: calibration::list(cluster, &request.table, Some(&request.parameter), None).await?,
        })
    }
}

/// Returns the days of a month, except the copies from which EPA has excluded events such as smoke.
pub async fn days(cluster: &dyn Cluster, request: &Request, month: Month) -> Result<Vec<DayRow>> {
    let distance = distance_sql(request.near.map(|circle| (circle.latitude, circle.longitude)));
    let sql = format!(
        "SELECT site_id, site_name, site_status, time_zone, unit, day AS date, complete AS is_complete,
            coalesce(value, partial_value) AS value, mean, max_hour,
            CASE WHEN duration = {DAY_S} THEN statistic END AS statistic, latitude, longitude, {distance} AS distance_km
        FROM {}(jurisdiction => '{}') WHERE {} AND {} AND coalesce(variant::text, '') NOT LIKE '%events excluded%'",
        view(&request.table, "daily"),
        request.jurisdiction(),
        is_subject_of(request),
        is_day_of(month)
    );
    cluster.rows(sql).await
}

pub async fn hours(cluster: &dyn Cluster, request: &Request, month: Month) -> Result<Vec<HourGroup>> {
    let sql = format!(
        "SELECT site_id, site_name, site_status, time_zone, unit, status, calibration, is_agency, count(*) AS hours,
            count(value) AS usable, count(value_low) AS with_interval, sum(value - value_low) AS total_below,
            sum(value_high - value) AS total_above,
            min(to_unixtime(local_time) - to_unixtime(utc)) AS offset_s, min(local_time)::date AS first_day
        FROM {} GROUP BY 1, 2, 3, 4, 5, 6, 7, 8",
        hours_of(request, month)
    );
    cluster.rows(sql).await
}

/// Returns the mean of the request's sites in `unit` by the hour of the day. A day counts once, however many sites it had.
pub async fn by_hour(cluster: &dyn Cluster, request: &Request, month: Month, unit: &str) -> Result<[Option<f64>; 24]> {
    #[derive(Deserialize)]
    struct Row {
        hour_of_day: usize,
        mean: Option<f64>,
    }
    let sql = format!(
        "SELECT extract(hour FROM start)::int AS hour_of_day, avg(mean) AS mean FROM (
            SELECT date_trunc('hour', local_time) AS start, avg(value) AS mean
            FROM {} AND coalesce(unit::text, '') = {} AND ({} OR site_status = 'outdoor') GROUP BY 1) AS hours
        GROUP BY 1",
        hours_of(request, month),
        literal(unit),
        request.has_all_sites
    );
    let rows: Vec<Row> = cluster.rows(sql).await?;
    let means = BTreeMap::from_iter(rows.into_iter().map(|row| (row.hour_of_day, row.mean)));
    Ok(std::array::from_fn(|hour| *means.get(&hour)?))
}

/// Returns the view and the WHERE clause of the checked hours of a month.
fn hours_of(request: &Request, month: Month) -> String {
    let first = month.first();
    let end = month.end();
    // Only the condition on `utc` limits the scan. No time zone is a day from UTC.
    format!(
        "{} WHERE {} AND utc >= '{}'::timestamptz AND utc < '{}'::timestamptz
            AND local_time >= '{first}'::timestamp AND local_time < '{end}'::timestamp",
        view(&request.table, "checked"),
        is_subject_of(request),
        format_utc(first.unix_seconds() - DAY_S),
        format_utc(end.unix_seconds() + DAY_S)
    )
}

/// Returns the months, in UTC, in which a network has rows that are not lost, optionally only `since` one. Also returns the
/// failure that describes any lost rows of that time.
pub async fn months(
    cluster: &dyn Cluster,
    tables: &Tables<'_>,
    since: Option<Month>,
) -> Result<(Vec<Month>, Option<Failure>)> {
    #[derive(Deserialize)]
    struct Row {
        first_day: Option<String>,
    }
    let mut first_loss = None;
    let mut first_days = BTreeSet::new();
    for table in &tables.members {
        let time = identifier(&table.layout.time.name);
        let complete = format!(
            "SELECT DISTINCT date_trunc('month', {time}::timestamp)::date AS first_day FROM {} WHERE {}",
            identifier(&table.name),
            since.map_or("true".to_owned(), |month| format!("{time} >= '{}'", month.first()))
        );
        let surviving = format!("{complete} AND skip_lost(to_unixtime({time}::timestamp))");
        let (rows, loss) = cluster.surviving_rows::<Row>([complete, surviving]).await?;
        first_loss = first_loss.or(loss);
        // A wrong clock can give a year that is out of range.
        first_days.extend(rows.into_iter().filter_map(|row| row.first_day?.parse::<Date>().ok()));
    }
    Ok((first_days.into_iter().map(Month::of).collect(), first_loss))
}

/// Returns the parameters that have readings in a month, of those `among` a list unless that is empty.
pub async fn parameters(cluster: &dyn Cluster, table: &str, month: Month, among: &[String]) -> Result<Vec<String>> {
    let condition = format!("{} AND {}", is_day_of(month), is_among("parameter", among));
    cluster
        .values(format!("SELECT DISTINCT parameter FROM {} WHERE {condition} ORDER BY 1", view(table, "daily")))
        .await
}

/// Returns the condition that a column has one of `values`. An empty list allows all.
pub fn is_among<'a>(column: &str, values: impl IntoIterator<Item = &'a String>) -> String {
    let literals = Vec::from_iter(values.into_iter().map(|value| literal(value)));
    if literals.is_empty() { "true".to_owned() } else { format!("{column} IN ({})", literals.join(", ")) }
}

/// Returns the condition for the parameter and the sites of a request, whose `sites` must be IDs.
fn is_subject_of(request: &Request) -> String {
    format!("parameter = {} AND {}", literal(&request.parameter), is_among("site_id", &request.sites))
}

fn is_day_of(month: Month) -> String {
    format!("day >= '{}'::date AND day < '{}'::date", month.first(), month.end())
}
