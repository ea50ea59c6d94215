//! Latency percentiles from an HdrHistogram, accurate to 0.01% for any number of samples.

use hdrhistogram::Histogram;

/// Maximum recorded latency in microseconds (one hour). Longer latencies are clamped to it.
const LATENCY_MAX_US: u64 = 3_600_000_000;
/// Precision of the histogram. With fewer digits, rounding would affect checks such as "at most twice the baseline
/// p99". The histogram takes 2 MB; one more digit would take ten times as much.
const SIGNIFICANT_DIGITS: u8 = 4;

/// A distribution of request latencies, in milliseconds.
pub struct Latencies {
    histogram: Histogram<u64>,
    sum_ms: f64,
    max_ms: f64,
}

impl FromIterator<f64> for Latencies {
    /// Collects latencies in milliseconds. The histogram records negative values as 0.
    fn from_iter<I: IntoIterator<Item = f64>>(times_ms: I) -> Latencies {
        let histogram = Histogram::new_with_max(LATENCY_MAX_US, SIGNIFICANT_DIGITS)
            .expect("the histogram bounds are valid constants");
        let mut latencies = Latencies { histogram, sum_ms: 0.0, max_ms: 0.0 };
        for time_ms in times_ms {
            latencies.histogram.saturating_record((time_ms * 1e3).round() as u64);
            latencies.sum_ms += time_ms;
            latencies.max_ms = latencies.max_ms.max(time_ms);
        }
        latencies
    }
}

impl Latencies {
    /// Returns the given percentile (0 to 100), or 0 if there are no samples.
    pub fn percentile(&self, percent: f64) -> f64 {
        // The histogram returns the upper bound of a bucket, which may exceed the maximum sample.
        (self.histogram.value_at_quantile(percent / 100.0) as f64 / 1e3).min(self.max_ms)
    }

    /// Returns the mean, or 0 if there are no samples.
    pub fn average(&self) -> f64 {
        if self.histogram.is_empty() { 0.0 } else { self.sum_ms / self.histogram.len() as f64 }
    }

    /// Returns the maximum, or 0 if there are no samples.
    pub fn max(&self) -> f64 {
        self.max_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_match_a_sorted_list() {
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut times: Vec<f64> =
                (0..random.usize(1..2000)).map(|_| random.u32(..9_000_000) as f64 / 1e3).collect();
            let latencies: Latencies = times.iter().copied().collect();
            times.sort_unstable_by(f64::total_cmp);
            for percent in [1.0, 50.0, 95.0, 99.0, 100.0] {
                let rank = (times.len() as f64 * percent / 100.0).ceil() as usize;
                let actual = latencies.percentile(percent);
                let expected = times[rank.max(1) - 1];
                assert!((actual / expected - 1.0).abs() < 1e-4, "seed {seed}, p{percent}: {actual}, not {expected}");
            }
            assert_eq!(latencies.max(), times[times.len() - 1], "seed {seed}");
        }
    }

    #[test]
    fn handles_zero_and_one_sample() {
        let collect = |times: &[f64]| times.iter().copied().collect::<Latencies>();
        let summary = |times: &[f64]| (collect(times).percentile(99.0), collect(times).average(), collect(times).max());
        assert_eq!(summary(&[]), (0.0, 0.0, 0.0));
        assert_eq!(summary(&[7.0]), (7.0, 7.0, 7.0));
        let hour_ms = 3_600_000.0;
        assert!(
            (collect(&[1e9]).percentile(99.0) / hour_ms - 1.0).abs() < 1e-4,
            "longer latencies are clamped to one hour"
        );
    }
}
