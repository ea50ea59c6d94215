//! Fits one line per day for all sensors of a make, from those that are near monitors.
//!
//! The method is tested as it is used: each day's hours are predicted by a line from earlier days and, where there are
//! several, from other monitors. This is rolling-origin cross-validation (Tashman, 2000), grouped by monitor.
//!
//! Invariant: a day's decision depends only on the samples of the [`LOOK_BACK_S`] before its [`cutoff_s`].

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::model::{Instrument, PM25_SLOPE_MIN};
use super::outliers;
use super::statistics::{Fit, Metrics, Pair, Series};
use super::uncertainty::Errors;
use crate::area::median;
use crate::{DAY_S, HOUR_S};

/// The distance up to which a sensor and a monitor are taken to measure the same air.
pub const DISTANCE_KM_MAX: f64 = 1.0;
/// The time for which a fit applies, unless the next one replaces it. The second day covers a late or missed run.
pub const VALIDITY_S: i64 = 2 * DAY_S;
/// The time without a sample after which no more fits are made.
pub const SILENCE_MAX_S: i64 = 7 * DAY_S;
/// The period of the tested hours, and that of the fit that predicted the oldest of them.
pub const LOOK_BACK_S: i64 = 2 * WINDOW_S;

/// The time from the end of an hour until agencies have usually published it.
const DELAY_S: i64 = 2 * HOUR_S;
/// The age at which an hour has half its weight, and at which it is dropped.
const HALF_LIFE_S: i64 = 7 * DAY_S;
const WINDOW_S: i64 = 4 * HALF_LIFE_S;
/// The number of hours that a sensor needs to take part in a fit, and that a test needs.
const HOURS_MIN: usize = 72;
/// The R² with its monitor below which a sensor is taken to be blocked, indoors or beside a source.
const R2_MIN: f64 = 0.25;
/// The number of groups of monitors that are left out in turn. It keeps the work linear in the number of monitors.
const FOLDS_MAX: usize = 5;

/// An hour of a sensor and of a monitor near it, in µg/m³.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// Numbers that identify the two sites, in the order of their IDs.
    pub monitor: usize,
    pub sensor: usize,
    pub pair: Pair,
    /// The sensor's value without a calibration, which includes its default correction.
    pub baseline: f64,
    pub instrument: Instrument,
}

/// A line whose method has tested better than no calibration.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct TestedFit {
    pub fit: Fit,
    pub errors: Errors,
    /// The numbers of monitors and of different hours in the test.
    pub monitors: usize,
    pub hours: usize,
    /// The RMSE of the test in µg/m³, with and without a calibration.
    pub rmse: f64,
    pub baseline_rmse: f64,
}

/// The reason why a day has no fit.
#[derive(Debug, Clone, Copy, PartialEq, thiserror::Error)]
pub enum Refusal {
    #[error("no sensor has shared an hour with a monitor for {} days", SILENCE_MAX_S / DAY_S)]
    Silent,
    #[error("no sensor has followed its monitor for {HOURS_MIN} hours with an R² of at least {R2_MIN}")]
    NoHealthySensor,
    #[error("only {0} of the required {HOURS_MIN} hours have been tested")]
    Untested(usize),
    #[error("the slope is below {PM25_SLOPE_MIN}, so the fit would hide smoke")]
    Flat,
    #[error("the tested RMSE is {rmse:.2} µg/m³, and {baseline_rmse:.2} without a calibration")]
    NotBetter { rmse: f64, baseline_rmse: f64 },
}

/// The recent samples of one make.
#[derive(Debug, Default)]
pub struct Calibrator {
    samples: Vec<Sample>,
    /// The hours of the latest fit, by monitor.
    fitted: BTreeMap<usize, Vec<Pair>>,
    /// Samples with the values that earlier lines gave them.
    predictions: Vec<(Sample, f64)>,
}

/// Returns the Unix time before which an hour must start to count for the day that starts at `day_s`.
pub fn cutoff_s(day_s: i64) -> i64 {
    day_s - DELAY_S
}

impl Calibrator {
    /// Returns the fit for the day that starts at the Unix time `day_s`. It must be called for consecutive days, with
    /// the samples between the [`cutoff_s`] of the previous day and that of this one, in order of time.
    ///
    /// # Errors
    /// Returns the reason why the sensors should have no calibration.
    pub fn advance(&mut self, day_s: i64, samples: &[Sample]) -> Result<TestedFit, Refusal> {
        let end_s = cutoff_s(day_s);
        self.predict(samples, end_s - DAY_S);
        self.samples.extend(samples);
        self.samples.retain(|sample| sample.pair.utc_s >= end_s - WINDOW_S);
        self.predictions.retain(|(sample, _)| sample.pair.utc_s >= end_s - WINDOW_S);
        self.fitted = healthy_medians(&self.samples);
        if self.samples.last().is_none_or(|last| last.pair.utc_s < end_s - SILENCE_MAX_S) {
            return Err(Refusal::Silent);
        }
        self.test(self.fit_without(&[], end_s).ok_or(Refusal::NoHealthySensor)?)
    }

