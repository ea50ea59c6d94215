//! Classifies how queries end, so that alerts can tell a client's mistake from a fault of the cluster.

use overlay_core::api::failure::Failure;
use overlay_core::api::histogram::Histogram;
use overlay_core::api::metrics::OutcomeMetrics;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::response::QueryState;

/// How a query ended. `docs/operate/monitoring.md` describes each outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Succeeded,
    Partial,
    Invalid,
    Cancelled,
    Rejected,
    TimedOut,
    Failed,
}

/// The names of the outcomes, in the order of their declaration.
const NAMES: [&str; Outcome::Failed as usize + 1] =
    ["succeeded", "partial", "invalid", "cancelled", "rejected", "timed_out", "failed"];

/// The HTTP status of the reasons that ask the client to retry later.
const TOO_MANY_REQUESTS: u16 = 429;

impl Outcome {
    /// Classifies an ended query.
    pub fn of(state: QueryState, failure: Option<&Failure>) -> Outcome {
        let Some(failure) = failure else {
            return if state == QueryState::Partial { Outcome::Partial } else { Outcome::Succeeded };
        };
        match failure.kind {
            FailureKind::InvalidArgument => Outcome::Invalid,
            FailureKind::Cancelled => Outcome::Cancelled,
            FailureKind::DeadlineExceeded => Outcome::TimedOut,
            _ if failure.reason.is_some_and(|reason| reason.row().http == TOO_MANY_REQUESTS) => Outcome::Rejected,
            _ => Outcome::Failed,
        }
    }

    /// Returns the name that metrics and logs use.
    pub fn name(self) -> &'static str {
        NAMES[self as usize]
    }
}

/// The totals of all queries since the node started.
#[derive(Debug, Clone, Default)]
pub struct QueryTotals {
    counts: [u64; NAMES.len()],
    /// The durations of the queries that produced a result. Quick failures would hide a slowdown.
    pub duration: Histogram,
    pub queue_wait: Histogram,
    /// The number of queries that the log's subscriber did not accept.
    pub unlogged: u64,
}

impl QueryTotals {
    pub(crate) fn count(&mut self, outcome: Outcome) {
        self.counts[outcome as usize] += 1;
    }

    /// Lists every outcome, even with a count of 0, because Prometheus cannot see an increase in a new series.
    pub fn outcomes(&self) -> Vec<OutcomeMetrics> {
        let counts = NAMES.into_iter().zip(self.counts);
        counts.map(|(name, queries)| OutcomeMetrics { outcome: name.to_owned(), queries }).collect()
    }
}
