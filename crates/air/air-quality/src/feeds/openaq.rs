//! Reads hourly means from version 3 of OpenAQ's API (<https://docs.openaq.org>), as rows of its archive.
//!
//! One request lists the locations of an area. Each of their series, which OpenAQ calls sensors, needs another.

use chrono::{DateTime, Utc};
use overlay_air_rules::area::median;
use overlay_air_rules::names::parameter_name;
use overlay_air_rules::units::{KnownUnit, unit_for};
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
/// The percentage of its readings that an hour needs, as in the checks.
const COMPLETE_PERCENT_MIN: f64 = 75.0;
/// No air has less CO than the first, in ppb or µg/m³, and none has more than the second for days, in ppm or mg/m³.
const CO_MEDIAN_MIN: f64 = 20.0;
const CO_MEDIAN_MAX: f64 = 50.0;
/// The lowest stored value. The preset turns the negative codes of missing values into integers.
const CODE_MIN: f64 = -1e9;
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
    /// `None` if the location has never reported.
    datetime_last: Option<Time>,
    provider: Option<Provider>,
}

#[derive(Clone, PartialEq, Deserialize)]
struct Provider {
    name: Option<String>,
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
    coverage: Option<Coverage>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Coverage {
    percent_complete: Option<f64>,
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
    provider: Option<Provider>,
    pub is_monitor: bool,
    sensor: Sensor,
    /// The end of each hour, and its value unless it is flagged or incomplete.
    hours: Vec<(DateTime<Utc>, Option<f64>)>,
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
        let has_ended = location.datetime_last.is_none_or(|last| last.utc.as_str() < since);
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
                    provider: location.provider.clone(),
                    is_monitor,
                    sensor,
                    hours: Vec::new(),
                });
            }
        }
    }
    if selected.len() > SERIES_MAX {
        return Err(AreaTooLarge { limit: SERIES_MAX, items: "series" });
    }
    Ok(selected)
}

/// Removes the values of the series whose unit is impossible, and returns their IDs.
///
/// OpenAQ labels India's gases as ppb although they are by mass, which shows only in CO. So the other series in ppb share
/// the verdict on the CO of their location, or else on most CO of their provider.
pub fn withhold_impossible_units(all: &mut [Series]) -> Vec<u64> {
    let mut verdicts = Vec::new();
    for series in all.iter().filter(|series| series.unit() == Some("PPB")) {
        if let Some(is_wrong) = series.is_impossible_co() {
            verdicts.push((series.location_id, series.provider.clone(), is_wrong));
        }
    }
    let mut withheld = Vec::new();
    for series in all {
        let mut related = Vec::from_iter(verdicts.iter().filter(|(location, ..)| *location == series.location_id));
        if related.is_empty() && series.provider.is_some() {
            related.extend(verdicts.iter().filter(|(_, provider, _)| *provider == series.provider));
        }
        let has_wrong_ppb = 2 * related.iter().filter(|(.., is_wrong)| *is_wrong).count() > related.len();
        let is_impossible = match series.unit() {
            Some("PPB") if has_wrong_ppb => true,
            Some(_) => series.is_impossible_co() == Some(true),
            None => KnownUnit::find(&series.sensor.parameter.units).is_some(),
        };
        if is_impossible && !series.hours.is_empty() {
            series.hours.iter_mut().for_each(|(_, value)| *value = None);
            withheld.push(series.id());
        }
    }
    withheld
}

impl Series {
    /// Returns OpenAQ's ID of the sensor.
    pub fn id(&self) -> u64 {
        self.sensor.id
    }

    /// Returns the path of the hourly means in the API.
    pub fn path(&self) -> String {
        format!("v3/sensors/{}/hours", self.sensor.id)
    }

    /// Takes the hours of a response, up to [`PAGE_ROWS_MAX`], without those whose time is malformed.
    pub fn set_hours(&mut self, page: Page<Hour>) {
        for hour in page.results.into_iter().take(PAGE_ROWS_MAX) {
            let Ok(end) = DateTime::parse_from_rfc3339(&hour.period.datetime_to.utc) else { continue };
            let is_flagged = hour.flag_info.is_some_and(|info| info.has_flags);
            let percent = hour.coverage.and_then(|coverage| coverage.percent_complete);
            let is_usable = !is_flagged && percent.is_none_or(|percent| percent >= COMPLETE_PERCENT_MIN);
            self.hours.push((end.to_utc(), if is_usable { hour.value } else { None }));
        }
    }

