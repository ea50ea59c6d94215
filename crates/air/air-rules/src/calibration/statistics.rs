//! Least squares, EPA's metrics and the detection of a clock shift.
//!
//! The metrics are those of EPA's testing protocols for air sensors (EPA/600/R-20/279 and 280), as its library
//! sensortoolkit 1.1.0 defines them.

use std::collections::BTreeMap;

use serde::Serialize;

use super::model::{Instrument, Line};
use super::outliers;
pub use super::pair::Pair;
use crate::{DAY_S, HOUR_S};

/// The R² between humidity and sensor above which a fit cannot tell their effects apart.
const COLLINEAR_R2: f64 = 0.999;
/// The number of hours of full weight that are too few to extend the fitted range far beyond the others.
const PEAK_HOURS: f64 = 5.0;
/// The largest clock shift that is tried. No time zone is further from UTC.
pub const SHIFT_HOURS_MAX: i64 = 14;

/// Finite values by the start of their hour or day, in seconds since 1970.
pub type Series = BTreeMap<i64, f64>;

/// The model reference = `intercept` + `slope` × sensor + `humidity_slope` × humidity.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Fit {
    /// The number of pairs, including outliers.
    pub pairs: usize,
    pub intercept: f64,
    pub slope: f64,
    pub humidity_slope: Option<f64>,
    /// The range of the sensor's values, without outliers and lone peaks.
    pub raw_min: f64,
    pub raw_max: f64,
}

/// The reason why pairs determine no model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FitError {
    #[error("the sensor's value never changes; check the sensor, or choose another period")]
    ConstantSensor,
    #[error("the reference's value never changes; choose another reference or period")]
    ConstantReference,
    #[error("the humidity is constant or follows the sensor's value, so its effect is unknown; omit --humidity")]
    CollinearHumidity,
    #[error("some values are too large to compute with; flag them with `overlay flag`")]
    Overflow,
}

/// The agreement of a sensor (y) with a reference (x). Values without another unit are in the sensor's.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Metrics {
    pub pairs: usize,
    /// The least-squares line of y on x; `None` if x is constant.
    pub slope: Option<f64>,
    pub intercept: Option<f64>,
    /// `None` if x or y is constant.
    pub r2: Option<f64>,
    /// The mean of y − x.
    pub bias: f64,
    /// The root of the mean of (y − x)².
    pub rmse: f64,
    /// `rmse` in percent of the mean of x; `None` unless that is positive.
    pub nrmse: Option<f64>,
}

/// The agreement of several sensors with each other.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Spread {
    /// The number of hours or days in which all sensors have a value.
    pub intervals: usize,
    /// The standard deviation from the sensors' mean in each interval.
    pub sd: f64,
    /// `sd` in percent of the mean of all values; `None` unless that is positive.
    pub cv: Option<f64>,
}

/// A shift of the sensor's times that makes it agree clearly better with the reference.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct ClockShift {
    /// The hours to add to the sensor's times.
    pub hours: i64,
    pub correlation: f64,
    pub unshifted_correlation: f64,
}

impl Fit {
    /// Fits all but the [`outliers`] by least squares, with a term for humidity if all have one.
    ///
    /// # Errors
    /// Fails if the pairs do not determine the coefficients.
    pub fn new(pairs: &[Pair]) -> Result<Fit, FitError> {
        Fit::weighted(pairs, &vec![1.0; pairs.len()])
    }

    /// Acts as [`Fit::new`], given a weight for each pair that is not negative.
    ///
    /// # Errors
    /// Fails if the pairs do not determine the coefficients.
    pub fn weighted(pairs: &[Pair], weights: &[f64]) -> Result<Fit, FitError> {
        let mut kept = Vec::new();
        let mut kept_weights = Vec::new();
        for ((pair, weight), is_outlier) in pairs.iter().zip(weights).zip(outliers::find(pairs, weights)) {
            if !is_outlier && *weight > 0.0 {
                kept.push(*pair);
                kept_weights.push(*weight);
            }
        }
        Ok(Fit { pairs: pairs.len(), ..Fit::least_squares(&kept, &kept_weights)? })
    }

