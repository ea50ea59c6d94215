//! Admission control: a bounded queue that decides whether each query starts, waits or is rejected before any work is
//! spent on it.
//!
//! The [`Fairness`] strategy chooses which query starts next and which is evicted from a full queue. The caller
//! executes and cancels queries and notifies clients. Admission records every arrival, start, cost and completion in
//! the [`Account`] that all strategies share.
//!
//! # Usage
//!
//! A query takes its permit inside [`Admission::offer`] or [`Admission::start_next`]. In both cases, it is returned by
//! `start_next`. A full queue therefore never rejects a query that could start immediately, and the queue needs no
//! spare slot. After each offer, finish or withdrawal, and about once a second, call [`Admission::remove_expired`] and
//! then call [`Admission::start_next`] until it returns `None`.
//!
//! # Deadlines
//!
//! Deadlines take priority over the strategy. Among the queries that may start, the strategy first chooses from those
//! that are very likely to finish in time. The run time is estimated from the flow's recent queries and from the
//! query's timeout. A query that cannot finish in time is rejected.
//!
//! # Invariants
//!
//! - At most `concurrent_max` queries run and at most `queue_capacity` are queued.
//! - A query is never both queued and running, and all counts return to zero when no queries remain.
//! - A rejection examines only the waiting flows and clients, not the whole queue, and retains nothing but counters.
//!
//! # Submodules
//!
//! `arrival` decides on new queries, `rejection` defines the errors and retry hints, and `queue` stores waiting
//! queries. `flow`, `counters` and `recent_durations` collect statistics.

mod arrival;
mod counters;
mod flow;
mod queue;
mod recent_durations;
mod rejection;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;

use crate::fairness::{Account, Cost, CpuOrder, Fairness, FairnessLimits, Flow, QueryBill, QueueOccupancy, Share};
use arrival::Decision;
pub use counters::{AdmissionCounters, FlowCounters, WaitStats};
use flow::FlowState;
use queue::QueuedQuery;
pub use recent_durations::RecentDurations;
pub use rejection::AdmissionRejection;
use rejection::RetryHints;

/// The limits of admission control. Each is at least 1, except that `queue_capacity` may be 0, which rejects every
/// query that cannot start immediately.
#[derive(Debug, Clone, Copy)]
pub struct AdmissionLimits {
    /// The maximum number of queued queries.
    pub queue_capacity: usize,
    /// The maximum number of running queries.
    pub concurrent_max: usize,
    /// The maximum number of running queries per flow. Not every strategy enforces it.
    pub team_concurrent_max: usize,
    /// The number of cores available to queries, until [`Admission::update_cores`] changes it.
    pub cores: usize,
}

/// The state of an admitted query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueuePosition {
    /// Queued behind this many earlier arrivals.
    Queued(usize),
    /// Running with a permit.
    Running,
}

/// The run time after which a query counts as long regardless of its reported cost. It is well above the time that
/// queries spend waiting for cores on a busy node.
const LONG_QUERY_AGE: Duration = Duration::from_secs(10);

/// A query that was evicted from the queue in favor of another. The caller must notify its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DisplacedQuery {
    pub id: QueryId,
    pub rejection: AdmissionRejection,
}

/// A query that was removed from the queue because of its deadline. The caller must notify its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpiredQuery {
    pub id: QueryId,
    /// `None` if the deadline has passed. Otherwise the query was rejected early because it could not finish in time.
    pub rejection: Option<AdmissionRejection>,
}

struct RunningQuery {
    bill: QueryBill,
    started_at: Moment,
}

/// The admission controller, which owns the queue and the permits.
pub struct Admission {
    limits: AdmissionLimits,
    strategy: Box<dyn Fairness>,
    /// The waiting queries, in arrival order.
    queue: VecDeque<QueuedQuery>,
    running: BTreeMap<QueryId, RunningQuery>,
    account: Account,
    /// Running queries that `start_next` has not returned yet.
    newly_started: VecDeque<QueryId>,
    flows: BTreeMap<Flow, FlowState>,
    is_core_idle: bool,
    active_peak: usize,
    queued_peak: usize,
    queue_times: RecentDurations,
    service_times: RecentDurations,
    retry_hints: RetryHints,
}

