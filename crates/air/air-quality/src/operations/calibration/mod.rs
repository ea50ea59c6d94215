//! The logic of `overlay calibrate`, which compares sensors with a reference and stores a correction.
//!
//! - `hours` reads the checked views, `reference` chooses the monitor, and `store` writes `TABLE_calibrations`.
//! - [`comparison`] pairs the same hours for the console.
//! - [`network`] calibrates all sensors of a make together.
//! - [`overlay_air_rules::calibration`] makes all decisions.

pub mod comparison;
mod hours;
pub mod network;
mod reference;
mod store;

use overlay_air_rules::calibration::report::{self, Sensor};
use overlay_air_rules::names::parameter_name;
use overlay_air_rules::{DAY_S, HOUR_S};
use serde::Deserialize;

use self::hours::{Window, read};
use self::reference::Search;
use super::cluster::Cluster;
use super::error::{OperationError, Result};
use super::site;
use super::tables::Tables;

pub use self::hours::parse_time;
pub(super) use self::reference::distance_sql;
pub use self::store::{Calibration, list, list_retested};
pub(crate) use overlay_air_rules::calibration::report::format_utc;
pub use overlay_air_rules::calibration::report::{
    Evaluation, Period, Precision, Reference, Report, SiteReport, Values,
};
pub use overlay_air_rules::calibration::statistics::{ClockShift, Fit, Metrics, Pair, Spread};
pub use overlay_air_rules::calibration::targets::{Interval, Targets};

/// The maximum number of sites in one command, whose hours are all in memory.
const SITES_MAX: usize = 20;

/// The sensors to calibrate. Times are dates, times in the session time zone unless they state one, or `now`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Request {
    #[serde(skip)]
    pub table: String,
    /// Names or IDs; by default the table's only site.
    pub sites: Vec<String>,
    /// By default PM2.5, or the first site's only pollutant.
    pub parameter: Option<String>,
    /// `TABLE` or `TABLE:SITE`; by default the nearest agency monitor in any table.
    pub reference: Option<String>,
    pub from: Option<String>,
    /// A date, which is included, or a time, which is not.
    pub to: Option<String>,
    /// The start of the test; by default the middle pair.
    pub test_from: Option<String>,
    pub uses_humidity: bool,
    /// Whether to store the fits that pass the test.
    pub is_applied: bool,
    /// The start of the stored calibrations; by default the first pair of each.
    pub apply_from: Option<String>,
}

impl Request {
    /// Fits and tests each site, and stores the fits if that is asked for. A refusal is part of the report.
    ///
    /// # Errors
    /// Fails, and stores nothing, if any site has no reference or no model.
    pub async fn run(mut self, cluster: &dyn Cluster) -> Result<Report> {
        check_site_count(self.sites.len())?;
        self.table = Tables::find(cluster, &self.table)?.name;
        let window = Window::parse(cluster, self.from.as_deref(), self.to.as_deref()).await?;
        let test_from_s = parse_time(cluster, self.test_from.as_deref()).await?;
        let apply_from_s = parse_time(cluster, self.apply_from.as_deref()).await?;
        let mut site_ids = Vec::new();
        for site in &self.sites {
            let site_id = site::resolve(cluster, &self.table, site).await?;
            if !site_ids.contains(&site_id) {
                site_ids.push(site_id);
            }
        }
        if site_ids.is_empty() {
            site_ids.push(self.only_site(cluster).await?);
        }
        let mut parameter = self.parameter.as_deref().map(parameter_name).unwrap_or_default();
        let mut sensors = Vec::new();
        let mut sites = Vec::new();
        for site_id in &site_ids {
            let Some(site) = site::list(cluster, &self.table, Some(site_id)).await?.pop() else {
                return Err(OperationError::UnknownSite { table: self.table, site: site_id.clone() });
            };
            parameter = choose_parameter(site_id, &parameter, &site.parameters)?;
            let rows = read(cluster, &self.table, site_id, &parameter, window).await?;
            let (Some(first), Some(last)) = (rows.first(), rows.last()) else {
                let period = window.to_string();
                return Err(OperationError::NoUsableHours { table: self.table, site: site.site_id, parameter, period });
            };
            let mut sensor = Sensor { site_name: site.site_name, ..hours::sensor(site_id, &parameter, &rows)? };
            if self.uses_humidity {
                self.add_humidity(cluster, &mut sensor, window).await?;
            }
            let search = Search {
                network: &self.table,
                named: self.reference.as_deref(),
                parameter: &parameter,
                own_sites: &site_ids,
                position: hours::position(&rows),
                window: window.within(first.utc_s, last.utc_s + HOUR_S),
            };
            // The margin completes the reference's first and last day, and covers any clock shift.
            let reference_window = window.within(first.utc_s - DAY_S, last.utc_s + DAY_S);
            sites.push(compare(cluster, &search, &sensor, reference_window, test_from_s).await?);
            sensors.push(sensor);
        }
        let precision = report::precision(&sensors, &sites);
        let mut report = Report { table: self.table.clone(), parameter, sites, precision };
        if self.is_applied {
            store::apply(cluster, &mut report, apply_from_s.map(format_utc).as_deref()).await?;
        }
        Ok(report)
    }

