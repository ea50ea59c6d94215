//! Reads the last five minutes of an area from Sensor.Community, as rows of its archive.
//!
//! Source: the page "EN APIs" in the wiki of opendata-stuttgart/meta.

use overlay_cluster::jobs::Area;
use serde::Deserialize;
use serde_json::Value;

use super::rows;

/// The name of the preset, and the source of its readings.
pub const PRESET: &str = "sensor-community";
/// The columns of values that the preset imports.
const VALUE_TYPES: [&str; 8] = ["P0", "P1", "P2", "P4", "temperature", "humidity", "pressure", "noise_LAeq"];

/// The values that a sensor has sent at one time.
#[derive(Deserialize)]
pub struct Report {
    timestamp: String,
    location: Location,
    sensor: Sensor,
    sensordatavalues: Vec<Measurement>,
}

#[derive(Deserialize)]
struct Location {
    id: u64,
    latitude: Option<Value>,
    longitude: Option<Value>,
    indoor: Option<Value>,
}

#[derive(Deserialize)]
struct Sensor {
    id: u64,
    sensor_type: SensorType,
}

#[derive(Deserialize)]
struct SensorType {
    name: String,
}

#[derive(Deserialize)]
struct Measurement {
    value_type: String,
    value: Option<Value>,
}

/// Returns a file of [`PRESET`] with the outdoor sensors in `area`, unless there are none.
pub fn to_file(reports: &[Report], area: Area) -> Option<String> {
    let lines: String = reports.iter().filter_map(|report| to_line(report, area)).collect();
    if lines.is_empty() {
        return None;
    }
    Some(format!("sensor_id;sensor_type;location;lat;lon;timestamp;{}\n{lines}", VALUE_TYPES.join(";")))
}

/// Returns `None` unless the report states that its sensor is outdoors and in `area`.
fn to_line(report: &Report, area: Area) -> Option<String> {
    let Report { timestamp, location, sensor, sensordatavalues } = report;
    let latitude = number(location.latitude.as_ref())?;
    let longitude = number(location.longitude.as_ref())?;
    if number(location.indoor.as_ref())? != 0.0 || !area.contains(latitude, longitude) {
        return None;
    }
    let model = rows::quote(&sensor.sensor_type.name);
    let mut line = format!("{};{model};{};{latitude};{longitude};{}", sensor.id, location.id, rows::quote(timestamp));
    for value_type in VALUE_TYPES {
        line.push(';');
        if let Some(measurement) = sensordatavalues.iter().find(|measurement| measurement.value_type == value_type)
            && let Some(value) = number(measurement.value.as_ref())
        {
            line.push_str(&value.to_string());
        }
    }
    Some(line + "\n")
}

/// Reads a finite number, which the service usually sends as a string.
fn number(value: Option<&Value>) -> Option<f64> {
    match value? {
        Value::String(text) => text.trim().parse::<f64>().ok().filter(|number| number.is_finite()),
        other => other.as_f64(),
    }
}