    /// Predicts new samples from the hours before `end_s`. A monitor's own are used only if the others give no line.
    fn predict(&mut self, samples: &[Sample], end_s: i64) {
        let monitors = BTreeSet::from_iter(samples.iter().map(|sample| sample.monitor));
        for fold in 0..monitors.len().min(FOLDS_MAX) {
            let left_out = Vec::from_iter(monitors.iter().copied().skip(fold).step_by(FOLDS_MAX));
            let Some(fit) = self.fit_without(&left_out, end_s).or_else(|| self.fit_without(&[], end_s)) else {
                continue;
            };
            for sample in samples.iter().filter(|sample| left_out.contains(&sample.monitor)) {
                self.predictions.push((*sample, fit.apply(sample.instrument, sample.pair.sensor, None)));
            }
        }
    }

    /// Fits a rising line to the hours of the other monitors, weighted by their age at `end_s`.
    fn fit_without(&self, left_out: &[usize], end_s: i64) -> Option<Fit> {
        let mut pairs = Vec::<Pair>::new();
        for (monitor, hours) in &self.fitted {
            if !left_out.contains(monitor) {
                pairs.extend(hours);
            }
        }
        if pairs.is_empty() {
            return None;
        }
        let weights = pairs.iter().map(|pair| ((pair.utc_s - end_s) as f64 / HALF_LIFE_S as f64).exp2());
        Fit::weighted(&pairs, &Vec::from_iter(weights)).ok().filter(|fit| fit.slope > 0.0)
    }

    /// Accepts `fit` if the predictions were better than no calibration.
    fn test(&self, fit: Fit) -> Result<TestedFit, Refusal> {
        let pairs = Vec::from_iter(self.predictions.iter().map(|(sample, _)| sample.pair));
        let hours = BTreeSet::from_iter(pairs.iter().map(|pair| pair.utc_s)).len();
        if hours < HOURS_MIN {
            return Err(Refusal::Untested(hours));
        }
        if fit.slope < PM25_SLOPE_MIN {
            return Err(Refusal::Flat);
        }
        // One hour of a failed laser would otherwise decide the comparison.
        let usual = without_outliers(&self.predictions, &pairs);
        let rmse = root_mean_square(usual.iter().map(|(sample, value)| value - sample.pair.reference));
        let baseline_rmse = root_mean_square(usual.iter().map(|(sample, _)| sample.baseline - sample.pair.reference));
        if rmse.is_nan() || rmse >= baseline_rmse {
            return Err(Refusal::NotBetter { rmse, baseline_rmse });
        }
        let monitors = BTreeSet::from_iter(self.predictions.iter().map(|(sample, _)| sample.monitor)).len();
        let tested = Errors::new(self.predictions.iter().map(|(sample, value)| (*value, sample.pair.reference)));
        let errors = at_other_sites(tested.ok_or(Refusal::Untested(hours))?, monitors);
        Ok(TestedFit { fit, errors, monitors, hours, rmse, baseline_rmse })
    }
}

/// Widens the errors at `monitors` places for use at another, whose bias may have either sign. The factor is that of a
/// prediction interval for one further observation.
fn at_other_sites(tested: Errors, monitors: usize) -> Errors {
    let high = tested.widened().high * (1.0 + 1.0 / monitors as f64).sqrt();
    Errors { low: -high, high }
}

/// Pairs each hour of each monitor with the median of its healthy sensors.
fn healthy_medians(samples: &[Sample]) -> BTreeMap<usize, Vec<Pair>> {
    let mut by_sensor = BTreeMap::<(usize, usize), Vec<Pair>>::new();
    for sample in samples {
        by_sensor.entry((sample.monitor, sample.sensor)).or_default().push(sample.pair);
    }
    let mut by_monitor = BTreeMap::<usize, Vec<Pair>>::new();
    for ((monitor, _), pairs) in by_sensor {
        if is_healthy(&pairs) {
            by_monitor.entry(monitor).or_default().extend(pairs);
        }
    }
    for pairs in by_monitor.values_mut() {
        pairs.sort_by_key(|pair| pair.utc_s);
        *pairs = pairs.chunk_by(|a, b| a.utc_s == b.utc_s).map(median_pair).collect();
    }
    by_monitor
}

fn median_pair(hour: &[Pair]) -> Pair {
    Pair { sensor: median(hour.iter().map(|pair| pair.sensor).collect()), ..hour[0] }
}

/// Returns whether a sensor rises and falls with its monitor.
fn is_healthy(pairs: &[Pair]) -> bool {
    if pairs.len() < HOURS_MIN {
        return false;
    }
    let usual = without_outliers(pairs, pairs);
    let sensor = Series::from_iter(usual.iter().map(|pair| (pair.utc_s, pair.sensor)));
    let reference = Series::from_iter(usual.iter().map(|pair| (pair.utc_s, pair.reference)));
    let Some(Metrics { slope: Some(slope), r2: Some(r2), .. }) = Metrics::new(&sensor, &reference) else {
        return false;
    };
    slope > 0.0 && r2 >= R2_MIN
}

/// Returns the `items` whose counterparts in `pairs` are not gross outliers.
fn without_outliers<'a, T>(items: &'a [T], pairs: &[Pair]) -> Vec<&'a T> {
    let marks = outliers::find(pairs, &vec![1.0; pairs.len()]);
    items.iter().zip(marks).filter(|(_, is_outlier)| !is_outlier).map(|(item, _)| item).collect()
}

fn root_mean_square(errors: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = errors.len() as f64;
    (errors.map(|error| error * error).sum::<f64>() / count).sqrt()
}

#[cfg(test)]
mod tests;
