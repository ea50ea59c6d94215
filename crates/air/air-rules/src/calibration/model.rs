//! Corrects an hour's mean. The views and the tests of a fit share this arithmetic.
//!
//! Invariant: for a positive slope, the result is continuous and never falls as the mean rises.

use crate::checks::{Status, particle_micrograms};
use crate::indices::{purpleair_cf_1, purpleair_pm25};

/// The relative humidity in percent that replaces a missing one for particles, as in EPA's tool ASNAT. It changes EPA's
/// correction by at most 4.3 µg/m³.
const ASSUMED_HUMIDITY: f64 = 50.0;
/// The factor by which PM2.5 rises faster than its default value, from the end of the fitted range until they meet.
const CATCH_UP_RATE: f64 = 2.0;
/// The slope of PM2.5 below which the sensor has failed in most hours. Working ones read at most a few times too high.
pub(super) const PM25_SLOPE_MIN: f64 = 0.1;
/// The raw PM2.5 in µg/m³ up to which a range is clean air. At [`CATCH_UP_RATE`], no line that ends here lowers a
/// value above 100 µg/m³ by more than a fifth against EPA's curve, for a sensor that has the curve.
pub const CLEAN_RAW_MAX: f64 = 65.0;

/// A correction of an hour's mean.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub enum Model {
    /// EPA's correction for Plantower sensors.
    Epa,
    Linear(Line),
    /// Leaves the mean as it is, even if the instrument has a default correction.
    Unchanged,
}

/// The model `intercept` + `slope` × raw + `humidity_slope` × humidity, and the range to which it was fitted.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub struct Line {
    pub intercept: f64,
    pub slope: f64,
    pub humidity_slope: f64,
    pub raw_min: f64,
    pub raw_max: f64,
}

/// The properties of an instrument on which a correction depends.
#[derive(Debug, Clone, Copy, Default)]
pub struct Instrument {
    /// The size of the unit in µg/m³, if it measures particles by mass.
    pub micrograms: Option<f64>,
    /// Set if it is a sensor of PM2.5.
    pub curve: Option<Curve>,
    /// Whether EPA's correction applies where no calibration does.
    pub is_corrected: bool,
}

/// The form of EPA's correction for one of the outputs of a Plantower sensor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Curve {
    Atm,
    Cf1,
}

impl Model {
    /// Returns whether the result depends on the humidity.
    pub fn needs_humidity(&self) -> bool {
        match self {
            Model::Unchanged => false,
            Model::Epa => true,
            Model::Linear(line) => line.humidity_slope != 0.0,
        }
    }

    /// Corrects a mean, given the relative humidity in percent. Only particles have a value without one that is needed.
    pub fn apply(&self, instrument: Instrument, raw: f64, humidity: Option<f64>) -> (Status, Option<f64>) {
        match self {
            Model::Unchanged => (Status::Ok, Some(raw)),
            Model::Epa => (Status::Ok, Some(instrument.epa(raw, humidity))),
            Model::Linear(line) => {
                if self.needs_humidity() && humidity.is_none() && !instrument.measures_particles() {
                    return (Status::NoHumidity, None);
                }
                let is_fitted = (line.raw_min..=line.raw_max).contains(&raw);
                let status = if is_fitted { Status::Ok } else { Status::Extrapolated };
                (status, Some(line.apply(instrument, raw, humidity)))
            }
        }
    }

    /// Returns whether the errors of a test describe an hour with these inputs.
    pub fn is_tested_at(&self, raw: f64, humidity: Option<f64>) -> bool {
        let is_above_range = matches!(self, Model::Linear(line) if raw > line.raw_max);
        !is_above_range && (humidity.is_some() || !self.needs_humidity())
    }
}

impl Line {
    /// Corrects a mean. Above the fitted range, a sensor that has EPA's curve by default returns to it, or stays parallel
    /// to it if it is above. The curve describes how a Plantower sensor flattens in smoke, so others stay on their line.
    ///
    /// A line of PM2.5 that is too flat for `overlay calibrate` to store would hide smoke. It returns to the raw value.
    pub fn apply(&self, instrument: Instrument, raw: f64, humidity: Option<f64>) -> f64 {
        let returns_to_default = instrument.curve.is_some() && (instrument.is_corrected || self.slope < PM25_SLOPE_MIN);
        if raw <= self.raw_max || !returns_to_default {
            return self.at(instrument, raw, humidity);
        }
        let at_end = self.at(instrument, self.raw_max, humidity);
        let default = instrument.baseline(raw, None);
        let rise = default - instrument.baseline(self.raw_max, None);
        (at_end + rise).max(default.min(at_end + CATCH_UP_RATE * rise))
    }

    fn at(&self, instrument: Instrument, raw: f64, humidity: Option<f64>) -> f64 {
        let value = self.intercept + self.slope * raw + self.humidity_slope * humidity.unwrap_or(ASSUMED_HUMIDITY);
        if instrument.measures_particles() { value.max(0.0) } else { value }
    }
}

impl Instrument {
    /// Describes a sensor by the columns of `TABLE_checked` that have these names.
    pub fn new(parameter: &str, unit: &str, correction: Option<&str>) -> Instrument {
        let micrograms = particle_micrograms(parameter, unit);
        Instrument { micrograms, curve: Curve::of(parameter, correction), is_corrected: correction.is_some() }
    }

