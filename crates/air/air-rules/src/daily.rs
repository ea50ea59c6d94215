//! The daily statistics of each jurisdiction, computed from hourly values in local standard time.
//!
//! `docs/reference/jurisdictions.md` lists the rules, and states which are unverified.

use std::ops::Range;

use overlay_core::Date;
use overlay_core::air_index::AirIndex;
use overlay_core::aqi::{Parameter, Pollutant, Standard};
use overlay_core::jurisdiction::Jurisdiction;

use crate::DAY_S;
use crate::indices::{hourly_index, regulated_unit};
use crate::kind::Kind;
use crate::units::Unit;

/// The hours before and after a day that its 8-hour means can include.
pub const MARGIN_HOURS: usize = 7;

/// The parameters that any index covers.
const RATED_PARAMETERS: [&str; 7] = ["PM2.5", "PM10", "OZONE", "NO2", "SO2", "CO", "NH3"];

/// The days since 1970 on which Canada's standards changed.
const FIRST_DAY_OF_2020: i64 = 18_262;
const FIRST_DAY_OF_2025: i64 = 20_089;

/// Compensates for floating-point error: a mean of decimal numbers can fall just short of its exact value.
const EPSILON: f64 = 1e-8;

/// The values of a day and of [`MARGIN_HOURS`] on either side.
pub type Hours = [Option<f64>; 24 + 2 * MARGIN_HOURS];

/// The way in which a day is summarized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Statistic {
    Mean,
    Sum,
    Max1Hour,
    Max8Hour,
}

/// The rules for one parameter in one unit.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    pub statistic: Statistic,
    pub pollutant: Option<Pollutant>,
    /// The parameter, if it is one of the [`RATED_PARAMETERS`].
    rated_name: Option<&'static str>,
    /// The unit of the values, if they are concentrations.
    unit: Option<Unit>,
    pub kind: Kind,
    pub jurisdiction: Jurisdiction,
}

/// The summary of a day. Values are in the unit of the input.
pub struct Summary {
    pub hours: usize,
    /// The hours or the valid 8-hour means from which `value` is computed.
    pub periods: usize,
    pub is_complete: bool,
    pub value: Option<f64>,
    /// The mean and the highest of the hours, not rounded. A direction has no highest hour.
    pub mean: Option<f64>,
    pub max_hour: Option<f64>,
}

/// Returns the hours that a complete day of an hourly series has: 75% (40 CFR 50, appendix N; Directive 2008/50/EC,
/// annex XI), or the 16 that India's index requires.
pub fn hours_min(jurisdiction: Jurisdiction) -> usize {
    if jurisdiction == Jurisdiction::India { 16 } else { 18 }
}

impl Statistic {
    /// Returns the name in the column `statistic`.
    pub fn name(self) -> &'static str {
        match self {
            Statistic::Mean => "mean",
            Statistic::Sum => "sum",
            Statistic::Max1Hour => "max 1-hour mean",
            Statistic::Max8Hour => "max 8-hour mean",
        }
    }
}

impl Rules {
    /// Returns the US rules for the usual names of a parameter and its unit.
    pub fn new(parameter: &str, unit: &str) -> Rules {
        let pollutant = match Parameter::from_name(parameter) {
            Some(Parameter::Pollutant(pollutant)) => Some(pollutant),
            _ => None,
        };
        // Views call this for every series, and looking up a unit is slow.
        let kind = if pollutant.is_some() { Kind::Concentration } else { Kind::of(parameter, unit) };
        let statistic = match pollutant {
            Some(Pollutant::No2 | Pollutant::So2) => Statistic::Max1Hour,
            Some(Pollutant::Ozone | Pollutant::Co) => Statistic::Max8Hour,
            None if kind.is_additive() => Statistic::Sum,
            Some(Pollutant::Pm25 | Pollutant::Pm10) | None => Statistic::Mean,
        };
        let rated_name = RATED_PARAMETERS.into_iter().find(|name| *name == parameter);
        Rules { statistic, pollutant, rated_name, unit: unit.parse().ok(), kind, jurisdiction: Jurisdiction::Us }
    }