    fn least_squares(pairs: &[Pair], weights: &[f64]) -> Result<Fit, FitError> {
        let sensor = Centred::weighted(pairs.iter().map(|pair| pair.sensor), weights);
        let reference = Centred::weighted(pairs.iter().map(|pair| pair.reference), weights);
        if sensor.is_constant() {
            return Err(FitError::ConstantSensor);
        }
        if reference.is_constant() {
            return Err(FitError::ConstantReference);
        }
        if !(sensor.squares * reference.squares).is_finite() {
            return Err(FitError::Overflow);
        }
        let mut slope = sensor.dot(&reference) / sensor.squares;
        let mut intercept = reference.mean;
        let mut humidity_slope = None;
        if pairs.iter().all(|pair| pair.humidity.is_some()) {
            let humidity = Centred::weighted(pairs.iter().filter_map(|pair| pair.humidity), weights);
            if sensor.correlation(&humidity).is_none_or(|r| r * r > COLLINEAR_R2) {
                return Err(FitError::CollinearHumidity);
            }
            // Solves the two normal equations by eliminating the sensor's slope.
            let shared = sensor.dot(&humidity);
            let remaining_squares = humidity.squares - shared * shared / sensor.squares;
            let coefficient = (humidity.dot(&reference) - slope * shared) / remaining_squares;
            slope -= coefficient * shared / sensor.squares;
            intercept -= coefficient * humidity.mean;
            humidity_slope = Some(coefficient);
        }
        intercept -= slope * sensor.mean;
        let (raw_min, raw_max) = fitted_range(pairs, weights);
        Ok(Fit { pairs: pairs.len(), intercept, slope, humidity_slope, raw_min, raw_max })
    }

    /// Corrects a sensor's value as the views do once the fit is stored.
    pub fn apply(&self, instrument: Instrument, raw: f64, humidity: Option<f64>) -> f64 {
        let Fit { intercept, slope, raw_min, raw_max, .. } = *self;
        let humidity_slope = self.humidity_slope.unwrap_or(0.0);
        Line { intercept, slope, humidity_slope, raw_min, raw_max }.apply(instrument, raw, humidity)
    }
}

/// Returns the range of the sensor's values. The highest [`PEAK_HOURS`] extend that of the others by at most a quarter.
fn fitted_range(pairs: &[Pair], weights: &[f64]) -> (f64, f64) {
    let values = pairs.iter().map(|pair| pair.sensor);
    let (lowest, mut limit) = range(values.clone());
    let (_, full_weight) = range(weights.iter().copied());
    let mut peak_weight = (PEAK_HOURS * full_weight).min(weights.iter().sum::<f64>() / 6.0);
    let mut descending = Vec::from_iter(values.clone().zip(weights));
    descending.sort_by(|(a, _), (b, _)| b.total_cmp(a));
    for (value, &weight) in descending {
        peak_weight -= weight;
        if peak_weight < 0.0 {
            limit = value + (value - lowest) / 4.0;
            break;
        }
    }
    range(values.filter(|value| *value <= limit))
}

impl Metrics {
    /// Compares the intervals that both series have. Returns `None` if there are none.
    pub fn new(sensor: &Series, reference: &Series) -> Option<Metrics> {
        let pairs = join(sensor, reference, 0);
        if pairs.is_empty() {
            return None;
        }
        let y = Centred::new(pairs.iter().map(|(sensor, _)| *sensor));
        let x = Centred::new(pairs.iter().map(|(_, reference)| *reference));
        let squared_errors: f64 = pairs.iter().map(|(sensor, reference)| (sensor - reference).powi(2)).sum();
        let rmse = (squared_errors / pairs.len() as f64).sqrt();
        let slope = if x.is_constant() { None } else { Some(x.dot(&y) / x.squares) };
        Some(Metrics {
            pairs: pairs.len(),
            slope,
            intercept: slope.map(|slope| y.mean - slope * x.mean),
            r2: x.correlation(&y).map(|r| r * r),
            bias: y.mean - x.mean,
            rmse,
            nrmse: percent(rmse, x.mean),
        })
    }
}

