//! Defines the jobs that the Leader repeats, and decides when each is due.
//!
//! The outcome of the last run is stored with the job, so a restarted node or a new Leader continues the schedule. A run
//! can be interrupted before its outcome is stored, so every task must be safe to repeat.

use std::fmt;
use std::num::NonZeroUsize;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::tables::names::JOB_PREFIX;
use crate::tables::objects::Object;

/// The name of the job that makes backups. A cluster has at most one.
pub const BACKUP_JOB: &str = "backup";
/// The pause after a first failure. It doubles after each, up to the job's interval.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(15);
/// The longest pause that a server can demand.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(86_400);
/// The length of a stored message.
const MESSAGE_CHARS_MAX: usize = 500;

/// A job as the catalog stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub spec: JobSpec,
    pub progress: Progress,
}

impl Object for Job {
    const PREFIX: &'static str = JOB_PREFIX;

    fn includes(&self, other: &Job) -> bool {
        self.spec == other.spec
    }
}

/// The definition of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    pub name: String,
    /// The time from the end of a successful run to the start of the next.
    pub interval_s: u32,
    pub task: Task,
}

/// The work of one run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// Imports readings into a table or its network.
    Import { endpoint: Endpoint, feed: Feed, table: String },
    /// Stores a response as a message of a device, which has the mapping and the table.
    Poll { endpoint: Endpoint, device: String },
    /// Calibrates the sensors of a network by its monitors. If `monitors` is empty, it uses all but the excluded ones.
    Calibrate { table: String, parameter: String, monitors: Vec<String>, excluded_monitors: Vec<String> },
    /// Adds a snapshot to a backup, verifies it, and deletes old ones.
    Backup(BackupTask),
}

/// The settings of the scheduled backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTask {
    /// An absolute path on the Leader's machine, or an `s3://` URL.
    pub location: String,
    /// The number of snapshots to keep.
    pub keep: NonZeroUsize,
}

impl BackupTask {
    /// Returns the job that repeats this task.
    pub fn every(self, interval_s: u32) -> JobSpec {
        JobSpec { name: BACKUP_JOB.to_owned(), interval_s, task: Task::Backup(self) }
    }
}

impl Task {
    /// Returns the server that the task calls, if any.
    pub fn endpoint(&self) -> Option<&Endpoint> {
        match self {
            Task::Import { endpoint, .. } | Task::Poll { endpoint, .. } => Some(endpoint),
            Task::Calibrate { .. } | Task::Backup(_) => None,
        }
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Task::Import { feed, table, .. } => write!(f, "import {} into {table}", feed.title()),
            Task::Poll { device, .. } => write!(f, "poll the device {device}"),
            Task::Calibrate { table, .. } => write!(f, "calibrate {table}"),
            Task::Backup(_) => f.write_str("back up all tables"),
        }
    }
}

/// The service behind the URL of an import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Feed {
    AirNow { area: Area },
    OpenAq { area: Area, includes_sensors: bool },
    SensorCommunity { area: Area },
    File { preset: String },
}

impl Feed {
    fn title(&self) -> &'static str {
        match self {
            Feed::AirNow { .. } => "AirNow",
            Feed::OpenAq { .. } => "OpenAQ",
            Feed::SensorCommunity { .. } => "Sensor.Community",
            Feed::File { .. } => "a file",
        }
    }
}

/// A URL with its key. Both are secrets, which `Debug` omits.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub url: String,
    pub key: Option<ApiKey>,
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").finish_non_exhaustive()
    }
}

/// A key, and the HTTP header in which it is sent.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    pub header: String,
    pub value: String,
}

/// A bounding box in degrees north and east, which does not cross the 180th meridian.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Area {
    pub south: f64,
    pub west: f64,
    pub north: f64,
    pub east: f64,
}

// Neither JSON nor `from_str` yields NaN.
impl Eq for Area {}

impl Area {
    /// Returns whether a position is in the area or on its edge.
    pub fn contains(&self, latitude: f64, longitude: f64) -> bool {
        (self.south..=self.north).contains(&latitude) && (self.west..=self.east).contains(&longitude)
    }
}

/// The error for text that is not an [`Area`].
#[derive(Debug, thiserror::Error)]
#[error("expected SOUTH,WEST,NORTH,EAST in degrees north and east, such as 42.1,-123,42.5,-122.5")]
pub struct InvalidArea;

impl FromStr for Area {
    type Err = InvalidArea;

