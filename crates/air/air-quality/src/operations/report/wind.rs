//! Reads the hours of one site with their wind, which is its own or a neighbour's.

use std::collections::BTreeMap;
use std::ops::Range;

use overlay_air_rules::kind::WIND_SPEEDS;
use overlay_air_rules::units::{convert, convert_unit};
use overlay_air_rules::wind::{Hour, Rose, SECTOR_WEEKS_MIN};
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_core::Date;
use overlay_core::quote::literal;
use serde::Deserialize;

use super::rows::adjustments;
use crate::operations::calibration::format_utc;
use crate::operations::cluster::Cluster;
use crate::operations::error::Result;
use crate::operations::tables::Tables;

/// The number of sites whose hours are read in search of one that has enough.
const CANDIDATES_MAX: usize = 3;
/// A calm counts only this near to an hour with a direction. Otherwise a broken vane would leave nothing but calms.
const VANE_GAP_HOURS_MAX: i64 = 48;

/// The subject of a pollution rose.
pub struct WindRequest<'a> {
    pub parameter: &'a str,
    /// The unit to which concentrations are converted, if they can be.
    pub unit: &'a str,
    /// The temperature for converting a gas between mass and volume.
    pub celsius: f64,
    /// At most a year, in local standard time.
    pub days: Range<Date>,
    /// The ID and the label of each site that may be shown. The rose is of the first that has wind.
    pub sites: &'a [(String, String)],
    /// The ID of the site whose wind is used instead of each site's own.
    pub neighbour: Option<&'a str>,
    /// Whether indoor, private and retired sites count too.
    pub has_all_sites: bool,
    /// Whether the neighbour's name is withheld.
    pub is_anonymous: bool,
}

/// A pollutant by wind, or the reason why that is unknown.
#[derive(Debug)]
pub struct Wind {
    pub parameter: String,
    pub found: Result<SiteRose, NoRose>,
}

/// The reason why a report has no rose.
#[derive(Debug, Clone, Copy)]
pub enum NoRose {
    NoWind,
    NeighbourWithoutWind,
    HiddenNeighbour,
    TooFewHours,
}

/// A rose with its labels.
#[derive(Debug)]
pub struct SiteRose {
    pub rose: Rose,
    pub site: String,
    /// The other site that measured the wind. Its distance would reveal more than the grid of a public page.
    pub neighbour: Option<String>,
    pub unit: String,
    /// `M/S`, unless the unit of the readings is unknown.
    pub speed_unit: String,
    /// The hours of all requested days.
    pub possible_hours: i64,
}

/// The hours of wind speed that a site has under one status.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Station {
    site_id: String,
    site_name: Option<String>,
    site_status: String,
    hours: usize,
}

/// A checked hour.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Row {
    utc_s: i64,
    value: Option<f64>,
    unit: String,
}

/// The values of one quantity at one site.
struct Series {
    unit: String,
    /// By hours since 1970, so that sites match even if the hours of one begin at half past.
    values: BTreeMap<i64, f64>,
}

