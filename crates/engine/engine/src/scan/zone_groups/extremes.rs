//! Remembers the minima and maxima that a scan has found, so that it can skip the zones whose bounds lie between them.

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::Int64Type;
use parking_lot::Mutex;

use super::State;
use crate::aggregation::StateKind;
use crate::storage::zone_index::ZoneIndex;

/// The progress of an aggregate without keys, each of whose states is an extreme of a column.
pub(super) struct Extremes(Mutex<Vec<Extreme>>);

struct Extreme {
    column: usize,
    is_min: bool,
    /// The key of the best value so far.
    best: Option<i64>,
}

impl Extremes {
    /// Returns `None` if there is no state, or one of another kind.
    pub fn new(states: &[State]) -> Option<Extremes> {
        let extreme = |state: &State| {
            matches!(state.bound.kind, StateKind::Min | StateKind::Max).then_some(())?;
            let column = state.arguments.first()?.column()?;
            Some(Extreme { column, is_min: state.bound.kind == StateKind::Min, best: None })
        };
        let extremes: Vec<Extreme> = states.iter().map(extreme).collect::<Option<_>>()?;
        (!extremes.is_empty()).then(|| Extremes(Mutex::new(extremes)))
    }

    /// Records the states of some matching rows, which have one column each.
    pub fn update(&self, states: &[ArrayRef]) {
        for (Extreme { is_min, best, .. }, keys) in self.0.lock().iter_mut().zip(states) {
            let keys = keys.as_primitive::<Int64Type>().iter().flatten().chain(*best);
            *best = if *is_min { keys.min() } else { keys.max() };
        }
    }

    /// Returns whether no value of a zone is beyond the extremes so far.
    pub fn excludes(&self, index: &ZoneIndex, zone: usize) -> bool {
        self.0.lock().iter().all(|extreme| match extreme.best.zip(index.bounds(extreme.column)) {
            Some((best, bounds)) if extreme.is_min => best <= bounds[zone].low,
            Some((best, bounds)) => best >= bounds[zone].high,
            None => false,
        })
    }
}
