//! Latencies in a histogram (HdrHistogram): to a ten-thousandth, however many there are.

use hdrhistogram::Histogram;

/// Longer times count as this: an hour, in microseconds.
const TIME_MAX_US: u64 = 3_600_000_000;
/// Digits that are kept. Fewer: a p99 that is compared with its double would be rounded visibly. More: ten times the
/// memory, which is 2 MB.
const DIGITS: u8 = 4;

/// Times of requests, in milliseconds.
pub struct Latencies {
    histogram: Histogram<u64>,
    sum_ms: f64,
    max_ms: f64,
}

impl FromIterator<f64> for Latencies {
    /// From times in milliseconds; what is below 0 counts as 0.
    fn from_iter<I: IntoIterator<Item = f64>>(times_ms: I) -> Latencies {
        let histogram = Histogram::new_with_max(TIME_MAX_US, DIGITS).expect("bounds that it takes");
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
    /// The time that so many percent do not exceed; 0 of none.
    pub fn percentile(&self, percent: f64) -> f64 {
        // The histogram gives the upper end of a step, which may be above all that occurred.
        (self.histogram.value_at_quantile(percent / 100.0) as f64 / 1e3).min(self.max_ms)
    }

    /// The mean; 0 of none.
    pub fn average(&self) -> f64 {
        if self.histogram.is_empty() { 0.0 } else { self.sum_ms / self.histogram.len() as f64 }
    }

    /// The longest; 0 of none.
    pub fn max(&self) -> f64 {
        self.max_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_those_of_a_sorted_list() {
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut times: Vec<f64> =
                (0..random.usize(1..2000)).map(|_| random.u32(..9_000_000) as f64 / 1e3).collect();
            let latencies: Latencies = times.iter().copied().collect();
            times.sort_unstable_by(f64::total_cmp);
            for percent in [1.0, 50.0, 95.0, 99.0, 100.0] {
                let rank = (times.len() as f64 * percent / 100.0).ceil() as usize;
                let (found, expected) = (latencies.percentile(percent), times[rank.max(1) - 1]);
                assert!((found / expected - 1.0).abs() < 1e-4, "seed {seed}, p{percent}: {found}, not {expected}");
            }
            assert_eq!(latencies.max(), times[times.len() - 1], "seed {seed}");
        }
    }

    #[test]
    fn nothing_and_one_have_figures() {
        let of = |times: &[f64]| times.iter().copied().collect::<Latencies>();
        let figures = |times: &[f64]| (of(times).percentile(99.0), of(times).average(), of(times).max());
        assert_eq!(figures(&[]), (0.0, 0.0, 0.0));
        assert_eq!(figures(&[7.0]), (7.0, 7.0, 7.0));
        let hour_ms = 3_600_000.0;
        assert!((of(&[1e9]).percentile(99.0) / hour_ms - 1.0).abs() < 1e-4, "longer counts as an hour");
    }
}
