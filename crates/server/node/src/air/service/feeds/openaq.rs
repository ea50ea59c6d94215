//! Downloads the hourly means of an area from OpenAQ.

use arrow::array::RecordBatch;
use overlay_air_quality::feeds::airnow::hour_name;
use overlay_air_quality::feeds::openaq::{
    AreaTooLarge, Location, PAGE_ROWS_MAX, PRESET, Page, SENSOR_SOURCE, Series, select, to_file,
    withhold_impossible_units,
};
use overlay_air_quality::feeds::rows::concat;
use overlay_cluster::jobs::Area;
use overlay_core::plural::plural;

use super::download::{Downloader, Request};
use super::{FAILURES_MAX, FeedError, rows};

/// The maximum number of series that a note names.
const NAMED_SERIES_MAX: usize = 10;

/// The readings that arrived.
pub struct Fetched {
    pub readings: RecordBatch,
    /// Describes the series that were left out. Each part starts with a semicolon.
    pub notes: String,
    /// The error that ended the run early, or the last one if no series arrived.
    pub error: Option<FeedError>,
}

/// Downloads the hours since `first_hour`, which is counted from 1970 and less than [`PAGE_ROWS_MAX`] hours ago.
pub async fn fetch(
    downloader: &Downloader,
    area: Area,
    includes_sensors: bool,
    first_hour: i64,
) -> Result<Fetched, FeedError> {
    let since = format!("{}:00:00Z", hour_name(first_hour));
    let bbox = format!("{:.4},{:.4},{:.4},{:.4}", area.west, area.south, area.east, area.north);
    let mut query = vec![("bbox", bbox), ("limit", PAGE_ROWS_MAX.to_string())];
    if !includes_sensors {
        query.push(("monitor", "true".to_owned()));
    }
    let list =
        || downloader.json::<Page<Location>>(Request { path: "v3/locations", query: &query, ..Request::default() });
    let mut selected = select(list().await?.results, area, includes_sensors, &since)?;

    let mut broken = Vec::new();
    let mut error = None;
    let mut failures = 0;
    let mut has_stopped = false;
    for series in &mut selected {
        let Err(cause) = download(downloader, series, &since).await else {
            failures = 0;
            continue;
        };
        broken.push(series.id());
        failures += 1;
        // Broken series come in blocks of adjacent IDs, so only the list can tell them from an outage.
        has_stopped = cause.retry_after().is_some() || (failures % FAILURES_MAX == 0 && list().await.is_err());
        error = Some(cause);
        if has_stopped {
            break;
        }
    }
    let mut notes = note(&withhold_impossible_units(&mut selected), "with an impossible unit");
    // A failed run is soon repeated, which would use up the quota without mending a series.
    if !has_stopped
        && broken.len() < selected.len()
        && let Some(cause) = error.take()
    {
        notes += &format!("{}: {cause}", note(&broken, "that failed"));
    }

    let mut monitor_lines = String::new();
    let mut sensor_lines = String::new();
    for series in &selected {
        let lines = if series.is_monitor { &mut monitor_lines } else { &mut sensor_lines };
        lines.push_str(&series.to_lines());
        if monitor_lines.len() + sensor_lines.len() > rows::INPUT_BYTES_MAX {
            return Err(AreaTooLarge { limit: rows::INPUT_BYTES_MAX, items: "bytes of readings" }.into());
        }
    }
    let monitors = parse(&monitor_lines, PRESET).await?;
    let sensors = parse(&sensor_lines, SENSOR_SOURCE).await?;
    Ok(Fetched { readings: concat(&[monitors, sensors])?, notes, error })
}

/// Gives a series its hours from the time `since`.
async fn download(downloader: &Downloader, series: &mut Series, since: &str) -> Result<(), FeedError> {
    let path = series.path();
    let query = [("datetime_from", since.to_owned()), ("limit", PAGE_ROWS_MAX.to_string())];
    let request = Request { path: &path, query: &query, may_stay_broken: true, ..Request::default() };
    series.set_hours(downloader.json(request).await?);
    Ok(())
}

/// Returns a part of [`Fetched::notes`], which is empty without `ids`.
fn note(ids: &[u64], reason: &str) -> String {
    if ids.is_empty() {
        return String::new();
    }
    let named = Vec::from_iter(ids.iter().take(NAMED_SERIES_MAX).map(u64::to_string)).join(", ");
    let more = if ids.len() > NAMED_SERIES_MAX { ", …" } else { "" };
    format!("; left out {} {reason} ({named}{more})", plural(ids.len(), "sensor"))
}

async fn parse(lines: &str, source: &str) -> Result<RecordBatch, FeedError> {
    if lines.is_empty() {
        return Ok(concat(&[])?);
    }
    let (file, spec) = to_file(lines, source);
    rows::parse("response", file.into(), PRESET, spec).await
}
