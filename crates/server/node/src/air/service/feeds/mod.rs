//! Downloads the readings of publishers, and converts them with the presets of their files. It writes no table.
//!
//! - [`download`]: HTTP requests with limits and retries.
//! - [`airnow`], `openaq` and `sensor_community`: the services. `overlay import --preset airnow` uses the first too.
//! - `rows`: parses files.

pub mod airnow;
pub mod download;
pub(crate) mod openaq;
pub(crate) mod rows;
pub(crate) mod sensor_community;

use std::time::Duration;

use arrow::error::ArrowError;
use overlay_air_quality::feeds::openaq::AreaTooLarge;
use overlay_core::api::failure::Failure;

use self::download::DownloadError;

/// The number of consecutive failed hours or series after which the server or the cluster may be down.
pub const FAILURES_MAX: i64 = 3;

/// The usual HTTP header of an API key, which is also OpenAQ's.
pub const KEY_HEADER: &str = "X-API-Key";

/// The name of a publisher's service, with the defaults of a job that imports from it.
#[derive(Debug, Clone, Copy)]
pub struct Service {
    pub name: &'static str,
    pub url: &'static str,
    pub interval_s: u32,
}

pub const AIRNOW: Service = Service { name: "airnow", url: airnow::BASE_URL, interval_s: 600 };
pub const OPENAQ: Service = Service { name: "openaq", url: "https://api.openaq.org", interval_s: 1800 };
/// This service has only the last five minutes.
pub const SENSOR_COMMUNITY: Service =
    Service { name: "sensor-community", url: "https://data.sensor.community", interval_s: 180 };

/// The reason why readings were not imported.
#[derive(Debug, thiserror::Error)]
pub enum FeedError {
    #[error("cannot download {name}: {cause}")]
    Download { name: String, cause: DownloadError },
    #[error("{0}")]
    Malformed(String),
    #[error("the server does not have {0}")]
    Missing(String),
    #[error("the area has no recent outdoor readings; check --area and the service")]
    NoReadings,
    #[error(transparent)]
    AreaTooLarge(#[from] AreaTooLarge),
    #[error(transparent)]
    Arrow(#[from] ArrowError),
    #[error(transparent)]
    Storage(#[from] overlay_storage::Error),
    #[error(transparent)]
    Stopped(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Cluster(#[from] Failure),
}

impl FeedError {
    /// Returns the time for which the server wants no further request, if it has demanded a pause.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            FeedError::Download { cause: DownloadError::Throttled { pause, .. }, .. } => Some(*pause),
            _ => None,
        }
    }
}
