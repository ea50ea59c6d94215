//! The kinds of parameters, which say how readings are combined.

use crate::units::{KnownUnit, Quantity};

/// The parameters whose readings cannot be interpreted one at a time: the directions, and the counter.
pub const DEPENDENT_PARAMETERS: [&str; 3] = ["WD", "RWD", "PRECIP_TOTAL"];
/// The parameters that show whether there was wind.
pub const WIND_SPEEDS: [&str; 2] = ["WS", "RWS"];

/// A counter that falls below this share of its value has been reset, as for Home Assistant's `total_increasing`. A
/// smaller decrease is noise.
const RESET_SHARE: f64 = 0.9;

/// The way in which the readings of a parameter become the value of an hour or a day.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The arithmetic mean. Temperatures, speeds and rates are averaged in this way too.
    Concentration,
    /// The sum. Each reading has the quantity of its own interval.
    Amount,
    /// The increase of a running total, which may be reset.
    Counter,
    /// The equivalent level in decibels, which is that of the mean energy (ISO 1996-1).
    Level,
    /// The direction of the mean unit vector in degrees, without calms (EPA-454/R-99-005, section 6.2).
    Direction,
}

impl Kind {
    /// Returns the kind for the usual names of a parameter and its unit.
    pub fn of(parameter: &str, unit: &str) -> Kind {
        match (parameter, KnownUnit::find(unit).map(|unit| unit.quantity)) {
            ("WD" | "RWD", _) => Kind::Direction,
            ("PRECIP_TOTAL", _) => Kind::Counter,
            ("PRECIP", Some(Quantity::RainRate)) => Kind::Concentration,
            ("PRECIP", _) => Kind::Amount,
            ("NOISE", None) | (_, Some(Quantity::SoundLevel)) => Kind::Level,
            _ => Kind::Concentration,
        }
    }

    /// Returns whether the value of a day is the sum of its hours.
    pub fn is_additive(self) -> bool {
        matches!(self, Kind::Amount | Kind::Counter)
    }

    /// Returns the number of `values` and their mean. Use it for instruments that measure at the same time.
    #[inline]
    pub fn average(self, values: impl Iterator<Item = f64> + Clone) -> (usize, Option<f64>) {
        let (count, sum) = values.clone().fold((0, 0.0), |(count, sum), value| (count + 1, sum + value));
        let mean = match self {
            _ if count == 0 => return (0, None),
            _ if count == 1 => sum,
            Kind::Direction => {
                let east: f64 = values.clone().map(|degrees| degrees.to_radians().sin()).sum();
                let north: f64 = values.map(|degrees| degrees.to_radians().cos()).sum();
                (east.atan2(north).to_degrees() + 360.0) % 360.0
            }
            Kind::Level => {
                // Relative to the peak, an error value such as 65535 cannot overflow.
                let peak = values.clone().fold(f64::MIN, f64::max);
                let energy: f64 = values.map(|level| 10_f64.powf((level - peak) / 10.0)).sum();
                peak + 10.0 * (energy / count as f64).log10()
            }
            Kind::Concentration | Kind::Amount | Kind::Counter => sum / count as f64,
        };
        (count, Some(mean))
    }

    /// Returns the [average](Kind::average) of those of two values that exist.
    #[inline(always)]
    pub fn average_of_pair(self, values: [Option<f64>; 2]) -> Option<f64> {
        match (self, values) {
            (Kind::Concentration, [Some(a), Some(b)]) => Some((a + b) / 2.0),
            _ => self.average(values.into_iter().flatten()).1,
        }
    }

    /// Returns the number of consecutive `values`, and the value of their whole period. Those of a counter must be
    /// increases.
    #[inline]
    pub fn over_time(self, values: impl Iterator<Item = f64> + Clone) -> (usize, Option<f64>) {
        if self.is_additive() {
            return (values.clone().count(), values.reduce(|sum, value| sum + value));
        }
        self.average(values)
    }

