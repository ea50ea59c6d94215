//! Figures of a run, of each of its teams and of each of its queries.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;

use crate::board::Shown;
use crate::figures::{Figures, figures};
use crate::record::Record;

/// All together, and in parts.
#[derive(Debug, Clone, Serialize)]
pub struct Breakdown {
    pub all: Figures,
    pub teams: BTreeMap<String, Figures>,
    pub queries: BTreeMap<String, Figures>,
}

impl Breakdown {
    /// From the records of a run.
    pub fn of(records: &[Record]) -> Breakdown {
        let by = |name: fn(&Record) -> &str| {
            let mut parts: BTreeMap<&str, Vec<&Record>> = BTreeMap::new();
            for record in records {
                parts.entry(name(record)).or_default().push(record);
            }
            parts.into_iter().map(|(name, part)| (name.to_owned(), figures(part.into_iter()))).collect()
        };
        Breakdown { all: figures(records.iter()), teams: by(|record| &record.team), queries: by(|record| &record.kind) }
    }
}

/// What went wrong, most frequent first.
pub fn failures(shown: &Shown) -> Vec<(String, u64)> {
    let mut failures: Vec<(String, u64)> =
        shown.failures.iter().map(|((status, words), count)| (format!("{status}: {words}"), *count)).collect();
    failures.sort_by_key(|(_, count)| Reverse(*count));
    failures
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Status;
    use crate::record::tests::ended;

    #[test]
    fn teams_and_queries_are_told_apart() {
        let wrong = Record { status: Status::Wrong, ..ended("pink", "scan", 0, 9) };
        let parts = Breakdown::of(&[ended("green", "small", 0, 10), ended("pink", "small", 0, 30), wrong]);
        assert_eq!((parts.all.total, parts.teams["pink"].total, parts.queries["small"].ok), (3, 2, 2));
    }
}
