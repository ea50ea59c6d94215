//! Reads one site's hours from `TABLE_checked`, and converts their units.

use std::fmt;

use overlay_air_rules::calibration::report::format_utc;
use overlay_air_rules::calibration::statistics::Series;
use overlay_air_rules::calibration::targets::US_CELSIUS;
use overlay_air_rules::units::convert;

use crate::sql_text::{identifier, literal};

/// The maximum number of hours that are read for one site: two years.
pub const HOURS_MAX: usize = 731 * 24;

/// A period in seconds since 1970, without its end. `None` is no limit.
#[derive(Debug, Clone, Copy)]
pub struct Window {
    pub from_s: Option<i64>,
    pub to_s: Option<i64>,
}

/// A row of `TABLE_checked` that has passed the checks.
#[derive(Debug, Default)]
pub struct Hour {
    pub utc_s: i64,
    /// The seconds by which local standard time is ahead of UTC.
    pub offset_s: i64,
    pub uncalibrated: Option<f64>,
    pub value: Option<f64>,
    pub is_calibrated: bool,
    /// Latitude and longitude in degrees.
    pub position: Option<(f64, f64)>,
    /// Empty if it is unknown.
    pub unit: String,
    pub source: String,
}

impl Window {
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

/// Returns the name of a table's checked view, for SQL.
pub fn checked_view(table: &str) -> String {
    identifier(&format!("{table}_checked"))
}

/// Returns the statement that selects the input of [`parse`].
pub fn statement(table: &str, site_id: &str, parameter: &str, window: Window) -> String {
    format!(
        "SELECT to_unixtime(utc) AS utc_s, to_unixtime(local_time) - to_unixtime(utc) AS offset_s, uncalibrated, value,
            calibration, latitude, longitude, unit, source
        FROM {} WHERE site_id = {} AND parameter = {} AND {} AND uncalibrated IS NOT NULL
        ORDER BY utc_s, source, unit LIMIT {}",
        checked_view(table),
        literal(site_id),
        literal(parameter),
        window.condition(),
        HOURS_MAX + 1
    )
}

/// Converts the rows of a [`statement`]. Returns `None` if there are more than [`HOURS_MAX`].
pub fn parse(rows: &[Vec<String>]) -> Option<Vec<Hour>> {
    (rows.len() <= HOURS_MAX).then(|| rows.iter().filter_map(|row| parse_row(row)).collect())
}

fn parse_row(row: &[String]) -> Option<Hour> {
    let [utc_s, offset_s, uncalibrated, value, calibration, latitude, longitude, unit, source] = row else {
        return None;
    };
    Some(Hour {
        utc_s: utc_s.parse().ok()?,
        offset_s: offset_s.parse().unwrap_or(0),
        uncalibrated: number(uncalibrated),
        value: number(value),
        is_calibrated: !calibration.is_empty(),
        position: number(latitude).zip(number(longitude)),
        unit: unit.clone(),
        source: source.clone(),
    })
}

/// Parses a cell. NULL, NaN and infinity are missing values.
pub fn number(cell: &str) -> Option<f64> {
    cell.parse::<f64>().ok().filter(|value| value.is_finite())
}

/// Returns one column of the hours in `unit`. Of several sources for an hour, the first with a value is used.
///
/// # Errors
/// Fails if a unit cannot be converted. An unknown unit is assumed to be the other one.
pub fn series(hours: &[Hour], column: fn(&Hour) -> Option<f64>, parameter: &str, unit: &str) -> Result<Series, String> {
    let mut series = Series::new();
    for hour in hours {
        let Some(value) = column(hour) else { continue };
        let converted = match (hour.unit.as_str(), unit) {
            (from, to) if from == to || from.is_empty() || to.is_empty() => value,
            ("C", "F") => value * 1.8 + 32.0,
            ("F", "C") => (value - 32.0) / 1.8,
            (from, to) => convert(parameter, value, from.parse()?, to.parse()?, Some(celsius(&hour.source)))?,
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

    fn row(text: &str) -> Vec<String> {
        text.split(',').map(str::to_owned).collect()
    }

    #[test]
    fn reads_two_years_and_no_more() {
        let mut rows = vec![row("0,0,1.0,1.0,,,,PPB,import"); HOURS_MAX];
        assert_eq!(parse(&rows).unwrap().len(), HOURS_MAX);
        rows.push(rows[0].clone());
        assert!(parse(&rows).is_none());
    }

    #[test]
    fn omits_values_that_are_not_finite_and_repeated_hours() {
        let rows = ["0,0,1,NaN,,,,,a", "0,0,1,2.5,,,,,b", "0,0,1,3,,,,,c", "3600,0,1,inf,,,,,a", "7200,,1,,,,,,a"];
        let hours = parse(&rows.map(row)).unwrap();
        assert_eq!(series(&hours, |hour| hour.value, "PM2.5", "UG/M3"), Ok(Series::from([(0, 2.5)])));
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
