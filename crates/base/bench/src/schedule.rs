//! Request schedules. Arrival times are derived from a seed and do not depend on responses, so a slow server cannot
//! reduce its own load (coordinated omission) and a run can be repeated.

use std::time::Duration;

use fastrand::Rng;
use serde::Deserialize;

/// The arrival process of a request source.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Pace {
    /// Open loop with independent random arrivals, at `rate` requests per second on average.
    Poisson { rate: f64 },
    /// Open loop with evenly spaced arrivals, at `rate` requests per second. Use it if requests must not queue behind
    /// each other by chance.
    Steady { rate: f64 },
    /// Closed loop with `concurrency` requests in flight, each replaced when it finishes. `requests` optionally limits
    /// the total.
    Closed { concurrency: usize, requests: Option<u64> },
}

/// The pace and active period of a source. Times are relative to the start of the run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Timing {
    pub pace: Pace,
    pub from: Duration,
    pub until: Duration,
}

/// An iterator over the due times of one open-loop source, relative to the start of the run. It is empty for a closed
/// loop.
pub struct Schedule {
    timing: Timing,
    random: Rng,
    /// The due time of the previous request.
    last_due: Duration,
}

impl Schedule {
    /// Creates the schedule for source number `source`. Each source has its own random stream, so omitting one does not
    /// affect the others. Multiples of the golden-ratio constant spread their seeds apart.
    pub fn new(timing: Timing, seed: u64, source: usize) -> Schedule {
        let random = Rng::with_seed(seed.wrapping_add(0x9E37_79B9 * (source as u64 + 1)));
        Schedule { timing, random, last_due: timing.from }
    }
}

impl Iterator for Schedule {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let gap = match &self.timing.pace {
            // `1 - f64()` is positive, so its logarithm is finite.
            Pace::Poisson { rate } => -(1.0 - self.random.f64()).ln() / *rate,
            Pace::Steady { rate } => 1.0 / *rate,
            Pace::Closed { .. } => return None,
        };
        // A tiny rate overflows `Duration`; use a gap longer than any run.
        let gap = Duration::try_from_secs_f64(gap).unwrap_or(Duration::MAX / 2);
        self.last_due = self.last_due.saturating_add(gap);
        (self.last_due < self.timing.until).then_some(self.last_due)
    }
}

/// A set of items to sample from in proportion to their weights.
#[derive(Debug, Clone)]
pub struct WeightedChoice<T> {
    items: Vec<(T, f64)>,
    total_weight: f64,
}

impl<T> WeightedChoice<T> {
    /// Creates a choice from `(item, weight)` pairs.
    ///
    /// # Panics
    ///
    /// Panics if `items` is empty or a weight is not positive.
    pub fn new(items: Vec<(T, f64)>) -> WeightedChoice<T> {
        assert!(
            !items.is_empty() && items.iter().all(|(_, weight)| *weight > 0.0),
            "a weighted choice needs at least one item, and all weights must be positive"
        );
        let total_weight = items.iter().map(|(_, weight)| weight).sum();
        WeightedChoice { items, total_weight }
    }

    /// Creates a choice that always returns `item`.
    pub fn single(item: T) -> WeightedChoice<T> {
        WeightedChoice::new(vec![(item, 1.0)])
    }

    /// Returns a random item.
    pub fn choose(&self, random: &mut Rng) -> &T {
        let mut remaining = random.f64() * self.total_weight;
        let chosen = self.items.iter().find(|(_, weight)| {
            remaining -= weight;
            remaining < 0.0
        });
        // Rounding errors can leave a remainder after the last item.
        &chosen.unwrap_or(&self.items[self.items.len() - 1]).0
    }

    /// Returns all items.
    pub fn items(&self) -> impl Iterator<Item = &T> {
        self.items.iter().map(|(item, _)| item)
    }

    /// Returns all items for modification.
    pub fn items_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.items.iter_mut().map(|(item, _)| item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn arrivals(pace: Pace, seconds: u32, seed: u64, source: usize) -> Vec<Duration> {
        Schedule::new(Timing { pace, from: Duration::ZERO, until: SECOND * seconds }, seed, source).collect()
    }

    #[test]
    fn steady_arrivals_are_evenly_spaced() {
        let millis = |due_times: Vec<Duration>| due_times.iter().map(Duration::as_millis).collect::<Vec<_>>();
        assert_eq!(millis(arrivals(Pace::Steady { rate: 4.0 }, 1, 1, 0)), [250, 500, 750]);
        let later = Timing { pace: Pace::Steady { rate: 2.0 }, from: SECOND * 3, until: SECOND * 4 };
        assert_eq!(millis(Schedule::new(later, 1, 0).collect()), [3500]);
    }

    #[test]
    fn poisson_arrivals_match_rate_and_are_reproducible() {
        for seed in 0..20 {
            for (source, rate) in [400.0_f64, 100.0].into_iter().enumerate() {
                let due_times = arrivals(Pace::Poisson { rate }, 10, seed, source);
                assert_eq!(due_times, arrivals(Pace::Poisson { rate }, 10, seed, source), "seed {seed}");
                assert!(due_times.is_sorted(), "seed {seed}");
                // Five standard deviations of a Poisson count.
                let mean = 10.0 * rate;
                assert!((due_times.len() as f64 - mean).abs() < 5.0 * mean.sqrt(), "seed {seed}: {}", due_times.len());
            }
        }
        let sample = |seed, source| arrivals(Pace::Poisson { rate: 9.0 }, 9, seed, source);
        assert_ne!(sample(1, 0), sample(2, 0));
        assert_ne!(sample(1, 0), sample(1, 1));
    }

    #[test]
    fn closed_loops_and_tiny_rates_have_no_arrivals() {
        assert_eq!(arrivals(Pace::Closed { concurrency: 5, requests: None }, 1000, 3, 0), []);
        assert_eq!(arrivals(Pace::Poisson { rate: 1e-300 }, 1000, 3, 0), []);
    }

    #[test]
    fn choices_follow_their_weights() {
        let mut random = Rng::with_seed(5);
        let weighted = WeightedChoice::new(vec![("a", 1.0), ("b", 3.0)]);
        let b_count = (0..4000).filter(|_| *weighted.choose(&mut random) == "b").count();
        assert!((2850..3150).contains(&b_count), "{b_count}");
        assert_eq!(*WeightedChoice::single(7).choose(&mut random), 7);
    }
}
