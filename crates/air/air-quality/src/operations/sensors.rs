//! Computes what the console shows about the sensors of a network: their problems, their time zone, and one's last week.

use std::collections::BTreeMap;

use overlay_air_rules::area::distance_km;
use overlay_air_rules::health::{CLEAN_AIR, SERIES_DAYS};
use overlay_air_rules::names::parameter_name;
use overlay_air_rules::neighbours::{NEIGHBOUR_KM, NEIGHBOURS_MAX};
use overlay_core::quote::literal;
use serde::{Deserialize, Serialize};

use super::cluster::Cluster;
use super::error::{OperationError, Result};
use super::series::days_max;
use super::site::{self, Site};
use super::tables::Tables;
use crate::model::site_tables::OUTDOOR;
use crate::views::site_readings::Channel;

/// The days that are shown of a sensor.
const SHOWN_DAYS: u32 = 7;
/// The latest hours in which the channels are compared with the neighbours.
const COMPARED_HOURS: usize = 24;
/// A recommended channel is within this factor of the neighbours. It is wide, because smoke is patchy.
const AGREEMENT_FACTOR_MAX: f64 = 4.0;

/// The content of `TABLE_health`.
#[derive(Debug, Serialize)]
pub struct Health {
    /// Those that remove values come first.
    pub problems: Vec<Problem>,
    /// Whether the readings are too old to be examined, so that no problem says nothing about them.
    pub is_archive: bool,
}

/// A row of `TABLE_health`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Problem {
    pub site_id: String,
    /// `None` if the problem is the whole site's.
    pub parameter: Option<String>,
    pub problem: String,
    pub reason: String,
    pub since_utc: Option<String>,
    pub removes_values: bool,
}

/// The week that ends with the last reading of a site.
#[derive(Debug, Default, Serialize)]
pub struct Week {
    /// The most days of one parameter to request at once. `None` if all fit, or if the network has lost readings.
    pub days_max: Option<f64>,
    /// In order of time.
    pub hours: Vec<Hour>,
    /// Present if the sensor has two channels.
    pub channels: Option<Channels>,
}

/// An hour of `TABLE_checked`, beside the median of the neighbours. Values are in `unit`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Hour {
    /// The start in seconds since 1970.
    pub utc_s: i64,
    pub unit: Option<String>,
    pub status: String,
    pub raw: Option<f64>,
    pub value: Option<f64>,
    pub neighbours: Option<f64>,
    #[serde(skip_serializing)]
    channel_a: Option<f64>,
    #[serde(skip_serializing)]
    channel_b: Option<f64>,
    /// Channels are not calibrated, so they are compared with this.
    #[serde(skip)]
    uncalibrated_neighbours: Option<f64>,
}

/// The uncalibrated means of the latest hours.
#[derive(Debug, PartialEq, Serialize)]
pub struct Channels {
    pub a: Option<f64>,
    pub b: Option<f64>,
    pub neighbours: Option<f64>,
    /// The channel that is clearly closer to the neighbours, if one is. One that reads too little to show that it works
    /// is never recommended over a higher one.
    pub recommended: Option<Channel>,
}

#[derive(Deserialize)]
struct NeighbourHour {
    utc_s: i64,
    unit: Option<String>,
    value: f64,
    uncalibrated: Option<f64>,
}

/// All readings of a site, of any parameter.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Extent {
    readings: f64,
    span_s: f64,
}

/// Returns the problems of a table's network.
///
/// # Errors
/// Fails if it has no views.
pub async fn health(cluster: &dyn Cluster, table: &str) -> Result<Health> {
    let tables = Tables::find(cluster, table)?;
    let sql = format!("SELECT * FROM {} ORDER BY removes_values DESC, problem, parameter", tables.view("health"));
    let problems: Vec<Problem> = cluster.rows(sql).await?;
    let sql = format!(
        "SELECT max(coalesce(last_seen, first_utc)) < now() - INTERVAL '{SERIES_DAYS} days' FROM {}(skip_lost => true)",
        tables.view("site_states")
    );
    let is_archive = problems.is_empty() && cluster.value(sql).await? == Some(true);
    Ok(Health { problems, is_archive })
}

