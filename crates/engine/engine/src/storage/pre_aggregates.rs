//! Cached aggregates of a zone's columns by the leading tag (small materialized aggregates; Moerkotte, 1998).
//!
//! Each aggregate is computed by the first scan that needs it and lives as long as the zone, which is immutable.
//! Loading is therefore no slower, and columns that are never aggregated cost nothing. The schema bounds the size: at
//! most ten states per column, each of [`GROUPS_MAX`] numbers.

use arrow::array::ArrayRef;
use parking_lot::Mutex;

use crate::aggregation::StateKind;

/// The maximum number of groups that are cached. Rows are sorted by the tag, so most zones have one to three.
const GROUPS_MAX: usize = 16;

/// Identifies a column of partial states, independently of any statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateColumn {
    Key,
    State {
        kind: StateKind,
        /// The aggregated table column, or `None` for a row count.
        argument: Option<usize>,
        is_float: bool,
        /// The index among the state's columns.
        part: usize,
    },
}

/// The pre-aggregates of one zone. Invariant: all columns have the same groups, in the same order.
#[derive(Debug, Default)]
pub struct PreAggregates(Mutex<Vec<(StateColumn, ArrayRef)>>);

impl Clone for PreAggregates {
    fn clone(&self) -> PreAggregates {
        PreAggregates(Mutex::new(self.0.lock().clone()))
    }
}

impl PreAggregates {
    /// Returns the named columns, if all of them are cached.
    pub fn get(&self, names: &[StateColumn]) -> Option<Vec<ArrayRef>> {
        let cached = self.0.lock();
        let find = |name: &StateColumn| cached.iter().find(|(existing, _)| existing == name);
        names.iter().map(|name| find(name).map(|(_, values)| values.clone())).collect()
    }

    /// Caches the columns that are not yet present.
    pub fn insert(&self, names: &[StateColumn], columns: &[ArrayRef]) {
        let mut cached = self.0.lock();
        for (name, values) in names.iter().zip(columns) {
            if values.len() <= GROUPS_MAX && cached.iter().all(|(existing, _)| existing != name) {
                cached.push((*name, values.clone()));
            }
        }
    }
}
