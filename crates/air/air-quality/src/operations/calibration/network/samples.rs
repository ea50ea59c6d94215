//! Finds the sensors near monitors, and reads the hours that they share.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use overlay_air_rules::calibration::model::Instrument;
use overlay_air_rules::calibration::network::{DISTANCE_KM_MAX, Sample};
use overlay_air_rules::calibration::statistics::Pair;
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_core::quote::literal;
use serde::Deserialize;

use super::kinds::Kinds;
use super::request::Request;
use crate::model::site_tables::{OUTDOOR, PRIVATE};
use crate::operations::calibration::hours::Window;
use crate::operations::cluster::Cluster;
use crate::operations::error::{OperationError, Result};
use crate::operations::tables::view;

/// The maximum number of colocations. Four weeks of their hours are in memory.
const COLOCATIONS_MAX: usize = 500;
/// The maximum number of samples that one query returns.
const SAMPLES_MAX: usize = 100_000;
/// Covers the error of two positions that are grouped by a thousandth of a degree, as those from GPS must be.
const MARGIN_KM: f64 = 0.4;
const UNIT: &str = "UG/M3";

/// A sensor that has been near a monitor, and the Unix times between which they may share hours.
#[derive(Deserialize)]
struct Colocation {
    monitor: String,
    sensor: String,
    first_s: i64,
    last_s: i64,
}

#[derive(Deserialize)]
struct SharedHour {
    utc_s: i64,
    monitor: String,
    sensor: String,
    make: String,
    reference: f64,
    uncalibrated: f64,
    baseline: f64,
    correction: Option<String>,
}

/// The sensors and monitors from which a network is calibrated.
pub struct Colocations<'a> {
    request: &'a Request,
    /// Their sorted IDs. A [`Sample`] has indices into them.
    pub sites: Vec<String>,
    /// The starts of the hours that they may share, in Unix seconds.
    pub times: Range<i64>,
    /// The whole days that one call of [`Self::read`] may cover, in seconds.
    pub step_s: i64,
}

impl<'a> Colocations<'a> {
    /// Finds the colocations in `window`. Private sites are left out, because the fits affect published values.
    ///
    /// # Errors
    /// Fails if there is none, or more than [`COLOCATIONS_MAX`].
    pub async fn find(cluster: &dyn Cluster, request: &'a Request, window: Window) -> Result<Colocations<'a>> {
        let sql = format!(
            "WITH places AS (
                SELECT site_id::text AS site_id, is_agency, avg(latitude) AS north, avg(longitude) AS east,
                    to_unixtime(min(utc)) AS first_s, to_unixtime(max(utc)) AS last_s
                FROM {} GROUP BY site_id, is_agency, floor(latitude * 1000), floor(longitude * 1000)
            )
            SELECT monitor.site_id AS monitor, sensor.site_id AS sensor,
                min(greatest(monitor.first_s, sensor.first_s)) AS first_s,
                max(least(monitor.last_s, sensor.last_s)) AS last_s
            FROM places AS monitor JOIN places AS sensor
                ON distance_km(monitor.north, monitor.east, sensor.north, sensor.east) <= {DISTANCE_KM_MAX} + {MARGIN_KM}
            WHERE monitor.is_agency AND NOT sensor.is_agency
                AND monitor.first_s <= sensor.last_s AND sensor.first_s <= monitor.last_s
            GROUP BY 1, 2",
            usable_hours(request, window)
        );
        let mut found: Vec<Colocation> = cluster.rows(sql).await?;
        let states = view(&request.table, "site_states") + "(skip_lost => true)";
        let private: Vec<String> =
            cluster.values(format!("SELECT site_id FROM {states} WHERE site_status = '{PRIVATE}'")).await?;
        found.retain(|it| request.uses(&it.monitor) && !private.contains(&it.monitor) && !private.contains(&it.sensor));
        Colocations::new(request, found)
    }

    fn new(request: &'a Request, found: Vec<Colocation>) -> Result<Colocations<'a>> {
        if found.len() > COLOCATIONS_MAX {
            return Err(OperationError::TooManyColocations { count: found.len(), max: COLOCATIONS_MAX });
        }
        let first_s = found.iter().map(|it| it.first_s).min().ok_or_else(|| request.no_colocation())?;
        let last_s = found.iter().map(|it| it.last_s).fold(first_s, i64::max);
        let step_s = (SAMPLES_MAX / found.len()) as i64 * HOUR_S / DAY_S * DAY_S;
        let sites = BTreeSet::from_iter(found.into_iter().flat_map(|it| [it.monitor, it.sensor]));
        Ok(Colocations { request, sites: Vec::from_iter(sites), times: first_s..last_s + 1, step_s })
    }

    /// Returns the samples of each make that start at these Unix `times`, in order of time.
    pub async fn read(
        &self,
        cluster: &dyn Cluster,
        kinds: &Kinds,
        times: Range<i64>,
    ) -> Result<BTreeMap<String, Vec<Sample>>> {
        let hours = usable_hours(self.request, Window { from_s: Some(times.start), to_s: Some(times.end) });
        let sites = Vec::from_iter(self.sites.iter().map(|site| literal(site))).join(", ");
        let sql = format!(
            "WITH hours AS (
                SELECT site_id, utc, latitude, longitude, is_agency, value, make, uncalibrated, baseline, correction
                FROM {hours} AND site_id IN ({sites})
            )
            SELECT to_unixtime(monitor.utc) AS utc_s, monitor.site_id AS monitor, sensor.site_id AS sensor,
                monitor.value AS reference, sensor.make, sensor.uncalibrated, sensor.baseline, sensor.correction
            FROM hours AS monitor JOIN hours AS sensor ON monitor.utc = sensor.utc
                AND distance_km(monitor.latitude, monitor.longitude, sensor.latitude, sensor.longitude) <= {DISTANCE_KM_MAX}
            WHERE monitor.is_agency AND NOT sensor.is_agency ORDER BY 1, 2, 3"
        );
        let mut by_make = BTreeMap::<String, Vec<Sample>>::new();
        for hour in cluster.rows::<SharedHour>(sql).await? {
            by_make.entry(kinds.make_of(&hour.sensor, &hour.make)).or_default().push(Sample {
                monitor: self.sites.partition_point(|site| *site < hour.monitor),
                sensor: self.sites.partition_point(|site| *site < hour.sensor),
                pair: Pair { utc_s: hour.utc_s, sensor: hour.uncalibrated, reference: hour.reference, humidity: None },
                baseline: hour.baseline,
                instrument: Instrument::new(&self.request.parameter, UNIT, hour.correction.as_deref()),
            });
        }
        Ok(by_make)
    }
}

/// Returns the FROM and WHERE clauses of the outdoor hours that have passed all checks.
fn usable_hours(request: &Request, window: Window) -> String {
    format!(
        "{} WHERE parameter = {} AND unit = '{UNIT}' AND value IS NOT NULL AND site_status = '{OUTDOOR}' AND {}",
        view(&request.table, "checked"),
        literal(&request.parameter),
        window.condition()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_the_colocations_and_the_days_of_a_query() {
        let request = Request::default();
        for (count, days) in [(0, None), (COLOCATIONS_MAX, Some(8)), (COLOCATIONS_MAX + 1, None)] {
            let found =
                (0..count).map(|n| Colocation { monitor: "m".into(), sensor: n.to_string(), first_s: 0, last_s: 0 });
            assert_eq!(Colocations::new(&request, found.collect()).ok().map(|it| it.step_s / DAY_S), days);
        }
    }
}
