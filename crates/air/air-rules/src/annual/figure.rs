//! Computes the statistic of a limit for one year.

use std::ops::Range;

use overlay_core::jurisdiction::Jurisdiction::{self, Canada, Us};

use super::coverage::{Coverage, MAY_TO_JULY, Months, QUARTERS, YEAR};
use super::record::{Record, Sample};
use crate::daily::Rules;
use crate::kind::Kind;
use crate::limits::{Basis, Conversion, Limit, Rounding, Statistic, TOLERANCE};

/// The threshold of AOT40, and its hours from 08:00 to 20:00 CET (Directive 2008/50/EC, annex VII).
const AOT40_MICROGRAMS: f64 = 80.0;
const AOT40_UTC_HOURS: Range<i32> = 7..19;

/// The days with which a high year of PM2.5 counts in the US: 11 a quarter (40 CFR 50, appendix N, section 4).
const US_HIGH_YEAR_DAYS_MIN: usize = 44;

/// A statistic of one or several years.
#[derive(Clone, Copy, Default)]
pub struct Figure {
    pub value: Option<f64>,
    /// The value that the statistic reaches whatever the missing values are, if there is one.
    pub at_least: Option<f64>,
    /// The value that it cannot exceed, if that is known.
    pub at_most: Option<f64>,
    pub samples: usize,
    pub percent: f64,
    pub is_complete: bool,
}

/// A limit as a jurisdiction applies it to one monitor.
pub struct Method<'a> {
    pub jurisdiction: Jurisdiction,
    pub limit: &'a Limit,
    pub conversion: Conversion,
    pub record: &'a Record,
}

