//! Tracks the service that each flow and client has received. All strategies share one account, which persists when the
//! strategy changes.
//!
//! Queries are charged by cost and never by request count. A query is charged an estimate when it starts, and more as
//! soon as its measured cost exceeds the estimate. Any excess is refunded when it finishes. A query's refund never
//! exceeds its own charges, so an estimate cannot turn into credit. Virtual times follow [`Level`]: the charges divided
//! by the weight, with no credit for idle time.
//!
//! Memory is bounded: the flows come from the configuration, and each tracks only its active clients and a limited
//! number of debtors.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_core::moment::Moment;

use super::cost::Cost;
use crate::cpu_scheduler::level::{Level, VirtualTime};
use crate::share::{Flow, Share};

/// The cost assumed for the first query of a flow.
const INITIAL_QUERY_COST: Duration = Duration::from_millis(1);
/// The weight of the newest sample in an exponential moving average.
const SMOOTHING: f64 = 0.125;
/// The cost above which a query is *long*: several times the cost of scanning a million rows. With a lower value,
/// ordinary queries would all run concurrently under load and all finish late. With a higher value, short queries would
/// wait longer behind a flow's first long queries.
const LONG_QUERY_COST: Duration = Duration::from_millis(250);
/// The grace period for which a flow still counts as backlogged after it finishes work on a result, such as encoding a
/// chunk. It is several times as long as sending a chunk takes on a busy host.
///
/// With a lower value, a flow that streams results would appear idle between chunks and lose its share. With a higher
/// value, a stalled client would throttle other flows for longer.
const LINGER_TIME: Duration = Duration::from_millis(50);
/// The maximum amount by which a flow without queued queries can fall behind the others.
///
/// Such a flow is limited by its own clients or replica nodes, not by other flows, so it should not be compensated
/// later. Without this bound, a client that read slowly for an hour would monopolize the next hour. The value is
/// several times the throttling threshold of the `fair_queue` strategy.
const LAG_MAX: Duration = Duration::from_millis(500);

/// How long a flow counts as active after a query. A flow of cheap queries has none most of the time.
const ACTIVE_TIME: Duration = Duration::from_secs(1);

/// The running queries and accumulated cost of all flows.
#[derive(Default)]
pub struct Account {
    flows: BTreeMap<Flow, FlowAccount>,
    flow_level: Level<Flow, Level<u64>>,
    running: usize,
    /// The time of the last call of [`Account::expire`].
    now: Moment,
}

/// The account of one flow.
#[derive(Debug, Default)]
struct FlowAccount {
    /// The number of queued queries plus pending work items on results.
    waiting: usize,
    /// The part of `waiting` that is work on results, including lingering work.
    result_work: usize,
    /// The share whose result work finished last, and the time until which it still counts as waiting.
    lingering: Option<(Share, Moment)>,
    running: usize,
    /// The number of running queries that are not long, in total and per client. Clients with none have no entry.
    short_queries: usize,
    short_by_client: BTreeMap<u64, usize>,
    weight: u32,
    charged: Duration,
    /// Moving averages of the cost per query and per row, in nanoseconds. `None` until a query has finished.
    cost_per_query: Option<f64>,
    cost_per_row: Option<f64>,
    last_finished_at: Moment,
}

impl FlowAccount {
    fn remove_short(&mut self, client: u64) {
        self.short_queries -= 1;
        if let Some(count) = self.short_by_client.get_mut(&client) {
            *count -= 1;
            if *count == 0 {
                self.short_by_client.remove(&client);
            }
        }
    }
}

/// The charges of one running query.
#[derive(Debug)]
pub struct QueryBill {
    share: Share,
    charged_cost: Duration,
    measured_cost: Duration,
    cpu: Duration,
    rows_scanned: u64,
    is_long: bool,
}

impl QueryBill {
    /// Returns the share that is charged.
    pub fn share(&self) -> &Share {
        &self.share
    }
}

