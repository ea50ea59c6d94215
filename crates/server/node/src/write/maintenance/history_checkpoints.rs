//! Finds the changes that are older than `history_hours`, whatever times they bear.
//!
//! A *checkpoint* lists the latest change of each table. It expires when the node has run for one period since, or when
//! devices have confirmed two times that are one period apart. The next is then taken. Neither restarts nor jumps of the
//! clock reset that count, so a change is kept for about two periods of running at most.

use std::collections::BTreeMap;

use overlay_cluster::tables::{Change, TableCatalog};
use serde::{Deserialize, Serialize};

/// The start of 2025. Clocks that restart together after a power cut can agree on an earlier time.
const CONFIRMED_MS_MIN: u64 = 1_735_689_600_000;

/// The last two checkpoints.
#[derive(Default, Serialize, Deserialize)]
pub struct Checkpoints {
    expired: Checkpoint,
    pending: Checkpoint,
    /// The running time since `pending` was taken.
    running_ms: u64,
    /// The first Unix time that devices have confirmed since then.
    pub confirmed_ms: Option<u64>,
}

type Checkpoint = BTreeMap<String, Extent>;

/// Identifies a [`Change`], even after it was joined with later ones.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Extent {
    version: u32,
    started_at: u64,
    ended_at: u64,
}

impl Checkpoints {
    /// Counts `elapsed_ms` of running, and returns whether a checkpoint has expired. `confirmed_ms` is the present Unix
    /// time, if devices confirm it.
    pub fn advance(
        &mut self,
        catalog: &TableCatalog,
        period_ms: u64,
        elapsed_ms: u64,
        confirmed_ms: Option<u64>,
    ) -> bool {
        let confirmed_ms = confirmed_ms.filter(|unix_ms| *unix_ms >= CONFIRMED_MS_MIN);
        self.running_ms = self.running_ms.saturating_add(elapsed_ms);
        let age_ms = match (self.confirmed_ms, confirmed_ms) {
            (Some(first_ms), Some(now_ms)) => self.running_ms.max(now_ms.saturating_sub(first_ms)),
            _ => self.running_ms,
        };
        let has_expired = age_ms >= period_ms;
        if has_expired {
            self.expired = std::mem::take(&mut self.pending);
        }
        if self.pending.is_empty() {
            self.pending = latest_changes(catalog);
            self.running_ms = 0;
            self.confirmed_ms = None;
        }
        if !self.pending.is_empty() {
            self.confirmed_ms = self.confirmed_ms.or(confirmed_ms);
        }
        has_expired
    }

    /// Returns how many of a table's oldest changes the expired checkpoint includes.
    pub fn expired_changes(&self, catalog: &TableCatalog, name: &str) -> usize {
        let (Some(last), Some(entry)) = (self.expired.get(name), catalog.latest(name)) else { return 0 };
        count_until(*last, entry.history.changes.iter().map(|change| extent(change)))
    }
}

fn latest_changes(catalog: &TableCatalog) -> Checkpoint {
    let mut checkpoint = Checkpoint::new();
    for (name, _) in catalog.iter() {
        if let Some(change) = catalog.latest(name).and_then(|entry| entry.history.changes.last()) {
            checkpoint.insert(name.to_owned(), extent(change));
        }
    }
    checkpoint
}

fn extent(change: &Change) -> Extent {
    Extent { version: change.version, started_at: change.started_at, ended_at: change.ended_at }
}

/// Counts the `changes` that have nothing later than `last`. Returns 0 if they lack it, as in a new table of the same name.
fn count_until(last: Extent, changes: impl Iterator<Item = Extent>) -> usize {
    let Some((index, found)) = changes.enumerate().find(|(_, change)| change.version >= last.version) else { return 0 };
    if found.started_at > last.started_at || found.ended_at < last.ended_at {
        return 0;
    }
    index + usize::from(found.version == last.version)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAST: Extent = Extent { version: 3, started_at: 30, ended_at: 31 };

    /// Returns the index of the step at which a checkpoint is 100 ms old. The node restarts before each.
    fn expiring_step(steps: &[(u64, Option<u64>)]) -> Option<usize> {
        let mut checkpoints = Checkpoints { pending: [("t".to_owned(), LAST)].into(), ..Checkpoints::default() };
        steps.iter().position(|&(elapsed_ms, confirmed_ms)| {
            checkpoints = serde_json::from_value(serde_json::to_value(&checkpoints).unwrap()).unwrap();
            checkpoints.advance(&TableCatalog::default(), 100, elapsed_ms, confirmed_ms)
        })
    }

    #[test]
    fn expires_after_one_period_of_running_or_between_confirmed_times() {
        assert_eq!(expiring_step(&[(50, None), (49, None), (1, None)]), Some(2));
        let times = [0, CONFIRMED_MS_MIN, CONFIRMED_MS_MIN + 99, CONFIRMED_MS_MIN + 100];
        assert_eq!(expiring_step(&times.map(|unix_ms| (1, Some(unix_ms)))), Some(3));
    }

    #[test]
    fn includes_earlier_changes_of_any_time_and_no_later_one() {
        for (changes, expected) in [
            ([(2, 9000, 9000), (3, 30, 31), (4, 0, 0)], 2),
            ([(1, 10, 10), (4, 20, 40), (5, 50, 50)], 1),
            ([(1, 70, 70), (2, 80, 80), (3, 90, 90)], 0),
        ] {
            let extents = changes.map(|(version, started_at, ended_at)| Extent { version, started_at, ended_at });
            assert_eq!(count_until(LAST, extents.into_iter()), expected, "{changes:?}");
        }
    }
}
