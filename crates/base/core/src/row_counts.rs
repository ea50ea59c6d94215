//! The effect of a write on the rows of a table.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// Counts the incoming rows of a write by their effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowCounts {
    /// Rows with a new key.
    pub inserted: u64,
    /// Rows whose key existed with different values.
    pub updated: u64,
    /// Rows that existed with the same values.
    pub unchanged: u64,
}

impl AddAssign for RowCounts {
    fn add_assign(&mut self, other: RowCounts) {
        self.inserted += other.inserted;
        self.updated += other.updated;
        self.unchanged += other.unchanged;
    }
}