/// Returns the time zone that more than half of the sites have, `""` if they have no such zone, or `None` without sites.
/// Only the sites that have reported in the last day count, if there are any.
///
/// # Errors
/// Fails if the network has no views.
pub async fn time_zone(cluster: &dyn Cluster, table: &str) -> Result<Option<String>> {
    let states = Tables::find(cluster, table)?.view("site_states");
    // Without a period, the view reads the whole table.
    for arguments in ["hours => 24", "skip_lost => true"] {
        // The views give UTC to a site of which neither the position nor the time zone is known.
        let sql = format!(
            "SELECT CASE WHEN 2 * sites > sum(sites) OVER () THEN coalesce(time_zone::text, '') ELSE '' END AS zone
            FROM (SELECT time_zone, count(*) FILTER (WHERE latitude IS NOT NULL OR time_zone <> 'UTC') AS sites
                FROM {states}({arguments}) GROUP BY 1) AS zones"
        );
        if let Some(zone) = cluster.values::<String>(sql).await?.into_iter().max() {
            return Ok(Some(zone));
        }
    }
    Ok(None)
}

/// Returns the last week of a parameter at the site with the ID `site_id`. `memory_bytes_max` is the limit of the node's
/// queries.
///
/// # Errors
/// Fails if the network has no views, or not that site.
pub async fn week(
    cluster: &dyn Cluster,
    table: &str,
    site_id: &str,
    parameter: &str,
    memory_bytes_max: u64,
) -> Result<Week> {
    let tables = Tables::find(cluster, table)?;
    let sites = site::list(cluster, table, None).await?;
    let Some(site) = sites.iter().find(|site| site.site_id == site_id) else {
        return Err(OperationError::UnknownSite { table: tables.name, site: site_id.to_owned() });
    };
    let Some(last_seen) = &site.last_seen else { return Ok(Week::default()) };
    let id = literal(site_id);
    let end = format!("{}::timestamptz", literal(last_seen));
    let rows = format!(
        "{} WHERE parameter = {} AND utc > {end} - INTERVAL '{SHOWN_DAYS} days' AND utc <= {end}",
        tables.view("checked"),
        literal(&parameter_name(parameter))
    );
    let sql = format!(
        "SELECT to_unixtime(utc) AS utc_s, unit, status, raw, value, channel_a, channel_b
        FROM {rows} AND site_id = {id} ORDER BY utc"
    );
    let mut hours: Vec<Hour> = cluster.rows(sql).await?;

    let neighbours = neighbours_of(site, &sites);
    if !neighbours.is_empty() {
        let sql = format!(
            "SELECT to_unixtime(utc) AS utc_s, unit, median(value) AS value, median(uncalibrated) AS uncalibrated
            FROM {rows} AND site_id IN ({}) AND value IS NOT NULL GROUP BY 1, 2",
            Vec::from_iter(neighbours.into_iter().map(literal)).join(", ")
        );
        let medians: Vec<NeighbourHour> = cluster.rows(sql).await?;
        let medians = BTreeMap::from_iter(medians.iter().map(|hour| ((hour.utc_s, hour.unit.clone()), hour)));
        for hour in &mut hours {
            let Some(median) = medians.get(&(hour.utc_s, hour.unit.clone())) else { continue };
            hour.neighbours = Some(median.value);
            hour.uncalibrated_neighbours = median.uncalibrated;
        }
    }
    let sql = format!(
        "SELECT sum(readings + flagged)::float8 AS readings, to_unixtime({end}) - to_unixtime(min(first_utc)) AS span_s
        FROM {} WHERE site_id = {id}",
        tables.view("sites")
    );
    let extent: Option<Extent> = if site.is_partial { None } else { cluster.rows(sql).await?.pop() };
    let Extent { readings, span_s } = extent.unwrap_or_default();
    let days_max = days_max(readings / site.parameters.len().max(1) as f64, 1000.0 * span_s, memory_bytes_max);
    Ok(Week { days_max, channels: compare_channels(&hours), hours })
}

