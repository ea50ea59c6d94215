//! What the measurements of a zone come to for each parameter (small materialized aggregates; Moerkotte, 1998).
//!
//! Each is computed by the first scan that wants it, and stays while the zone does, which never changes. So loading
//! costs no more, nor does a column that nobody adds up. The schema is the bound: some forty columns of [`GROUPS_MAX`]
//! numbers, if everything was asked.

use arrow::array::ArrayRef;
use parking_lot::Mutex;

use crate::aggregation::StateKind;

/// Of a zone with more groups nothing is kept. Rows are sorted by parameter, so most have one to three.
const GROUPS_MAX: usize = 16;

/// Names a column of partial states, whichever statement has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateColumn {
    Key,
    State {
        kind: StateKind,
        /// A column of the table; `None`: the rows.
        argument: Option<usize>,
        is_float: bool,
        /// Which of the state's columns.
        part: usize,
    },
}

/// Those of one zone. Invariant: all have the same groups, in the same order.
#[derive(Debug, Default)]
pub struct PreAggregates(Mutex<Vec<(StateColumn, ArrayRef)>>);

impl PreAggregates {
    /// These, if all are here.
    pub fn get(&self, names: &[StateColumn]) -> Option<Vec<ArrayRef>> {
        let kept = self.0.lock();
        names
            .iter()
            .map(|name| kept.iter().find(|(known, _)| known == name).map(|(_, values)| values.clone()))
            .collect()
    }

    /// Keeps those that are new.
    pub fn keep(&self, names: &[StateColumn], columns: &[ArrayRef]) {
        let mut kept = self.0.lock();
        for (name, values) in names.iter().zip(columns) {
            if values.len() <= GROUPS_MAX && kept.iter().all(|(known, _)| known != name) {
                kept.push((*name, values.clone()));
            }
        }
    }
}
