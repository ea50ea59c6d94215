//! Reads one site's hours from `TABLE_checked`, and converts their units.

use std::fmt;

use overlay_air_rules::calibration::model::Instrument;
use overlay_air_rules::calibration::report::{Sensor, format_utc};
use overlay_air_rules::calibration::statistics::Series;
use overlay_air_rules::calibration::targets::US_CELSIUS;
use overlay_air_rules::units::{UnitError, convert, convert_unit};
use overlay_core::Date;
use overlay_core::quote::literal;
use serde::Deserialize;

use crate::operations::cluster::Cluster;
use crate::operations::error::{OperationError, Result};
use crate::operations::tables::view;

/// The maximum number of hours that are read for one site: two years.
pub const HOURS_MAX: usize = 731 * 24;

/// A period in seconds since 1970, without its end. `None` is no limit.
#[derive(Debug, Clone, Copy)]
pub struct Window {
    pub from_s: Option<i64>,
    pub to_s: Option<i64>,
}

/// A row of `TABLE_checked` that has passed the checks.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Hour {
    pub utc_s: i64,
    /// The seconds by which local standard time is ahead of UTC.
    pub offset_s: i64,
    pub uncalibrated: Option<f64>,
    pub value: Option<f64>,
    pub baseline: Option<f64>,
    pub correction: Option<String>,
    pub is_calibrated: bool,
    /// Degrees north and east.
    pub latitude: Option<f64>,
    pub longitude: Option<f64>,
    /// Empty if it is unknown.
    pub unit: String,
    pub source: String,
}

impl Window {
    /// Parses two times as [`parse_time`] does, except that `to` includes a date.
    ///
    /// # Errors
    /// Fails if a time is malformed, or the period is empty.
    pub async fn parse(cluster: &dyn Cluster, from: Option<&str>, to: Option<&str>) -> Result<Window> {
        let next_day = to.and_then(|text| text.parse::<Date>().ok()).map(|date| date.next().to_string());
        let from_s = parse_time(cluster, from).await?;
        let to_s = parse_time(cluster, next_day.as_deref().or(to)).await?;
        if let Some((from_s, to_s)) = from_s.zip(to_s)
            && from_s >= to_s
        {
            return Err(OperationError::EmptyRange { from: format_utc(from_s), to: format_utc(to_s) });
        }
        Ok(Window { from_s, to_s })
    }

    /// Returns the SQL condition on the column `utc`.
    pub fn condition(&self) -> String {
        let mut condition = "true".to_owned();
        for (operator, bound) in [(">=", self.from_s), ("<", self.to_s)] {
            if let Some(seconds) = bound {
                condition += &format!(" AND utc {operator} '{}'::timestamptz", format_utc(seconds));
            }
        }
        condition
    }

    /// Returns the part of the window from `from_s` to `to_s`.
    pub fn within(&self, from_s: i64, to_s: i64) -> Window {
        Window {
            from_s: Some(self.from_s.map_or(from_s, |own| own.max(from_s))),
            to_s: Some(self.to_s.map_or(to_s, |own| own.min(to_s))),
        }
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let from = self.from_s.map_or("the beginning".to_owned(), format_utc);
        let to = self.to_s.map_or("the end".to_owned(), format_utc);
        write!(f, "from {from} to {to}")
    }
}

/// Converts a date, a time or `now` to seconds since 1970. It is in the session time zone unless it states one.
pub async fn parse_time(cluster: &dyn Cluster, text: Option<&str>) -> Result<Option<i64>> {
    let instant = match text {
        None => return Ok(None),
        Some("now") => "now()".to_owned(),
        Some(text) => format!("{}::timestamptz", literal(text)),
    };
    cluster.value(format!("SELECT to_unixtime({instant})")).await
}

/// Reads the hours of a site in order of time.
///
/// # Errors
/// Fails if there are more than [`HOURS_MAX`].
pub async fn read(
    cluster: &dyn Cluster,
    table: &str,
    site_id: &str,
    parameter: &str,
    window: Window,
) -> Result<Vec<Hour>> {
    let hours = read_latest(cluster, table, site_id, parameter, window).await?;
    check_count(site_id, hours.len())?;
    Ok(hours)
}

/// Acts as [`read`], but of too many hours returns the latest [`HOURS_MAX`] and one more.
pub async fn read_latest(
    cluster: &dyn Cluster,
    table: &str,
    site_id: &str,
    parameter: &str,
    window: Window,
) -> Result<Vec<Hour>> {
    let sql = format!(
        "SELECT to_unixtime(utc) AS utc_s, to_unixtime(local_time) - to_unixtime(utc) AS offset_s, uncalibrated, value,
            baseline, correction, calibration IS NOT NULL AS is_calibrated, latitude, longitude, unit, source
        FROM {} WHERE site_id = {} AND parameter = {} AND {} AND baseline IS NOT NULL
        ORDER BY utc_s DESC, source DESC, unit DESC LIMIT {}",
        view(table, "checked"),
        literal(site_id),
        literal(parameter),
        window.condition(),
        HOURS_MAX + 1
    );
    let mut hours = cluster.rows(sql).await?;
    hours.reverse();
    Ok(hours)
}

