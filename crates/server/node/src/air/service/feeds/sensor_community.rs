//! Downloads the last five minutes of an area from Sensor.Community.

use arrow::array::RecordBatch;
use overlay_air_quality::feeds::rows::valid;
use overlay_air_quality::feeds::sensor_community::{PRESET, Report, to_file};
use overlay_cluster::jobs::Area;
use overlay_import::ImportSpec;

use super::download::{Downloader, Request};
use super::{FeedError, rows};

/// Downloads the readings of the outdoor sensors in `area`. Fails if there are none.
pub async fn fetch(downloader: &Downloader, area: Area) -> Result<RecordBatch, FeedError> {
    let path = format!("airrohr/v1/filter/box={},{},{},{}", area.south, area.west, area.north, area.east);
    let reports: Vec<Report> = downloader.json(Request { path: &path, ..Request::default() }).await?;
    let file = to_file(&reports, area).ok_or(FeedError::NoReadings)?;
    let readings = rows::parse("response", file.into(), PRESET, ImportSpec::default()).await?;
    // Each sensor measures only some of the columns.
    Ok(valid(&readings)?)
}
