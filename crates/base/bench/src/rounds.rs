//! Combines the repeated runs of one variant in a comparison.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use crate::record::{Record, Status};
use crate::summary::{RunSummary, summarize};

/// The measurements of one variant in one round.
#[derive(Debug, Clone)]
pub struct Round {
    alone: RunSummary,
    loaded: RunSummary,
    /// The number of results that each team received while all teams were sending.
    results_by_team: BTreeMap<Arc<str>, u64>,
}

impl Round {
    /// Summarizes a run of one client and a run of several teams, which sent requests for `period`.
    pub fn new(alone: &[Record], loaded: &[Record], period: Duration) -> Round {
        let mut results_by_team = BTreeMap::new();
        for record in loaded {
            let count = results_by_team.entry(Arc::clone(&record.team)).or_default();
            // Afterwards the queue drains, and every client gets one more result under any strategy.
            if record.status == Status::Ok && record.end_us <= period.as_micros() as i64 {
                *count += 1;
            }
        }
        Round { alone: summarize(alone.iter()), loaded: summarize(loaded.iter()), results_by_team }
    }
}

/// The figures of one variant over all rounds.
#[derive(Debug, Clone, Serialize)]
pub struct Figures {
    /// The median time to the last chunk, with one client.
    pub latency_ms: Spread,
    /// The median time to the first chunk, with one client.
    pub first_chunk_ms: Spread,
    /// The throughput under load.
    pub queries_per_s: Spread,
    /// The number of results that each team received while all teams were sending.
    pub results_by_team: BTreeMap<Arc<str>, u64>,
}

impl Figures {
    /// Combines rounds. Without any, all figures are 0.
    pub fn from_rounds(rounds: &[Round]) -> Figures {
        let mut results_by_team = BTreeMap::new();
        for (team, count) in rounds.iter().flat_map(|round| &round.results_by_team) {
            *results_by_team.entry(Arc::clone(team)).or_default() += count;
        }
        Figures {
            latency_ms: rounds.iter().map(|round| round.alone.p50_ms).collect(),
            first_chunk_ms: rounds.iter().map(|round| round.alone.first_chunk_p50_ms).collect(),
            queries_per_s: rounds.iter().map(|round| round.loaded.throughput).collect(),
            results_by_team,
        }
    }

    /// Returns a team's percentage of the results, or `None` if all teams together have fewer than `results_min`.
    pub fn share_percent(&self, team: &str, results_min: u64) -> Option<f64> {
        let total: u64 = self.results_by_team.values().sum();
        if total < results_min.max(1) {
            return None;
        }
        Some(100.0 * *self.results_by_team.get(team)? as f64 / total as f64)
    }
}

/// The median and the range of a figure over the rounds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Spread {
    pub median: f64,
    pub min: f64,
    pub max: f64,
}

impl Spread {
    /// Returns half of the range, in percent of the median.
    pub fn percent(&self) -> f64 {
        if self.median == 0.0 { 0.0 } else { 50.0 * (self.max - self.min) / self.median }
    }
}

impl FromIterator<f64> for Spread {
    fn from_iter<I: IntoIterator<Item = f64>>(values: I) -> Spread {
        let mut values = Vec::from_iter(values);
        values.sort_by(f64::total_cmp);
        let Some(last) = values.len().checked_sub(1) else { return Spread::default() };
        Spread { median: values[last / 2].midpoint(values[values.len() / 2]), min: values[0], max: values[last] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::ok_record;

    #[test]
    fn spread_has_the_median_and_half_the_range() {
        let odd = Spread::from_iter([14.0, 8.0, 10.0]);
        assert_eq!(odd, Spread { median: 10.0, min: 8.0, max: 14.0 });
        assert_eq!(odd.percent(), 30.0);
        assert_eq!(Spread::from_iter([9.0, 1.0, 2.0, 4.0]).median, 3.0);
        assert_eq!(Spread::from_iter([]).percent(), 0.0);
    }

    #[test]
    fn shares_omit_the_results_after_the_period() {
        let ends = [("green", 100), ("pink", 200), ("pink", 300), ("pink", 1000), ("pink", 2000)];
        let loaded = ends.map(|(team, end_ms)| ok_record(team, "q", 0, end_ms));
        let round = Round::new(&[ok_record("green", "q", 10, 18)], &loaded, Duration::from_secs(1));
        let figures = Figures::from_rounds(&[round.clone(), round]);
        assert_eq!(figures.latency_ms.median, 8.0);
        assert_eq!(figures.first_chunk_ms.median, 4.0);
        assert_eq!(figures.queries_per_s.median, 2.5);
        assert_eq!(figures.share_percent("green", 8), Some(25.0));
        assert_eq!(figures.share_percent("green", 9), None);
    }
}
