//! The limits that daily values are compared with.

use std::str::FromStr;

use crate::units::{Unit, convert};

/// The temperature at which a limit is converted between mass and volume, in °C.
const CELSIUS: f64 = 25.0;

/// The limits that apply to the statistic of `TABLE_daily`: the parameter, name, level, `exceeded_from` and unit.
///
/// The sources are the WHO global air quality guidelines of 2021 (tables 0.1 and 0.2), and the primary standards of
/// 40 CFR 50. WHO's 24-hour means of gases are absent, because a gas's daily value is its highest 1 or 8 hours.
/// The US rules round a value before they compare it, so a standard is exceeded from the concentration at which the
/// AQI is 101 (40 CFR 58, appendix G).
const DEFAULTS: [(&str, &str, f64, Option<f64>, Unit); 11] = [
    ("PM2.5", "WHO 2021 guideline", 15.0, None, Unit::MICROGRAMS),
    ("PM2.5", "US standard", 35.0, Some(35.5), Unit::MICROGRAMS),
    ("PM10", "WHO 2021 guideline", 45.0, None, Unit::MICROGRAMS),
    ("PM10", "US standard", 150.0, Some(155.0), Unit::MICROGRAMS),
    ("OZONE", "WHO 2021 guideline", 100.0, None, Unit::MICROGRAMS),
    ("OZONE", "US standard", 70.0, Some(71.0), Unit::PPB),
    ("NO2", "WHO 1-hour guideline", 200.0, None, Unit::MICROGRAMS),
    ("NO2", "US standard", 100.0, Some(101.0), Unit::PPB),
    ("SO2", "US standard", 75.0, Some(76.0), Unit::PPB),
    ("CO", "WHO 8-hour guideline", 10_000.0, None, Unit::MICROGRAMS),
    ("CO", "US standard", 9.0, Some(9.5), Unit::PPM),
];

/// The difference between two values that is due to floating-point error.
const TOLERANCE: f64 = 1e-9;

/// A limit for daily values, in the unit of the report. It is parsed from `NUMBER` or `NAME=NUMBER`.
#[derive(Debug, Clone, PartialEq)]
pub struct Limit {
    /// The name in the report, such as `US standard`.
    pub name: String,
    /// The level as it is published.
    pub value: f64,
    /// The lowest value that is above the limit, if the limit's rule rounds values.
    pub exceeded_from: Option<f64>,
}

impl Limit {
    /// Returns the usual limits of a parameter in `unit`, to three significant digits. There may be none.
    pub fn defaults(parameter: &str, unit: &str) -> Vec<Limit> {
        let Ok(unit) = unit.parse::<Unit>() else { return Vec::new() };
        let mut limits = Vec::new();
        for (pollutant, name, level, exceeded_from, stated_unit) in DEFAULTS {
            if pollutant == parameter
                && let Ok(factor) = convert(parameter, 1.0, stated_unit, unit, Some(CELSIUS))
            {
                limits.push(Limit {
                    name: name.to_owned(),
                    value: three_digits(level * factor),
                    exceeded_from: exceeded_from.map(|from| three_digits(from * factor)),
                });
            }
        }
        limits
    }

    /// Returns whether a value is above the limit. An equal one is not.
    pub fn is_exceeded_by(&self, value: f64) -> bool {
        match self.exceeded_from {
            Some(from) => value >= from - TOLERANCE,
            None => value > self.value + TOLERANCE,
        }
    }
}

fn three_digits(value: f64) -> f64 {
    format!("{value:.2e}").parse().unwrap_or(value)
}

/// A string that is not a [`Limit`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a limit; use a number without its unit, such as 25 or 'EU limit=25'")]
pub struct ParseLimitError(String);

impl FromStr for Limit {
    type Err = ParseLimitError;

    fn from_str(text: &str) -> Result<Limit, ParseLimitError> {
        let (name, number) = text.rsplit_once('=').unwrap_or(("limit", text));
        match number.trim().parse::<f64>() {
            Ok(value) if value.is_finite() && !name.trim().is_empty() => {
                Ok(Limit { name: name.trim().to_owned(), value, exceeded_from: None })
            }
            _ => Err(ParseLimitError(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(parameter: &str, unit: &str) -> Vec<f64> {
        Limit::defaults(parameter, unit).iter().map(|limit| limit.value).collect()
    }

    #[test]
    fn defaults_are_in_the_unit_of_the_readings() {
        assert_eq!(values("PM2.5", "UG/M3"), [15.0, 35.0]);
        // 1 ppb of ozone is 1.96 µg/m³ at 25 °C.
        assert_eq!(values("OZONE", "PPM"), [0.051, 0.07]);
        assert_eq!(values("OZONE", "UG/M3"), [100.0, 137.0]);
        assert!(values("TEMP", "C").is_empty());
    }

    #[test]
    fn a_us_standard_is_exceeded_where_the_aqi_passes_100() {
        // The ends of "Moderate" and the starts of the next category, from EPA-454/B-24-002.
        for (parameter, unit, moderate, unhealthy) in [
            ("PM2.5", "UG/M3", 35.4, 35.5),
            ("PM10", "UG/M3", 154.0, 155.0),
            ("OZONE", "PPM", 0.070, 0.071),
            ("NO2", "PPB", 100.9, 101.0),
            ("SO2", "PPB", 75.9, 76.0),
            ("CO", "PPM", 9.4, 9.5),
        ] {
            let standard = Limit::defaults(parameter, unit).pop().unwrap();
            assert!(!standard.is_exceeded_by(moderate) && standard.is_exceeded_by(unhealthy), "{parameter}");
        }
    }

    #[test]
    fn a_limit_is_a_finite_number_with_an_optional_name() {
        assert_eq!("EU = 25".parse::<Limit>(), Ok(Limit { name: "EU".to_owned(), value: 25.0, exceeded_from: None }));
        assert!(!"25".parse::<Limit>().unwrap().is_exceeded_by(25.0));
        assert!("25".parse::<Limit>().unwrap().is_exceeded_by(25.001));
        for text in ["NaN", "inf", "=25", "25 ppb", ""] {
            assert!(text.parse::<Limit>().is_err(), "{text}");
        }
    }
}