impl Spread {
    /// Compares the intervals that all sensors have. Returns `None` if there are none, or fewer than two sensors.
    pub fn new(sensors: &[Series]) -> Option<Spread> {
        let [first, _, ..] = sensors else { return None };
        let mut intervals: usize = 0;
        let mut squares: f64 = 0.0;
        let mut sum_of_means: f64 = 0.0;
        for start in first.keys() {
            let values = Centred::new(sensors.iter().filter_map(|series| series.get(start).copied()));
            if values.deviations.len() == sensors.len() {
                intervals += 1;
                squares += values.squares;
                sum_of_means += values.mean;
            }
        }
        if intervals == 0 {
            return None;
        }
        let sd = (squares / (intervals * sensors.len() - 1) as f64).sqrt();
        Some(Spread { intervals, sd, cv: percent(sd, sum_of_means / intervals as f64) })
    }
}

impl ClockShift {
    /// Returns the shift with the highest correlation, if that is high and exceeds the unshifted one by more than chance.
    pub fn find(sensor: &Series, reference: &Series) -> Option<ClockShift> {
        let (unshifted_correlation, mut pairs) = correlation_at(sensor, reference, 0)?;
        let mut best = ClockShift { hours: 0, correlation: unshifted_correlation, unshifted_correlation };
        // A daily cycle can fit two shifts equally well. The smaller one wins.
        for hours in (1..=SHIFT_HOURS_MAX).flat_map(|hours| [hours, -hours]) {
            if let Some((correlation, count)) = correlation_at(sensor, reference, hours)
                && correlation > best.correlation + 1e-9
            {
                best = ClockShift { hours, correlation, unshifted_correlation };
                pairs = count;
            }
        }
        // With only four days of pairs, some shift often has a moderate correlation by chance.
        let correlation_min = if pairs < 96 { 0.9 } else { 0.5 };
        // Fisher's z has a standard error of about 1 / √n. Hours are not independent, so the margin has a floor.
        let margin = (2.0 / (pairs as f64).sqrt()).max(0.05);
        let gain = fisher_z(best.correlation) - fisher_z(unshifted_correlation);
        (best.correlation >= correlation_min && gain > margin).then_some(best)
    }
}

/// Returns the means of the days that have 75% of their hours. Local time is `offset_s` ahead of UTC.
///
/// A series that usually has only every second or third hour needs 75% of those.
pub fn daily_means(hours: &Series, offset_s: i64) -> Series {
    let mut gaps: Vec<i64> = hours.keys().zip(hours.keys().skip(1)).map(|(hour, next)| next - hour).collect();
    gaps.sort_unstable();
    let step_hours = gaps.get(gaps.len() / 2).map_or(1, |gap| (gap / HOUR_S).clamp(1, 3));
    let mut days: BTreeMap<i64, (i64, f64)> = BTreeMap::new();
    for (start, value) in hours {
        let (count, sum) = days.entry(start - (start + offset_s).rem_euclid(DAY_S)).or_default();
        *count += 1;
        *sum += value;
    }
    days.retain(|_, (count, _)| *count * step_hours >= 18);
    days.into_iter().map(|(day, (count, sum))| (day, sum / count as f64)).collect()
}

/// Returns the lowest and the highest value.
pub fn range(values: impl Iterator<Item = f64>) -> (f64, f64) {
    values.fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), value| (low.min(value), high.max(value)))
}

/// Returns the correlation and the number of pairs, if there is at least a day of them.
fn correlation_at(sensor: &Series, reference: &Series, shift_hours: i64) -> Option<(f64, usize)> {
    let pairs = join(sensor, reference, shift_hours * HOUR_S);
    if pairs.len() < 24 {
        return None;
    }
    let y = Centred::new(pairs.iter().map(|(sensor, _)| *sensor));
    let x = Centred::new(pairs.iter().map(|(_, reference)| *reference));
    Some((x.correlation(&y)?, pairs.len()))
}

