//! The limits of gas sensors.

use std::ops::RangeInclusive;

use crate::units::size_in_micrograms;

/// The limits of a gas, in the unit of its readings.
pub(super) struct GasLimits {
    /// The possible values. Healthy sensors read below zero, so it excludes only codes such as -9999 and 65535.
    pub range: RangeInclusive<f64>,
    /// The value up to which clean air can read as a constant, at the resolution of common sensors.
    pub stuck_floor: f64,
}

impl GasLimits {
    /// Returns `None` unless an index rates the gas, and `unit` is a concentration.
    pub fn of(parameter: &str, unit: &str) -> Option<GasLimits> {
        // Each upper limit is at least twice the concentration at which the US AQI reaches 500.
        let micrograms = match parameter {
            "OZONE" => [-900.0, 5000.0, 20.0],
            "NO2" => [-900.0, 9000.0, 20.0],
            "SO2" => [-900.0, 60_000.0, 30.0],
            "CO" => [-9000.0, 1_000_000.0, 2000.0],
            _ => return None,
        };
        let size = size_in_micrograms(parameter, unit)?;
        let [low, high, stuck_floor] = micrograms.map(|limit| limit / size);
        Some(GasLimits { range: low..=high, stuck_floor })
    }
}
