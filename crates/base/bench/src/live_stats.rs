//! Live statistics of a run: counts, recent latencies and grouped failures. The load generator updates them, and the
//! live view reads them.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

use crate::record::{Record, Status};

/// Number of recent latencies retained for the live view.
const LATENCIES_MAX: usize = 2000;
/// Maximum number of distinct failure messages that are tracked.
const FAILURES_MAX: usize = 8;

/// The statistics of a run at one point in time.
#[derive(Debug, Clone, Default)]
pub struct LiveStatsSnapshot {
    /// Number of finished requests, excluding the warm-up.
    pub total: u64,
    pub ok: u64,
    pub rejected: u64,
    /// Requests that neither succeeded nor were rejected.
    pub failed: u64,
    /// Rows returned by successful requests.
    pub rows: u64,
    /// Latencies of the most recent successful requests, in milliseconds, oldest first.
    pub latencies_ms: VecDeque<f64>,
    /// Failure counts by status and normalized message. Once the map is full, only existing keys are counted.
    pub failures: BTreeMap<(&'static str, String), u64>,
}

impl LiveStatsSnapshot {
    fn count_request(&mut self, record: &Record) {
        self.total += 1;
        match record.status {
            Status::Ok => {
                self.ok += 1;
                self.rows += record.rows;
                if self.latencies_ms.len() == LATENCIES_MAX {
                    self.latencies_ms.pop_front();
                }
                self.latencies_ms.push_back(record.latency_ms());
            }
            Status::Rejected => self.rejected += 1,
            _ => self.failed += 1,
        }
    }
}

/// The shared live statistics of one run.
#[derive(Debug, Default)]
pub struct LiveStats(Mutex<LiveStatsSnapshot>);

impl LiveStats {
    /// Records a finished request and its error message, if any. For a warm-up request, only the error is recorded.
    pub fn add(&self, record: &Record, error: Option<&str>) {
        let mut state = self.0.lock();
        if record.is_measured() {
            state.count_request(record);
        }
        if let Some(error) = error {
            // Strip details and numbers, which would otherwise make every rejection a distinct failure.
            let summary = error.split(';').next().unwrap_or_default();
            let mut masked: Vec<char> = summary.chars().map(|c| if c.is_ascii_digit() { '#' } else { c }).collect();
            masked.dedup_by(|next, previous| (*previous, *next) == ('#', '#'));
            let is_full = state.failures.len() >= FAILURES_MAX;
            let key = (record.status.name(), String::from_iter(masked));
            if !is_full || state.failures.contains_key(&key) {
                *state.failures.entry(key).or_insert(0) += 1;
            }
        }
    }

    /// Returns a copy of the current statistics.
    pub fn snapshot(&self) -> LiveStatsSnapshot {
        self.0.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::ok_record;

    #[test]
    fn stats_are_bounded_and_group_failures() {
        let stats = LiveStats::default();
        let ok = ok_record("a", "q", 0, 5);
        let rejected = Record { status: Status::Rejected, ..ok.clone() };
        (0..5000).for_each(|_| stats.add(&ok, None));
        stats.add(&ok_record("a", "q", -1, 5), None);
        (0..300).for_each(|n| stats.add(&rejected, Some(&format!("{n} queries are waiting; try again in {n} ms"))));
        (0..50).for_each(|n| stats.add(&rejected, Some(&"x".repeat(n))));
        let snapshot = stats.snapshot();
        assert_eq!((snapshot.total, snapshot.ok, snapshot.rejected, snapshot.rows), (5350, 5000, 350, 50_000));
        assert_eq!(snapshot.latencies_ms.len(), LATENCIES_MAX);
        assert_eq!(snapshot.failures.len(), FAILURES_MAX);
        assert_eq!(snapshot.failures[&("refused", "# queries are waiting".to_owned())], 300);
    }
}