    /// Returns the rules of `jurisdiction` for the same parameter and unit.
    pub fn under(self, jurisdiction: Jurisdiction) -> Rules {
        let statistic = match (self.pollutant, jurisdiction) {
            (Some(Pollutant::No2 | Pollutant::So2), Jurisdiction::India | Jurisdiction::Who) => Statistic::Mean,
            (Some(Pollutant::No2 | Pollutant::So2), _) => Statistic::Max1Hour,
            _ => self.statistic,
        };
        Rules { statistic, jurisdiction, ..self }
    }

    /// Summarizes `day`, which counts from 1970. `hours_min`, from 1 to 24, also scales the requirements of the 8-hour means.
    pub fn summarize(&self, hours: &Hours, hours_min: usize, day: i64) -> Summary {
        let own = hours[MARGIN_HOURS..][..24].iter().flatten().copied();
        let (count, mean) = self.kind.average(own.clone());
        let max_hour = if self.kind == Kind::Direction { None } else { own.clone().reduce(f64::max) };
        let is_us = self.jurisdiction == Jurisdiction::Us;
        let is_us_ozone = is_us && self.pollutant == Some(Pollutant::Ozone);
        let window_min = (8 * hours_min).div_ceil(24);
        let (periods, exact) = match self.statistic {
            Statistic::Mean => (count, mean),
            Statistic::Sum => self.kind.over_time(own),
            Statistic::Max1Hour => (count, max_hour),
            Statistic::Max8Hour if is_us_ozone => self.us_ozone(hours, window_min, day),
            // A mean belongs to the day in which it ends (Directive 2008/50/EC, annexes VII and XI; 40 CFR 50.8).
            Statistic::Max8Hour => {
                let valid = sums_of_8(hours, 0..24).filter(|(count, _)| *count >= window_min);
                count_and_max(valid.map(|(count, sum)| sum / count as f64))
            }
        };
        let value = exact.map(|value| self.round(value));
        let has_enough = if is_us_ozone {
            periods >= (17 * hours_min).div_ceil(24)
        } else if is_us {
            count >= hours_min
        } else {
            periods >= hours_min
        };
        let is_complete = has_enough || value.is_some_and(|value| self.counts_despite_gaps(value, day));
        Summary { hours: count, periods, is_complete, value, mean, max_hour }
    }

    /// Returns whether a day with too few hours has no value, as in British Columbia's package rcaaqs.
    pub fn withholds_incomplete_days(&self) -> bool {
        self.jurisdiction == Jurisdiction::Canada && self.pollutant.is_some()
    }

    /// Returns the statistic by which the jurisdiction's index rates a day.
    ///
    /// The European index of gases and Canada's AQHI-Plus are defined for hours, so a day has that of its worst hour.
    pub fn rated_statistic(&self) -> Statistic {
        match (self.jurisdiction.index(), self.pollutant) {
            (AirIndex::Canada, _) | (AirIndex::Eu, Some(Pollutant::Ozone | Pollutant::No2 | Pollutant::So2)) => {
                Statistic::Max1Hour
            }
            _ => self.statistic,
        }
    }

    /// Returns the index of a value of [`Rules::rated_statistic`] on `day`, which counts from 1970, or `None` if the
    /// parameter or the unit has none. `standard` replaces the US breakpoints of that day.
    pub fn aqi(&self, value: f64, day: i64, standard: Option<Standard>) -> Option<i32> {
        let index = self.jurisdiction.index();
        if index != AirIndex::Us {
            return hourly_index(index, self.rated_name?, value, self.unit?);
        }
        let pollutant = self.pollutant?;
        let standard = match standard {
            Some(standard) => standard,
            None => Standard::in_effect_on(Date::from_unix_seconds(day * DAY_S)?, pollutant)?,
        };
        pollutant.aqi(standard, self.regulated(value)?)
    }

