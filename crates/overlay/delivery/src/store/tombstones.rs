//! Records why the most recently removed results were removed.

use std::collections::{HashMap, VecDeque};

use overlay_core::api::query_id::QueryId;

use crate::GoneReason;

/// A bounded map from query id to removal reason. At the limit the oldest entry is dropped and then reports `unknown`.
pub(super) struct Tombstones {
    capacity: usize,
    reasons: HashMap<QueryId, GoneReason>,
    oldest_first: VecDeque<QueryId>,
}

impl Tombstones {
    pub fn new(capacity: usize) -> Tombstones {
        Tombstones { capacity, reasons: HashMap::new(), oldest_first: VecDeque::new() }
    }

    /// Records a reason, replacing any earlier one for the same id.
    pub fn add(&mut self, id: QueryId, reason: GoneReason) {
        if self.reasons.insert(id, reason).is_some() {
            return;
        }
        self.oldest_first.push_back(id);
        if self.oldest_first.len() > self.capacity
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.reasons.remove(&oldest);
        }
    }

    pub fn reason(&self, id: QueryId) -> GoneReason {
        self.reasons.get(&id).copied().unwrap_or(GoneReason::Unknown)
    }
}