impl Admission {
    /// Creates a controller with an empty queue and all permits available.
    pub fn new(limits: AdmissionLimits, strategy: Box<dyn Fairness>) -> Admission {
        Admission {
            limits,
            strategy,
            queue: VecDeque::new(),
            running: BTreeMap::new(),
            account: Account::default(),
            newly_started: VecDeque::new(),
            flows: BTreeMap::new(),
            is_core_idle: true,
            active_peak: 0,
            queued_peak: 0,
            queue_times: RecentDurations::default(),
            service_times: RecentDurations::default(),
            retry_hints: RetryHints::default(),
        }
    }

    /// Switches the fairness strategy. The queue, permits and account are preserved, so no query is dropped and past
    /// usage still counts.
    pub fn set_strategy(&mut self, strategy: Box<dyn Fairness>) {
        self.strategy = strategy;
    }

    /// Returns the name of the current strategy and the order in which it schedules CPU work.
    pub fn strategy(&self) -> (&'static str, CpuOrder) {
        (self.strategy.name(), self.strategy.cpu_order())
    }

    /// Sets the number of cores available to queries (at least 1) and whether any of them is idle. The next query to
    /// start is assumed to occupy the idle core until this is called again.
    pub fn update_cores(&mut self, cores: usize, is_core_idle: bool) {
        self.limits.cores = cores.max(1);
        self.is_core_idle = is_core_idle;
    }

    /// Submits a query, which either starts immediately or is queued. Returns the query that it displaced, if any.
    ///
    /// Collect started queries with [`Self::start_next`]. `deadline` is on the same clock as `now`. `id` must be new,
    /// and the query id in `share` is ignored. The caller must check that the flow is a configured team or `none`,
    /// because per-flow counters are never removed.
    ///
    /// # Errors
    /// Returns an [`AdmissionRejection`] if the query is not admitted. No state is retained for a rejected query.
    pub fn offer(
        &mut self,
        id: QueryId,
        share: Share,
        deadline: Moment,
        now: Moment,
    ) -> Result<Option<DisplacedQuery>, AdmissionRejection> {
        assert!(self.position(id).is_none(), "query {id} was offered twice");
        // Earlier arrivals that are allowed to start go first.
        self.start_eligible(now);
        let decision = self.decide(&share, deadline, now);
        let decision = decision.inspect_err(|_| self.flow_state(&share.flow).counters.rejected += 1)?;
        let mut displaced = None;
        if let Decision::Displace { position, rejection } = decision {
            displaced = self.discard(position).map(|evicted| {
                self.flow_state(&evicted.share.flow).counters.displaced += 1;
                DisplacedQuery { id: evicted.id, rejection }
            });
        }
        self.account.on_arrival(&share);
        let query = QueuedQuery { id, share, arrived_at: now, deadline };
        if decision == Decision::Start {
            self.start(query, now);
        } else {
            self.flow_state(&query.share.flow).on_enqueue(&query.share);
            self.queue.push_back(query);
            self.queued_peak = self.queued_peak.max(self.queue.len());
        }
        self.check_invariants();
        Ok(displaced)
    }

    /// Returns the next query to execute, or `None` if none may start. The query holds a permit until [`Self::finish`].
    pub fn start_next(&mut self, now: Moment) -> Option<QueryId> {
        self.start_eligible(now);
        self.newly_started.pop_front()
    }

    /// Updates the cost estimate of a running query after planning. `rows` is the number of rows in its unpruned
    /// partitions.
    pub fn record_plan(&mut self, id: QueryId, rows: u64) {
        if let Some(running) = self.running.get_mut(&id) {
            self.account.on_planned(&mut running.bill, rows);
        }
    }

    /// Charges a query for additional cost and scanned rows. Charges apply immediately, so a long query is billed while
    /// it runs. Cost reported after the query has finished is charged to `share`.
    pub fn charge(&mut self, id: QueryId, share: &Share, cost: Cost, rows_scanned: u64) {
        match self.running.get_mut(&id) {
            Some(running) => self.account.charge(&mut running.bill, cost, rows_scanned),
            None => self.account.charge_after_finish(share, cost),
        }
    }

    /// Charges a flow for work that belongs to none of its queries, such as handling a rejected request.
    pub fn charge_overhead(&mut self, share: &Share, cost: Cost) {
        // List the flow in the statistics, even if it never sends a query.
        self.flow_state(&share.flow).weight = share.weight;
        self.account.charge_flow(share, cost);
    }

    /// Records that work on a result is waiting for a core or running, until [`Self::end_result_work`]. Most such work
    /// happens after the query has finished, but it still counts as a backlog of the flow.
    pub fn begin_result_work(&mut self, share: &Share) {
        self.account.begin_result_work(share);
    }