    /// Returns the number of valid 8-hour means and the highest, by 40 CFR 50, appendix U.
    fn us_ozone(&self, hours: &Hours, window_min: usize, day: i64) -> (usize, Option<f64>) {
        let hours = hours.map(|hour| hour.map(|value| self.round(value)));
        // The 17 means begin from 07:00 to 23:00, so that no hour counts for two days.
        let means = sums_of_8(&hours, MARGIN_HOURS + 7..MARGIN_HOURS + 24).filter_map(|(count, sum)| {
            if count >= window_min {
                return Some(sum / count as f64);
            }
            let lowest = self.round(sum / 8.0);
            self.counts_despite_gaps(lowest, day).then_some(lowest)
        });
        count_and_max(means)
    }

    /// Returns whether a maximum is valid with too few hours, because it already exceeds the standard of its day.
    ///
    /// The sources are 40 CFR 50, appendix U, 3, and the Canadian standards for 2015, 2020 and 2025.
    pub fn counts_despite_gaps(&self, value: f64, day: i64) -> bool {
        let level_ppb = match (self.jurisdiction, self.pollutant, day) {
            (Jurisdiction::Us, Some(Pollutant::Ozone), _) => 70.0,
            (Jurisdiction::Canada, Some(Pollutant::Ozone), FIRST_DAY_OF_2025..) => 60.0,
            (Jurisdiction::Canada, Some(Pollutant::Ozone), FIRST_DAY_OF_2020..) => 62.0,
            (Jurisdiction::Canada, Some(Pollutant::Ozone), _) => 63.0,
            (Jurisdiction::Canada, Some(Pollutant::No2), FIRST_DAY_OF_2025..) => 42.0,
            (Jurisdiction::Canada, Some(Pollutant::No2), _) => 60.0,
            (Jurisdiction::Canada, Some(Pollutant::So2), FIRST_DAY_OF_2025..) => 65.0,
            (Jurisdiction::Canada, Some(Pollutant::So2), _) => 70.0,
            _ => return false,
        };
        self.regulated(value).is_some_and(|ppb| ppb > level_ppb + EPSILON)
    }

    /// Gives a daily value the precision of the jurisdiction.
    #[inline]
    pub(crate) fn round(&self, value: f64) -> f64 {
        match (self.jurisdiction, self.pollutant) {
            // 40 CFR 50.8, and the package rcaaqs of British Columbia.
            (Jurisdiction::Us, Some(Pollutant::Co)) | (Jurisdiction::Canada, _) => {
                self.quantize(value, 10.0, f64::round)
            }
            // 40 CFR 58, appendix G, and 50, appendix U.
            (Jurisdiction::Us, Some(Pollutant::Pm10 | Pollutant::Ozone)) => self.quantize(value, 1.0, f64::trunc),
            // 40 CFR 50, appendices N, S and T.
            (Jurisdiction::Us, _) => self.quantize(value, 10.0, f64::trunc),
            // Floating-point error must not lift a mean of exactly 50 above a limit of 50.
            (_, Some(_)) => (value * 1e10).round() / 1e10,
            (_, None) => value,
        }
    }

    /// Converts a value to the unit of the US and Canada, unless one is by mass and the other by volume.
    fn regulated(&self, value: f64) -> Option<f64> {
        self.unit?.scale(value, regulated_unit(self.pollutant?))
    }

    /// Rounds to `steps` per unit of the regulation. Leaves a value unchanged if its unit cannot be scaled to that one.
    #[inline]
    fn quantize(&self, value: f64, steps: f64, round: impl Fn(f64) -> f64) -> f64 {
        // Adding zero turns -0 into 0.
        self.regulated(steps).map_or(value, |steps| round(value * steps + EPSILON.copysign(value)) / steps + 0.0)
    }
}

fn count_and_max(values: impl Iterator<Item = f64>) -> (usize, Option<f64>) {
    let (count, max) = values.fold((0, f64::MIN), |(count, max), value| (count + 1, max.max(value)));
    (count, (count > 0).then_some(max))
}