/// Returns the IDs of the nearest outdoor sites.
fn neighbours_of<'a>(site: &Site, sites: &'a [Site]) -> Vec<&'a str> {
    let Some(position) = site.latitude.zip(site.longitude) else { return Vec::new() };
    let mut near = Vec::new();
    for other in sites.iter().filter(|other| other.site_status == OUTDOOR && other.site_id != site.site_id) {
        let Some(place) = other.latitude.zip(other.longitude) else { continue };
        let km = distance_km(position, place);
        if km <= f64::from(NEIGHBOUR_KM) {
            near.push((km, other.site_id.as_str()));
        }
    }
    near.sort_by(|a, b| a.0.total_cmp(&b.0));
    near.into_iter().take(NEIGHBOURS_MAX).map(|(_, id)| id).collect()
}

fn compare_channels(hours: &[Hour]) -> Option<Channels> {
    let mut latest = Vec::from_iter(hours.iter().rev().take(COMPARED_HOURS));
    // The means must be of the same hours, because smoke changes the air from one to the next.
    if latest.iter().any(|hour| hour.uncalibrated_neighbours.is_some()) {
        latest.retain(|hour| hour.uncalibrated_neighbours.is_some());
    }
    let mean = |value: fn(&Hour) -> Option<f64>| {
        let values = Vec::from_iter(latest.iter().copied().filter_map(value));
        (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
    };
    let a = mean(|hour| hour.channel_a);
    let b = mean(|hour| hour.channel_b);
    let neighbours = mean(|hour| hour.uncalibrated_neighbours);
    let [factor_a, factor_b] = [a, b].map(|channel| match channel.zip(neighbours) {
        Some((own, theirs)) if own > 0.0 && theirs > 0.0 => own.max(theirs) / own.min(theirs),
        _ => f64::INFINITY,
    });
    let (closer, own, other) = if factor_a <= factor_b { (Channel::A, a, b) } else { (Channel::B, b, a) };
    // A blocked channel resembles clean neighbours, while the other may see smoke that they do not.
    let may_be_blocked = own < Some(CLEAN_AIR) && own < other;
    let least = factor_a.min(factor_b);
    // On a logarithmic scale, the other channel must be at least twice as far.
    let is_clear = least <= AGREEMENT_FACTOR_MAX && least * least < factor_a.max(factor_b);
    let recommended = (is_clear && !may_be_blocked).then_some(closer);
    a.or(b).is_some().then_some(Channels { a, b, neighbours, recommended })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(a: f64, b: Option<f64>, neighbours: Option<f64>) -> Hour {
        Hour { channel_a: Some(a), channel_b: b, uncalibrated_neighbours: neighbours, ..Hour::default() }
    }

    #[test]
    fn recommends_only_a_channel_that_agrees_with_the_neighbours() {
        for (a, b, neighbours, expected) in [
            (90.0, Some(3229.0), Some(80.0), Some(Channel::A)),
            // The blocked channel differs by less, but would hide the smoke.
            (0.1, Some(220.0), Some(55.0), Some(Channel::B)),
            (0.1, Some(221.0), Some(55.0), None),
            (30.0, Some(350.0), Some(100.0), None),
            (10.0, Some(10.0), Some(10.0), None),
            (0.0, Some(4.0), Some(0.0), None),
            // In clean air, nothing shows that the lower channel works.
            (0.8, Some(150.0), Some(2.0), None),
            (150.0, Some(3.9), Some(3.9), None),
            (150.0, Some(4.0), Some(3.9), Some(Channel::B)),
            (0.1, Some(2.0), Some(2.0), Some(Channel::B)),
            (9.0, None, Some(10.0), Some(Channel::A)),
            (9.0, Some(30.0), None, None),
        ] {
            let channels = compare_channels(&[hour(a, b, neighbours)]);
            assert_eq!(channels, Some(Channels { a: Some(a), b, neighbours, recommended: expected }));
        }
        assert_eq!(compare_channels(&[Hour::default()]), None);
    }

    #[test]
    fn compares_the_latest_hours_that_the_neighbours_have_too() {
        let mut hours = vec![hour(1.0, Some(1.0), Some(1.0))];
        hours.extend((1..COMPARED_HOURS).map(|_| hour(10.0, Some(40.0), Some(12.0))));
        hours.push(hour(500.0, Some(900.0), None));
        let channels = compare_channels(&hours).unwrap();
        assert_eq!((channels.a, channels.b, channels.neighbours), (Some(10.0), Some(40.0), Some(12.0)));
    }
}
