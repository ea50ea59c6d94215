//! A histogram of durations with fixed buckets, so that the histograms of several nodes can be added.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The inclusive upper bounds of the buckets, from a cached result to five times the default deadline. They are part
/// of the wire protocol.
pub const BOUNDS_MS: [u64; 16] =
    [1, 2, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 30_000, 60_000, 300_000];

/// The distribution of the durations that were recorded since the node started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Histogram {
    /// For each of [`BOUNDS_MS`], the number of durations that do not exceed it.
    pub buckets: [u64; BOUNDS_MS.len()],
    pub count: u64,
    pub sum_us: u64,
}

impl Histogram {
    /// Adds a duration.
    pub fn record(&mut self, duration: Duration) {
        for (bucket, bound_ms) in self.buckets.iter_mut().zip(BOUNDS_MS) {
            *bucket += u64::from(duration <= Duration::from_millis(bound_ms));
        }
        self.count += 1;
        self.sum_us = self.sum_us.saturating_add(duration.as_micros() as u64);
    }
}
