//! Determines whether the clock may be used to drop old history.
//!
//! As for [retention](crate::write::expiry_clock), a *jump* is a change of the clock that the elapsed time does not
//! explain within a tolerance. It means either a long outage or a wrong clock. Keeping history for too long does little
//! harm, so no operator has to decide which: after a jump, the node must run for one whole period before it drops any
//! by its time. [`Checkpoints`] bound the history if jumps are more frequent, or if a change is dated in the future.

use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::tables::{Retention, TableCatalog};
use overlay_membership::Membership;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::history_checkpoints::Checkpoints;

const CLOCK_FILE: &str = "clock.json";
/// The advance of the clock after which the record is stored again. It is well below the minimum tolerance of 30 minutes.
const STORE_INTERVAL_MS: u64 = 10 * 60_000;

/// Observes the clock of this node, across restarts.
pub struct HistoryClock {
    state: State,
    stored: Record,
    /// The monotonic time and the catalog of the last check.
    checked_at: Instant,
    catalog: Arc<TableCatalog>,
}

/// The result of a check.
pub struct Reading {
    /// The Unix time in milliseconds, if history may be dropped by it.
    pub trusted_ms: Option<u64>,
    pub has_checkpoint_expired: bool,
}

/// The content of [`CLOCK_FILE`].
#[derive(Serialize, Deserialize)]
struct State {
    #[serde(flatten)]
    record: Record,
    #[serde(default)]
    checkpoints: Checkpoints,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Record {
    /// The last reading of the clock.
    unix_ms: u64,
    /// The remaining running time until the node trusts the clock.
    wait_ms: u64,
}

impl HistoryClock {
    /// Continues from the stored record. Without one, the latest change in the catalog is the last known time.
    pub fn load(membership: &Membership) -> HistoryClock {
        let catalog = membership.catalog().current();
        let latest_ms = catalog.iter().flat_map(|(_, entries)| entries).map(|entry| entry.changed_at).max();
        let record = Record { unix_ms: latest_ms.unwrap_or_else(|| membership.unix_ms()), wait_ms: 0 };
        let initial = State { record, checkpoints: Checkpoints::default() };
        let state: State = membership.state_dir().load_value(CLOCK_FILE).ok().flatten().unwrap_or(initial);
        HistoryClock { stored: state.record, state, checked_at: Instant::now(), catalog }
    }

    /// Returns the checkpoints as of the last check.
    pub fn checkpoints(&self) -> &Checkpoints {
        &self.state.checkpoints
    }

    /// Reads the clock. `confirmed_ms` is the present Unix time, if devices confirm it.
    pub fn check(&mut self, membership: &Membership, confirmed_ms: Option<u64>) -> Reading {
        let unix_ms = membership.unix_ms();
        let hours = u32::try_from(membership.config().history_hours).unwrap_or(u32::MAX);
        let Some(period) = Retention::from_hours(hours) else {
            return Reading { trusted_ms: Some(unix_ms), has_checkpoint_expired: false };
        };
        let catalog = membership.catalog().current();
        let changed = catalog.iter().filter(|(name, _)| !catalog.is_unchanged_since(&self.catalog, name));
        let change_times = changed.flat_map(|(_, entries)| entries).map(|entry| entry.changed_at);
        let now = Instant::now();
        let elapsed = now - self.checked_at;
        let record = self.state.record.next(period, elapsed, unix_ms, change_times);
        if record.wait_ms > 0 && self.state.record.wait_ms == 0 {
            tracing::warn!(
                hours,
                "the clock has jumped, or the node was away for long; old history is kept for longer"
            );
        }
        let checkpoints = &mut self.state.checkpoints;
        let confirmed_before = checkpoints.confirmed_ms;
        let period_ms = u64::from(hours) * 3_600_000;
        let has_checkpoint_expired = checkpoints.advance(&catalog, period_ms, elapsed.as_millis() as u64, confirmed_ms);
        let is_urgent = record.wait_ms > self.stored.wait_ms || checkpoints.confirmed_ms != confirmed_before;
        self.state.record = record;
        self.checked_at = now;
        self.catalog = catalog;
        if is_urgent || unix_ms.abs_diff(self.stored.unix_ms) >= STORE_INTERVAL_MS {
            self.stored = record;
            if let Err(error) = membership.state_dir().store_value(CLOCK_FILE, &self.state) {
                tracing::warn!(%error, "cannot store the time");
            }
        }
        Reading { trusted_ms: (record.wait_ms == 0).then_some(unix_ms), has_checkpoint_expired }
    }
}

impl Record {
    /// Returns the record after the node has run for `elapsed`. `change_times` are those of the changes that arrived
    /// meanwhile, which reveal a wrong clock on another Leader.
    fn next(
        self,
        period: Retention,
        elapsed: Duration,
        unix_ms: u64,
        change_times: impl IntoIterator<Item = u64>,
    ) -> Record {
        let elapsed_ms = elapsed.as_millis() as u64;
        let is_far = |other_ms: u64| Duration::from_millis(unix_ms.abs_diff(other_ms)) > period.tolerance();
        if is_far(self.unix_ms.saturating_add(elapsed_ms)) || change_times.into_iter().any(is_far) {
            return Record { unix_ms, wait_ms: u64::from(period.hours()) * 3_600_000 };
        }
        Record { unix_ms, wait_ms: self.wait_ms.saturating_sub(elapsed_ms) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// Returns the hours to wait after each step, which has the hours of running, the clock and the times of changes.
    fn waits(steps: &[(u64, u64, Option<u64>)]) -> Vec<u64> {
        let week = Retention::from_hours(168).unwrap();
        let mut record = Record { unix_ms: 1000 * HOUR_MS, wait_ms: 0 };
        let mut waits = Vec::new();
        for (running_h, clock_h, change_h) in steps {
            let elapsed = Duration::from_millis(running_h * HOUR_MS);
            record = record.next(week, elapsed, clock_h * HOUR_MS, change_h.map(|hours| hours * HOUR_MS));
            waits.push(record.wait_ms / HOUR_MS);
        }
        waits
    }

    #[test]
    fn reads_a_file_without_checkpoints() {
        let state: State = serde_json::from_str(r#"{"unix_ms":1,"wait_ms":2}"#).unwrap();
        assert_eq!(state.record, Record { unix_ms: 1, wait_ms: 2 });
    }

    #[test]
    fn waits_for_one_period_of_running_after_each_jump() {
        assert_eq!(waits(&[(0, 1072, None), (500, 1572, Some(1571)), (0, 1645, None)]), [0, 0, 168], "outages");
        assert_eq!(waits(&[(0, 9000, None), (167, 9167, None), (1, 9168, None)]), [168, 1, 0], "a clock that is ahead");
        assert_eq!(
            waits(&[(0, 0, None), (100, 100, Some(100)), (0, 1100, None)]),
            [168, 68, 168],
            "one that is behind"
        );
        assert_eq!(waits(&[(1, 1001, Some(0))]), [168], "the clock of another Leader");
    }
}