fn fisher_z(correlation: f64) -> f64 {
    correlation.clamp(-0.999_999, 0.999_999).atanh()
}

/// Pairs each value of the sensor with the reference's value `shift_s` later.
fn join(sensor: &Series, reference: &Series, shift_s: i64) -> Vec<(f64, f64)> {
    sensor.iter().filter_map(|(start, value)| Some((*value, *reference.get(&(start + shift_s))?))).collect()
}

fn percent(value: f64, mean: f64) -> Option<f64> {
    if mean > 0.0 { Some(100.0 * value / mean) } else { None }
}

/// Values as deviations from their mean, whose products do not lose digits to cancellation.
struct Centred {
    mean: f64,
    deviations: Vec<f64>,
    /// The sum of the squared deviations.
    squares: f64,
}

impl Centred {
    fn new(values: impl Iterator<Item = f64>) -> Centred {
        let values: Vec<f64> = values.collect();
        let weights = vec![1.0; values.len()];
        Centred::weighted(values.into_iter(), &weights)
    }

    /// Scales each deviation by the root of its relative weight, so that sums of products are weighted.
    fn weighted(values: impl Iterator<Item = f64>, weights: &[f64]) -> Centred {
        let mut deviations: Vec<f64> = values.collect();
        let total = weights.iter().sum::<f64>().max(f64::MIN_POSITIVE);
        let mean = deviations.iter().zip(weights).map(|(value, weight)| value * weight).sum::<f64>() / total;
        for (value, weight) in deviations.iter_mut().zip(weights) {
            *value = (*value - mean) * (weight * weights.len() as f64 / total).sqrt();
        }
        let squares = deviations.iter().map(|deviation| deviation * deviation).sum();
        Centred { mean, deviations, squares }
    }

    /// Returns whether the values differ only by rounding, as means of equal readings do.
    fn is_constant(&self) -> bool {
        self.squares == 0.0 || self.deviations.iter().all(|deviation| deviation.abs() < 1e-9 * self.mean.abs())
    }

    fn dot(&self, other: &Centred) -> f64 {
        self.deviations.iter().zip(&other.deviations).map(|(left, right)| left * right).sum()
    }

