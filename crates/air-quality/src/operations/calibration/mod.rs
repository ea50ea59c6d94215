//! The logic of `overlay calibrate`, which compares sensors with a reference and stores a correction.
//!
//! - `hours` reads the checked views, `reference` chooses the monitor, and `store` writes `TABLE_calibrations`.
//! - `report` makes all decisions, from the `statistics` and EPA's `targets`. These three do no I/O.

mod hours;
mod reference;
mod store;

use overlay_air_rules::calibration::report::{self, Sensor};
use overlay_air_rules::calibration::statistics::Series;
use overlay_air_rules::names::parameter_name;
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_core::Date;
use overlay_core::suggestion::suggestion;

use self::hours::{HOURS_MAX, Hour, Window};
use self::reference::Search;
use super::cluster::{Cluster, schema_with_views};
use super::site;
use crate::sql_text::{identifier, literal};

pub use self::store::{COLUMNS, list};
pub(crate) use overlay_air_rules::calibration::report::format_utc;
pub use overlay_air_rules::calibration::report::{
    Evaluation, Period, Precision, Reference, Report, SiteReport, Values,
};
pub use overlay_air_rules::calibration::statistics::{ClockShift, Fit, Metrics, Pair, Spread};
pub use overlay_air_rules::calibration::targets::{Interval, Targets};

/// The maximum number of sites in one command, whose hours are all in memory.
const SITES_MAX: usize = 20;

