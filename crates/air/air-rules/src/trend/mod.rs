//! The trend of monthly means: the seasonal Theil-Sen slope, and the seasonal Kendall test (Hirsch, Slack and Smith,
//! 1982, Water Resources Research 18, 107).
//!
//! A month is compared only with the same month of other years, so seasons, gaps and partial years need no model. The
//! variance of the test allows for ties and for autocorrelation. Nothing is random.

mod kendall;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use overlay_core::Date;

use self::kendall::Point;
use crate::area::median;
use crate::month::Month;

/// The maximum number of months with a value: a century. The work grows with its square.
pub const MONTHS_MAX: usize = 1200;
/// The fewest comparisons of equal months that give a trend: 22 successive months, or one month of five years.
const PAIRS_MIN: usize = 10;
/// The 97.5% quantile of the normal distribution.
const Z_95: f64 = 1.959_964;

/// The sum and the number of the values in each month.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MonthlyMeans(BTreeMap<Month, (f64, f64)>);

/// A straight line through monthly means. Slopes are in their unit per year.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Trend {
    pub slope: f64,
    /// The 95% interval of the slope (Sen, 1968), or `None` if the months are too few and too dependent to bound it.
    pub interval: Option<[f64; 2]>,
    /// The two-sided p-value of the hypothesis that there is no trend.
    pub p: f64,
    /// The median time, in years.
    centre: f64,
    /// The value of the line at that time.
    level: f64,
}

/// The side of zero on which the interval of a slope lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Rising,
    Falling,
    Unclear,
}

/// The reason why no trend was estimated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoTrend {
    #[error("too few months")]
    TooShort,
    #[error("too many months")]
    TooLong,
}

impl MonthlyMeans {
    /// Adds `count` values with the given sum to the month of `day`.
    pub fn add(&mut self, day: Date, sum: f64, count: f64) {
        // One month beyond the limit is kept, which marks the series as too long, also after a merge.
        if self.0.len() <= MONTHS_MAX {
            let total = self.0.entry(Month::of(day)).or_default();
            total.0 += sum;
            total.1 += count;
        }
    }

    /// Returns each month with its sum and count. Adding them to other means merges the two.
    pub fn totals(&self) -> impl ExactSizeIterator<Item = (Month, f64, f64)> {
        self.0.iter().map(|(month, (sum, count))| (*month, *sum, *count))
    }

    /// Returns the finite means, in order of time.
    pub fn means(&self) -> impl Iterator<Item = (Month, f64)> {
        self.totals().map(|(month, sum, count)| (month, sum / count)).filter(|(_, mean)| mean.is_finite())
    }

    /// Estimates the trend, allowing for seasons.
    ///
    /// # Errors
    ///
    /// Fails with fewer than 10 pairs of the same calendar month, or more than [`MONTHS_MAX`] months.
    pub fn trend(&self) -> Result<Trend, NoTrend> {
        if self.0.len() > MONTHS_MAX {
            return Err(NoTrend::TooLong);
        }
        let points = Vec::from_iter(self.means().map(|(month, value)| Point { month: ordinal(month), value }));
        let slopes = kendall::sorted_slopes(&points);
        if slopes.len() < PAIRS_MIN {
            return Err(NoTrend::TooShort);
        }
        let slope = median(slopes.clone());
        let centre = median(points.iter().map(|point| years(point.month)).collect());
        let mut detrended = points.clone();
        for point in &mut detrended {
            point.value -= slope * (years(point.month) - centre);
        }
        let level = median(detrended.iter().map(|point| point.value).collect());
        let deviation = (kendall::variance(&points) * kendall::inflation(&detrended, level)).sqrt();

        // The test and the interval both have a continuity correction of 1, so they agree unless there are ties.
        let score: f64 = slopes.iter().copied().map(kendall::sign).sum();
        let p = if score.abs() > 1.0 { normal_tails((score.abs() - 1.0) / deviation) } else { 1.0 };
        let rank = ((slopes.len() as f64 - 1.0 - Z_95 * deviation) / 2.0).ceil() as usize;
        let interval = (rank > 0).then(|| [slopes[rank - 1], slopes[slopes.len() - rank]]);
        Ok(Trend { slope, interval, p, centre, level })
    }

    /// Returns the median slope of all pairs of months per 365 days, which ignores seasons (Sen, 1968), or `None` for
    /// fewer than two months or more than [`MONTHS_MAX`].
    pub fn plain_slope(&self) -> Option<f64> {
        let means = Vec::from_iter(self.means().map(|(month, mean)| (month.first().days(), mean)));
        if means.len() < 2 || self.0.len() > MONTHS_MAX {
            return None;
        }
        let mut slopes = Vec::new();
        for (index, (day, mean)) in means.iter().enumerate() {
            for (earlier_day, earlier_mean) in &means[..index] {
                slopes.push(365.0 * (mean - earlier_mean) / f64::from(day - earlier_day));
            }
        }
        Some(median(slopes))
    }
}

impl Trend {
    /// Returns the direction, which is clear only if the interval excludes zero.
    pub fn direction(&self) -> Direction {
        match self.interval {
            Some([low, _]) if low > 0.0 => Direction::Rising,
            Some([_, high]) if high < 0.0 => Direction::Falling,
            _ => Direction::Unclear,
        }
    }

    /// Returns the value in `month` of the line that has the given slope and passes through the middle of the trend.
    pub fn line(&self, slope: f64, month: Month) -> f64 {
        self.level + slope * (years(ordinal(month)) - self.centre)
    }
}

impl Direction {
    /// Returns the name that SQL shows.
    pub fn name(self) -> &'static str {
        match self {
            Direction::Rising => "rising",
            Direction::Falling => "falling",
            Direction::Unclear => "no clear trend",
        }
    }
}

fn ordinal(month: Month) -> i32 {
    let (year, month, _) = month.first().ymd();
    12 * i32::from(year) + i32::from(month)
}

fn years(months: i32) -> f64 {
    f64::from(months) / 12.0
}

/// Returns the probability that a standard normal value is beyond ±`z`, within 1.5e-7 (Abramowitz and Stegun, 7.1.26).
fn normal_tails(z: f64) -> f64 {
    const COEFFICIENTS: [f64; 5] = [1.061_405_429, -1.453_152_027, 1.421_413_741, -0.284_496_736, 0.254_829_592];
    let x = z / std::f64::consts::SQRT_2;
    let t = 1.0 / (1.0 + 0.327_591_1 * x);
    COEFFICIENTS.iter().fold(0.0, |sum, coefficient| (sum + coefficient) * t) * (-x * x).exp()
}