fn check_count(site_id: &str, hours: usize) -> Result<()> {
    if hours > HOURS_MAX {
        return Err(OperationError::TooManyHours { site: site_id.to_owned(), max: HOURS_MAX });
    }
    Ok(())
}

/// Returns the latest position in degrees north and east.
pub fn position(hours: &[Hour]) -> Option<(f64, f64)> {
    hours.iter().rev().find_map(|hour| hour.latitude.zip(hour.longitude))
}

/// Converts the hours of a site to the unit of the latest one.
pub fn sensor(site_id: &str, parameter: &str, hours: &[Hour]) -> Result<Sensor, UnitError> {
    let unit = hours.last().map(|hour| hour.unit.clone()).unwrap_or_default();
    let raw = series(hours, |hour| hour.uncalibrated, parameter, &unit)?;
    let mut in_force = Series::new();
    if hours.iter().any(|hour| hour.is_calibrated) {
        in_force = series(hours, |hour| hour.value, parameter, &unit)?;
    }
    let offset_s = hours.last().map_or(0, |hour| hour.offset_s);
    let baseline = series(hours, |hour| hour.baseline, parameter, &unit)?;
    let instrument = Instrument::new(parameter, &unit, hours.last().and_then(|hour| hour.correction.as_deref()));
    Ok(Sensor { site_id: site_id.to_owned(), unit, offset_s, instrument, raw, baseline, in_force, ..Sensor::default() })
}

/// Returns one column of the hours in `unit`. Of several sources for an hour, the first with a value is used.
///
/// # Errors
/// Fails if a unit cannot be converted. An unknown unit is assumed to be the other one.
pub fn series(
    hours: &[Hour],
    column: fn(&Hour) -> Option<f64>,
    parameter: &str,
    unit: &str,
) -> Result<Series, UnitError> {
    let mut series = Series::new();
    for hour in hours {
        let Some(value) = column(hour) else { continue };
        let converted = if hour.unit == unit || hour.unit.is_empty() || unit.is_empty() {
            value
        } else if let Some(scaled) = convert_unit(value, &hour.unit, unit) {
            scaled
        } else {
            convert(parameter, value, hour.unit.parse()?, unit.parse()?, Some(celsius(&hour.source)))?
        };
        series.entry(hour.utc_s).or_insert(converted);
    }
    Ok(series)
}

/// Returns the temperature at which a source states gases by mass. Directive 2008/50/EC, annex VI, prescribes 20 °C.
fn celsius(source: &str) -> f64 {
    if source == "eea" || source.starts_with("uk-air") { 20.0 } else { US_CELSIUS }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_two_years_and_no_more() {
        assert!(check_count("s1", HOURS_MAX).is_ok());
        assert!(check_count("s1", HOURS_MAX + 1).is_err());
    }

    #[test]
    fn omits_missing_values_and_repeated_hours() {
        let rows = [(0, None), (0, Some(2.5)), (0, Some(3.0)), (3600, None)];
        let hours = rows.map(|(utc_s, value)| Hour { utc_s, value, ..Hour::default() });
        assert_eq!(series(&hours, |hour| hour.value, "PM2.5", "UG/M3").unwrap(), Series::from([(0, 2.5)]));
    }

    #[test]
    fn converts_to_the_unit_of_the_sensor() {
        // 1 ppb of ozone is 1.96 µg/m³ at 25 °C, and 2.00 at 20 °C.
        for (parameter, value, from, source, to, expected) in [
            ("OZONE", 0.05, "PPM", "aqs-hourly", "PPB", 50.0),
            ("OZONE", 10.0, "PPB", "airnow", "UG/M3", 19.62),
            ("OZONE", 19.95, "UG/M3", "eea", "PPB", 10.0),
            ("TEMP", 20.0, "C", "airnow", "F", 68.0),
            ("TEMP", 68.0, "F", "airnow", "C", 20.0),
        ] {
            let hour = Hour { value: Some(value), unit: from.to_owned(), source: source.to_owned(), ..Hour::default() };
            let converted = series(&[hour], |hour| hour.value, parameter, to).unwrap()[&0];
            assert!((converted - expected).abs() < 0.01, "{value} {from} is not {converted} {to}");
        }
        let by_volume = Hour { value: Some(1.0), unit: "PPB".to_owned(), ..Hour::default() };
        assert!(series(&[by_volume], |hour| hour.value, "PM2.5", "UG/M3").is_err());
    }
}
