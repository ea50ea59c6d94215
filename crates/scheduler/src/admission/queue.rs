//! The entries of the admission queue.

use std::time::Duration;

use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;

use crate::fairness::{Share, Waiting};

pub(super) struct QueuedQuery {
    pub id: QueryId,
    pub share: Share,
    pub offered: Moment,
    pub deadline: Moment,
}

impl QueuedQuery {
    /// Returns the time from the query's arrival to its deadline.
    pub fn timeout(&self) -> Duration {
        self.deadline.since(self.offered)
    }

    /// Describes the query to a fairness strategy, given its position in the queue.
    pub fn waiting_at(&self, position: usize) -> Waiting<'_> {
        Waiting { position, share: &self.share, offered: self.offered, deadline: self.deadline }
    }
}
