//! The limits of each jurisdiction, which are the files in `crates/air/air-rules/limits/`, and those of the user.
//!
//! To add or revise a limit, add a row there, and update `docs/reference/jurisdictions.md`. [`crate::annual`] applies
//! the rows.

mod file;
mod limit;

use std::str::FromStr;

use overlay_core::jurisdiction::Jurisdiction;

pub use self::file::{LimitsError, OWN_LIMITS_MAX, parse};
pub(crate) use self::limit::TOLERANCE;
pub use self::limit::{Basis, Limit, Rounding, Statistic};
use crate::daily;
use crate::units::{convert, convert_unit};

/// The year from which the limits of Directive (EU) 2024/2881 apply.
pub(crate) const EU_REVISION_YEAR: i32 = 2030;

/// The limits of a network.
#[derive(Debug, Clone)]
pub struct Limits {
    pub jurisdiction: Jurisdiction,
    all: Vec<Limit>,
}

/// The conversion of readings to another unit.
#[derive(Clone, Copy)]
pub struct Conversion {
    factor: f64,
    offset: f64,
}

impl Limits {
    /// Returns the limits of a jurisdiction, followed by those in `own_csv`, which may be empty.
    ///
    /// # Errors
    /// Fails if `own_csv` is invalid.
    pub fn new(jurisdiction: Jurisdiction, own_csv: &str) -> Result<Limits, LimitsError> {
        let mut all = parse(match jurisdiction {
            Jurisdiction::Us => include_str!("../../limits/us.csv"),
            Jurisdiction::Eu | Jurisdiction::Eu2030 => include_str!("../../limits/eu.csv"),
            Jurisdiction::Uk => include_str!("../../limits/uk.csv"),
            Jurisdiction::Canada => include_str!("../../limits/canada.csv"),
            Jurisdiction::India => include_str!("../../limits/india.csv"),
            Jurisdiction::Who => include_str!("../../limits/who.csv"),
        })?;
        if jurisdiction == Jurisdiction::Eu2030 {
            all.retain(|limit| limit.in_force.contains(&EU_REVISION_YEAR));
            all.iter_mut().for_each(|limit| limit.in_force = i32::MIN..=i32::MAX);
        }
        all.extend(parse(own_csv)?);
        Ok(Limits { jurisdiction, all })
    }

    /// Returns the limits of all parameters and years.
    pub fn all(&self) -> &[Limit] {
        &self.all
    }

    /// Returns the limits of a parameter that apply to a calendar year.
    pub fn of(&self, parameter: &str, year: i32) -> Vec<&Limit> {
        self.all.iter().filter(|limit| limit.parameter == parameter && limit.in_force.contains(&year)).collect()
    }

    /// Returns the levels with which a single day can be compared, in `unit`. There may be none.
    pub fn daily(&self, parameter: &str, unit: &str, year: i32) -> Vec<DailyLimit> {
        let mut levels = Vec::new();
        for limit in self.of(parameter, year) {
            let is_ranked = matches!(limit.statistic, Statistic::Highest(_) | Statistic::Percentile(_));
            if (is_ranked || limit.statistic.is_count())
                && let Some(conversion) = self.conversion(parameter, unit, &limit.unit)
            {
                let exceeded_from = limit.rounding.map(|rounding| rounding.lowest_above(limit.level));
                let boundary = exceeded_from.map_or(limit.level + TOLERANCE, |from| from - TOLERANCE);
                levels.push(DailyLimit {
                    name: limit.name.clone(),
                    value: conversion.shown(limit.level),
                    exceeded_from: exceeded_from.map(|from| conversion.shown(from)),
                    statistic: Some(limit.basis.daily_statistic()),
                    boundary: conversion.invert(boundary),
                });
            }
        }
        levels.dedup();
        levels
    }

    /// Returns the conversion of a parameter between two units, if there is one. Gases have the [`reference_celsius`].
    pub fn conversion(&self, parameter: &str, from: &str, to: &str) -> Option<Conversion> {
        if from == to {
            return Some(Conversion::NONE);
        }
        if let Some(offset) = convert_unit(0.0, from, to) {
            return Some(Conversion { factor: convert_unit(1.0, from, to)? - offset, offset });
        }
        let celsius = reference_celsius(self.jurisdiction);
        let factor = convert(parameter, 1.0, from.parse().ok()?, to.parse().ok()?, Some(celsius));
        Some(Conversion { factor: factor.ok()?, offset: 0.0 })
    }
}

/// Returns the temperature at which gases are converted between volume and mass (Directive 2008/50/EC, annex VI, and
/// 40 CFR 50.3).
pub fn reference_celsius(jurisdiction: Jurisdiction) -> f64 {
    match jurisdiction {
        Jurisdiction::Eu | Jurisdiction::Eu2030 | Jurisdiction::Uk | Jurisdiction::Who => 20.0,
        Jurisdiction::Us | Jurisdiction::Canada | Jurisdiction::India => 25.0,
    }
}

impl Conversion {
    pub(crate) const NONE: Conversion = Conversion { factor: 1.0, offset: 0.0 };

    /// Converts a reading.
    pub fn apply(self, value: f64) -> f64 {
        value * self.factor + self.offset
    }

    fn invert(self, level: f64) -> f64 {
        (level - self.offset) / self.factor
    }

    /// Returns a level in the unit of the readings, to three significant digits if that is another.
    fn shown(self, level: f64) -> f64 {
        let exact = self.invert(level);
        if exact == level { level } else { format!("{exact:.2e}").parse().unwrap_or(exact) }
    }
}

