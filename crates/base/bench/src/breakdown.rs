//! Statistics of a run, overall and grouped by team and by query.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;

use crate::live_stats::LiveStatsSnapshot;
use crate::record::Record;
use crate::summary::{RunSummary, summarize};

/// The overall statistics of a run, and those of each team and query.
#[derive(Debug, Clone, Serialize)]
pub struct Breakdown {
    pub all: RunSummary,
    pub teams: BTreeMap<String, RunSummary>,
    pub queries: BTreeMap<String, RunSummary>,
}

impl Breakdown {
    /// Computes the statistics from the records of a run.
    pub fn from_records(records: &[Record]) -> Breakdown {
        let group_by = |group_key: fn(&Record) -> &str| {
            let mut groups: BTreeMap<&str, Vec<&Record>> = BTreeMap::new();
            for record in records {
                groups.entry(group_key(record)).or_default().push(record);
            }
            groups.into_iter().map(|(name, group)| (name.to_owned(), summarize(group.into_iter()))).collect()
        };
        Breakdown {
            all: summarize(records.iter()),
            teams: group_by(|record| &record.team),
            queries: group_by(|record| &record.kind),
        }
    }
}

/// The number of requests that failed in the same way.
#[derive(Debug, Clone, Serialize)]
pub struct FailureCount {
    /// The [name](crate::record::Status::name) of their status.
    pub status: &'static str,
    pub message: String,
    pub count: u64,
}

/// Returns the failures with their counts, most frequent first.
pub fn failure_counts(snapshot: &LiveStatsSnapshot) -> Vec<FailureCount> {
    let mut failures = Vec::new();
    for ((status, message), count) in snapshot.failures.clone() {
        failures.push(FailureCount { status, message, count });
    }
    failures.sort_by_key(|failure| Reverse(failure.count));
    failures
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Status;
    use crate::record::tests::ok_record;

    #[test]
    fn groups_by_team_and_query() {
        let wrong = Record { status: Status::WrongRowCount, ..ok_record("pink", "scan", 0, 9) };
        let breakdown =
            Breakdown::from_records(&[ok_record("green", "small", 0, 10), ok_record("pink", "small", 0, 30), wrong]);
        assert_eq!((breakdown.all.total, breakdown.teams["pink"].total, breakdown.queries["small"].ok), (3, 2, 2));
    }
}
