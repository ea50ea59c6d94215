//! The entries of the admission queue.

use std::time::Duration;

use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;

use crate::fairness::{Share, WaitingQuery};

pub(super) struct QueuedQuery {
    pub id: QueryId,
    pub share: Share,
    pub arrived_at: Moment,
    pub deadline: Moment,
}

impl QueuedQuery {
    /// Returns the time from the query's arrival to its deadline.
    pub fn timeout(&self) -> Duration {
        self.deadline.since(self.arrived_at)
    }

    /// Describes the query to a fairness strategy, given its position in the queue.
    pub fn waiting_at(&self, position: usize) -> WaitingQuery<'_> {
        WaitingQuery { position, share: &self.share, arrived_at: self.arrived_at, deadline: self.deadline }
    }
}
