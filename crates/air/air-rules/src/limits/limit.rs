//! A limit, and the statistic of a year to which it applies.

use std::ops::RangeInclusive;

use crate::daily;

/// The difference between two values that is due to floating-point error.
pub(crate) const TOLERANCE: f64 = 1e-9;

/// One row of a file of limits.
#[derive(Debug, Clone, PartialEq)]
pub struct Limit {
    /// The usual name of the parameter.
    pub parameter: String,
    pub statistic: Statistic,
    pub basis: Basis,
    /// The concentration that the statistic must not exceed, or above which values are counted.
    pub level: f64,
    /// The usual name of the unit of `level`.
    pub unit: String,
    /// The greatest count that meets the limit.
    pub allowed: u32,
    /// The precision in which a concentration is compared with `level`.
    pub rounding: Option<Rounding>,
    /// The years over which the statistic is averaged, and the number of them that must be complete.
    pub years: u8,
    pub years_min: u8,
    /// The calendar years to which the limit applies.
    pub in_force: RangeInclusive<i32>,
    pub name: String,
    pub source: Option<String>,
}

/// The way in which the hours or days of a year become one number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Statistic {
    Mean,
    /// The mean of the four quarterly means (40 CFR 50, appendix N).
    WeightedMean,
    /// The highest mean of six consecutive monthly means (WHO 2021).
    PeakSeasonMean,
    /// The value of this rank, from 1.
    Highest(u16),
    /// The lowest of the highest values that are at least the remaining share. This is in hundredths of a percent.
    Percentile(u16),
    /// The number of values above the level.
    Count,
    /// That number, scaled up for the missing values of each quarter (40 CFR 50, appendix K).
    EstimatedCount,
    /// The number of values above the level whose preceding value is above it too.
    ConsecutiveCount,
    /// The summed excess of ozone over 80 µg/m³ (Directive 2008/50/EC, annex VII).
    Aot40,
}

/// The values from which a statistic is computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Basis {
    Hour,
    DailyMean,
    DailyMax1Hour,
    DailyMax8Hour,
}

/// A precision. Halves are rounded up, unless the value is truncated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rounding {
    /// The decimal places; -1 rounds to tens.
    pub decimals: i32,
    pub truncates: bool,
}

impl Limit {
    /// Returns the greatest value of the statistic that meets the limit.
    pub fn value(&self) -> f64 {
        if self.statistic.is_count() { self.allowed.into() } else { self.level }
    }

    /// Returns the unit of the statistic.
    pub fn value_unit(&self) -> &str {
        match (self.statistic.is_count(), self.basis) {
            (true, Basis::Hour) => "hours",
            (true, _) => "days",
            _ if self.statistic == Statistic::Aot40 => "UG/M3 H",
            _ => &self.unit,
        }
    }

    /// Returns the name of the statistic of one year, such as `daily means above 50`.
    pub fn statistic_name(&self) -> String {
        let basis = self.basis.name();
        match self.statistic {
            Statistic::Mean if matches!(self.basis, Basis::Hour | Basis::DailyMean) => "annual mean".to_owned(),
            Statistic::Mean => format!("mean of {basis}s"),
            Statistic::WeightedMean => "weighted annual mean".to_owned(),
            Statistic::PeakSeasonMean => "peak season mean".to_owned(),
            Statistic::Highest(1) => format!("highest of {basis}s"),
            Statistic::Highest(rank) => format!("{} highest of {basis}s", ordinal(rank.into())),
            Statistic::Percentile(share) => format!("{} percentile of {basis}s", ordinal(f64::from(share) / 100.0)),
            Statistic::Count => format!("{basis}s above {}", self.level),
            Statistic::EstimatedCount => format!("estimated number of {basis}s above {}", self.level),
            Statistic::ConsecutiveCount => format!("consecutive {basis}s above {}", self.level),
            Statistic::Aot40 => "AOT40".to_owned(),
        }
    }

    /// Returns whether a concentration in the limit's unit is above the level, once it is rounded.
    pub(crate) fn is_above_level(&self, value: f64) -> bool {
        self.rounding.map_or(value, |rounding| rounding.apply(value)) > self.level + TOLERANCE
    }
}

fn ordinal(number: f64) -> String {
    let suffix = match (number % 100.0, number % 10.0) {
        (11.0..=13.0, _) => "th",
        (_, 1.0) => "st",
        (_, 2.0) => "nd",
        (_, 3.0) => "rd",
        _ => "th",
    };
    format!("{number}{suffix}")
}

impl Statistic {
    /// Returns whether the statistic is a number of hours or days.
    pub fn is_count(self) -> bool {
        matches!(self, Statistic::Count | Statistic::EstimatedCount | Statistic::ConsecutiveCount)
    }
}

impl Basis {
    /// The bases that have one value a day.
    pub const DAILY: [Basis; 3] = [Basis::DailyMean, Basis::DailyMax1Hour, Basis::DailyMax8Hour];

    /// Returns the name in a file of limits.
    pub fn name(self) -> &'static str {
        match self {
            Basis::Hour => "hourly mean",
            Basis::DailyMean => "daily mean",
            Basis::DailyMax1Hour => "daily max 1-hour mean",
            Basis::DailyMax8Hour => "daily max 8-hour mean",
        }
    }

    /// Returns the statistic that shows whether a day has a value above some level.
    pub fn daily_statistic(self) -> daily::Statistic {
        match self {
            Basis::Hour | Basis::DailyMax1Hour => daily::Statistic::Max1Hour,
            Basis::DailyMean => daily::Statistic::Mean,
            Basis::DailyMax8Hour => daily::Statistic::Max8Hour,
        }
    }
}

impl Rounding {
    /// Returns the rounding to the nearest number with `decimals` places.
    pub(crate) fn nearest(decimals: i32) -> Rounding {
        Rounding { decimals, truncates: false }
    }

    pub(crate) fn apply(self, value: f64) -> f64 {
        let steps = 10_f64.powi(self.decimals);
        (value * steps + 1.0 - self.steps_to_next() + TOLERANCE).floor() / steps
    }

    /// Returns the lowest value that is rounded to more than `level`.
    pub(crate) fn lowest_above(self, level: f64) -> f64 {
        let steps = 10_f64.powi(self.decimals);
        ((level * steps + TOLERANCE).floor() + self.steps_to_next()) / steps
    }

    fn steps_to_next(self) -> f64 {
        if self.truncates { 1.0 } else { 0.5 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_have_english_suffixes() {
        assert_eq!([21.0, 2.0, 3.0, 112.0, 90.4].map(ordinal), ["21st", "2nd", "3rd", "112th", "90.4th"]);
    }

    #[test]
    fn a_decimal_half_is_rounded_up_despite_floating_point_error() {
        assert_eq!([1.005, 1.0049].map(|value| Rounding::nearest(2).apply(value)), [1.01, 1.0]);
        assert_eq!([154.9, 155.0].map(|value| Rounding::nearest(-1).apply(value)), [150.0, 160.0]);
    }
}
