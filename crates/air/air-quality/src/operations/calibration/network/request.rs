//! Names the network to calibrate, and chooses its monitors.

use overlay_air_rules::checks::is_particles;
use overlay_air_rules::names::parameter_name;
use overlay_cluster::jobs::{JobSpec, Task};

use crate::operations::cluster::Cluster;
use crate::operations::error::{OperationError, Result};
use crate::operations::site;
use crate::operations::tables::Tables;

/// The time between two runs of the job. Most find that the day's fits exist.
const INTERVAL_S: u32 = 3600;

/// The network to calibrate.
#[derive(Debug, Default)]
pub struct Request {
    pub table: String,
    pub parameter: String,
    /// The monitors to use; if empty, all that are not excluded.
    pub monitors: Vec<String>,
    pub excluded_monitors: Vec<String>,
    /// The table, the site and the kind of each instrument of the cluster's devices.
    pub devices: Vec<[String; 3]>,
}

impl Request {
    /// Replaces the table with its network, the parameter with its usual name, and names of monitors with IDs.
    ///
    /// # Errors
    /// Fails if one of them is unknown, or if the parameter is not a size of particles.
    pub async fn resolve(mut self, cluster: &dyn Cluster) -> Result<Request> {
        self.table = Tables::find(cluster, &self.table)?.name;
        self.parameter = parameter_name(&self.parameter);
        if !is_particles(&self.parameter) {
            return Err(OperationError::NotParticles(self.parameter));
        }
        for monitor in self.monitors.iter_mut().chain(&mut self.excluded_monitors) {
            *monitor = site::resolve(cluster, &self.table, monitor).await?;
        }
        Ok(self)
    }

    /// Returns the job that continues the calibration.
    pub fn into_job(self) -> JobSpec {
        let Request { table, parameter, monitors, excluded_monitors, .. } = self;
        let name = job_name("calibrate", &table, &parameter);
        JobSpec {
            name,
            interval_s: INTERVAL_S,
            task: Task::Calibrate { table, parameter, monitors, excluded_monitors },
        }
    }

    /// Returns whether the monitor with this ID may be used.
    pub(super) fn uses(&self, monitor: &str) -> bool {
        let is_chosen = self.monitors.is_empty() || self.monitors.iter().any(|chosen| chosen == monitor);
        is_chosen && self.excluded_monitors.iter().all(|excluded| excluded != monitor)
    }

    pub(super) fn no_colocation(&self) -> OperationError {
        OperationError::NoColocation { table: self.table.clone(), parameter: self.parameter.clone() }
    }
}

/// Returns a name such as `calibrate_air_pm25`. A checksum replaces the end of a table's name that would not fit.
pub fn job_name(task: &str, table: &str, detail: &str) -> String {
    let detail = detail.to_ascii_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "");
    if table.len() <= 30 {
        return format!("{task}_{table}_{detail:.7}");
    }
    let checksum = table.bytes().fold(0_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(byte)));
    format!("{task}_{table:.21}_{checksum:08x}_{detail:.7}")
}