/// A limit for daily values, in the unit of the report. It is parsed from `NUMBER` or `NAME=NUMBER`.
#[derive(Debug, Clone, PartialEq)]
pub struct DailyLimit {
    /// The name in the report, such as `US standard`.
    pub name: String,
    /// The level as it is published, or converted to three significant digits.
    pub value: f64,
    /// The lowest value that is above the limit, if its rule rounds values.
    pub exceeded_from: Option<f64>,
    /// The statistic of a day that is compared, or `None` for the parameter's usual one.
    pub statistic: Option<daily::Statistic>,
    /// The exact value above which the limit is exceeded.
    pub boundary: f64,
}

impl DailyLimit {
    /// Returns whether a value is above the limit. An equal one is not.
    pub fn is_exceeded_by(&self, value: f64) -> bool {
        value > self.boundary
    }
}

/// A string that is not a [`DailyLimit`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a limit; use a number without its unit, such as 25 or 'EU limit=25'")]
pub struct ParseLimitError(String);

impl FromStr for DailyLimit {
    type Err = ParseLimitError;

    fn from_str(text: &str) -> Result<DailyLimit, ParseLimitError> {
        let (name, number) = text.rsplit_once('=').unwrap_or(("limit", text));
        match number.trim().parse::<f64>() {
            Ok(value) if value.is_finite() && !name.trim().is_empty() => {
                let boundary = value + TOLERANCE;
                Ok(DailyLimit { name: name.trim().to_owned(), value, exceeded_from: None, statistic: None, boundary })
            }
            _ => Err(ParseLimitError(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn daily(jurisdiction: Jurisdiction, parameter: &str, unit: &str, year: i32) -> Vec<DailyLimit> {
        let own = "parameter,statistic,basis,level,unit,from\nTEMP,count,hourly mean,86,F,2020";
        Limits::new(jurisdiction, own).unwrap().daily(parameter, unit, year)
    }

    #[test]
    fn daily_limits_are_those_of_the_year_in_the_unit_of_the_readings() {
        for (jurisdiction, parameter, unit, year, expected) in [
            (Jurisdiction::Us, "OZONE", "PPB", 2014, &[75.0][..]),
            // 1 ppb of ozone is 1.96 µg/m³ at 25 °C, and 2.00 at 20 °C.
            (Jurisdiction::Us, "OZONE", "UG/M3", 2015, &[137.0]),
            (Jurisdiction::Who, "OZONE", "PPM", 2015, &[0.0501]),
            (Jurisdiction::Eu, "PM10", "UG/M3", 2029, &[50.0]),
            (Jurisdiction::Eu, "PM10", "UG/M3", 2030, &[45.0]),
            (Jurisdiction::Eu2030, "PM10", "UG/M3", 2000, &[45.0]),
            (Jurisdiction::India, "PM10", "UG/M3", 2020, &[100.0]),
            (Jurisdiction::India, "PM10", "PPB", 2020, &[]),
            (Jurisdiction::Eu2030, "TEMP", "C", 2020, &[30.0]),
            (Jurisdiction::Eu2030, "TEMP", "C", 2019, &[]),
        ] {
            let values = Vec::from_iter(daily(jurisdiction, parameter, unit, year).iter().map(|limit| limit.value));
            assert_eq!(values, expected, "{jurisdiction} {parameter} {year}");
        }
    }

    #[test]
    fn a_day_is_rounded_only_as_the_limit_says() {
        for (jurisdiction, parameter, unit, below, above) in [
            (Jurisdiction::Us, "PM2.5", "UG/M3", 35.4, 35.5),
            (Jurisdiction::Us, "PM10", "UG/M3", 154.0, 155.0),
            (Jurisdiction::Us, "OZONE", "PPB", 70.9, 71.0),
            (Jurisdiction::Us, "NO2", "PPB", 100.4, 100.5),
            (Jurisdiction::Us, "SO2", "PPB", 75.4, 75.5),
            (Jurisdiction::Us, "CO", "PPM", 9.4, 9.5),
            (Jurisdiction::Uk, "PM10", "UG/M3", 50.0, 50.1),
            (Jurisdiction::Uk, "NO2", "PPB", 104.5, 104.6),
        ] {
            let limit = daily(jurisdiction, parameter, unit, 2024).remove(0);
            assert!(!limit.is_exceeded_by(below) && limit.is_exceeded_by(above), "{jurisdiction} {parameter}");
        }
    }

    #[test]
    fn every_shipped_limit_has_a_source() {
        for jurisdiction in Jurisdiction::ALL {
            let limits = Limits::new(jurisdiction, "").unwrap();
            assert!(!limits.all().is_empty() && limits.all().iter().all(|limit| limit.source.is_some()));
        }
    }

    #[test]
    fn a_limit_is_a_finite_number_with_an_optional_name() {
        let limit = "EU = 25".parse::<DailyLimit>().unwrap();
        assert_eq!((limit.name.as_str(), limit.value, limit.exceeded_from), ("EU", 25.0, None));
        assert!(!"25".parse::<DailyLimit>().unwrap().is_exceeded_by(25.0));
        assert!("25".parse::<DailyLimit>().unwrap().is_exceeded_by(25.001));
        for text in ["NaN", "inf", "=25", "25 ppb", ""] {
            assert!(text.parse::<DailyLimit>().is_err(), "{text}");
        }
    }
}