    fn from_str(text: &str) -> Result<Area, InvalidArea> {
        const EARTH: Area = Area { south: -90.0, west: -180.0, north: 90.0, east: 180.0 };
        let edges: Result<Vec<f64>, _> = text.split(',').map(|edge| edge.trim().parse::<f64>()).collect();
        let Ok(&[south, west, north, east]) = edges.as_deref() else { return Err(InvalidArea) };
        if south < north && west < east && EARTH.contains(south, west) && EARTH.contains(north, east) {
            return Ok(Area { south, west, north, east });
        }
        Err(InvalidArea)
    }
}

/// The outcome of a job's runs. Times are Unix times in milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The end of the last run.
    pub ran_at: Option<u64>,
    /// The end of the last successful run.
    pub succeeded_at: Option<u64>,
    /// The start of the next run, or 0 before the first.
    pub due_at: u64,
    /// The number of consecutive failures.
    pub failures: u32,
    /// The result or the error of the last run, in one line.
    pub message: String,
    /// Whether the last run has added a snapshot that lacks rows.
    #[serde(default)]
    pub is_partial: bool,
}

impl Job {
    /// Returns whether this is the scheduled backup.
    pub fn is_backup(&self) -> bool {
        matches!(self.spec.task, Task::Backup(_))
    }

    /// Returns whether the job should run. It also does if the clock has been set back by more than its pause.
    pub fn is_due(&self, unix_ms: u64) -> bool {
        let Some(ran_at) = self.progress.ran_at else { return true };
        unix_ms.abs_diff(ran_at) >= self.progress.due_at.saturating_sub(ran_at)
    }

    /// Records a successful run.
    pub fn succeed(&mut self, message: &str, unix_ms: u64) {
        self.progress.succeeded_at = Some(unix_ms);
        self.progress.failures = 0;
        self.record(message, self.interval(), unix_ms);
    }

    /// Records a failed run. `retry_after` is the pause that a server has demanded, or zero.
    pub fn fail(&mut self, message: &str, retry_after: Duration, unix_ms: u64) {
        let backoff = self.interval().min(RETRY_PAUSE_MIN * 2u32.saturating_pow(self.progress.failures));
        self.progress.failures = self.progress.failures.saturating_add(1);
        self.record(message, backoff.max(retry_after.min(RETRY_AFTER_MAX)), unix_ms);
    }

    fn record(&mut self, message: &str, pause: Duration, unix_ms: u64) {
        self.progress.ran_at = Some(unix_ms);
        self.progress.due_at = unix_ms.saturating_add(pause.as_secs() * 1000);
        // A message can quote a response, which must not control the terminal.
        self.progress.message = message.replace(char::is_control, " ").chars().take(MESSAGE_CHARS_MAX).collect();
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(self.spec.interval_s.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job() -> Job {
        let task = Task::Poll { endpoint: Endpoint { url: String::new(), key: None }, device: "roof".into() };
        Job { spec: JobSpec { name: "roof".into(), interval_s: 100, task }, progress: Progress::default() }
    }

    #[test]
    fn is_due_at_first_after_its_interval_and_after_the_clock_was_set_back() {
        let mut job = job();
        assert!(job.is_due(500_000));
        job.succeed("", 500_000);
        assert_eq!([400_000, 499_000, 599_999, 600_000].map(|now| job.is_due(now)), [true, false, false, true]);
    }

    #[test]
    fn backs_off_up_to_its_interval_unless_the_server_demands_more() {
        let mut job = job();
        for (demanded_s, pause_s) in [(0, 15), (1, 30), (0, 60), (0, 100), (7200, 7200), (u64::MAX, 86_400)] {
            job.fail("", Duration::from_secs(demanded_s), 0);
            assert_eq!(job.progress.due_at, pause_s * 1000);
        }
        job.succeed(&"\n".repeat(MESSAGE_CHARS_MAX + 1), 0);
        assert_eq!((job.progress.failures, job.progress.message), (0, " ".repeat(MESSAGE_CHARS_MAX)));
    }

    #[test]
    fn an_area_has_four_ordered_edges_on_the_earth() {
        assert!("-90, -180, 90, 180".parse::<Area>().is_ok());
        for text in ["1,2,3", "3,2,1,4", "1,4,3,2", "-123,42,-122,43", "1,2,3,181", "NaN,2,3,4"] {
            assert!(text.parse::<Area>().is_err(), "{text}");
        }
    }
}
