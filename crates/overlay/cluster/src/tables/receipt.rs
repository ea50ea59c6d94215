//! The outcome of a write, which the catalog keeps so that a retry returns it again.

use overlay_core::row_counts::RowCounts;
use serde::{Deserialize, Serialize};

/// Identifies a write across retries. The client chooses it at random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ChangeId(pub u64);

/// Records that a write was applied, so that a retry returns the same outcome instead of applying it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    pub change: ChangeId,
    /// The effect of the write. All counts are zero if the write was an edit.
    pub summary: ChangeSummary,
}

/// The effect of a write of rows to a table (`overlay import`).
///
/// A *day* here stands for a month or a year in a coarser table; see [`super::TableVersion::days`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSummary {
    /// The current version after the write.
    pub version: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub days_added: u64,
    /// Days whose rows or team changed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub days_replaced: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub days_removed: u64,
    /// The number of days in the table after the write.
    pub days: u64,
    pub rows_before: u64,
    /// The number of rows in the table after the write.
    pub rows: u64,
    /// The effect of the write on individual rows.
    pub written: RowCounts,
    /// The number of rows that were not written because they are older than the retention period.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub rows_expired: u64,
}

impl ChangeSummary {
    /// Returns whether the write left every partition as it was.
    pub fn is_unchanged(&self) -> bool {
        self.days_added + self.days_replaced + self.days_removed == 0
    }

    /// Returns the number of rows that were removed; nonzero only with `--replace`.
    pub fn rows_removed(&self) -> u64 {
        self.rows_before.saturating_add(self.written.inserted).saturating_sub(self.rows)
    }
}

pub(super) fn is_zero(count: &u64) -> bool {
    *count == 0
}