impl Method<'_> {
    /// Computes the statistic of a calendar year. Its only bound is that of a count or a rank of the valid values, by
    /// which some rules accept an incomplete year. [`Method::bounds`] has the others.
    pub fn figure(&self, year: i32) -> Figure {
        let limit = self.limit;
        let rules = self.rules();
        let basis = self.basis(year);
        let all = self.samples(year, basis, &rules);
        let valid = Vec::from_iter(all.iter().copied().filter(|sample| self.is_valid(sample)));
        let per_day = match (limit.statistic, basis) {
            (Statistic::Aot40, _) => AOT40_UTC_HOURS.len() as f64,
            (_, Basis::Hour) => 24.0,
            _ => 1.0,
        };
        let mut coverage = Coverage::new(year, &valid, per_day);
        let (mut value, mut at_least) = statistic(limit, rules.kind, &valid, &coverage);
        // One evening's peak is the maximum of two days. Published days lack the hours that would show this.
        if self.is_us_co_rank() && basis == Basis::DailyMax8Hour && !all.iter().any(|day| day.is_published) {
            let second = second_separate_8_hours(&self.samples(year, Basis::Hour, &rules));
            (value, at_least) = certain(second.map(|mean| rules.round(mean)));
        }
        if self.jurisdiction == Us && basis == Basis::DailyMean {
            coverage.apply_schedule(&valid);
        }
        // The incomplete days count if they raise the result (40 CFR 50, appendices S and T, section 5).
        if let (Us, Basis::DailyMax1Hour, Statistic::Percentile(share)) = (self.jurisdiction, basis, limit.statistic) {
            value = value.into_iter().chain(highest(&all, rank(share, all.len()))).reduce(f64::max);
        }
        let (percent, is_complete) = coverage.assess(self.jurisdiction, limit);
        let is_complete = is_complete && value.is_some();
        Figure { value, at_least, at_most: None, samples: valid.len(), percent, is_complete }
    }

    /// Returns the rules for a day of the limit's parameter.
    pub fn rules(&self) -> Rules {
        Rules::new(&self.limit.parameter, &self.limit.unit).under(self.jurisdiction)
    }

    /// Returns whether the statistic is that of the US standards for CO (40 CFR 50.8).
    pub fn is_us_co_rank(&self) -> bool {
        matches!(
            (self.jurisdiction, self.limit.parameter.as_str(), self.limit.statistic),
            (Us, "CO", Statistic::Highest(2))
        )
    }

    /// Rounds a value of the statistic for its comparison with the limit.
    pub fn round(&self, value: f64) -> f64 {
        match (self.limit.statistic, self.limit.rounding) {
            (Statistic::EstimatedCount, _) => Rounding::nearest(1).apply(value),
            (Statistic::Count | Statistic::ConsecutiveCount, _) => value.round(),
            (_, Some(rounding)) => rounding.apply(value),
            (_, None) => value,
        }
    }

    pub fn exceeds(&self, value: Option<f64>) -> bool {
        value.is_some_and(|value| self.round(value) > self.limit.value() + TOLERANCE)
    }

    /// Returns whether a year counts even if it is incomplete, because it is above the limit.
    pub fn counts_despite_gaps(&self, figure: &Figure) -> bool {
        // Canada's exceptions are those of British Columbia's package rcaaqs.
        match (self.jurisdiction, self.limit.parameter.as_str(), self.limit.statistic) {
            (Canada, "PM2.5", Statistic::Percentile(_)) => figure.percent >= 75.0 && self.exceeds(figure.value),
            (Canada, "SO2", _) => self.exceeds(figure.value),
            (Canada, "NO2", Statistic::Percentile(_)) => false,
            (Us, "PM2.5", Statistic::WeightedMean) if figure.samples >= US_HIGH_YEAR_DAYS_MIN => {
                self.exceeds(figure.value)
            }
            _ => self.exceeds(figure.at_least),
        }
    }

    /// Returns the basis of the limit, except that published days replace the hours of a mean if they cover more time.
    pub fn basis(&self, year: i32) -> Basis {
        let published = self.record.samples(year, Basis::DailyMean).iter().filter(|day| day.is_published).count();
        let has_more_days = 24 * published > self.record.samples(year, Basis::Hour).len();
        match (self.limit.statistic, self.limit.basis) {
            (Statistic::Mean, Basis::Hour) if has_more_days => Basis::DailyMean,
            (_, basis) => basis,
        }
    }

    /// Returns the samples in the unit of the limit. A rounded statistic is made of days as the jurisdiction rounds them.
    pub fn samples(&self, year: i32, basis: Basis, rules: &Rules) -> Vec<Sample> {
        let rounds_days = basis != Basis::Hour && self.limit.rounding.is_some() && !self.limit.statistic.is_count();
        let mut samples = self.record.samples(year, basis).to_vec();
        for sample in &mut samples {
            let value = self.conversion.apply(sample.value);
            sample.value = if rounds_days { rules.round(value) } else { value };
        }
        samples
    }

    fn is_valid(&self, sample: &Sample) -> bool {
        if self.limit.statistic == Statistic::Aot40 {
            let hour = sample.utc_hour.rem_euclid(24);
            return MAY_TO_JULY.contains(&sample.month.into()) && AOT40_UTC_HOURS.contains(&hour);
        }
        // Missing hours cannot lower a maximum (40 CFR 50, appendix U, section 3).
        let is_us_maximum = self.jurisdiction == Us && self.limit.basis == Basis::DailyMax8Hour;
        sample.is_complete || (is_us_maximum && self.limit.is_above_level(sample.value))
    }
}

