//! Downloads the hourly means of an area from OpenAQ.

use arrow::array::RecordBatch;
use overlay_air_quality::feeds::airnow::hour_name;
use overlay_air_quality::feeds::openaq::{
    AreaTooLarge, Hour, Location, PAGE_ROWS_MAX, PRESET, Page, SENSOR_SOURCE, Series, select, to_file,
};
use overlay_air_quality::feeds::rows::concat;
use overlay_cluster::jobs::Area;

use super::download::{Downloader, Request};
use super::{FAILURES_MAX, FeedError, rows};

/// The readings that arrived, and the last error if some series are missing.
pub struct Fetched {
    pub readings: RecordBatch,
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
    let locations: Page<Location> =
        downloader.json(Request { path: "v3/locations", query: &query, ..Request::default() }).await?;
    let selected = select(locations.results, area, includes_sensors, &since)?;

    let mut monitor_lines = String::new();
    let mut sensor_lines = String::new();
    let mut error = None;
    let mut failures = 0;
    for series in &selected {
        match download(downloader, series, &since).await {
            Ok(lines) => {
                let all_lines = if series.is_monitor { &mut monitor_lines } else { &mut sensor_lines };
                all_lines.push_str(&lines);
                failures = 0;
            }
            // These concern one series, and must not keep the later ones from ever being read.
            Err(cause @ (FeedError::Malformed(_) | FeedError::Missing(_))) => error = Some(cause),
            Err(cause) => {
                failures += 1;
                let must_stop = failures == FAILURES_MAX || cause.retry_after().is_some();
                error = Some(cause);
                if must_stop {
                    break;
                }
            }
        }
        if monitor_lines.len() + sensor_lines.len() > rows::INPUT_BYTES_MAX {
            return Err(AreaTooLarge { limit: rows::INPUT_BYTES_MAX, items: "bytes of readings" }.into());
        }
    }
    let monitors = parse(&monitor_lines, PRESET).await?;
    let sensors = parse(&sensor_lines, SENSOR_SOURCE).await?;
    Ok(Fetched { readings: concat(&[monitors, sensors])?, error })
}

/// Returns the lines of a series from the time `since`.
async fn download(downloader: &Downloader, series: &Series, since: &str) -> Result<String, FeedError> {
    let path = series.path();
    let query = [("datetime_from", since.to_owned()), ("limit", PAGE_ROWS_MAX.to_string())];
    let hours: Page<Hour> = downloader.json(Request { path: &path, query: &query, ..Request::default() }).await?;
    Ok(series.to_lines(hours))
}

async fn parse(lines: &str, source: &str) -> Result<RecordBatch, FeedError> {
    if lines.is_empty() {
        return Ok(concat(&[])?);
    }
    let (file, spec) = to_file(lines, source);
    rows::parse("response", file.into(), PRESET, spec).await
}