/// Returns the count and the sum of the values in the 8 hours from each of `starts`.
fn sums_of_8(hours: &Hours, starts: Range<usize>) -> impl Iterator<Item = (usize, f64)> {
    // Missing hours are unpredictable, so the sums avoid branches.
    let counts = hours.map(|value| usize::from(value.is_some()));
    let values = hours.map(|value| value.unwrap_or(0.0));
    starts.map(move |start| (counts[start..start + 8].iter().sum(), values[start..start + 8].iter().sum()))
}

#[cfg(test)]
mod tests {
    use overlay_core::jurisdiction::Jurisdiction::{Canada, Eu, India, Uk, Us, Who};

    use super::*;

    /// Summarizes a day that has these values in these hours, which count from its midnight.
    fn summary(rules: Rules, day: i64, parts: &[(Range<isize>, f64)]) -> Summary {
        let mut hours = [None; 38];
        for (range, value) in parts {
            for hour in range.clone() {
                hours[(hour + 7) as usize] = Some(*value);
            }
        }
        rules.summarize(&hours, hours_min(rules.jurisdiction), day)
    }

    fn summarize(parameter: &str, unit: &str, parts: &[(Range<isize>, f64)]) -> (Option<f64>, bool) {
        let summary = summary(Rules::new(parameter, unit), 0, parts);
        (summary.value, summary.is_complete)
    }

    #[test]
    fn each_jurisdiction_has_its_own_statistic_precision_and_completeness() {
        for (jurisdiction, parameter, parts, value, periods, is_complete) in [
            (Uk, "PM10", [(0..9, 50.0), (9..18, 50.5)], 50.25, 18, true),
            (Uk, "PM10", [(0..12, 50.1), (12..24, 49.9)], 50.0, 24, true),
            (Canada, "PM2.5", [(0..9, 50.0), (9..18, 50.5)], 50.3, 18, true),
            (Canada, "PM2.5", [(0..9, 99.0), (9..17, 99.0)], 99.0, 17, false),
            (Eu, "NO2", [(0..8, 10.0), (8..16, 30.0)], 30.0, 16, false),
            (Who, "NO2", [(0..8, 10.0), (8..16, 30.0)], 20.0, 16, false),
            (India, "SO2", [(0..8, 10.0), (8..16, 30.0)], 20.0, 16, true),
            (Eu, "OZONE", [(-7..0, 140.0), (0..16, 60.0)], 130.0, 18, true),
            (Eu, "CO", [(2..24, 200.0), (24..31, 900.0)], 200.0, 17, false),
            (Us, "CO", [(2..24, 200.0), (24..31, 900.0)], 200.0, 17, true),
        ] {
            let found = summary(Rules::new(parameter, "UG/M3").under(jurisdiction), 0, &parts);
            let expected = (Some(value), periods, is_complete);
            assert_eq!((found.value, found.periods, found.is_complete), expected, "{jurisdiction} {parameter}");
        }
    }

    #[test]
    fn a_short_canadian_day_counts_above_the_standard_of_its_year() {
        for (parameter, date, level) in [
            ("OZONE", "2019-12-31", 63.0),
            ("OZONE", "2020-01-01", 62.0),
            ("OZONE", "2025-01-01", 60.0),
            ("NO2", "2024-12-31", 60.0),
            ("NO2", "2025-01-01", 42.0),
            ("SO2", "2024-12-31", 70.0),
            ("SO2", "2025-01-01", 65.0),
        ] {
            let rules = Rules::new(parameter, "PPB").under(Canada);
            let day = date.parse::<Date>().unwrap().unix_seconds() / DAY_S;
            let found = [level, level + 0.1].map(|value| summary(rules, day, &[(0..6, value)]).is_complete);
            assert_eq!(found, [false, true], "{parameter} {date}");
        }
    }

    #[test]
    fn only_canada_withholds_an_incomplete_day_of_a_pollutant() {
        for (jurisdiction, parameter, expected) in [(Canada, "NO2", true), (Canada, "TEMP", false), (Eu, "NO2", false)]
        {
            assert_eq!(Rules::new(parameter, "").under(jurisdiction).withholds_incomplete_days(), expected);
        }
    }