/// Returns [`Figure::value`] and [`Figure::at_least`] for the valid samples of a year.
pub fn statistic(limit: &Limit, kind: Kind, samples: &[Sample], coverage: &Coverage) -> (Option<f64>, Option<f64>) {
    if samples.is_empty() {
        return (None, None);
    }
    match limit.statistic {
        Statistic::Mean => (mean_of_periods(kind, samples, [YEAR]), None),
        Statistic::WeightedMean => (mean_of_periods(kind, samples, QUARTERS), None),
        Statistic::PeakSeasonMean => {
            let means = YEAR.filter_map(|first| mean_of_periods(kind, samples, six_months_from(first)));
            (means.reduce(f64::max), None)
        }
        Statistic::Highest(rank) => certain(highest(samples, rank.into())),
        Statistic::Percentile(share) => {
            let rank_in_full_year = rank(share, coverage.possible(YEAR) as usize);
            (highest(samples, rank(share, samples.len())), highest(samples, rank_in_full_year))
        }
        Statistic::Count => certain(Some(count_above(limit, samples))),
        Statistic::ConsecutiveCount => {
            certain(Some(samples.windows(2).filter(|pair| count_above(limit, pair) == 2.0).count() as f64))
        }
        Statistic::EstimatedCount => {
            let mut estimate = 0.0;
            for quarter in samples.chunk_by(|a, b| a.month / 3 == b.month / 3) {
                let possible = coverage.possible(QUARTERS[usize::from(quarter[0].month / 3)].clone());
                estimate += count_above(limit, quarter) * possible / quarter.len() as f64;
            }
            (Some(estimate), Some(count_above(limit, samples)))
        }
        Statistic::Aot40 => {
            let measured: f64 = samples.iter().map(|hour| (hour.value - AOT40_MICROGRAMS).max(0.0)).sum();
            (Some(measured * coverage.possible(MAY_TO_JULY) / samples.len() as f64), Some(measured))
        }
    }
}

/// Returns the result of [`statistic`] for one that further samples can only raise.
fn certain(value: Option<f64>) -> (Option<f64>, Option<f64>) {
    (value, value)
}

/// Returns the highest level that two 8-hour means reach without sharing an hour. A mean needs 6 of the sorted `hours`.
fn second_separate_8_hours(hours: &[Sample]) -> Option<f64> {
    let mut means = Vec::new();
    for end in hours.first()?.utc_hour..hours.last()?.utc_hour + 8 {
        let rest = &hours[hours.partition_point(|hour| hour.utc_hour <= end - 8)..];
        let own = &rest[..rest.partition_point(|hour| hour.utc_hour <= end)];
        means.push((own.len() >= 6).then(|| own.iter().map(|hour| hour.value).sum::<f64>() / own.len() as f64));
    }
    let mut highest_earlier = None;
    let mut levels = Vec::new();
    for (&earlier, &later) in means.iter().zip(means.iter().skip(8)) {
        if earlier > highest_earlier {
            highest_earlier = earlier;
        }
        if let (Some(earlier), Some(later)) = (highest_earlier, later) {
            levels.push(earlier.min(later));
        }
    }
    levels.into_iter().reduce(f64::max)
}

/// Returns six single months. January follows the December of its own year, so that a southern summer is one season.
fn six_months_from(first: usize) -> impl Iterator<Item = Months> {
    YEAR.cycle().skip(first).take(6).map(|month| month..month + 1)
}

/// Returns the mean of the means of `periods`, or `None` if one has no sample.
fn mean_of_periods(kind: Kind, samples: &[Sample], periods: impl IntoIterator<Item = Months>) -> Option<f64> {
    let mut means = Vec::new();
    for months in periods {
        let own = samples.iter().filter(|sample| months.contains(&sample.month.into()));
        means.push(kind.average(own.map(|sample| sample.value)).1?);
    }
    kind.average(means.into_iter()).1
}

fn count_above(limit: &Limit, samples: &[Sample]) -> f64 {
    samples.iter().filter(|sample| limit.is_above_level(sample.value)).count() as f64
}

/// Returns the rank from the top of a percentile, in hundredths, of `count` values (40 CFR 50, appendix N, table 1).
fn rank(share: u16, count: usize) -> usize {
    (count * usize::from(10_000 - share)).div_ceil(10_000)
}

fn highest(samples: &[Sample], rank: usize) -> Option<f64> {
    let mut values = Vec::from_iter(samples.iter().map(|sample| sample.value));
    values.sort_unstable_by(|a, b| b.total_cmp(a));
    values.get(rank.checked_sub(1)?).copied()
}
