//! A sliding window of duration samples.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use overlay_core::lengths::to_u32;

use super::counters::WaitStats;

/// The window size. Overlay's predecessors averaged over the same number of samples, so the metrics are comparable.
const SAMPLES_MAX: usize = 200;

/// A ring buffer of the last 200 durations.
#[derive(Debug, Default)]
pub struct RecentDurations {
    samples: VecDeque<Duration>,
    /// The running sum of the samples, because every rejection needs the mean.
    sum: Duration,
}

impl RecentDurations {
    /// Adds a sample, and drops the oldest if the buffer is full.
    pub fn add(&mut self, sample: Duration) {
        if self.samples.len() == SAMPLES_MAX
            && let Some(oldest) = self.samples.pop_front()
        {
            self.sum -= oldest;
        }
        self.samples.push_back(sample);
        self.sum += sample;
    }

    /// Returns the mean, or `None` if there are no samples.
    pub fn average(&self) -> Option<Duration> {
        (!self.samples.is_empty()).then(|| self.sum / to_u32(self.samples.len()))
    }

    /// Returns the mean of the last `counts.end()` samples, or `None` if there are fewer than `counts.start()`.
    pub fn average_of_last(&self, counts: RangeInclusive<usize>) -> Option<Duration> {
        let count = self.samples.len().min(*counts.end());
        let sum: Duration = self.samples.range(self.samples.len() - count..).sum();
        (count > 0 && count >= *counts.start()).then(|| sum / to_u32(count))
    }

    /// Returns the mean, the median and the 99th percentile.
    pub fn summary(&self) -> WaitStats {
        WaitStats { average: self.average(), p50: self.percentile(50), p99: self.percentile(99) }
    }

    /// Returns the nearest-rank percentile, or `None` if there are no samples.
    pub fn percentile(&self, percent: usize) -> Option<Duration> {
        let mut sorted: Vec<Duration> = self.samples.iter().copied().collect();
        sorted.sort_unstable();
        let rank = (sorted.len() * percent).div_ceil(100);
        sorted.get(rank.saturating_sub(1)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_the_last_200_samples() {
        let ms = Duration::from_millis;
        let mut recent = RecentDurations::default();
        assert_eq!((recent.average(), recent.percentile(99)), (None, None));
        recent.add(ms(7));
        assert_eq!(
            (recent.average(), recent.percentile(50), recent.percentile(99)),
            (Some(ms(7)), Some(ms(7)), Some(ms(7)))
        );
        (1..=1_000).for_each(|i| recent.add(ms(i)));
        assert_eq!(recent.average(), Some(Duration::from_micros(900_500)));
        assert_eq!((recent.percentile(50), recent.percentile(99)), (Some(ms(900)), Some(ms(998))));
        assert_eq!((recent.average_of_last(1..=3), recent.average_of_last(1..=900)), (Some(ms(999)), recent.average()));
        assert_eq!((recent.average_of_last(0..=0), recent.average_of_last(201..=900)), (None, None));
    }
}