    #[test]
    fn a_day_has_the_index_of_its_jurisdiction() {
        for (jurisdiction, parameter, statistic, aqi) in [
            (Us, "PM2.5", Statistic::Mean, Some(112)),
            (Eu, "PM2.5", Statistic::Mean, Some(3)),
            (Eu, "OZONE", Statistic::Max1Hour, Some(1)),
            (Eu, "CO", Statistic::Max8Hour, None),
            (Uk, "OZONE", Statistic::Max8Hour, Some(2)),
            (India, "NH3", Statistic::Mean, Some(10)),
            (Canada, "PM2.5", Statistic::Max1Hour, Some(4)),
            (Canada, "NO2", Statistic::Max1Hour, None),
        ] {
            let rules = Rules::new(parameter, "UG/M3").under(jurisdiction);
            let found = (rules.rated_statistic(), rules.aqi(40.0, FIRST_DAY_OF_2025, None));
            assert_eq!(found, (statistic, aqi), "{jurisdiction} {parameter}");
        }
    }

    #[test]
    fn a_day_needs_18_hours_and_is_truncated_as_its_regulation_says() {
        assert_eq!(summarize("PM2.5", "UG/M3", &[(-7..0, 99.0), (0..18, 35.49)]), (Some(35.4), true));
        assert_eq!(summarize("PM2.5", "UG/M3", &[(7..31, 9.1)]), (Some(9.1), false));
        assert_eq!(summarize("PM10", "MG/M3", &[(0..24, 0.0549)]), (Some(0.054), true));
        assert_eq!(summarize("NO2", "PPB", &[(0..23, 5.0), (23..24, 53.99)]), (Some(53.9), true));
        assert_eq!(summarize("NO2", "UG/M3", &[(0..24, 53.99)]), (Some(53.99), true));
        assert_eq!(summarize("PRECIP", "MM", &[(0..24, 0.5)]), (Some(12.0), true));
        assert!(summarize("PM10", "UG/M3", &[(0..24, -0.5)]).0.unwrap().is_sign_positive());
    }

    #[test]
    fn a_mean_of_co_needs_six_hours_and_belongs_to_the_day_in_which_it_ends() {
        assert_eq!(summarize("CO", "PPM", &[(-7..0, 9.0), (0..24, 1.0), (24..31, 99.0)]), (Some(8.0), true));
        assert_eq!(summarize("CO", "PPM", &[(0..6, 4.45)]), (Some(4.5), false));
        assert_eq!(summarize("CO", "PPM", &[(0..5, 4.45)]), (None, false));
    }

    #[test]
    fn ozone_needs_13_means_from_seven_o_clock_unless_it_exceeds_the_standard() {
        assert_eq!(summarize("OZONE", "PPB", &[(0..7, 99.0), (7..30, 40.9), (30..31, 55.9)]), (Some(41.0), true));
        assert_eq!(summarize("OZONE", "PPB", &[(7..25, 70.0)]), (Some(70.0), true));
        assert_eq!(summarize("OZONE", "PPB", &[(7..24, 70.0)]), (Some(70.0), false));
        // The missing hours count as 0.
        assert_eq!(summarize("OZONE", "PPM", &[(12..16, 0.142)]), (Some(0.071), true));
        assert_eq!(summarize("OZONE", "PPM", &[(12..16, 0.141)]), (None, false));
    }

    #[test]
    fn only_a_pollutant_in_a_multiple_of_its_regulated_unit_has_an_aqi() {
        for (parameter, unit, statistic, aqi) in [
            ("OZONE", "PPM", "max 8-hour mean", Some(101)),
            ("NO2", "UG/M3", "max 1-hour mean", None),
            ("TEMP", "C", "mean", None),
            ("PRECIP", "MM", "sum", None),
        ] {
            let rules = Rules::new(parameter, unit);
            assert_eq!((rules.statistic.name(), rules.aqi(0.071, 0, Some(Standard::Revision2024))), (statistic, aqi));
        }
    }
}
