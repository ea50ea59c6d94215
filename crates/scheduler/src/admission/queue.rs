//! The queue of waiting queries, in arrival order.

use std::collections::VecDeque;
use std::time::Duration;

use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;

use crate::fairness::{Flow, Share, Waiting};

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
}

/// The waiting queries. The caller enforces the capacity.
#[derive(Default)]
pub(super) struct Queue(VecDeque<QueuedQuery>);

impl Queue {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn push(&mut self, query: QueuedQuery) {
        self.0.push_back(query);
    }

    pub fn remove(&mut self, position: usize) -> Option<QueuedQuery> {
        self.0.remove(position)
    }

    pub fn position(&self, id: QueryId) -> Option<usize> {
        self.0.iter().position(|query| query.id == id)
    }

    /// Returns the position of the first query that satisfies `predicate`.
    pub fn find_position(&self, predicate: impl Fn(&QueuedQuery) -> bool) -> Option<usize> {
        self.0.iter().position(predicate)
    }

    pub fn newest_of(&self, flow: &Flow, client: u64) -> Option<usize> {
        self.0.iter().rposition(|query| query.share.client == client && query.share.flow == *flow)
    }

    /// Iterates over the queries that satisfy `predicate`, in arrival order.
    pub fn waiting(&self, predicate: impl Fn(&QueuedQuery) -> bool) -> impl Iterator<Item = Waiting<'_>> {
        self.0.iter().enumerate().filter(move |(_, query)| predicate(query)).map(|(position, query)| Waiting {
            position,
            share: &query.share,
            offered: query.offered,
            deadline: query.deadline,
        })
    }
}
