//! Adds, lists and removes the jobs that bring monitors into a network and calibrate it, for the console.

use overlay_air_quality::operations::calibration::network;
use overlay_air_quality::operations::cluster::Cluster;
use overlay_air_quality::operations::error::OperationError;
use overlay_air_quality::operations::site;
use overlay_air_quality::operations::tables::network_name;
use overlay_air_rules::area::median;
use overlay_client::Client;
use overlay_cluster::jobs::{ApiKey, Area, Endpoint, Feed, JobSpec, Task};
use overlay_transport::objects::{JobStatus, ObjectRequest};
use serde::Deserialize;

use super::feeds::{AIRNOW, KEY_HEADER, OPENAQ};
use crate::services::objects::checks::invalid;

/// The degrees of latitude from the middle of a network to the edges of its area: 33 km.
const REACH_DEGREES: f64 = 0.3;

/// A change of the jobs.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Change {
    /// Imports the monitors around the network, from OpenAQ if there is a key, and otherwise from AirNow.
    AddMonitors {
        openaq_key: Option<String>,
        base_url: Option<String>,
    },
    /// Calibrates the sensors of a size of particles by all monitors.
    Calibrate {
        parameter: String,
    },
    Remove {
        name: String,
    },
}

impl Change {
    /// Returns the request that makes the change in the network of `table`.
    pub(super) async fn into_request(
        self,
        cluster: &dyn Cluster,
        table: &str,
    ) -> Result<ObjectRequest, OperationError> {
        let table = network_name(cluster, table);
        match self {
            Change::AddMonitors { openaq_key, base_url } => {
                let sites = site::list(cluster, &table, None).await?;
                let Some(area) = area_around(sites.iter().filter_map(|site| site.latitude.zip(site.longitude))) else {
                    return Err(invalid("no sensor has a position yet; give one a position first").into());
                };
                let (feed, service) = match openaq_key {
                    Some(_) => (Feed::OpenAq { area, includes_sensors: false }, OPENAQ),
                    None => (Feed::AirNow { area }, AIRNOW),
                };
                let key = openaq_key.map(|value| ApiKey { header: KEY_HEADER.to_owned(), value });
                let endpoint = Endpoint { url: base_url.unwrap_or_else(|| service.url.to_owned()), key };
                let name = network::job_name("monitors", &table, service.name);
                let task = Task::Import { endpoint, feed, table };
                Ok(ObjectRequest::AddJob(JobSpec { name, interval_s: service.interval_s, task }))
            }
            Change::Calibrate { parameter } => {
                let request = network::Request { table, parameter, ..network::Request::default() };
                Ok(ObjectRequest::AddJob(request.resolve(cluster).await?.into_job()))
            }
            Change::Remove { name } => Ok(ObjectRequest::RemoveJob { name }),
        }
    }
}

/// Sends a request to the Leader, and returns the jobs afterwards, except the backup.
pub(super) async fn send(client: &Client, request: ObjectRequest) -> Result<Vec<JobStatus>, OperationError> {
    let mut jobs = client.manage_objects(&request).await?.jobs;
    jobs.retain(|job| job.backup.is_none());
    Ok(jobs)
}

/// Returns a square around the median of positions in degrees north and east, which ignores a misplaced sensor. Its
/// middle is rounded, because a service that receives it must not learn where a home is.
fn area_around(positions: impl Iterator<Item = (f64, f64)>) -> Option<Area> {
    let (latitudes, longitudes): (Vec<f64>, Vec<f64>) = positions.unzip();
    if latitudes.is_empty() {
        return None;
    }
    let [north, east] = [latitudes, longitudes].map(|degrees| (median(degrees) * 10.0).round() / 10.0);
    let reach_east = REACH_DEGREES / north.to_radians().cos();
    let edge = |degrees: f64, limit: f64| (degrees.clamp(-limit, limit) * 100.0).round() / 100.0;
    Some(Area {
        south: edge(north - REACH_DEGREES, 90.0),
        west: edge(east - reach_east, 180.0),
        north: edge(north + REACH_DEGREES, 90.0),
        east: edge(east + reach_east, 180.0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_area_is_a_square_on_the_earth_that_ignores_a_misplaced_sensor() {
        let area = |positions: &[(f64, f64)]| area_around(positions.iter().copied());
        // At 60° north, a degree of longitude is half as long as one of latitude.
        assert_eq!(area(&[(60.012, 10.71), (60.04, 10.68), (-3.0, 99.0)]), "59.7,10.1,60.3,11.3".parse().ok());
        assert_eq!(area(&[(-90.0, 179.9)]), "-90,-180,-89.7,180".parse().ok());
        assert_eq!(area(&[]), None);
    }
}
