//! The limits that apply to a parameter unless its table declares others.

use std::ops::RangeInclusive;

use crate::units::{convert_unit, size_in_micrograms, unit_for, units_of};

/// The value that a sensor of PM2.5 sends at the end of its scale, in µg/m³. A failed SDS011 does so too.
pub const SATURATED: f64 = 999.9;
/// The values that failed instruments send for particles in µg/m³. The last two are in range only for a monitor.
const PARTICLE_ERROR_VALUES: [f64; 4] = [SATURATED, 1999.9, 9999.0, 10_000.0];

/// The possible values of the quantities that are not pollutants: the parameters, a unit, and the ends of the range.
///
/// The ranges of weather enclose its records. A row without a parameter is for all others in such a unit. Those may be
/// differences, or not of the air, so it excludes little more than codes such as -999.
const RANGES: &[(&[&str], &str, f64, f64)] = &[
    (&["TEMP"], "C", -90.0, 80.0),
    (&["RHUM"], "PERCENT", 0.0, 100.0),
    (&["BARPR"], "MILLIBAR", 300.0, 1100.0),
    (&["WS", "RWS"], "M/S", 0.0, 120.0),
    (&["WD", "RWD"], "DEGREES", 0.0, 360.0),
    // A pyranometer has an offset in the dark.
    (&["SRAD"], "WATTS/M2", -50.0, 2000.0),
    (&["PRECIP"], "MM", 0.0, 2000.0),
    (&["PRECIP"], "MM/H", 0.0, 2500.0),
    (&["PRECIP_TOTAL"], "MM", 0.0, 1e9),
    (&["CO2"], "PPM", 100.0, 40_000.0),
    (&[], "DB", 0.0, 194.0),
    (&[], "DBA", 0.0, 194.0),
    (&[], "C", -300.0, 2000.0),
    (&[], "M/S", -150.0, 150.0),
    (&[], "DEGREES", -360.0, 360.0),
    (&[], "PERCENT", -100.0, 200.0),
    (&[], "MILLIBAR", -900.0, 9000.0),
    (&[], "WATTS/M2", -900.0, 2000.0),
    (&[], "UG/M3", -900.0, 1e9),
    (&[], "PPB", -900.0, 1e9),
];

/// The limits of a series, in the unit of its readings.
pub(super) struct Defaults {
    pub range: RangeInclusive<f64>,
    /// For a pollutant, the value up to which clean air can read as a constant, at the resolution of common instruments.
    pub stuck_floor: Option<f64>,
    pub error_values: Vec<f64>,
}

impl Defaults {
    /// Returns the limits of a sensor or a monitor. `particles` is the size of the unit in µg/m³, if it measures those.
    pub fn of(parameter: &str, unit: &str, particles: Option<f64>, is_agency: bool) -> Defaults {
        let micrograms =
            if particles.is_some() { Some(of_particles(parameter, is_agency)) } else { of_gas(parameter, is_agency) };
        let Some((micrograms, size)) = micrograms.zip(size_in_micrograms(parameter, unit)) else {
            return Defaults { range: possible_range(parameter, unit), stuck_floor: None, error_values: Vec::new() };
        };
        let [low, high, stuck_floor] = micrograms.map(|limit| limit / size);
        let error_values = if particles == Some(1.0) { PARTICLE_ERROR_VALUES.to_vec() } else { Vec::new() };
        Defaults { range: low..=high, stuck_floor: Some(stuck_floor), error_values }
    }
}

/// Returns the lowest and the highest value, and the floor of the stuck test, in µg/m³.
///
/// A sensor's range is that of the R package AirSensor. In the fire season of 2020, AirNow's monitors read from -25 to
/// 5,863 for PM2.5 and from -68 for PM10, and some read 2 for days. Dust storms far exceed smoke.
fn of_particles(parameter: &str, is_agency: bool) -> [f64; 3] {
    match parameter {
        _ if !is_agency => [0.0, 2000.0, 1.0],
        "PM10" | "PMC" => [-90.0, 50_000.0, 5.0],
        _ => [-50.0, 9000.0, 5.0],
    }
}

/// Returns the same for a gas. Healthy sensors read far below zero, and monitors slightly.
fn of_gas(parameter: &str, is_agency: bool) -> Option<[f64; 3]> {
    let low = if is_agency { -90.0 } else { -900.0 };
    // Each upper limit is at least twice the concentration at which the US AQI, if it rates the gas, reaches 500.
    Some(match parameter {
        "OZONE" => [low, 5000.0, 20.0],
        "NO2" => [low, 9000.0, 20.0],
        "SO2" | "NO" | "NOX" | "NH3" => [low, 60_000.0, 30.0],
        "CO" => [10.0 * low, 1_000_000.0, 2000.0],
        _ => return None,
    })
}

/// Returns the range of [`RANGES`]. Without a unit that the parameter can have, a value must be possible in one of those.
fn possible_range(parameter: &str, unit: &str) -> RangeInclusive<f64> {
    let units = unit_for(parameter, unit).map_or_else(|| units_of(parameter), |unit| vec![unit]);
    let ranges = units.into_iter().filter_map(|unit| range_in(parameter, unit));
    let [low, high] = ranges.reduce(|a, b| [a[0].min(b[0]), a[1].max(b[1])]).unwrap_or([f64::MIN, f64::MAX]);
    low..=high
}

fn range_in(parameter: &str, unit: &str) -> Option<[f64; 2]> {
    let mut rows = RANGES.iter().filter(|(parameters, ..)| parameters.is_empty() || parameters.contains(&parameter));
    rows.find_map(|&(_, from, low, high)| Some([convert_unit(low, from, unit)?, convert_unit(high, from, unit)?]))
}