const FLOW_IS_REGISTERED: &str = "the flow was registered when its query arrived";

impl Account {
    /// Returns the number of running queries of all flows.
    pub fn total_running(&self) -> usize {
        self.running
    }

    /// Returns the number of running queries of `flow`.
    pub fn running_in(&self, flow: &Flow) -> usize {
        self.flows.get(flow).map_or(0, |account| account.running)
    }

    /// Returns the number of running queries of `flow` that are not known to be long.
    pub fn short_queries(&self, flow: &Flow) -> usize {
        self.flows.get(flow).map_or(0, |account| account.short_queries)
    }

    /// Returns whether any flow is running a long query.
    pub fn has_long_query(&self) -> bool {
        self.flows.values().any(|account| account.running > account.short_queries)
    }

    /// Returns the number of running queries of one client that are not known to be long.
    pub fn short_queries_of_client(&self, flow: &Flow, client: u64) -> usize {
        self.flows.get(flow).and_then(|account| account.short_by_client.get(&client)).copied().unwrap_or(0)
    }

    /// Returns how many of the flow's queries cost as much as one of the costliest flow that is running any, by their
    /// averages. It is at least 1, and 1 until a query of `flow` has finished.
    pub fn cost_ratio(&self, flow: &Flow) -> usize {
        let Some(own_cost) = self.flows.get(flow).and_then(|account| account.cost_per_query) else { return 1 };
        let running = self.flows.values().filter(|account| account.running > 0);
        let highest_cost = running.filter_map(|account| account.cost_per_query).fold(own_cost, f64::max);
        ((highest_cost / own_cost) as usize).max(1)
    }

    /// Returns whether another flow is active, has received less service than `flow`, and has queries that are at least
    /// `ratio` times cheaper on average.
    pub fn leads_cheaper_flow(&self, flow: &Flow, ratio: usize) -> bool {
        let Some(own_cost) = self.flows.get(flow).and_then(|account| account.cost_per_query) else { return false };
        self.flows.iter().any(|(other, account)| {
            account.cost_per_query.is_some_and(|cost| cost * ratio as f64 <= own_cost)
                && (account.running > 0 || self.now.since(account.last_finished_at) < ACTIVE_TIME)
                && self.flow_level.time(other) < self.flow_level.time(flow)
        })
    }

    /// Returns the total CPU time charged to the flow.
    pub fn charged(&self, flow: &Flow) -> Duration {
        self.flows.get(flow).map_or(Duration::ZERO, |account| account.charged)
    }

    /// Returns the virtual times of the flow and of the client within it. Lower times are served first.
    pub fn virtual_times(&self, share: &Share) -> (VirtualTime, VirtualTime) {
        let clients = self.flow_level.get(&share.flow);
        (
            self.flow_level.time(&share.flow),
            clients.map_or_else(VirtualTime::default, |level| level.time(&share.client)),
        )
    }

    /// Returns how much more service `flow` has received than the least served flow with a backlog, at weight 1.
    ///
    /// Returns zero if `flow` itself has no backlog. For this check, work in its grace period (see [`LINGER_TIME`]) is
    /// ignored, so that such work never throttles its own flow.
    pub fn lead(&self, flow: &Flow) -> Duration {
        let backlogged_flows = || self.flows.iter().filter(|(_, account)| account.waiting > 0).map(|(flow, _)| flow);
        let min_time = backlogged_flows().map(|flow| self.flow_level.time(flow)).min();
        let has_backlog = |account: &FlowAccount| account.waiting > usize::from(account.lingering.is_some());
        let min_time = min_time.filter(|_| self.flows.get(flow).is_some_and(has_backlog));
        min_time.map_or(Duration::ZERO, |min_time| self.flow_level.time(flow).ahead_of(min_time))
    }

    /// Returns the number of tracked clients of `flow`.
    pub fn client_count(&self, flow: &Flow) -> usize {
        self.flow_level.get(flow).map_or(0, Level::member_count)
    }