    /// Returns the same as [`Kind::over_time`], given the means of parts of the values and the number in each. Unless
    /// this is a concentration, the values of a part must be equal.
    #[inline]
    pub fn of_means(self, parts: impl Iterator<Item = (f64, u32)> + Clone) -> (usize, Option<f64>) {
        if self != Kind::Concentration {
            return self.over_time(parts.flat_map(|(value, count)| std::iter::repeat_n(value, count as usize)));
        }
        let mut total = WeightedMean::default();
        parts.for_each(|(mean, count)| total.add(mean, count));
        (total.count, total.mean())
    }
}

/// Combines the means of parts of some values.
#[derive(Default)]
pub struct WeightedMean {
    count: usize,
    sum: f64,
    /// The mean of the only part, which multiplying and dividing would round.
    only: Option<f64>,
}

impl WeightedMean {
    /// Adds the `mean` of `count` values, which must be at least 1.
    #[inline]
    pub fn add(&mut self, mean: f64, count: u32) {
        self.only = (self.count == 0).then_some(mean + 0.0);
        self.count += count as usize;
        self.sum += mean * f64::from(count);
    }

    /// Returns the mean of all values, if there are any.
    #[inline]
    pub fn mean(&self) -> Option<f64> {
        if self.count == 0 || self.only.is_some() { self.only } else { Some(self.sum / self.count as f64) }
    }
}

/// Follows the totals of a counter.
#[derive(Default)]
pub(crate) struct Counter {
    /// The highest total since the last reset.
    peak: Option<f64>,
}

impl Counter {
    /// Returns the increase that the next `total` shows, or `None` for the first.
    pub fn advance(&mut self, total: f64) -> Option<f64> {
        let peak = self.peak.replace(total)?;
        if total < RESET_SHARE * peak {
            return Some(total.max(0.0));
        }
        self.peak = Some(total.max(peak));
        Some((total - peak).max(0.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_combines_readings_in_its_own_way() {
        for (parameter, unit, values, over_time, at_once) in [
            ("PM2.5", "UG/M3", [2.0, 5.0], 3.5, 3.5),
            ("PRECIP", "MM", [2.0, 5.0], 7.0, 3.5),
            ("PRECIP", "MM/H", [2.0, 5.0], 3.5, 3.5),
            ("PRECIP_TOTAL", "MM", [2.0, 5.0], 7.0, 3.5),
            ("NOISE", "DBA", [40.0, 60.0], 57.0329, 57.0329),
            ("LAEQ", "DB", [40.0, 65535.0], 65531.9897, 65531.9897),
            ("WD", "DEGREES", [330.0, 10.0], 350.0, 350.0),
            ("RWD", "", [350.0, 30.0], 10.0, 10.0),
        ] {
            let kind = Kind::of(parameter, unit);
            for (found, expected) in
                [(kind.over_time(values.into_iter()), over_time), (kind.average(values.into_iter()), at_once)]
            {
                assert_eq!(found.0, 2);
                assert!((found.1.unwrap() - expected).abs() < 1e-4, "{parameter} in {unit}: {found:?}");
            }
            assert_eq!(kind.over_time([].into_iter()), (0, None));
            assert!((kind.average_of_pair(values.map(Some)).unwrap() - at_once).abs() < 1e-4, "{parameter} in {unit}");
            assert_eq!(kind.over_time([360.0].into_iter()), (1, Some(360.0)));
            assert_eq!(DEPENDENT_PARAMETERS.contains(&parameter), matches!(kind, Kind::Direction | Kind::Counter));
        }
    }

    #[test]
    fn a_counter_survives_resets_and_noise() {
        let mut counter = Counter::default();
        assert_eq!(counter.advance(97.0), None);
        let increases = [100.0, 90.0, 100.0, 89.0, 2.0, 3.0].map(|total| counter.advance(total));
        assert_eq!(increases, [3.0, 0.0, 0.0, 89.0, 2.0, 1.0].map(Some));
    }
}