    /// Returns the ID of the table's site, or fails unless it has exactly one.
    async fn only_site(&self, cluster: &dyn Cluster) -> Result<String> {
        match site::list(cluster, &self.table, None).await?.as_slice() {
            [site] => Ok(site.site_id.clone()),
            sites => Err(OperationError::SiteNotChosen { table: self.table.clone(), count: sites.len() }),
        }
    }

    /// Adds the site's humidity, and removes the hours without one. As in the views, it is not calibrated.
    async fn add_humidity(&self, cluster: &dyn Cluster, sensor: &mut Sensor, window: Window) -> Result<()> {
        for hour in read(cluster, &self.table, &sensor.site_id, "RHUM", window).await? {
            if let Some(percent) = hour.uncalibrated.filter(|percent| (0.0..=100.0).contains(percent)) {
                sensor.humidity.insert(hour.utc_s, percent);
            }
        }
        sensor.raw.retain(|start, _| sensor.humidity.contains_key(start));
        sensor.baseline.retain(|start, _| sensor.humidity.contains_key(start));
        sensor.in_force.retain(|start, _| sensor.humidity.contains_key(start));
        if sensor.raw.is_empty() {
            return Err(OperationError::NoHumidity(sensor.site_id.clone()));
        }
        Ok(())
    }
}

/// Finds the reference, reads its hours in `window`, and compares the sensor with them.
async fn compare(
    cluster: &dyn Cluster,
    search: &Search<'_>,
    sensor: &Sensor,
    window: Window,
    test_from_s: Option<i64>,
) -> Result<SiteReport> {
    let mut warnings = Vec::new();
    let reference = search.run(cluster, &mut warnings).await?;
    let rows = read(cluster, &reference.table, &reference.site_id, search.parameter, window).await?;
    let name = format!("{}:{}", reference.table, reference.site_id);
    let reference_hours = hours::series(&rows, |hour| hour.value, search.parameter, &sensor.unit)?;
    let mut report = SiteReport::new(search.parameter, sensor, reference, &reference_hours, test_from_s)
        .map_err(|reason| OperationError::Incomparable { site: sensor.site_id.clone(), reference: name, reason })?;
    report.warnings.extend(warnings);
    Ok(report)
}

fn check_site_count(count: usize) -> Result<()> {
    if count > SITES_MAX {
        return Err(OperationError::TooManySites { count, max: SITES_MAX });
    }
    Ok(())
}

/// Returns `wanted` if the site has it. If that is empty, returns PM2.5, or else the site's only pollutant or parameter.
fn choose_parameter(site_id: &str, wanted: &str, parameters: &[String]) -> Result<String> {
    let site = site_id.to_owned();
    let mut names: Vec<&str> = parameters.iter().map(String::as_str).collect();
    if names.is_empty() {
        return Err(OperationError::NoValidReadings(site));
    }
    let first_choice = if wanted.is_empty() { "PM2.5" } else { wanted };
    if names.contains(&first_choice) {
        return Ok(first_choice.to_owned());
    }
    if !wanted.is_empty() {
        return Err(OperationError::UnknownParameter {
            site,
            parameter: wanted.to_owned(),
            known: parameters.to_vec(),
        });
    }
    if names.len() > 1 {
        names.retain(|name| Targets::of(name, "UG/M3").is_some());
    }
    match names.as_slice() {
        [only] => Ok((*only).to_owned()),
        _ => Err(OperationError::ParameterNotChosen { site, known: parameters.to_vec() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chooses_the_parameter_only_if_it_is_evident() {
        for (wanted, parameters, expected) in [
            ("", "OZONE PM2.5 RHUM", Some("PM2.5")),
            ("", "OZONE RHUM", Some("OZONE")),
            ("", "TEMP", Some("TEMP")),
            ("", "NO2 OZONE", None),
            ("", "", None),
            ("RHUM", "PM2.5 RHUM", Some("RHUM")),
            ("PM10", "PM2.5", None),
        ] {
            let parameters: Vec<String> = parameters.split_whitespace().map(str::to_owned).collect();
            assert_eq!(choose_parameter("s1", wanted, &parameters).ok().as_deref(), expected, "{parameters:?}");
        }
    }

    #[test]
    fn limits_the_number_of_sites() {
        assert!(check_site_count(SITES_MAX).is_ok());
        assert!(check_site_count(SITES_MAX + 1).is_err());
    }
}