    /// Records the arrival of a query and updates the weight of its flow.
    pub(crate) fn on_arrival(&mut self, share: &Share) {
        let weight = share.weight.max(1);
        let account = self.flows.entry(share.flow.clone()).or_default();
        account.weight = weight;
        account.waiting += 1;
        self.flow_level.join(&share.flow, weight).join(&share.client, 1);
    }

    /// Records that a query or work item stopped waiting without starting.
    pub(crate) fn on_departure(&mut self, share: &Share) {
        self.flows.get_mut(&share.flow).expect(FLOW_IS_REGISTERED).waiting -= 1;
        self.leave_levels(share);
    }

    /// Records that work on a result is waiting for a core or running.
    pub(crate) fn begin_result_work(&mut self, share: &Share) {
        self.on_arrival(share);
        self.flows.get_mut(&share.flow).expect(FLOW_IS_REGISTERED).result_work += 1;
    }

    /// Records that work on a result has finished. If `lingers_from` is set, the work counts as a backlog for another
    /// [`LINGER_TIME`], because its bytes are still being sent and more work will follow.
    pub(crate) fn end_result_work(&mut self, share: &Share, lingers_from: Option<Moment>) {
        let Some(now) = lingers_from else { return self.remove_result_work(share) };
        let account = self.flows.get_mut(&share.flow).expect(FLOW_IS_REGISTERED);
        if let Some((previous, _)) = account.lingering.replace((share.clone(), now + LINGER_TIME)) {
            self.remove_result_work(&previous);
        }
    }

    /// Advances the time, and removes lingering work whose grace period has ended.
    pub(crate) fn expire(&mut self, now: Moment) {
        self.now = now;
        let take_expired = |account: &mut FlowAccount| account.lingering.take_if(|(_, until)| *until <= now);
        while let Some((share, _)) = self.flows.values_mut().find_map(take_expired) {
            self.remove_result_work(&share);
        }
    }

    fn remove_result_work(&mut self, share: &Share) {
        self.flows.get_mut(&share.flow).expect(FLOW_IS_REGISTERED).result_work -= 1;
        self.on_departure(share);
    }

    fn leave_levels(&mut self, share: &Share) {
        self.flow_level.get_mut(&share.flow).expect(FLOW_IS_REGISTERED).leave(&share.client);
        self.flow_level.leave(&share.flow);
    }

    /// Records the start of a query and charges it the average cost of its flow's queries.
    pub(crate) fn on_start(&mut self, share: &Share) -> QueryBill {
        let account = self.flows.get_mut(&share.flow).expect(FLOW_IS_REGISTERED);
        account.waiting -= 1;
        account.running += 1;
        account.short_queries += 1;
        *account.short_by_client.entry(share.client).or_default() += 1;
        self.running += 1;
        let estimate = account.cost_per_query.map_or(INITIAL_QUERY_COST, duration_from_nanos);
        let clients = self.flow_level.get_mut(&share.flow).expect(FLOW_IS_REGISTERED);
        clients.begin_service(&share.client);
        self.flow_level.begin_service(&share.flow);
        for (flow, _) in self.flows.iter().filter(|(_, account)| account.waiting == account.result_work) {
            self.flow_level.limit_lag(flow, LAG_MAX);
        }
        let mut bill = QueryBill {
            share: share.clone(),
            charged_cost: Duration::ZERO,
            measured_cost: Duration::ZERO,
            cpu: Duration::ZERO,
            rows_scanned: 0,
            is_long: false,
        };
        self.set_charged(&mut bill, estimate);
        bill
    }

    /// Refines the estimate of a query after planning, if its flow's cost per row is known. `rows` is the number of
    /// rows in the unpruned partitions.
    pub(crate) fn on_planned(&mut self, bill: &mut QueryBill, rows: u64) {
        let per_row = self.flows.get(&bill.share.flow).and_then(|account| account.cost_per_row);
        if let Some(per_row) = per_row {
            let estimate = duration_from_nanos(per_row * rows as f64).max(bill.measured_cost);
            self.set_charged(bill, estimate);
        }
    }