    /// Ends the work started by [`Self::begin_result_work`] with the same share. If `lingers_from` is a time, the work
    /// still counts as a backlog for a short grace period from that time.
    pub fn end_result_work(&mut self, share: &Share, lingers_from: Option<Moment>) {
        self.account.end_result_work(share, lingers_from);
    }

    /// Releases the permit of a query that has ended for any reason. Returns false and does nothing if the query is not
    /// running.
    pub fn finish(&mut self, id: QueryId, now: Moment) -> bool {
        let Some(started) = self.running.get(&id).map(|running| running.started_at) else { return false };
        let service_time = now.since(started);
        if let Some(flow) = self.stop(id) {
            self.flow_state(&flow).on_finish(service_time, now);
            self.service_times.add(service_time);
        }
        self.check_invariants();
        true
    }

    /// Removes a query that is queued, or that has started but was not yet returned by [`Self::start_next`]. Returns
    /// false and does nothing otherwise. Use [`Self::finish`] for a query that was already returned.
    pub fn withdraw(&mut self, id: QueryId) -> bool {
        if let Some(position) = self.queue.iter().position(|query| query.id == id) {
            self.discard(position);
        } else if self.newly_started.contains(&id) {
            self.stop(id);
        } else {
            return false;
        }
        self.check_invariants();
        true
    }

    /// Removes and returns, in arrival order, the queued queries that can no longer meet their deadline. Such queries
    /// never start, but they occupy queue slots until they are removed.
    ///
    /// Also marks queries that have been running for a long time as long.
    pub fn remove_expired(&mut self, now: Moment) -> Vec<ExpiredQuery> {
        for running in self.running.values_mut() {
            if now.since(running.started_at) > LONG_QUERY_AGE {
                self.account.mark_long(&mut running.bill);
            }
        }
        let mut expired = Vec::new();
        while let Some(position) = self.queue.iter().position(|query| !self.can_meet_deadline(query, now)) {
            let Some(query) = self.discard(position) else { break };
            let left = query.deadline.since(now);
            let rejection = (!left.is_zero()).then(|| {
                self.flow_state(&query.share.flow).counters.displaced += 1;
                let least = self.optimistic_service_time(&query.share, query.timeout());
                let retry_after = self.retry_hints.next(self.service_times.average(), self.running.len(), now);
                AdmissionRejection::TooLate { left, least, retry_after }
            });
            expired.push(ExpiredQuery { id: query.id, rejection });
        }
        self.check_invariants();
        expired
    }

    /// Returns the state of a query, or `None` if it is neither queued nor running.
    pub fn position(&self, id: QueryId) -> Option<QueuePosition> {
        if self.running.contains_key(&id) {
            return Some(QueuePosition::Running);
        }
        self.queue.iter().position(|query| query.id == id).map(QueuePosition::Queued)
    }

    /// Returns the numbers of running and queued queries.
    pub fn load(&self) -> (usize, usize) {
        (self.running.len(), self.queue.len())
    }

    /// Returns the current statistics. This sorts the queue times of every flow, so call it for monitoring and not for
    /// every query.
    pub fn counters(&self) -> AdmissionCounters {
        let flow = |(flow, state): (&Flow, &FlowState)| {
            let cpu_charged = self.account.charged(flow);
            (flow.clone(), FlowCounters { queue_times: state.queue_times.summary(), cpu_charged, ..state.counters })
        };
        AdmissionCounters {
            strategy: self.strategy.name(),
            active: self.running.len(),
            active_peak: self.active_peak,
            queued: self.queue.len(),
            queued_peak: self.queued_peak,
            flows: self.flows.iter().map(flow).collect(),
            queue_times: self.queue_times.summary(),
            mean_service_time: self.service_times.average(),
        }
    }

    fn fairness_limits(&self) -> FairnessLimits {
        FairnessLimits {
            concurrent_max: self.limits.concurrent_max,
            team_concurrent_max: self.limits.team_concurrent_max,
            cores: self.limits.cores,
            is_core_idle: self.is_core_idle,
        }
    }

    /// Starts queued queries until none may start. Each start changes the account, so the strategy is consulted again
    /// every time.
    fn start_eligible(&mut self, now: Moment) {
        self.account.expire(now);
        while let Some(query) = self.pick(now).and_then(|position| self.leave_queue(position)) {
            self.start(query, now);
        }
        self.check_invariants();
    }

