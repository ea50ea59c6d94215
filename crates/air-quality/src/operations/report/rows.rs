//! Reads a month from the checked views, and the rules that were applied to it.

use overlay_air_rules::DAY_S;
use overlay_air_rules::month::Month;
use overlay_air_rules::names::parameter_name;
use overlay_core::Date;
use overlay_core::api::request::Circle;

use super::Request;
use crate::operations::calibration::{self, format_utc};
use crate::operations::cluster::{Cluster, schema_with_views};
use crate::operations::flag::Rule;
use crate::sql_text::{identifier, literal};

/// The columns that start every row of days and of hours. NULL is an empty string.
#[derive(Debug, Clone, Default)]
pub struct Origin {
    pub site_id: String,
    pub site_name: String,
    pub site_status: String,
    pub time_zone: String,
    pub unit: String,
}

/// A row of `TABLE_daily`.
#[derive(Debug, Clone)]
pub struct DayRow {
    pub origin: Origin,
    pub date: Date,
    pub is_complete: bool,
    pub value: Option<f64>,
    /// Empty unless the value is of 24 hours.
    pub statistic: String,
    /// The latitude and the longitude.
    pub position: Option<(f64, f64)>,
    /// The distance from the centre of the request's circle.
    pub distance_km: Option<f64>,
}

/// The rows of `TABLE_checked` that have the same site, time of day, status and calibration.
#[derive(Debug, Clone, Default)]
pub struct HourGroup {
    pub origin: Origin,
    /// From 0 to 23, in local standard time.
    pub hour_of_day: usize,
    pub status: String,
    pub calibration: String,
    pub is_agency: bool,
    pub hours: usize,
    /// The hours that have a value, and the sum of those.
    pub usable: usize,
    pub total: f64,
    /// The seconds by which local standard time is ahead of UTC.
    pub offset_s: i64,
    /// The local date of the earliest hour.
    pub first_day: Option<Date>,
}

/// The contents of the tables that change what the views return.
#[derive(Debug, Default, PartialEq)]
pub struct Adjustments {
    /// The ID and the status of each site that is now described as indoor or private.
    pub hidden_sites: Vec<Vec<String>>,
    /// The parameter's rules, with the columns of `flag_command::COLUMNS`.
    pub flags: Vec<Vec<String>>,
    /// The parameter's calibrations, with the columns of `calibration::COLUMNS`.
    pub calibrations: Vec<Vec<String>>,
}

pub async fn adjustments<C: Cluster>(cluster: &C, table: &str, parameter: &str) -> Result<Adjustments, C::Error> {
    // Unlike `TABLE_sites`, this view scans no readings.
    let sites = view(table, "site_details");
    let sql =
        format!("SELECT site_id, site_status FROM {sites} WHERE site_status NOT IN ('outdoor', 'retired') ORDER BY 1");
    let hidden_sites = cluster.run(sql).await?;
    let every_rule = Rule { table: table.to_owned(), ..Rule::default() };
    let mut flags = every_rule.list(cluster).await?;
    flags.retain(|rule| rule.get(1).is_some_and(|name| name.is_empty() || parameter_name(name) == parameter));
    let calibrations = calibration::list(cluster, table, Some(parameter)).await?;
    Ok(Adjustments { hidden_sites, flags, calibrations })
}

pub async fn days<C: Cluster>(cluster: &C, request: &Request, month: Month) -> Result<Vec<DayRow>, C::Error> {
    let distance = match request.near {
        Some(Circle { latitude, longitude, .. }) => {
            format!("distance_km(latitude, longitude, '{latitude}'::float8, '{longitude}'::float8)")
        }
        None => "NULL::float8".to_owned(),
    };
    let sql = format!(
        "SELECT site_id, site_name, site_status, time_zone, unit, day, complete, value,
            CASE WHEN duration = {DAY_S} THEN statistic END AS daily_statistic, latitude, longitude, {distance} AS km
        FROM {} WHERE {} AND {}",
        view(&request.table, "daily"),
        is_subject_of(request),
        is_day_of(month)
    );
    parse_all::<C, DayRow>(&cluster.run(sql).await?, parse_day)
}