    /// Adds measured cost and scanned rows to a running query.
    pub(crate) fn charge(&mut self, bill: &mut QueryBill, cost: Cost, rows_scanned: u64) {
        bill.measured_cost = bill.measured_cost.saturating_add(cost.core_time());
        bill.cpu = bill.cpu.saturating_add(cost.cpu);
        bill.rows_scanned += rows_scanned;
        if bill.measured_cost > bill.charged_cost {
            self.set_charged(bill, bill.measured_cost);
        }
        if bill.measured_cost > LONG_QUERY_COST {
            self.mark_long(bill);
        }
    }

    /// Marks a running query as long regardless of its measured cost, because an operator that never yields reports
    /// none.
    pub(crate) fn mark_long(&mut self, bill: &mut QueryBill) {
        if !std::mem::replace(&mut bill.is_long, true) {
            self.flows.get_mut(&bill.share.flow).expect(FLOW_IS_REGISTERED).remove_short(bill.share.client);
        }
    }

    /// Records the end of a query. Its charge is corrected to the measured cost, which also updates the flow's
    /// averages.
    pub(crate) fn on_finish(&mut self, mut bill: QueryBill) {
        let measured = bill.measured_cost;
        self.set_charged(&mut bill, measured);
        let QueryBill { share, cpu, rows_scanned, is_long, .. } = bill;
        let account = self.flows.get_mut(&share.flow).expect(FLOW_IS_REGISTERED);
        account.running -= 1;
        account.last_finished_at = self.now;
        if !is_long {
            account.remove_short(share.client);
        }
        self.running -= 1;
        update_average(&mut account.cost_per_query, measured.as_nanos() as f64);
        if rows_scanned > 0 {
            update_average(&mut account.cost_per_row, cpu.as_nanos() as f64 / rows_scanned as f64);
        }
        self.leave_levels(&share);
    }

    /// Charges a flow for cost that belongs to no query. No state is retained for the client.
    pub(crate) fn charge_flow(&mut self, share: &Share, cost: Cost) {
        let cost = cost.core_time();
        // A flow that only writes has no account yet.
        let account = self.flows.entry(share.flow.clone()).or_default();
        account.weight = share.weight.max(1);
        account.charged += cost;
        self.flow_level.charge(&share.flow, cost, account.weight);
    }

    /// Charges cost that arises after a query has finished, from storing and sending its result.
    pub(crate) fn charge_after_finish(&mut self, share: &Share, cost: Cost) {
        self.charge_flow(share, cost);
        if let Some(clients) = self.flow_level.get_mut(&share.flow) {
            clients.charge(&share.client, cost.core_time(), 1);
        }
    }

    fn set_charged(&mut self, bill: &mut QueryBill, charged: Duration) {
        let share = &bill.share;
        let account = self.flows.get_mut(&share.flow).expect(FLOW_IS_REGISTERED);
        let clients = self.flow_level.get_mut(&share.flow).expect(FLOW_IS_REGISTERED);
        if charged >= bill.charged_cost {
            let increase = charged - bill.charged_cost;
            account.charged += increase;
            clients.charge(&share.client, increase, 1);
            self.flow_level.charge(&share.flow, increase, account.weight);
        } else {
            let refund = bill.charged_cost - charged;
            account.charged = account.charged.saturating_sub(refund);
            clients.refund(&share.client, refund);
            self.flow_level.refund(&share.flow, refund);
        }
        bill.charged_cost = charged;
    }
}

fn duration_from_nanos(nanos: f64) -> Duration {
    Duration::from_nanos(nanos as u64)
}

fn update_average(average: &mut Option<f64>, sample: f64) {
    *average = Some(average.map_or(sample, |average| average + SMOOTHING * (sample - average)));
}

#[cfg(test)]
#[path = "account_tests.rs"]
mod tests;