    fn pick(&self, now: Moment) -> Option<usize> {
        if self.running.len() >= self.limits.concurrent_max {
            return None;
        }
        // Check the clients before scanning the queue. Under overload, thousands of queries arrive per second and
        // usually none may start.
        let limits = self.fairness_limits();
        let has_eligible_client = |(flow, state): (&Flow, &FlowState)| {
            let may_start = |client: &u64| self.strategy.may_start(flow, *client, &self.account, &limits);
            !state.queued_by_client.is_empty()
                && self.strategy.may_any_start(flow, &self.account, &limits)
                && state.queued_by_client.keys().any(may_start)
        };
        if !self.flows.iter().any(has_eligible_client) {
            return None;
        }
        // Under overload, most queries have used up much of their timeout in the queue. Starting one that then misses
        // its deadline wastes CPU time. So first consider the queries that would finish even with the pessimistic
        // estimate, and only then the rest.
        let pick_among = |predicate: &dyn Fn(&QueuedQuery) -> bool| {
            let selected = self.queue.iter().enumerate().filter(|(_, query)| predicate(query));
            let mut waiting = selected.map(|(position, query)| query.waiting_at(position));
            self.strategy.pick(&mut waiting, &self.account, &limits)
        };
        pick_among(&|query| {
            self.has_time_left(query, self.pessimistic_service_time(&query.share, query.timeout()), now)
        })
        .or_else(|| pick_among(&|query| self.can_meet_deadline(query, now)))
    }

    /// Returns whether a queued query could still finish before its deadline.
    fn can_meet_deadline(&self, query: &QueuedQuery, now: Moment) -> bool {
        self.has_time_left(query, self.optimistic_service_time(&query.share, query.timeout()), now)
    }

    fn has_time_left(&self, query: &QueuedQuery, required_time: Duration, now: Moment) -> bool {
        let time_left = query.deadline.since(now);
        !time_left.is_zero() && required_time <= time_left
    }

    fn start(&mut self, query: QueuedQuery, now: Moment) {
        let QueuedQuery { id, share, arrived_at, .. } = query;
        let queue_time = now.since(arrived_at);
        self.queue_times.add(queue_time);
        self.flow_state(&share.flow).on_start(queue_time);
        self.running.insert(id, RunningQuery { bill: self.account.on_start(&share), started_at: now });
        self.active_peak = self.active_peak.max(self.running.len());
        self.newly_started.push_back(id);
        self.is_core_idle = false;
    }

    fn stop(&mut self, id: QueryId) -> Option<Flow> {
        let RunningQuery { bill, .. } = self.running.remove(&id)?;
        self.newly_started.retain(|started| *started != id);
        let flow = bill.share().flow.clone();
        self.account.on_finish(bill);
        self.flow_state(&flow).counters.active -= 1;
        Some(flow)
    }

    fn discard(&mut self, position: usize) -> Option<QueuedQuery> {
        let query = self.leave_queue(position)?;
        self.account.on_departure(&query.share);
        Some(query)
    }

    fn leave_queue(&mut self, position: usize) -> Option<QueuedQuery> {
        let query = self.queue.remove(position)?;
        self.flow_state(&query.share.flow).on_dequeue(query.share.client);
        Some(query)
    }

    /// Calls `inspect` with the queue occupancy of each flow. The arriving query's flow is always included, with
    /// `arriving_slots` slots.
    fn with_occupancy<R>(
        &self,
        arriving: &Share,
        arriving_slots: usize,
        inspect: impl FnOnce(&QueueOccupancy<'_>) -> R,
    ) -> R {
        let other_flows =
            self.flows.iter().filter(|(flow, state)| **flow != arriving.flow && state.counters.queued > 0);
        let other_slots = other_flows.map(|(flow, state)| (flow, state.weight.max(1), state.counters.queued));
        let flows: Vec<_> =
            [(&arriving.flow, arriving.weight.max(1), arriving_slots)].into_iter().chain(other_slots).collect();
        inspect(&QueueOccupancy { capacity: self.limits.queue_capacity, flows: &flows })
    }

    fn flow_state(&mut self, flow: &Flow) -> &mut FlowState {
        self.flows.entry(flow.clone()).or_default()
    }

    fn check_invariants(&self) {
        let (running, queued) = self.load();
        assert!(running <= self.limits.concurrent_max, "{running} running queries exceed concurrent_max");
        assert!(queued <= self.limits.queue_capacity, "{queued} queued queries exceed queue_capacity");
        assert_eq!(running, self.account.total_running(), "the account must track every running query");
    }
}

#[cfg(test)]
mod tests;
