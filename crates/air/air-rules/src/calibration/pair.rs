//! The input of a fit.

use serde::Serialize;

/// An hour in which both the sensor and the reference have a value, in the sensor's unit.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Pair {
    /// The start in seconds since 1970.
    pub utc_s: i64,
    pub sensor: f64,
    pub reference: f64,
    /// The relative humidity in percent, if the model uses it.
    pub humidity: Option<f64>,
}