pub async fn hours<C: Cluster>(cluster: &C, request: &Request, month: Month) -> Result<Vec<HourGroup>, C::Error> {
    let first = month.first();
    let end = month.end();
    // Only the condition on `utc` limits the scan. No time zone is a day from UTC.
    let sql = format!(
        "SELECT site_id, site_name, site_status, time_zone, unit, extract(hour FROM local_time)::int AS hour_of_day,
            status, calibration, is_agency, count(*) AS hours, count(value) AS usable, sum(value) AS total,
            min(to_unixtime(local_time) - to_unixtime(utc)) AS offset_s, min(local_time)::date AS first_day
        FROM {} WHERE {} AND utc >= '{}'::timestamptz AND utc < '{}'::timestamptz
            AND local_time >= '{first}'::timestamp AND local_time < '{end}'::timestamp
        GROUP BY 1, 2, 3, 4, 5, 6, 7, 8, 9",
        view(&request.table, "checked"),
        is_subject_of(request),
        format_utc(first.unix_seconds() - DAY_S),
        format_utc(end.unix_seconds() + DAY_S)
    );
    parse_all::<C, HourGroup>(&cluster.run(sql).await?, parse_hours)
}

/// Returns the months, in UTC, in which a table has rows. It scans the time column of the whole table.
pub async fn months<C: Cluster>(cluster: &C, table: &str) -> Result<Vec<Month>, C::Error> {
    let schema = schema_with_views(cluster, table)?;
    let Some(index) = schema.time_column() else { return Ok(Vec::new()) };
    let sql = format!(
        "SELECT DISTINCT date_trunc('month', {}::timestamp)::date AS first_day FROM {} ORDER BY 1",
        identifier(&schema.columns[index].name),
        identifier(table)
    );
    let rows = cluster.run(sql).await?;
    Ok(rows.iter().flatten().filter_map(|cell| cell.parse::<Date>().ok()).map(Month::of).collect())
}

/// Returns the parameters that have readings in a month.
pub async fn parameters<C: Cluster>(cluster: &C, table: &str, month: Month) -> Result<Vec<String>, C::Error> {
    let sql = format!("SELECT DISTINCT parameter FROM {} WHERE {} ORDER BY 1", view(table, "daily"), is_day_of(month));
    Ok(cluster.run(sql).await?.into_iter().flatten().collect())
}

fn view(table: &str, suffix: &str) -> String {
    identifier(&format!("{table}_{suffix}"))
}

/// Returns the condition for the parameter and the sites of a request, whose `sites` must be IDs.
fn is_subject_of(request: &Request) -> String {
    let mut condition = format!("parameter = {}", literal(&request.parameter));
    if !request.sites.is_empty() {
        let site_ids: Vec<String> = request.sites.iter().map(|site_id| literal(site_id)).collect();
        condition += &format!(" AND site_id IN ({})", site_ids.join(", "));
    }
    condition
}

fn is_day_of(month: Month) -> String {
    format!("day >= '{}'::date AND day < '{}'::date", month.first(), month.end())
}

/// Converts every row. Skipping one would make the report wrong without a sign.
fn parse_all<C: Cluster, T>(rows: &[Vec<String>], parse: fn(&[String]) -> Option<T>) -> Result<Vec<T>, C::Error> {
    let mut parsed = Vec::new();
    for row in rows {
        let Some(item) = parse(row) else {
            let message = format!("a view returned the malformed row {row:?}; check that no table has a view's name");
            return Err(C::invalid(message));
        };
        parsed.push(item);
    }
    Ok(parsed)
}

fn parse_origin(row: &[String]) -> Option<(Origin, &[String])> {
    let [site_id, site_name, site_status, time_zone, unit, rest @ ..] = row else { return None };
    let origin = Origin {
        site_id: site_id.clone(),
        site_name: site_name.clone(),
        site_status: site_status.clone(),
        time_zone: time_zone.clone(),
        unit: unit.clone(),
    };
    Some((origin, rest))
}

fn parse_day(row: &[String]) -> Option<DayRow> {
    let (origin, rest) = parse_origin(row)?;
    let [date, complete, value, statistic, latitude, longitude, distance_km] = rest else { return None };
    Some(DayRow {
        origin,
        date: date.parse().ok()?,
        is_complete: complete == "true",
        value: finite(value),
        statistic: statistic.clone(),
        position: finite(latitude).zip(finite(longitude)),
        distance_km: finite(distance_km),
    })
}

fn finite(cell: &str) -> Option<f64> {
    cell.parse::<f64>().ok().filter(|number| number.is_finite())
}

fn parse_hours(row: &[String]) -> Option<HourGroup> {
    let (origin, rest) = parse_origin(row)?;
    let [hour_of_day, status, calibration, is_agency, hours, usable, total, offset_s, first_day] = rest else {
        return None;
    };
    Some(HourGroup {
        origin,
        hour_of_day: hour_of_day.parse().ok()?,
        status: status.clone(),
        calibration: calibration.clone(),
        is_agency: is_agency == "true",
        hours: hours.parse().ok()?,
        usable: usable.parse().ok()?,
        total: if total.is_empty() { 0.0 } else { total.parse().ok()? },
        offset_s: offset_s.parse().ok()?,
        first_day: first_day.parse().ok(),
    })
}