impl WindRequest<'_> {
    /// Reads the hours and bins them.
    ///
    /// # Errors
    /// Fails if a statement fails or would be partial.
    pub(super) async fn run(&self, cluster: &dyn Cluster, tables: &Tables<'_>) -> Result<Wind> {
        Ok(Wind { parameter: self.parameter.to_owned(), found: self.find(cluster, tables).await? })
    }

    async fn find(&self, cluster: &dyn Cluster, tables: &Tables<'_>) -> Result<Result<SiteRose, NoRose>> {
        // Unlike directions, speeds have summaries, so all sites can be searched for them quickly.
        let sql = format!(
            "SELECT site_id, site_status, max(nullif(site_name, '')) AS site_name, count(value) AS hours
            FROM {} GROUP BY 1, 2 ORDER BY 1, 2",
            self.hours_of(tables, self.neighbour, &WIND_SPEEDS)
        );
        let mut stations: Vec<Station> = cluster.rows(sql).await?;
        if let Some(neighbour) = self.neighbour
            && !self.has_all_sites
        {
            let hidden_sites = adjustments(cluster, tables, self.parameter).await?.hidden_sites;
            let was_hidden = stations.iter().any(|it| !matches!(it.site_status.as_str(), "outdoor" | "retired"));
            if was_hidden || hidden_sites.iter().any(|site| site.site_id == neighbour) {
                return Ok(Err(NoRose::HiddenNeighbour));
            }
        }
        stations.retain(|station| station.hours > 0 && (self.has_all_sites || station.site_status == "outdoor"));

        let mut candidates = Vec::new();
        for (site_id, label) in self.sites {
            let station_id = self.neighbour.unwrap_or(site_id.as_str());
            if let Some(station) = stations.iter().find(|station| station.site_id == station_id) {
                candidates.push((site_id, label, station));
            }
        }
        if candidates.is_empty() {
            return Ok(Err(if self.neighbour.is_some() { NoRose::NeighbourWithoutWind } else { NoRose::NoWind }));
        }
        // A site with too few weeks of wind for a conclusion comes last.
        candidates.sort_by_key(|(_, _, station)| SECTOR_WEEKS_MIN.saturating_sub(station.hours / (7 * 24)));
        candidates.truncate(CANDIDATES_MAX);
        for (site_id, label, station) in candidates {
            let pollutant = self.read(cluster, tables, site_id, &[self.parameter], self.unit).await?;
            let speeds = self.read(cluster, tables, &station.site_id, &WIND_SPEEDS, "M/S").await?;
            let directions = self.read(cluster, tables, &station.site_id, &["WD", "RWD"], "DEGREES").await?;
            let Some(rose) = bin(&pollutant, &speeds, &directions) else { continue };
            return Ok(Ok(SiteRose {
                rose,
                site: label.clone(),
                neighbour: (station.site_id != *site_id).then(|| self.label(station)),
                unit: pollutant.unit,
                speed_unit: speeds.unit,
                possible_hours: (self.days.end.unix_seconds() - self.days.start.unix_seconds()) / HOUR_S,
            }));
        }
        Ok(Err(NoRose::TooFewHours))
    }

    /// Returns the view and the WHERE clause for the requested days of one site, or of all.
    fn hours_of(&self, tables: &Tables<'_>, site_id: Option<&str>, parameters: &[&str]) -> String {
        let start = self.days.start;
        let end = self.days.end;
        let names: Vec<String> = parameters.iter().map(|name| literal(name)).collect();
        // Only the condition on `utc` limits the scan. No time zone is a day from UTC.
        format!(
            "{} WHERE parameter IN ({}) AND {} AND utc >= '{}'::timestamptz AND utc < '{}'::timestamptz
                AND local_time >= '{start}'::timestamp AND local_time < '{end}'::timestamp",
            tables.view("checked"),
            names.join(", "),
            site_id.map_or("true".to_owned(), |site_id| format!("site_id = {}", literal(site_id))),
            format_utc(start.unix_seconds() - DAY_S),
            format_utc(end.unix_seconds() + DAY_S)
        )
    }

    /// Reads a series in `unit`, or in that of its first hour if none can be converted. In each hour, a scalar mean of
    /// the wind (`WS`, `WD`) is preferred to a resultant (`RWS`, `RWD`).
    async fn read(
        &self,
        cluster: &dyn Cluster,
        tables: &Tables<'_>,
        site_id: &str,
        parameters: &[&str],
        unit: &str,
    ) -> Result<Series> {
        let sql = format!(
            "SELECT to_unixtime(utc) AS utc_s, value, unit
            FROM {} AND value IS NOT NULL AND ({} OR site_status = 'outdoor') ORDER BY utc, parameter DESC, unit, value",
            self.hours_of(tables, Some(site_id), parameters),
            self.has_all_sites
        );
        let rows: Vec<Row> = cluster.rows(sql).await?;
        let unit = match rows.first() {
            Some(first) if rows.iter().all(|row| self.value_in(unit, row).is_none()) => first.unit.as_str(),
            _ => unit,
        };
        let mut values = BTreeMap::new();
        for row in &rows {
            if let Some(value) = self.value_in(unit, row) {
                values.entry(row.utc_s.div_euclid(HOUR_S)).or_insert(value);
            }
        }
        Ok(Series { unit: unit.to_owned(), values })
    }

    fn value_in(&self, unit: &str, row: &Row) -> Option<f64> {
        let value = row.value?;
        if row.unit == unit {
            return Some(value);
        }
        if let Some(converted) = convert_unit(value, &row.unit, unit) {
            return Some(converted);
        }
        convert(self.parameter, value, row.unit.parse().ok()?, unit.parse().ok()?, Some(self.celsius)).ok()
    }

    fn label(&self, station: &Station) -> String {
        if self.is_anonymous {
            return "another site".to_owned();
        }
        station.site_name.as_ref().unwrap_or(&station.site_id).clone()
    }
}

fn bin(pollutant: &Series, speeds: &Series, directions: &Series) -> Option<Rose> {
    let mut hours = Vec::new();
    for (hour, &value) in &pollutant.values {
        let has_vane = directions.values.range(hour - VANE_GAP_HOURS_MAX..=hour + VANE_GAP_HOURS_MAX).next().is_some();
        if has_vane && let Some(&speed) = speeds.values.get(hour) {
            hours.push(Hour { utc: hour * HOUR_S, value, speed, direction: directions.values.get(hour).copied() });
        }
    }
    Rose::new(&hours)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zeros(hours: Range<i64>) -> Series {
        Series { unit: String::new(), values: hours.map(|hour| (hour, 0.0)).collect() }
    }

    #[test]
    fn calms_count_only_while_the_vane_works() {
        assert_eq!(bin(&zeros(0..900), &zeros(0..900), &zeros(100..200)).unwrap().calms.hours, 48 + 100 + 48);
    }
}
