//! Reads hourly means from version 3 of OpenAQ's API (<https://docs.openaq.org>), as rows of its archive.
//!
//! One request lists the locations of an area. Each of their series, which OpenAQ calls sensors, needs another.

use overlay_cluster::jobs::Area;
use overlay_import::ImportSpec;
use serde::Deserialize;

use super::rows;

/// The name of the preset, and the source of monitors' readings.
pub const PRESET: &str = "openaq-archive";
/// The source of low-cost sensors' readings.
pub const SENSOR_SOURCE: &str = "openaq-sensor";
/// The largest page of the API.
pub const PAGE_ROWS_MAX: usize = 1000;
/// The maximum number of series. Two runs in an hour then use half of the 2,000 requests of a free key.
const SERIES_MAX: usize = 500;
/// The imported parameters. Others, such as particle counts, would only use up requests.
const PARAMETERS: [&str; 8] = ["pm25", "pm10", "o3", "no2", "so2", "co", "temperature", "relativehumidity"];
const HEADER: &str = "location_id,sensors_id,location,datetime,lat,lon,parameter,units,value";

/// A response of the API.
#[derive(Deserialize)]
pub struct Page<T> {
    pub results: Vec<T>,
}

/// A site with its series.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Location {
    id: u64,
    name: Option<String>,
    is_monitor: Option<bool>,
    is_mobile: Option<bool>,
    coordinates: Coordinates,
    sensors: Vec<Sensor>,
    datetime_last: Option<Time>,
}

#[derive(Deserialize)]
struct Coordinates {
    latitude: Option<f64>,
    longitude: Option<f64>,
}

#[derive(Deserialize)]
struct Sensor {
    id: u64,
    parameter: Parameter,
}

#[derive(Deserialize)]
struct Parameter {
    name: String,
    units: String,
}

/// An hourly mean.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Hour {
    value: Option<f64>,
    flag_info: Option<FlagInfo>,
    period: Period,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct FlagInfo {
    has_flags: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Period {
    datetime_to: Time,
}

#[derive(Deserialize)]
struct Time {
    /// In RFC 3339, so text and time have the same order.
    utc: String,
}

/// One parameter of a location.
pub struct Series {
    location_id: u64,
    location_name: String,
    latitude: f64,
    longitude: f64,
    pub is_monitor: bool,
    sensor: Sensor,
}

/// The error for an area that exceeds a limit.
#[derive(Debug, thiserror::Error)]
#[error("the area has more than {limit} {items}; choose a smaller --area")]
pub struct AreaTooLarge {
    pub limit: usize,
    pub items: &'static str,
}

/// Returns the series of the stationary locations in `area`, without those that ended before `since`.
pub fn select(
    locations: Vec<Location>,
    area: Area,
    includes_sensors: bool,
    since: &str,
) -> Result<Vec<Series>, AreaTooLarge> {
    if locations.len() >= PAGE_ROWS_MAX {
        return Err(AreaTooLarge { limit: PAGE_ROWS_MAX - 1, items: "locations" });
    }
    let mut selected = Vec::new();
    for location in locations {
        let Coordinates { latitude: Some(latitude), longitude: Some(longitude) } = location.coordinates else {
            continue;
        };
        let is_monitor = location.is_monitor == Some(true);
        let is_wanted = (is_monitor || includes_sensors) && area.contains(latitude, longitude);
        let has_ended = location.datetime_last.is_some_and(|last| last.utc.as_str() < since);
        if !is_wanted || has_ended || location.is_mobile == Some(true) {
            continue;
        }
        for sensor in location.sensors {
            if PARAMETERS.contains(&sensor.parameter.name.as_str()) {
                let location_name = format!("{:.200}", location.name.as_deref().unwrap_or_default());
                selected.push(Series {
                    location_id: location.id,
                    location_name,
                    latitude,
                    longitude,
                    is_monitor,
                    sensor,
                });
            }
        }
    }
    if selected.len() > SERIES_MAX {
        return Err(AreaTooLarge { limit: SERIES_MAX, items: "series" });
    }
    Ok(selected)
}

impl Series {
    /// Returns the path of the hourly means in the API.
    pub fn path(&self) -> String {
        format!("v3/sensors/{}/hours", self.sensor.id)
    }

    /// Returns a line of the archive for each hour. An hour that OpenAQ has flagged has no value.
    pub fn to_lines(&self, hours: Page<Hour>) -> String {
        let Series { location_id, latitude, longitude, sensor: Sensor { id, parameter }, .. } = self;
        let name = rows::quote(&self.location_name);
        let unit = rows::quote(&format!("{:.40}", parameter.units));
        let mut lines = String::new();
        for hour in hours.results {
            let end = rows::quote(&hour.period.datetime_to.utc);
            let is_flagged = hour.flag_info.is_some_and(|info| info.has_flags);
            let value = match hour.value {
                Some(value) if !is_flagged => value.to_string(),
                _ => String::new(),
            };
            lines +=
                &format!("{location_id},{id},{name},{end},{latitude},{longitude},{},{unit},{value}\n", parameter.name);
        }
        lines
    }
}

/// Returns a file of [`PRESET`] with the `lines` of series, and the spec that gives them `source`.
pub fn to_file(lines: &str, source: &str) -> (String, ImportSpec) {
    let mut spec = ImportSpec::default();
    spec.constants.insert("source".to_owned(), source.to_owned());
    let file = format!("{HEADER}\n{lines}");
    (file, spec)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn limits_the_locations_and_the_series() {
        for (count, parameter, is_accepted) in [
            (SERIES_MAX, "pm25", true),
            (SERIES_MAX + 1, "pm25", false),
            (PAGE_ROWS_MAX - 1, "um003", true),
            (PAGE_ROWS_MAX, "um003", false),
        ] {
            let sensor = json!({ "id": 1, "parameter": { "name": parameter, "units": "" } });
            let location = json!({ "id": 1, "coordinates": { "latitude": 1, "longitude": 1 }, "sensors": [sensor] });
            let locations = serde_json::from_value(vec![location; count].into()).unwrap();
            assert_eq!(select(locations, "0,0,2,2".parse().unwrap(), true, "").is_ok(), is_accepted, "{count}");
        }
    }
}
