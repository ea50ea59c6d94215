//! Hierarchical start-time fair queueing of a node's CPU work: zone scans, planning, plan execution and chunk encoding.
//!
//! This module chooses the order of jobs, and [`crate::cpu_pool`] runs and times them. CPU time is divided among flows,
//! within a flow among its clients, and within a client among its queries. Each tier is a [`level::Level`].
//!
//! The cost of a job is known only when it completes. At dispatch, a job is therefore charged the cost of its query's
//! previous job, and the charge is corrected afterwards. Otherwise a flow with many running jobs would appear to have
//! received no service.
//!
//! A new query has received the least service among its client's queries. It therefore alternates with a long query of
//! the same client and finishes within twice its own number of jobs. Flows receive a small burst credit, which is safe
//! because clients cannot create flows. Work with weight 0 runs in arrival order and competes as a single lane
//! alongside the flows.
//!
//! Dispatching takes O(log n) time in the amount of waiting work. Callers bound the queue: a scan queues a few jobs per
//! thread, and each running query and each result stream waits for one time slice at a time.
//!
//! Invariants: every pushed job is dispatched exactly once, and only the virtual time is retained when all work is
//! complete.

pub mod level;

use std::collections::VecDeque;
use std::time::Duration;

use overlay_core::api::query_id::QueryId;

use crate::share::{Flow, Share};
use level::Level;

/// The cost assumed for a query's first job: about one zone scan.
const INITIAL_JOB_COST: Duration = Duration::from_micros(500);

/// The minimum cost of a job, roughly the dispatch overhead. It ensures that no work is free, even with a coarse clock.
const JOB_COST_MIN: Duration = Duration::from_micros(1);

/// The amount of recently unused service that a flow may reclaim in a burst.
///
/// A lightly loaded team sends its queries in bursts. Without credit, each burst would get only the team's share of the
/// CPU (half, if there is one other team), even if the team was idle just before. A higher value speeds up bursts but
/// lets them delay other flows for longer. The credit also bounds how far a flow's service can deviate from its fair
/// share.
const BURST_CREDIT: Duration = Duration::from_millis(40);

/// A member of the top level: a flow, or all work with weight 0.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    ArrivalOrder,
    Flow(Flow),
}

/// The queued jobs of one query.
struct Jobs<T> {
    queue: VecDeque<T>,
    /// The cost of the query's last job, used as the estimate for the next.
    last_cost: Duration,
}

impl<T> Default for Jobs<T> {
    fn default() -> Jobs<T> {
        Jobs { queue: VecDeque::new(), last_cost: INITIAL_JOB_COST }
    }
}

/// The end of its query's queue at which a job is inserted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueEnd {
    /// Used for the continuation of a job that has yielded.
    Front,
    Back,
}

type QueryLevel<T> = Level<QueryId, Jobs<T>>;
type ClientLevel<T> = Level<u64, QueryLevel<T>>;

/// A fair queue of jobs of type `T`.
pub struct CpuScheduler<T> {
    lanes: Level<Lane, ClientLevel<T>>,
    queued_jobs: usize,
}

/// Identifies a dispatched job. It must be passed to [`CpuScheduler::complete`].
#[derive(Debug)]
pub struct Ticket {
    lane: Lane,
    client: u64,
    query: QueryId,
    estimated_cost: Duration,
}

impl<T> Default for CpuScheduler<T> {
    fn default() -> CpuScheduler<T> {
        CpuScheduler { lanes: Level::with_credit(BURST_CREDIT), queued_jobs: 0 }
    }
}

const JOB_IS_REGISTERED: &str = "a queued or running job is registered at every level";

impl<T> CpuScheduler<T> {
    /// Adds a job at the back of its query's queue.
    pub fn push(&mut self, share: &Share, job: T) {
        self.push_at(QueueEnd::Back, share, job);
    }

    /// Adds a job at the given end of its query's queue.
    pub fn push_at(&mut self, end: QueueEnd, share: &Share, job: T) {
        let (lane, client, query) = level_keys(share);
        let clients = self.lanes.join(&lane, share.weight.max(1));
        let queries = clients.join(&client, 1);
        let queue = &mut queries.join(&query, 1).queue;
        match end {
            QueueEnd::Front => queue.push_front(job),
            QueueEnd::Back => queue.push_back(job),
        }
        queries.set_ready(&query, true);
        clients.set_ready(&client, true);
        self.lanes.set_ready(&lane, true);
        self.queued_jobs += 1;
    }