    /// Returns the usual name of the unit, if it is known and the parameter can have it.
    fn unit(&self) -> Option<&'static str> {
        unit_for(&parameter_name(&self.sensor.parameter.name), &self.sensor.parameter.units)
    }

    /// Returns whether the values cannot be in the stated unit, or `None` unless this is CO with a positive value.
    fn is_impossible_co(&self) -> Option<bool> {
        let values = Vec::from_iter(self.hours.iter().filter_map(|(_, value)| *value).filter(|value| *value > 0.0));
        if self.sensor.parameter.name != "co" || values.is_empty() {
            return None;
        }
        match self.unit()? {
            "PPB" | "UG/M3" => Some(median(values) < CO_MEDIAN_MIN),
            "PPM" | "MG/M3" => Some(median(values) > CO_MEDIAN_MAX),
            _ => None,
        }
    }

    /// Returns a line of the archive for each hour.
    pub fn to_lines(&self) -> String {
        let Series { location_id, latitude, longitude, sensor: Sensor { id, parameter }, .. } = self;
        let name = rows::quote(&self.location_name);
        let unit = rows::quote(&format!("{:.40}", parameter.units));
        let mut lines = String::new();
        for (end, value) in &self.hours {
            let end = end.to_rfc3339();
            let value = value.map(|value| value.max(CODE_MIN).to_string()).unwrap_or_default();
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
    use serde_json::{Value, json};

    use super::*;

    fn location(id: u64, provider: Option<&str>, sensors: &[Value]) -> Value {
        let provider = provider.map(|name| json!({ "name": name }));
        let place = json!({ "latitude": 1, "longitude": 1 });
        json!({ "id": id, "provider": provider, "coordinates": place, "sensors": sensors, "datetimeLast": { "utc": "" } })
    }

    #[test]
    fn an_impossible_unit_is_withheld_with_the_gases_that_share_it() {
        let cases = [
            (1, Some("CPCB"), "co", "ppb", 1.2, true),
            (1, Some("CPCB"), "no2", "ppb", 70.0, true),
            (1, Some("CPCB"), "o3", "µg/m³", 70.0, false),
            (2, Some("CPCB"), "co", "ppb", 19.0, true),
            (3, Some("CPCB"), "so2", "ppb", 9.0, true),
            (4, Some("CPCB"), "co", "ppb", 20.0, false),
            (4, Some("CPCB"), "no2", "ppb", 70.0, false),
            (5, Some("other"), "no2", "ppb", 70.0, false),
            (6, None, "co", "ppb", 1.2, true),
            (7, None, "no2", "ppb", 70.0, false),
            (8, None, "co", "µg/m³", 1.2, true),
            (8, None, "no2", "µg/m³", 70.0, false),
            (9, None, "co", "ppm", 51.0, true),
            (10, None, "co", "ppm", 0.01, false),
            (11, None, "co", "ppb", 0.0, false),
            (12, None, "pm25", "ppm", 9.0, true),
            (12, None, "temperature", "c", 9.0, false),
            (12, None, "relativehumidity", "%", 9.0, false),
        ];
        let mut all = Vec::new();
        for (index, (id, provider, name, units, value, _)) in cases.into_iter().enumerate() {
            let sensor = json!({ "id": index, "parameter": { "name": name, "units": units } });
            let locations = vec![serde_json::from_value(location(id, provider, &[sensor])).unwrap()];
            all.extend(select(locations, "0,0,2,2".parse().unwrap(), true, "").unwrap());
            all[index].hours = vec![(DateTime::UNIX_EPOCH, Some(value))];
        }
        let withheld = withhold_impossible_units(&mut all);
        for (series, case) in all.iter().zip(cases) {
            assert_eq!([withheld.contains(&series.id()), series.hours[0].1.is_none()], [case.5; 2], "{case:?}");
        }
    }

    #[test]
    fn limits_the_locations_and_the_series() {
        for (count, parameter, is_accepted) in [
            (SERIES_MAX, "pm25", true),
            (SERIES_MAX + 1, "pm25", false),
            (PAGE_ROWS_MAX - 1, "um003", true),
            (PAGE_ROWS_MAX, "um003", false),
        ] {
            let sensor = json!({ "id": 1, "parameter": { "name": parameter, "units": "" } });
            let locations = serde_json::from_value(vec![location(1, None, &[sensor]); count].into()).unwrap();
            assert_eq!(select(locations, "0,0,2,2".parse().unwrap(), true, "").is_ok(), is_accepted, "{count}");
        }
    }
}
