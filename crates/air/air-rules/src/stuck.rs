//! The three meanings of "stuck". The more a rule removes, the more evidence it needs.
//!
//! | Reader | Applies to | Rule | Effect |
//! |---|---|---|---|
//! | The check | pollutants | [`EqualReadings::is_stuck`] | The hour has no value. |
//! | The alert `--stuck` | every parameter | hourly means are equal for the operator's period, and [`can_be_stuck`] | A message. |
//! | Health | pollutants | the check has failed, or PM2.5 [`is_flat`] for days in polluted air | The sensor is listed. |

use crate::kind::Kind;

/// The means of a constant differ by less than this, through rounding.
pub const SPREAD_MAX: f64 = 1e-9;

/// The [level](EqualReadings::level) up to which the check passes.
const STUCK_FLOOR: f64 = 1.0;
/// The number of hours for which a value must be equal to be stuck. Half of them need a reading.
const STUCK_HOURS: i64 = 24;
/// Above this level, [`HIGH_STUCK_HOURS`] suffice if they average [`HIGH_STUCK_READINGS`] that are a
/// minute apart. Hourly whole numbers can repeat in real smoke.
const HIGH_STUCK_FLOOR: f64 = 100.0;
const HIGH_STUCK_HOURS: i64 = 3;
const HIGH_STUCK_READINGS: usize = 4;
/// The hours for which a monitor must repeat a value above the high floor, or below minus the ordinary one. In AirNow's
/// fire season of 2020, no monitor had such a value three times in a row.
const MONITOR_STUCK_HOURS: i64 = 6;

/// Successive readings of a pollutant that have one value.
#[derive(Debug, Clone, Copy)]
pub struct EqualReadings {
    /// The value, in multiples of the highest that clean air can repeat for days.
    pub level: f64,
    pub is_agency: bool,
    /// The hours from the first reading to the last, including both.
    pub span_hours: i64,
    /// The hours that have a reading.
    pub hours: i64,
    /// The readings that are at least a minute apart.
    pub readings: usize,
}

impl EqualReadings {
    /// Returns whether the last hour fails the check.
    pub fn is_stuck(&self) -> bool {
        let is_long = self.span_hours >= STUCK_HOURS && 2 * self.hours >= STUCK_HOURS;
        let is_dense = self.hours >= HIGH_STUCK_HOURS && self.readings >= HIGH_STUCK_READINGS * self.hours as usize;
        let is_extreme = self.level > HIGH_STUCK_FLOOR || self.level < -STUCK_FLOOR;
        (is_long && self.level.abs() > STUCK_FLOOR)
            || (is_dense && self.level.abs() > HIGH_STUCK_FLOOR)
            || (self.is_agency && is_extreme && self.hours >= MONITOR_STUCK_HOURS)
    }
}

/// Returns whether a repeated hourly value suggests a fault.
///
/// Healthy sensors repeat no ozone all night, saturated air in fog, north in a calm, one tip of the gauge in drizzle, and
/// the offset of a pyranometer in the dark.
pub fn can_be_stuck(parameter: &str, value: f64, unit: &str) -> bool {
    match (Kind::of(parameter, unit), parameter) {
        _ if value == 0.0 => false,
        (Kind::Amount | Kind::Counter, _) | (_, "PRECIP" | "SRAD") => false,
        (Kind::Direction, _) => value != 360.0,
        (_, "RHUM") => !(99.0..=100.0).contains(&value),
        _ => true,
    }
}

/// Returns whether means are those of a constant, given the highest minus the lowest.
pub fn is_flat(spread: f64) -> bool {
    spread < SPREAD_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_needs_a_day_unless_many_readings_are_high() {
        for (level, span_hours, hours, readings, is_stuck) in [
            (1.1, 24, 12, 12, true),
            (1.0, 24, 12, 12, false),
            (1.1, 23, 12, 12, false),
            (1.1, 24, 11, 11, false),
            (101.0, 3, 3, 12, true),
            (100.0, 3, 3, 12, false),
            (101.0, 3, 2, 12, false),
            (101.0, 3, 3, 11, false),
        ] {
            let equal = EqualReadings { level, is_agency: false, span_hours, hours, readings };
            assert_eq!(equal.is_stuck(), is_stuck, "{equal:?}");
        }
    }

    #[test]
    fn the_alert_skips_what_healthy_sensors_repeat() {
        for (parameter, value, unit, expected) in [
            ("OZONE", 0.0, "PPB", false),
            ("OZONE", 360.0, "PPB", true),
            ("PRECIP", 0.2, "MM", false),
            ("PRECIP", 0.2, "MM/H", false),
            ("PRECIP_TOTAL", 412.0, "MM", false),
            ("SRAD", -2.0, "WATTS/M2", false),
            ("WD", 360.0, "DEGREES", false),
            ("WD", 99.0, "DEGREES", true),
            ("RHUM", 98.9, "PERCENT", true),
            ("RHUM", 99.0, "PERCENT", false),
            ("RHUM", 100.1, "PERCENT", true),
            ("NOISE", 45.0, "DBA", true),
        ] {
            assert_eq!(can_be_stuck(parameter, value, unit), expected, "{parameter} {value} {unit}");
        }
    }

    #[test]
    fn only_errors_of_rounding_are_flat() {
        assert!(is_flat((0.1 + 0.2) - 0.3));
        assert!(!is_flat(1e-9));
    }
}