    /// Returns the text in the column `correction`.
    pub fn correction(self) -> Option<&'static str> {
        if self.is_corrected { self.curve.map(Curve::name) } else { None }
    }

    /// Returns the value that a mean has without a stored calibration.
    pub fn baseline(self, raw: f64, humidity: Option<f64>) -> f64 {
        if self.is_corrected { self.epa(raw, humidity) } else { raw }
    }

    fn measures_particles(self) -> bool {
        self.micrograms.is_some() || self.curve.is_some()
    }

    fn epa(self, raw: f64, humidity: Option<f64>) -> f64 {
        let size = self.micrograms.unwrap_or(1.0);
        let humidity = humidity.unwrap_or(ASSUMED_HUMIDITY);
        match self.curve {
            Some(Curve::Cf1) => purpleair_cf_1(raw * size, humidity) / size,
            Some(Curve::Atm) | None => purpleair_pm25([raw * size, humidity]) / size,
        }
    }
}

impl Curve {
    /// Returns the curve for a variant of a parameter, if that is PM2.5.
    pub fn of(parameter: &str, variant: Option<&str>) -> Option<Curve> {
        if parameter != "PM2.5" {
            return None;
        }
        Some(if variant == Some(Curve::Cf1.name()) { Curve::Cf1 } else { Curve::Atm })
    }

    fn name(self) -> &'static str {
        match self {
            Curve::Atm => "atm",
            Curve::Cf1 => "cf_1",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calibration::statistics::tests::assert_near;

    const LINE: Line = Line { intercept: 1.0, slope: 0.5, humidity_slope: 0.0, raw_min: 2.0, raw_max: 10.0 };

    #[test]
    fn a_line_marks_values_beyond_its_fit() {
        let ozone = Instrument::new("OZONE", "PPB", None);
        let model = Model::Linear(LINE);
        assert_eq!(model.apply(ozone, 10.0, None), (Status::Ok, Some(6.0)));
        assert_eq!(model.apply(ozone, 120.0, None), (Status::Extrapolated, Some(61.0)));
        assert_eq!([1.0, 10.0, 10.1].map(|raw| model.is_tested_at(raw, None)), [true, true, false]);
    }

    #[test]
    fn only_particles_keep_their_value_without_humidity() {
        let model = Model::Linear(Line { humidity_slope: 0.25, ..LINE });
        let particles = Instrument::new("PM2.5", "UG/M3", None);
        assert_eq!(model.apply(particles, 2.0, Some(40.0)), (Status::Ok, Some(12.0)));
        assert_eq!(model.apply(particles, 2.0, None), (Status::Ok, Some(14.5)));
        assert!(!model.is_tested_at(2.0, None));
        assert_eq!(model.apply(Instrument::new("NO2", "PPB", None), 2.0, None), (Status::NoHumidity, None));
        assert_eq!(Model::Epa.apply(particles, 20.0, None), Model::Epa.apply(particles, 20.0, Some(50.0)));
    }

    #[test]
    fn any_line_from_clean_air_rises_steadily_to_the_curve() {
        for correction in [Some("atm"), Some("cf_1")] {
            let sensor = Instrument::new("PM2.5", "UG/M3", correction);
            for (slope, raw_max) in [(0.001, CLEAN_RAW_MAX), (0.3, 5.0), (0.6, 40.0), (2.0, 20.0)] {
                let line = Line { intercept: -2.0, slope, raw_max, ..LINE };
                let mut previous = 0.0;
                for raw in (0..20_000).map(|tenths| f64::from(tenths) / 10.0) {
                    let value = line.apply(sensor, raw, None);
                    assert!((0.0..1.0).contains(&(value - previous)), "{line:?} at {raw}");
                    let in_dry_air = sensor.epa(raw, Some(0.0));
                    assert!(in_dry_air <= 100.0 || value >= 0.8 * in_dry_air, "{line:?} at {raw}");
                    previous = value;
                }
            }
        }
    }

    #[test]
    fn a_sensor_without_the_curve_stays_on_its_line_unless_that_is_flat() {
        let sensor = Instrument::new("PM2.5", "UG/M3", None);
        assert_near(LINE.apply(sensor, 800.0, None), 401.0);
        let flat = Line { intercept: 0.0, slope: 0.05, ..LINE };
        assert_eq!([10.0, 15.0, 800.0].map(|raw| flat.apply(sensor, raw, None)), [0.5, 10.5, 800.0]);
    }

    #[test]
    fn a_steep_line_continues_only_without_the_default_correction() {
        let line = Line { slope: 2.0, ..LINE };
        assert_near(line.apply(Instrument::new("PM2.5", "UG/M3", None), 100.0, None), 201.0);
        assert_near(line.apply(Instrument::new("PM2.5", "UG/M3", Some("atm")), 100.0, None), 21.0 + 80.04 - 6.68);
    }

    #[test]
    fn scales_the_curve_to_the_unit() {
        let line = Line { intercept: 0.0, raw_max: 0.01, ..LINE };
        assert_near(line.apply(Instrument::new("PM2.5", "MG/M3", Some("atm")), 0.1, None), 0.080_04);
    }

    #[test]
    fn each_correction_has_its_own_curve() {
        // EPA's equations for 100 µg/m³ at a humidity of 50 %.
        for (correction, expected) in [(None, 0.1), (Some("atm"), 0.080_04), (Some("cf_1"), 0.053_84)] {
            let sensor = Instrument::new("PM2.5", "MG/M3", correction);
            assert_eq!(sensor.correction(), correction);
            assert_near(sensor.baseline(0.1, Some(50.0)), expected);
        }
    }
}
