//! EPA's performance targets for air sensors.
//!
//! The figures are those of EPA's programs sensortoolkit 1.1.0 and ASNAT. They were not checked against its reports.

use serde::Serialize;

use super::statistics::{Metrics, Spread};
use crate::units::{Unit, convert};

/// The temperature at which the US states gases by mass, in °C.
pub const US_CELSIUS: f64 = 25.0;

/// The period over which values are averaged before they are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Interval {
    Hour,
    Day,
}

/// The targets of a parameter, in the sensor's unit. Bounds pass.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Targets {
    /// The means that the targets apply to.
    pub interval: Interval,
    pub slope_min: f64,
    pub slope_max: f64,
    /// The limit on either side of 0.
    pub intercept_max: f64,
    pub r2_min: f64,
    pub rmse_max: f64,
    /// An alternative to `rmse_max`, in percent.
    pub nrmse_max: Option<f64>,
    pub sd_max: f64,
    /// An alternative to `sd_max`, in percent.
    pub cv_max: f64,
    /// The range of the reference below which a fit is called narrow. This figure is not EPA's.
    #[serde(skip)]
    pub span_min: f64,
}

const PM25: Targets = Targets {
    interval: Interval::Day,
    slope_min: 0.65,
    slope_max: 1.35,
    intercept_max: 5.0,
    r2_min: 0.7,
    rmse_max: 7.0,
    nrmse_max: Some(30.0),
    sd_max: 5.0,
    cv_max: 30.0,
    span_min: 20.0,
};
const PM10: Targets = Targets { intercept_max: 10.0, rmse_max: 14.0, span_min: 40.0, ..PM25 };
const NO2_AND_SO2: Targets = Targets { interval: Interval::Hour, rmse_max: 15.0, nrmse_max: None, ..PM25 };
const OZONE: Targets =
    Targets { slope_min: 0.8, slope_max: 1.2, r2_min: 0.8, rmse_max: 5.0, span_min: 40.0, ..NO2_AND_SO2 };
const CO: Targets = Targets { intercept_max: 0.05, rmse_max: 0.15, sd_max: 0.02, span_min: 0.5, ..OZONE };

impl Targets {
    /// Returns the targets of a parameter, if it has any and `unit` is a concentration.
    pub fn of(parameter: &str, unit: &str) -> Option<Targets> {
        let (targets, stated_unit) = match parameter {
            "PM2.5" => (PM25, Unit::MICROGRAMS),
            "PM10" => (PM10, Unit::MICROGRAMS),
            "OZONE" => (OZONE, Unit::PPB),
            "NO2" | "SO2" => (NO2_AND_SO2, Unit::PPB),
            "CO" => (CO, Unit::PPM),
            _ => return None,
        };
        let factor = convert(parameter, 1.0, stated_unit, unit.parse().ok()?, Some(US_CELSIUS)).ok()?;
        Some(Targets {
            intercept_max: targets.intercept_max * factor,
            rmse_max: targets.rmse_max * factor,
            sd_max: targets.sd_max * factor,
            span_min: targets.span_min * factor,
            ..targets
        })
    }

    /// Returns the names of the metrics that miss their targets or are undefined.
    pub fn missed_by(&self, metrics: &Metrics) -> Vec<&'static str> {
        let meets_nrmse = metrics.nrmse.zip(self.nrmse_max).is_some_and(|(nrmse, max)| nrmse <= max);
        let outcomes = [
            ("slope", metrics.slope.is_some_and(|slope| (self.slope_min..=self.slope_max).contains(&slope))),
            ("intercept", metrics.intercept.is_some_and(|intercept| intercept.abs() <= self.intercept_max)),
            ("r2", metrics.r2.is_some_and(|r2| r2 >= self.r2_min)),
            ("rmse", metrics.rmse <= self.rmse_max || meets_nrmse),
        ];
        outcomes.into_iter().filter(|(_, is_met)| !is_met).map(|(name, _)| name).collect()
    }

    /// Returns whether several sensors agree well enough with each other.
    pub fn is_met_by(&self, spread: &Spread) -> bool {
        spread.sd <= self.sd_max || spread.cv.is_some_and(|cv| cv <= self.cv_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT_THE_BOUNDS: Metrics = Metrics {
        pairs: 30,
        slope: Some(0.65),
        intercept: Some(-5.0),
        r2: Some(0.7),
        bias: 0.0,
        rmse: 20.0,
        nrmse: Some(30.0),
    };

    #[test]
    fn bounds_pass_and_only_particles_may_meet_the_relative_error_instead() {
        assert!(PM25.missed_by(&AT_THE_BOUNDS).is_empty());
        assert_eq!(OZONE.missed_by(&AT_THE_BOUNDS), ["slope", "r2", "rmse"]);
        let worse = Metrics { intercept: Some(-5.1), r2: None, nrmse: Some(30.1), ..AT_THE_BOUNDS };
        assert_eq!(PM25.missed_by(&worse), ["intercept", "r2", "rmse"]);
        assert!(PM25.is_met_by(&Spread { intervals: 30, sd: 6.0, cv: Some(30.0) }));
        assert!(!PM25.is_met_by(&Spread { intervals: 30, sd: 6.0, cv: None }));
    }

    #[test]
    fn targets_are_in_the_unit_of_the_sensor() {
        assert_eq!(Targets::of("CO", "PPB").unwrap().rmse_max.round(), 150.0);
        // 1 ppb of ozone is 1.96 µg/m³ at 25 °C.
        assert!((Targets::of("OZONE", "UG/M3").unwrap().rmse_max - 9.81).abs() < 0.01);
        assert_eq!(Targets::of("TEMP", "C"), None);
        assert_eq!(Targets::of("PM2.5", ""), None);
    }

    #[test]
    fn each_pollutant_has_its_own_targets() {
        for (parameter, unit, interval, expected) in [
            ("PM2.5", "UG/M3", Interval::Day, [0.65, 1.35, 5.0, 0.7, 7.0, 5.0, 20.0]),
            ("PM10", "UG/M3", Interval::Day, [0.65, 1.35, 10.0, 0.7, 14.0, 5.0, 40.0]),
            ("NO2", "PPB", Interval::Hour, [0.65, 1.35, 5.0, 0.7, 15.0, 5.0, 20.0]),
            ("OZONE", "PPB", Interval::Hour, [0.8, 1.2, 5.0, 0.8, 5.0, 5.0, 40.0]),
            ("CO", "PPB", Interval::Hour, [0.8, 1.2, 50.0, 0.8, 150.0, 20.0, 500.0]),
        ] {
            let targets = Targets::of(parameter, unit).unwrap();
            let Targets { slope_min, slope_max, intercept_max, r2_min, rmse_max, sd_max, span_min, .. } = targets;
            assert_eq!([slope_min, slope_max, intercept_max, r2_min, rmse_max, sd_max, span_min], expected);
            assert_eq!(targets.interval, interval, "{parameter}");
        }
    }
}
