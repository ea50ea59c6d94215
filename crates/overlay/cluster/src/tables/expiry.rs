//! Decides when the rows of a table expire.
//!
//! A *pass* drops all expired rows and records its time in the catalog. Passes are regular, even if nothing expires, so
//! a time far beyond the last one means either a long outage or a wrong clock. Only an operator can tell which.

use std::time::Duration;

use overlay_core::TableSchema;

use super::entry::TableEntry;
use super::retention::Retention;
use super::version::TablePartition;

/// The number of regular passes within the tolerance. Passes are thus at most 9 hours apart, which bounds both how long
/// an expired row stays visible and how often a partition is rewritten.
const PASSES_PER_TOLERANCE: u32 = 8;

/// A change that retention requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpiryStep {
    /// Drop the expired rows, and end a pause.
    Pass,
    Pause,
}

impl TableEntry {
    /// Returns the step that is due at `unix_ms`, given that at least `elapsed` has passed since the last pass.
    pub fn expiry_step(&self, unix_ms: u64, elapsed: Duration) -> Option<ExpiryStep> {
        let retention = self.retention?;
        if self.plausible_unix_ms(Some(unix_ms), elapsed) != unix_ms && self.has_expired_rows(unix_ms) {
            return (!self.expiry.is_paused).then_some(ExpiryStep::Pause);
        }
        let advance = Duration::from_millis(unix_ms.saturating_sub(self.expiry.unix_ms));
        let is_due = self.expiry.is_paused
            || advance.max(elapsed) >= retention.tolerance() / PASSES_PER_TOLERANCE
            || self.any_partition(TablePartition::ends_before, retention.limit_s(unix_ms))
            // The last pass was incomplete, or a merge has added old rows.
            || self.has_expired_rows(self.expiry.unix_ms.min(unix_ms));
        is_due.then_some(ExpiryStep::Pass)
    }

    /// Returns `unix_ms` if the time `elapsed` since the last pass explains it, and otherwise the time that follows from
    /// `elapsed`.
    pub fn plausible_unix_ms(&self, unix_ms: Option<u64>, elapsed: Duration) -> u64 {
        let expected = Duration::from_millis(self.expiry.unix_ms) + elapsed;
        let latest = expected + self.retention.map_or(Duration::ZERO, Retention::tolerance);
        unix_ms.filter(|unix_ms| Duration::from_millis(*unix_ms) <= latest).unwrap_or(expected.as_millis() as u64)
    }

    /// Returns whether the current version has a row that is older than the retention period at `unix_ms`.
    pub fn has_expired_rows(&self, unix_ms: u64) -> bool {
        self.retention
            .is_some_and(|period| self.any_partition(TablePartition::has_rows_before, period.limit_s(unix_ms)))
    }

    /// Returns the retention period if expiry is paused.
    pub fn paused_retention(&self) -> Option<Retention> {
        self.retention.filter(|_| self.expiry.is_paused)
    }

    fn any_partition(&self, test: fn(&TablePartition, &TableSchema, i64) -> bool, limit_s: i64) -> bool {
        self.current().is_some_and(|version| version.partitions.iter().any(|it| test(it, &version.schema, limit_s)))
    }
}

impl TablePartition {
    /// Returns whether the statistics prove that some row is older than `limit_s`.
    pub fn has_rows_before(&self, schema: &TableSchema, limit_s: i64) -> bool {
        self.oldest_unix_s(schema).is_some_and(|oldest| oldest < limit_s)
    }

    /// Returns whether the statistics prove that every row is older than `limit_s`.
    pub fn ends_before(&self, schema: &TableSchema, limit_s: i64) -> bool {
        self.newest_unix_s(schema).is_some_and(|newest| newest < limit_s)
    }
}