    fn correlation(&self, other: &Centred) -> Option<f64> {
        if self.is_constant() || other.is_constant() {
            return None;
        }
        Some(self.dot(other) / (self.squares * other.squares).sqrt())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns consecutive hours from 1970 on.
    pub fn hours(values: impl IntoIterator<Item = f64>) -> Series {
        (0_i64..).map(|hour| hour * HOUR_S).zip(values).collect()
    }

    /// Returns a number from 0 to 1 that looks random.
    pub fn noise(index: i64) -> f64 {
        ((index as f64 * 12.9898).sin() * 43_758.545).rem_euclid(1.0)
    }

    /// Returns a concentration from 5 to 55 with a daily cycle.
    pub fn air(hour: i64) -> f64 {
        25.0 + 20.0 * (hour as f64 * std::f64::consts::TAU / 24.0).sin() + 10.0 * noise(hour)
    }

    /// Returns the pairs of a sensor that reads about twice the [`air`].
    pub fn noisy_pairs(count: i64) -> Vec<Pair> {
        let mut pairs = Vec::new();
        for hour in 0..count {
            let sensor = 2.0 * air(hour) + noise(hour + 1000);
            pairs.push(Pair { utc_s: hour * HOUR_S, sensor, reference: air(hour), humidity: None });
        }
        pairs
    }

    #[track_caller]
    pub fn assert_near(actual: f64, expected: f64) {
        assert!((actual - expected).abs() < 1e-9, "{actual} is not {expected}");
    }

    fn fit(sensor: [f64; 4], reference: [f64; 4], humidity: Option<[f64; 4]>) -> Result<Fit, FitError> {
        let pairs = [0, 1, 2, 3].map(|row: usize| Pair {
            utc_s: 0,
            sensor: sensor[row],
            reference: reference[row],
            humidity: humidity.map(|values| values[row]),
        });
        Fit::new(&pairs)
    }

    #[test]
    fn fits_the_reference_to_the_sensor() {
        // The sums of products of the deviations are 5 for the sensor with itself, and 7 with the reference.
        let line = fit([1.0, 2.0, 3.0, 4.0], [2.0, 3.0, 5.0, 6.0], None).unwrap();
        assert_near(line.slope, 1.4);
        assert_near(line.intercept, 0.5);
        assert_eq!((line.humidity_slope, line.raw_min, line.raw_max), (None, 1.0, 4.0));
    }

    #[test]
    fn a_weight_counts_as_repeated_pairs() {
        let pairs = noisy_pairs(20);
        let weighted = Fit::weighted(&pairs, &[[0.2; 10], [0.1; 10]].concat()).unwrap();
        let repeated = Fit::new(&[&pairs[..10], &pairs[..]].concat()).unwrap();
        assert_near(weighted.slope, repeated.slope);
        assert_near(weighted.intercept, repeated.intercept);
    }

    #[test]
    fn a_peak_extends_the_range_only_with_more_than_five_hours_of_full_weight() {
        for (count, weight, is_extended) in [(5, 1.0, false), (6, 1.0, true), (40, 0.1, false)] {
            let mut pairs = noisy_pairs(300);
            let mut weights = [1.0; 300];
            pairs[..count].fill(Pair { utc_s: 0, sensor: 600.0, reference: 300.0, humidity: None });
            weights[..count].fill(weight);
            assert_eq!(Fit::weighted(&pairs, &weights).unwrap().raw_max == 600.0, is_extended, "{count}");
        }
    }

    #[test]
    fn recovers_the_effect_of_humidity() {
        // 3 + 2 × sensor − 0.1 × humidity.
        let plane = fit([1.0, 2.0, 3.0, 4.0], [1.0, 0.0, 4.0, 2.0], Some([40.0, 70.0, 50.0, 90.0])).unwrap();
        assert_near(plane.intercept, 3.0);
        assert_near(plane.slope, 2.0);
        assert_near(plane.humidity_slope.unwrap(), -0.1);
        assert_near(plane.apply(Instrument::default(), 10.0, Some(50.0)), 18.0);
    }

    #[test]
    fn rejects_pairs_that_determine_no_model() {
        let rising = [1.0, 2.0, 3.0, 4.0];
        assert_eq!(fit([0.3, 0.1 + 0.2, 0.3, 0.3], rising, None), Err(FitError::ConstantSensor));
        assert_eq!(fit([1e3, 1e3 + 1e-8, 1e3, 1e3], rising, None), Err(FitError::ConstantSensor));
        assert_eq!(fit(rising, [0.0; 4], None), Err(FitError::ConstantReference));
        assert_eq!(fit(rising, rising, Some([99.9; 4])), Err(FitError::CollinearHumidity));
        assert_eq!(fit(rising, rising, Some([80.0, 70.0, 60.0, 50.0])), Err(FitError::CollinearHumidity));
        assert_eq!(fit([1.0, 2.0, 3.0, 1e300], rising, None), Err(FitError::Overflow));
        assert_eq!(Fit::new(&[]), Err(FitError::ConstantSensor));
    }

    #[test]
    fn measures_errors_against_the_reference_and_not_against_the_line() {
        let metrics = Metrics::new(&hours([2.0, 3.0, 5.0, 6.0, 99.0]), &hours([1.0, 2.0, 3.0, 4.0])).unwrap();
        assert_eq!(metrics.pairs, 4);
        assert_near(metrics.slope.unwrap(), 1.4);
        assert_near(metrics.intercept.unwrap(), 0.5);
        assert_near(metrics.r2.unwrap(), 0.98);
        assert_near(metrics.bias, 1.5);
        assert_near(metrics.rmse, 2.5_f64.sqrt());
        assert_near(metrics.nrmse.unwrap(), 40.0 * 2.5_f64.sqrt());

        let flat = Metrics::new(&hours([1.0, 2.0]), &hours([0.0, 0.0])).unwrap();
        assert_eq!([flat.slope, flat.intercept, flat.r2, flat.nrmse], [None; 4]);
        assert_eq!(Metrics::new(&hours([1.0]), &Series::new()), None);
    }

    #[test]
    fn spread_uses_the_intervals_that_all_sensors_have() {
        let spread = Spread::new(&[hours([1.0, 4.0, 99.0]), hours([3.0, 8.0])]).unwrap();
        assert_eq!(spread.intervals, 2);
        assert_near(spread.sd, (10.0_f64 / 3.0).sqrt());
        assert_near(spread.cv.unwrap(), 25.0 * spread.sd);
        assert_eq!(Spread::new(&[hours([1.0])]), None);
        assert_eq!(Spread::new(&[hours([1.0]), Series::new()]), None);
    }

    #[test]
    fn a_local_day_needs_three_quarters_of_its_hours() {
        let mut series = hours([2.0; 41]);
        assert_eq!(daily_means(&series, 0), Series::from([(0, 2.0)]));
        // The days have 23 and 18 hours.
        assert_eq!(daily_means(&series, HOUR_S), Series::from([(-HOUR_S, 2.0), (23 * HOUR_S, 2.0)]));
        // The days have 12 and 9 hours.
        series.retain(|start, _| start % (2 * HOUR_S) == 0);
        assert_eq!(daily_means(&series, 0).len(), 2);
    }

    #[test]
    fn finds_every_clock_shift_and_no_other() {
        let reference = hours((0..240).map(air));
        for shift in -SHIFT_HOURS_MAX..=SHIFT_HOURS_MAX {
            let sensor = hours((0..240).map(|hour| 2.0 * air(hour + shift) + 5.0 * noise(hour + 1000)));
            let found = ClockShift::find(&sensor, &reference).map(|found| found.hours);
            assert_eq!(found, (shift != 0).then_some(shift));
        }
    }

    #[test]
    fn a_noisy_or_unrelated_sensor_has_no_clock_shift() {
        let reference = hours((0..240).map(air));
        for start in (1..50).map(|run| run * 1000) {
            for weight in [0.0, 1.0] {
                let sensor = hours((0..240).map(|hour| weight * air(hour) + 60.0 * noise(start + hour)));
                assert_eq!(ClockShift::find(&sensor, &reference), None, "{start}, {weight}");
            }
        }
    }

    #[test]
    fn a_clock_shift_needs_a_day_of_pairs_or_four_if_its_correlation_is_moderate() {
        let reference = hours((0..240).map(noise));
        // Noise as strong as the signal leaves a correlation of about 0.7.
        for (count, weight, expected) in [(23, 0.0, None), (24, 0.0, Some(3)), (95, 1.0, None), (96, 1.0, Some(3))] {
            let sensor = hours((0..count).map(|hour| noise(hour + 3) + weight * noise(hour + 1000)));
            assert_eq!(ClockShift::find(&sensor, &reference).map(|found| found.hours), expected, "{count}");
        }
    }

    #[test]
    fn of_equally_good_clock_shifts_the_smallest_wins() {
        let reference = hours((0..240).map(|hour| noise(hour % 12)));
        let sensor = hours((0..240).map(|hour| noise((hour + 2) % 12)));
        assert_eq!(ClockShift::find(&sensor, &reference).unwrap().hours, 2);
    }

    #[test]
    fn the_median_gap_sets_the_hours_that_a_day_needs() {
        let sampled = Series::from([0, 1, 2, 4, 6, 8, 10, 12, 14].map(|hour| (hour * HOUR_S, 3.0)));
        assert_eq!(daily_means(&sampled, 0), Series::from([(0, 3.0)]));
        assert_eq!(daily_means(&sampled, -HOUR_S), Series::new());
    }

    #[test]
    fn the_spread_of_three_sensors_is_their_standard_deviation() {
        let spread = Spread::new(&[hours([8.0]), hours([10.0]), hours([12.0])]);
        assert_eq!(spread, Some(Spread { intervals: 1, sd: 2.0, cv: Some(20.0) }));
    }
}