    /// Dequeues the next job in fair-queueing order. Call [`CpuScheduler::complete`] when it finishes.
    pub fn dispatch(&mut self) -> Option<(Ticket, T)> {
        let lane = self.lanes.first()?.clone();
        let clients = self.lanes.get_mut(&lane).expect(JOB_IS_REGISTERED);
        let client = *clients.first().expect("a ready lane has a ready client");
        let queries = clients.get_mut(&client).expect(JOB_IS_REGISTERED);
        let query = *queries.first().expect("a ready client has a ready query");
        let jobs = queries.get_mut(&query).expect(JOB_IS_REGISTERED);
        let job = jobs.queue.pop_front().expect("a ready query has work");
        let estimated_cost = jobs.last_cost;
        let has_more = !jobs.queue.is_empty();

        queries.begin_service(&query);
        queries.charge(&query, estimated_cost, 1);
        queries.set_ready(&query, has_more);
        let has_more = queries.first().is_some();
        clients.begin_service(&client);
        clients.charge(&client, estimated_cost, 1);
        clients.set_ready(&client, has_more);
        let has_more = clients.first().is_some();
        self.lanes.begin_service(&lane);
        self.lanes.charge(&lane, estimated_cost, 1);
        self.lanes.set_ready(&lane, has_more);
        self.queued_jobs -= 1;
        Some((Ticket { lane, client, query, estimated_cost }, job))
    }

    /// Dispatches the next job only if it satisfies `predicate` and its flow trails the flows being served by at least
    /// `lag_min` of weighted service.
    pub fn dispatch_if_lagging(&mut self, lag_min: Duration, predicate: impl Fn(&T) -> bool) -> Option<(Ticket, T)> {
        let lane = self.lanes.first()?;
        let clients = self.lanes.get(lane)?;
        let queries = clients.get(clients.first()?)?;
        let next = queries.get(queries.first()?)?.queue.front()?;
        let is_behind = self.lanes.lag(lane) >= lag_min;
        (is_behind && predicate(next)).then(|| self.dispatch()).flatten()
    }

    /// Returns whether the next job belongs to a query other than that of `share`.
    pub fn is_other_query_next(&self, share: &Share) -> bool {
        let (own_lane, client, query) = level_keys(share);
        let Some(lane) = self.lanes.first() else { return false };
        let clients = self.lanes.get(lane);
        let queries = clients.and_then(|clients| clients.get(clients.first()?));
        *lane != own_lane
            || clients.and_then(Level::first) != Some(&client)
            || queries.and_then(Level::first) != Some(&query)
    }

    /// Returns whether the next job belongs to a flow other than that of `share`.
    pub fn is_other_flow_next(&self, share: &Share) -> bool {
        self.lanes.first().is_some_and(|lane| *lane != level_keys(share).0)
    }

    /// Completes a dispatched job and corrects its charge to the measured time.
    pub fn complete(&mut self, ticket: Ticket, elapsed: Duration) {
        let Ticket { lane, client, query, estimated_cost } = ticket;
        let elapsed = elapsed.max(JOB_COST_MIN);
        let clients = self.lanes.get_mut(&lane).expect(JOB_IS_REGISTERED);
        let queries = clients.get_mut(&client).expect(JOB_IS_REGISTERED);
        queries.get_mut(&query).expect(JOB_IS_REGISTERED).last_cost = elapsed;
        settle(queries, &query, estimated_cost, elapsed);
        settle(clients, &client, estimated_cost, elapsed);
        settle(&mut self.lanes, &lane, estimated_cost, elapsed);
    }

    /// Charges the share's flow for CPU time used outside scheduled jobs.
    pub fn charge(&mut self, share: &Share, cost: Duration) {
        if share.weight > 0 {
            self.lanes.charge(&Lane::Flow(share.flow.clone()), cost, share.weight);
        }
    }

    /// Returns the number of queued jobs.
    pub fn queued_jobs(&self) -> usize {
        self.queued_jobs
    }

    /// Returns the number of tracked lanes.
    pub fn lane_count(&self) -> usize {
        self.lanes.member_count()
    }
}

/// Returns the share's key at each level.
fn level_keys(share: &Share) -> (Lane, u64, QueryId) {
    match share.weight {
        0 => (Lane::ArrivalOrder, 0, QueryId(0)),
        _ => (Lane::Flow(share.flow.clone()), share.client, share.query),
    }
}

/// Replaces the estimated charge with the measured time, and unregisters the job.
fn settle<K: Ord + Clone, C: Default>(level: &mut Level<K, C>, key: &K, estimated_cost: Duration, elapsed: Duration) {
    if elapsed >= estimated_cost {
        level.charge(key, elapsed - estimated_cost, 1);
    } else {
        level.refund(key, estimated_cost - elapsed);
    }
    level.leave(key);
}

#[cfg(test)]
mod tests;
