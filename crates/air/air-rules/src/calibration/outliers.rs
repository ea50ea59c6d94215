//! Finds the hours in which a sensor or its reference has failed grossly.
//!
//! The test is the distance from the line of repeated medians (Siegel, 1982), which tolerates faults in almost half of
//! the pairs. It is lenient, so that sound hours get the ordinary least squares of EPA's protocols.

use super::pair::Pair;

/// The minimum number of pairs among which an outlier can be recognized.
const PAIRS_MIN: usize = 6;
/// The number of pairs that determine the line, whose cost is quadratic.
const SAMPLE_SIZE: usize = 100;
/// The residual of an outlier in median residuals. It is ten standard deviations of a normal distribution.
const RESIDUAL_RATIO_MIN: f64 = 15.0;
/// The factor by which a failed sensor exceeds the reference and the usual values of both.
const RUNAWAY_RATIO_MIN: f64 = 15.0;
/// The residual that is due to rounding.
const ROUNDING: f64 = 1e-9;

/// Returns for each pair whether it is an outlier. There must be a weight, not negative, for each.
///
/// Errors grow with the concentration, so an outlier must also differ from the line by a factor of two.
pub fn find(pairs: &[Pair], weights: &[f64]) -> Vec<bool> {
    let Some(line) = MedianLine::new(pairs, weights) else { return vec![false; pairs.len()] };
    pairs.iter().map(|pair| line.is_far_from(pair)).collect()
}

struct MedianLine {
    intercept: f64,
    slope: f64,
    median_residual: f64,
    /// The median of the larger magnitude in each pair.
    level: f64,
}

impl MedianLine {
    /// Returns `None` if there are too few pairs, or the sensor is constant.
    fn new(pairs: &[Pair], weights: &[f64]) -> Option<MedianLine> {
        if pairs.len() < PAIRS_MIN {
            return None;
        }
        let mut points = sample(pairs, weights);
        let level = median(points.iter().map(|point| point.sensor.abs().max(point.reference.abs())))?;
        points.retain(|point| !is_runaway(point, level));
        let slope = median(points.iter().filter_map(|point| median_slope(point, &points)))?;
        let intercept = median(points.iter().map(|point| point.reference - slope * point.sensor))?;
        let residuals = points.iter().map(|point| (point.reference - intercept - slope * point.sensor).abs());
        Some(MedianLine { intercept, slope, median_residual: median(residuals)?, level })
    }

    fn is_far_from(&self, pair: &Pair) -> bool {
        if is_runaway(pair, self.level) {
            return true;
        }
        let expected = self.intercept + self.slope * pair.sensor;
        let residual = (pair.reference - expected).abs() - ROUNDING;
        residual > RESIDUAL_RATIO_MIN * self.median_residual && residual > expected.abs().min(pair.reference.abs())
    }
}

/// Returns whether the sensor alone is extremely high. In clean air, days of such hours flatten even a line of medians.
fn is_runaway(pair: &Pair, level: f64) -> bool {
    pair.sensor > RUNAWAY_RATIO_MIN * level.max(pair.reference.abs())
}

/// Returns the pairs at evenly spaced, weighted quantiles of the sensor's values.
fn sample<'a>(pairs: &'a [Pair], weights: &[f64]) -> Vec<&'a Pair> {
    let mut sorted = Vec::from_iter(pairs.iter().zip(weights));
    sorted.sort_by(|(a, _), (b, _)| a.sensor.total_cmp(&b.sensor));
    let total: f64 = weights.iter().sum();
    let mut passed = 0.0;
    let mut points = Vec::with_capacity(SAMPLE_SIZE);
    for (pair, &weight) in sorted {
        passed += weight;
        points.resize((passed / total * SAMPLE_SIZE as f64).round() as usize, pair);
    }
    points
}

fn median_slope(from: &Pair, points: &[&Pair]) -> Option<f64> {
    let others = points.iter().filter(|to| to.sensor != from.sensor);
    median(others.map(|to| (to.reference - from.reference) / (to.sensor - from.sensor)))
}

/// Returns the median, or the upper one of an even number of values.
fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values = Vec::from_iter(values);
    if values.is_empty() {
        return None;
    }
    let middle = values.len() / 2;
    let (_, median, _) = values.select_nth_unstable_by(middle, f64::total_cmp);
    Some(*median)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calibration::statistics::tests::{noise, noisy_pairs};

    #[test]
    fn finds_a_failure_of_either_instrument_in_up_to_two_fifths_of_the_hours() {
        for failed in [0, 1, 120] {
            let expected = Vec::from_iter((0..300).map(|index| index < failed));
            let mut pairs = noisy_pairs(300);
            for pair in &mut pairs[..failed] {
                pair.sensor = 1600.0 + 100.0 * noise(pair.utc_s);
            }
            assert_eq!(find(&pairs, &[1.0; 300]), expected);
            for pair in &mut pairs {
                std::mem::swap(&mut pair.sensor, &mut pair.reference);
            }
            assert_eq!(find(&pairs, &[1.0; 300]), expected);
        }
    }

    #[test]
    fn finds_a_failed_laser_among_hours_that_hardly_correlate() {
        let mut pairs = noisy_pairs(300);
        for (index, pair) in pairs.iter_mut().enumerate() {
            pair.sensor = if index < 110 { 1700.0 } else { 10.0 * noise(pair.utc_s) };
        }
        assert_eq!(find(&pairs, &[1.0; 300]), Vec::from_iter((0..300).map(|index| index < 110)));
    }

    #[test]
    fn keeps_smoke_that_both_instruments_measure() {
        let mut pairs = noisy_pairs(300);
        pairs[0] = Pair { sensor: 300.0, reference: 250.0, ..pairs[0] };
        assert!(!find(&pairs, &[1.0; 300]).contains(&true));
    }
}
