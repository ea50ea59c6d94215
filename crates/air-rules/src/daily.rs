//! The daily statistics of 40 CFR part 50, computed from hourly values in local standard time.

use std::ops::Range;

use overlay_core::aqi::{Parameter, Pollutant, Standard};

use crate::kind::Kind;
use crate::units::Unit;

/// The hours that a complete day of an hourly series has: 75% (appendix N, section 3.0).
pub const HOURS_MIN_DEFAULT: usize = 18;

/// The hours before and after a day that its 8-hour means can include.
pub const MARGIN_HOURS: usize = 7;

/// The level of the ozone standard of 2015. A value above it counts even if it has too few hours (appendix U, 3).
const OZONE_LEVEL_PPB: f64 = 70.0;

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
    /// The unit of the values and that of the regulation, unless one is by mass and the other by volume.
    units: Option<(Unit, Unit)>,
    pub kind: Kind,
}

/// The summary of a day. Values are in the unit of the input.
pub struct Summary {
    pub hours: usize,
    pub is_complete: bool,
    pub value: Option<f64>,
    pub mean: Option<f64>,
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
    /// Returns the rules for the usual names of a parameter and its unit.
    pub fn new(parameter: &str, unit: &str) -> Rules {
        let pollutant = match Parameter::from_name(parameter) {
            Some(Parameter::Pollutant(pollutant)) => Some(pollutant),
            _ => None,
        };
        // Views call this for every series, and looking up a unit is slow.
        let kind = if pollutant.is_some() { Kind::Concentration } else { Kind::of(parameter, unit) };
        let (statistic, regulated_unit) = match pollutant {
            Some(Pollutant::Pm25 | Pollutant::Pm10) => (Statistic::Mean, Some(Unit::MICROGRAMS)),
            Some(Pollutant::No2 | Pollutant::So2) => (Statistic::Max1Hour, Some(Unit::PPB)),
            Some(Pollutant::Ozone) => (Statistic::Max8Hour, Some(Unit::PPB)),
            Some(Pollutant::Co) => (Statistic::Max8Hour, Some(Unit::PPM)),
            None if kind.is_additive() => (Statistic::Sum, None),
            None => (Statistic::Mean, None),
        };
        let units = unit.parse::<Unit>().ok().zip(regulated_unit).filter(|(from, to)| from.scale(1.0, *to).is_some());
        Rules { statistic, pollutant, units, kind }
    }

    /// Summarizes a day. `hours_min`, from 1 to 24, also scales the requirements of the 8-hour means.
    pub fn summarize(&self, hours: &Hours, hours_min: usize) -> Summary {
        let day = hours[MARGIN_HOURS..][..24].iter().flatten().copied();
        let (count, mean) = self.kind.average(day.clone());
        let required = |possible: usize| (possible * hours_min).div_ceil(24);
        let mut is_complete = count >= hours_min;
        let value = match self.pollutant {
            None => self.kind.over_time(day).1,
            // Appendix N.
            Some(Pollutant::Pm25) => mean.map(|mean| self.quantize(mean, 10.0, f64::trunc)),
            // 40 CFR 58, appendix G.
            Some(Pollutant::Pm10) => mean.map(|mean| self.quantize(mean, 1.0, f64::trunc)),
            // Appendices S and T.
            Some(Pollutant::No2 | Pollutant::So2) => {
                day.reduce(f64::max).map(|max| self.quantize(max, 10.0, f64::trunc))
            }
            // Section 50.8. A mean belongs to the day in which it ends.
            Some(Pollutant::Co) => {
                let means = sums_of_8(hours, 0..24).filter(|(count, _)| *count >= required(8));
                means
                    .map(|(count, sum)| sum / count as f64)
                    .reduce(f64::max)
                    .map(|max| self.quantize(max, 10.0, f64::round))
            }
            // Appendix U. The 17 means begin from 07:00 to 23:00, so that no hour counts for two days.
            Some(Pollutant::Ozone) => {
                let truncate = |value| self.quantize(value, 1.0, f64::trunc);
                let exceeds = |value: &f64| self.regulated(*value).is_some_and(|ppb| ppb > OZONE_LEVEL_PPB + EPSILON);
                let hours = hours.map(|value| value.map(truncate));
                let means = sums_of_8(&hours, MARGIN_HOURS + 7..MARGIN_HOURS + 24).filter_map(|(count, sum)| {
                    if count >= required(8) {
                        Some(sum / count as f64)
                    } else {
                        Some(truncate(sum / 8.0)).filter(exceeds)
                    }
                });
                let (valid, max) = means.fold((0, f64::MIN), |(valid, max), mean| (valid + 1, max.max(mean)));
                let max = (valid > 0).then(|| truncate(max));
                is_complete = valid >= required(17) || max.as_ref().is_some_and(exceeds);
                max
            }
        };
        Summary { hours: count, is_complete, value, mean }
    }

    /// Returns the US AQI of a value of this statistic, or `None` if the parameter or the unit has none.
    pub fn aqi(&self, value: f64, standard: Standard) -> Option<i32> {
        self.pollutant?.aqi(standard, self.regulated(value)?)
    }

    fn regulated(&self, value: f64) -> Option<f64> {
        self.units.and_then(|(from, to)| from.scale(value, to))
    }

    /// Rounds to `steps` per unit of the regulation. Leaves a value unchanged if its unit cannot be scaled to that one.
    #[inline]
    fn quantize(&self, value: f64, steps: f64, round: impl Fn(f64) -> f64) -> f64 {
        // Adding zero turns -0 into 0.
        self.regulated(steps).map_or(value, |steps| round(value * steps + EPSILON.copysign(value)) / steps + 0.0)
    }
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
    use super::*;

    /// Summarizes a day that has these values in these hours, which count from its midnight.
    fn summarize(parameter: &str, unit: &str, parts: &[(Range<isize>, f64)]) -> (Option<f64>, bool) {
        let mut hours = [None; 38];
        for (range, value) in parts {
            for hour in range.clone() {
                hours[(hour + 7) as usize] = Some(*value);
            }
        }
        let summary = Rules::new(parameter, unit).summarize(&hours, HOURS_MIN_DEFAULT);
        (summary.value, summary.is_complete)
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
            assert_eq!((rules.statistic.name(), rules.aqi(0.071, Standard::Revision2024)), (statistic, aqi));
        }
    }
}