/// The sensors to calibrate. Times are dates, times in the session time zone unless they state one, or `now`.
#[derive(Debug, Default)]
pub struct Request {
    pub table: String,
    /// Names or IDs; by default the table's only site.
    pub sites: Vec<String>,
    /// By default PM2.5, or the first site's only pollutant.
    pub parameter: Option<String>,
    /// `TABLE` or `TABLE:SITE`; by default the nearest agency monitor in `tables`.
    pub reference: Option<String>,
    /// The names of the cluster's tables.
    pub tables: Vec<String>,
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
    pub async fn run<C: Cluster>(&self, cluster: &C) -> Result<Report, C::Error> {
        check_site_count(self.sites.len()).map_err(C::invalid)?;
        schema_with_views(cluster, &self.table)?;
        let [from_s, to_s, test_from_s, apply_from_s] = self.times(cluster).await?;
        let window = Window { from_s, to_s };
        if from_s.zip(to_s).is_some_and(|(from_s, to_s)| from_s >= to_s) {
            return Err(C::invalid(format!("--to must be later than --from, but the period is {window}")));
        }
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
            let (site_name, parameters) = self.describe(cluster, site_id).await?;
            parameter = choose_parameter(site_id, &parameter, &parameters).map_err(C::invalid)?;
            let rows = read(cluster, &self.table, site_id, &parameter, window).await?;
            let (Some(first), Some(last)) = (rows.first(), rows.last()) else {
                return Err(C::invalid(format!(
                    "site {site_id} has no usable hour of {parameter} {window}; see the column status of {}_checked",
                    self.table
                )));
            };
            let mut sensor = sensor(site_id, site_name, &parameter, &rows).map_err(C::invalid)?;
            if self.uses_humidity {
                self.add_humidity(cluster, &mut sensor, window).await?;
            }
            let search = Search {
                request: self,
                parameter: &parameter,
                own_sites: &site_ids,
                position: rows.iter().rev().find_map(|hour| hour.position),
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
    async fn only_site<C: Cluster>(&self, cluster: &C) -> Result<String, C::Error> {
        let table = &self.table;
        let sites = site::list(cluster, table, None).await?;
        if let [site] = sites.as_slice()
            && let Some(site_id) = site.first()
        {
            return Ok(site_id.clone());
        }
        Err(C::invalid(format!(
            "table {table} has {} sites; choose one with --site SITE, from those that `overlay site {table}` lists",
            sites.len()
        )))
    }

    /// Returns `from`, the end of `to`, `test_from` and `apply_from` in seconds since 1970.
    async fn times<C: Cluster>(&self, cluster: &C) -> Result<[Option<i64>; 4], C::Error> {
        let to = match self.to.as_deref().map(str::parse::<Date>) {
            Some(Ok(date)) => Some(date.next().to_string()),
            _ => self.to.clone(),
        };
        let mut columns = Vec::new();
        for (index, time) in [&self.from, &to, &self.test_from, &self.apply_from].into_iter().enumerate() {
            let instant = match time.as_deref() {
                None => "NULL::timestamptz".to_owned(),
                Some("now") => "now()".to_owned(),
                Some(text) => format!("{}::timestamptz", literal(text)),
            };
            columns.push(format!("to_unixtime({instant}) AS time_{index}"));
        }
        let mut cells = cluster.run(format!("SELECT {}", columns.join(", "))).await?.into_iter().flatten();
        Ok(std::array::from_fn(|_| cells.next().and_then(|cell| cell.parse::<i64>().ok())))
    }

    /// Returns the name of a site and its parameters.
    async fn describe<C: Cluster>(
        &self,
        cluster: &C,
        site_id: &str,
    ) -> Result<(Option<String>, Vec<String>), C::Error> {
        let view = identifier(&format!("{}_sites", self.table));
        let sql = format!("SELECT site_name, parameters FROM {view} WHERE site_id = {}", literal(site_id));
        let mut site_name = None;
        let mut parameters = Vec::new();
        for row in cluster.run(sql).await? {
            if let [name, list] = row.as_slice() {
                site_name = site_name.or(non_empty(name));
                parameters.extend(list.split(',').filter_map(non_empty));
            }
        }
        parameters.sort();
        parameters.dedup();
        Ok((site_name, parameters))
    }

    /// Adds the site's humidity, and removes the hours without one. As in the views, it is not calibrated.
    async fn add_humidity<C: Cluster>(&self, cluster: &C, sensor: &mut Sensor, window: Window) -> Result<(), C::Error> {
        for hour in read(cluster, &self.table, &sensor.site_id, "RHUM", window).await? {
            if let Some(percent) = hour.uncalibrated.filter(|percent| (0.0..=100.0).contains(percent)) {
                sensor.humidity.insert(hour.utc_s, percent);
            }
        }
        sensor.raw.retain(|start, _| sensor.humidity.contains_key(start));
        sensor.in_force.retain(|start, _| sensor.humidity.contains_key(start));
        if sensor.raw.is_empty() {
            return Err(C::invalid(format!(
                "site {} has no usable humidity in these hours; declare its column as RHUM, or omit --humidity",
                sensor.site_id
            )));
        }
        Ok(())
    }
}

/// Finds the reference, reads its hours in `window`, and compares the sensor with them.
async fn compare<C: Cluster>(
    cluster: &C,
    search: &Search<'_>,
    sensor: &Sensor,
    window: Window,
    test_from_s: Option<i64>,
) -> Result<SiteReport, C::Error> {
    let mut warnings = Vec::new();
    let reference = search.run(cluster, &mut warnings).await?;
    let rows = read(cluster, &reference.table, &reference.site_id, search.parameter, window).await?;
    let context = format!("cannot compare site {} with {}:{}", sensor.site_id, reference.table, reference.site_id);
    let reference_hours = hours::series(&rows, |hour| hour.value, search.parameter, &sensor.unit)
        .map_err(|reason| C::invalid(format!("{context}: {reason}")))?;
    let mut report = SiteReport::new(search.parameter, sensor, reference, &reference_hours, test_from_s)
        .map_err(|reason| C::invalid(format!("{context}: {reason}")))?;
    report.warnings.extend(warnings);
    Ok(report)
}

/// Converts the hours of a site to the unit of the latest one.
fn sensor(site_id: &str, site_name: Option<String>, parameter: &str, rows: &[Hour]) -> Result<Sensor, String> {
    let unit = rows.last().map(|hour| hour.unit.clone()).unwrap_or_default();
    let raw = hours::series(rows, |hour| hour.uncalibrated, parameter, &unit)?;
    let mut in_force = Series::new();
    if rows.iter().any(|hour| hour.is_calibrated) {
        in_force = hours::series(rows, |hour| hour.value, parameter, &unit)?;
    }
    let offset_s = rows.last().map_or(0, |hour| hour.offset_s);
    Ok(Sensor { site_id: site_id.to_owned(), site_name, unit, offset_s, raw, in_force, humidity: Series::new() })
}

async fn read<C: Cluster>(
    cluster: &C,
    table: &str,
    site_id: &str,
    parameter: &str,
    window: Window,
) -> Result<Vec<Hour>, C::Error> {
    let rows = cluster.run(hours::statement(table, site_id, parameter, window)).await?;
    hours::parse(&rows).ok_or_else(|| {
        C::invalid(format!("site {site_id} has more than {HOURS_MAX} hours; choose a period with --from and --to"))
    })
}

fn check_site_count(count: usize) -> Result<(), String> {
    if count > SITES_MAX {
        return Err(format!("{count} sites are given, but the limit is {SITES_MAX}; calibrate them in groups"));
    }
    Ok(())
}

/// Returns `wanted` if the site has it. If that is empty, returns PM2.5, or else the site's only pollutant or parameter.
fn choose_parameter(site_id: &str, wanted: &str, parameters: &[String]) -> Result<String, String> {
    let mut names: Vec<&str> = parameters.iter().map(String::as_str).collect();
    if names.is_empty() {
        return Err(format!("site {site_id} has no valid readings; check its flags"));
    }
    let first_choice = if wanted.is_empty() { "PM2.5" } else { wanted };
    if names.contains(&first_choice) {
        return Ok(first_choice.to_owned());
    }
    if !wanted.is_empty() {
        return Err(format!("site {site_id} has no {wanted}; {}", suggestion(wanted, &names)));
    }
    if names.len() > 1 {
        names.retain(|name| Targets::of(name, "UG/M3").is_some());
    }
    match names.as_slice() {
        [only] => Ok((*only).to_owned()),
        _ => Err(format!("site {site_id} has {}; choose one with --parameter", parameters.join(", "))),
    }
}

fn non_empty(cell: &str) -> Option<String> {
    (!cell.is_empty()).then(|| cell.to_owned())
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
