//! The `fair_queue` strategy: hierarchical weighted fair queueing by charged cost.
//!
//! The next query comes from the flow with the lowest virtual time, and within it from the client with the lowest
//! virtual time. Among that client's queries, the earliest deadline goes first.
//!
//! # Permits
//!
//! The shared resource is CPU time, which the CPU scheduler divides zone by zone. A permit only lets a query compete
//! for it, and costs memory. A flow's concurrent queries split the flow's share, so each additional query slows the
//! others, retains its rows for longer, and finishes no earlier than if it had waited.
//!
//! While all cores are busy, a flow therefore runs only [`QUERIES_PER_CORE`] queries per core. Whenever a core is idle,
//! one more query starts, so a flow whose queries wait for other resources gets as many permits as it needs. The
//! strategy is work-conserving: queries wait only while every core is busy.
//!
//! A client with no running query may start one in addition, up to twice that limit per flow. The CPU scheduler favors
//! the least served client, so its short query is served immediately instead of waiting behind another client's
//! queries. A client that uses a new name for each query can at most double its concurrency.
//!
//! A query that turns out to be long no longer counts toward these limits, so the next query starts alongside it. The
//! CPU scheduler favors the least served clients and queries, so short queries finish quickly among any number of long
//! ones, even from the same team or client. Long queries are bounded only by the configured limits.
//!
//! With several nodes, the core count is that of the largest node, because a query runs on all nodes concurrently. One
//! more query starts while the nodes have fewer jobs than cores in total. This is inferred from their responses and is
//! less exact, but it prevents one flow from saturating the links and delaying other flows.
//!
//! # Cheap queries beside costly ones
//!
//! The CPU scheduler does not order the I/O threads, which relay the rows of all running queries in turn. A cheap query
//! passes through them several times, so its latency grows with the number of costly queries. Two rules apply:
//!
//! - A flow that [leads](Account::leads_cheaper_flow) one with much cheaper queries runs one query fewer, and gets no more
//!   for its clients: one on a single core. An idle core still starts another.
//! - The limit of the cheaper flow is at least the [ratio of the costs](Account::cost_ratio), up to [`COST_RATIO_MAX`]. Its
//!   queries mostly wait, so the two of a single core could not keep up with their arrivals.
//!
//! # Throttling flows that are ahead
//!
//! Each node schedules only its own threads and cannot see a flow's usage elsewhere. If processes share cores, the
//! operating system divides them by thread and not by team. Only the Leader's account sees the total usage. So while no
//! core is idle, a backlogged flow starts no query if it is more than [`LEAD_MAX`] ahead of another flow with a backlog
//! of queries or result work. This is SFQ(D) by Jin, Chase and Kaur (SIGMETRICS 2004).
//!
//! Throttling is suspended while a long query runs. Its flow is charged seconds in advance, which should not delay that
//! flow's short queries. Also, any capacity that a throttled flow gave up would go to the long query, which keeps every
//! core busy.
//!
//! # Headroom for new flows
//!
//! A flow may hold `team_concurrent_max` / (`concurrent_max` − `team_concurrent_max`) permits for each free permit.
//! With the default limits, one flow stops at 60 permits, two at 37 each, and three at 27 each. A new flow thus finds a
//! free permit and does not wait for another flow's long query. Only after five flows have each taken all they could
//! may a sixth have to wait for a query to finish.
//!
//! # Deadlines
//!
//! For ordering, a query is due at most [`DUE_AFTER_MAX`] after its arrival. Only queries of the same client that
//! arrive within that time can overtake it, so no query starves. Independently of this strategy, [`crate::admission`]
//! prefers queries that are likely to meet their deadlines.
//!
//! # Eviction from a full queue
//!
//! A flow below its share of the queue takes a slot from the flow that is furthest above its share. The evicted query
//! is the newest one of that flow's client with the most queued queries. Likewise, a client takes a slot from another
//! client of its flow that has at least two more. No flow can monopolize the queue, no client can monopolize its flow's
//! slots, and a client within its share is never displaced.

use std::time::Duration;

use super::{Account, CpuOrder, Fairness, FairnessLimits, Flow, QueueOccupancy, Share, WaitingQuery};

/// The maximum time after its arrival at which a query is considered due, even if its deadline is later.
const DUE_AFTER_MAX: Duration = Duration::from_secs(5);

/// The number of concurrent queries per flow and core while all cores are busy. With one, a core would idle whenever
/// the query waits for a thread, stores its last rows or is being planned. With more, queries would start sooner but
/// finish later, and their rows would use more memory.
const QUERIES_PER_CORE: usize = 2;

/// The ratio of average costs from which a flow runs fewer costly queries, and the most cheap ones that it makes room for.
/// More of those would share the cores with each other, and all finish later.
const COST_RATIO_MAX: usize = 4;

/// The factor by which a flow may exceed its concurrency so that each of its clients has one running query. With a
/// higher value, a team with many clients would run all their queries slowly. With a lower value, a client's short
/// query would wait for the scans of its teammates.
const NEW_CLIENT_FACTOR: usize = 2;

/// The maximum lead, in CPU time, that a flow may have over another backlogged flow and still start a query. It equals
/// the cost of a few scans. With a lower value, estimation errors would throttle queries even on a single node, where
/// the CPU scheduler is already fair. With a higher value, shares would converge more slowly.
const LEAD_MAX: Duration = Duration::from_millis(100);

pub(super) struct FairQueue;

impl Fairness for FairQueue {
    fn name(&self) -> &'static str {
        "fair_queue"
    }

    fn may_start(&self, flow: &Flow, client: u64, account: &Account, limits: &FairnessLimits) -> bool {
        let has_capacity = limits.is_core_idle || account.short_queries(flow) < concurrency(flow, account, limits);
        let is_useful = has_capacity || account.short_queries_of_client(flow, client) == 0;
        is_useful && self.may_any_start(flow, account, limits)
    }

    fn may_any_start(&self, flow: &Flow, account: &Account, limits: &FairnessLimits) -> bool {
        let free_permits = limits.concurrent_max.saturating_sub(account.total_running());
        let reserved_for_others = limits.concurrent_max.saturating_sub(limits.team_concurrent_max);
        let is_within_lead = || account.has_long_query() || account.lead(flow) <= LEAD_MAX;
        let short_queries_max = match account.leads_cheaper_flow(flow, COST_RATIO_MAX) {
            true => QUERIES_PER_CORE * limits.cores - 1,
            false => NEW_CLIENT_FACTOR * concurrency(flow, account, limits),
        };
        let is_useful = limits.is_core_idle || (account.short_queries(flow) < short_queries_max && is_within_lead());
        is_useful
            && free_permits > 0
            && account.running_in(flow) * reserved_for_others < free_permits * limits.team_concurrent_max
    }

    fn pick(
        &self,
        waiting: &mut dyn Iterator<Item = WaitingQuery<'_>>,
        account: &Account,
        limits: &FairnessLimits,
    ) -> Option<usize> {
        // Adjacent queries usually belong to the same client, so cache the last result of `may_start`.
        let mut cached_decision: Option<(&Flow, u64, bool)> = None;
        let mut is_eligible = |flow, client| match cached_decision {
            Some((cached_flow, cached_client, allowed)) if cached_client == client && cached_flow == flow => allowed,
            _ => cached_decision.insert((flow, client, self.may_start(flow, client, account, limits))).2,
        };
        let first =
            waiting.filter(|waiting| is_eligible(&waiting.share.flow, waiting.share.client)).min_by_key(|waiting| {
                let (flow_time, client_time) = account.virtual_times(waiting.share);
                let due = waiting.deadline.min(waiting.arrived_at + DUE_AFTER_MAX);
                (flow_time, &waiting.share.flow, client_time, waiting.share.client, due, waiting.position)
            });
        first.map(|waiting| waiting.position)
    }

    fn flow_to_displace(&self, arriving: &Share, occupancy: &QueueOccupancy<'_>) -> Option<Flow> {
        let total_weight: u64 = occupancy.flows.iter().map(|(_, weight, _)| u64::from(*weight)).sum();
        // Compare a flow's slots with its share by cross-multiplying, to avoid rounding.
        let exceeds_share =
            |count: usize, weight: u32| count as u64 * total_weight > occupancy.capacity as u64 * u64::from(weight);
        let arriving_flow = occupancy.flows.iter().find(|(flow, _, _)| **flow == arriving.flow);
        let (_, weight, count) = arriving_flow?;
        if exceeds_share(*count + 1, *weight) {
            return None;
        }
        let flows_above_share = occupancy.flows.iter().filter(|(_, weight, count)| exceeds_share(*count, *weight));
        let furthest_above =
            flows_above_share.max_by(|a, b| (a.2 as u64 * u64::from(b.1)).cmp(&(b.2 as u64 * u64::from(a.1))));
        furthest_above.map(|(flow, _, _)| (*flow).clone())
    }

    fn displaces_client(&self, arriving_slots: usize, busiest_slots: usize) -> bool {
        arriving_slots + 1 < busiest_slots
    }

    /// Counts the client's own queries, plus the queries of each other client that start in the meantime.
    fn ahead_in_flow(&self, own_queued: usize, other_clients: &mut dyn Iterator<Item = usize>) -> usize {
        own_queued + other_clients.map(|queued| queued.min(own_queued + 1)).sum::<usize>()
    }

    /// Counts the queries ahead in the same flow, plus those that each other flow may start in the meantime according
    /// to its weight.
    fn queries_ahead(&self, arriving: &Share, occupancy: &QueueOccupancy<'_>) -> usize {
        let ahead_in_flow =
            occupancy.flows.iter().find(|(flow, _, _)| **flow == arriving.flow).map_or(0, |(_, _, count)| *count);
        let other_flows = occupancy.flows.iter().filter(|(flow, _, _)| **flow != arriving.flow);
        let weight = arriving.weight.max(1) as usize;
        let ahead = other_flows.map(|(_, their_weight, count)| {
            (*count).min(((ahead_in_flow + 1) * *their_weight as usize).div_ceil(weight))
        });
        ahead_in_flow + ahead.sum::<usize>()
    }

    fn cpu_order(&self) -> CpuOrder {
        CpuOrder::ByShare
    }
}

/// Returns the number of short queries that a flow runs while all cores are busy.
fn concurrency(flow: &Flow, account: &Account, limits: &FairnessLimits) -> usize {
    (QUERIES_PER_CORE * limits.cores).max(account.cost_ratio(flow).min(COST_RATIO_MAX))
}

#[cfg(test)]
mod tests {
    use overlay_core::moment::Moment;

    use super::*;
    use crate::fairness::tests::{account_with_running, check_starts, limits, share, team, with_busy_cores};
    use crate::fairness::{Cost, QueryBill};

    #[test]
    fn flow_stops_at_its_limit_and_leaves_permits_for_new_flows() {
        check_starts(
            &FairQueue,
            limits(100, 60),
            &[(59, 0, true), (60, 0, false), (37, 37, true), (38, 37, false), (0, 60, true), (0, 99, true)],
        );
        check_starts(&FairQueue, limits(5, 5), &[(4, 0, true), (5, 0, false), (4, 1, false)]);
        check_starts(&FairQueue, limits(1, 1), &[(0, 0, true), (1, 0, false), (0, 1, false)]);
        for flows in 1..=4 {
            let mut account = Account::default();
            let names: Vec<String> = (0..flows).map(|n| n.to_string()).collect();
            while let Some(name) =
                names.iter().find(|name| FairQueue.may_start(&team(name), 1, &account, &limits(100, 60)))
            {
                account.on_arrival(&share(name, 1));
                account.on_start(&share(name, 1));
            }
            let new_flow_may_start = FairQueue.may_start(&team("new"), 1, &account, &limits(100, 60));
            assert!(new_flow_may_start, "{flows} flows took {} of 100", account.total_running());
        }
    }

    #[test]
    fn limits_concurrency_while_all_cores_are_busy() {
        let cases = [(0, 60, true), (3, 0, true), (3, 30, true), (4, 0, false), (4, 30, false)];
        check_starts(&FairQueue, with_busy_cores(limits(100, 60)), &cases);
        check_starts(&FairQueue, with_busy_cores(limits(3, 3)), &[(2, 0, true), (3, 0, false), (2, 1, false)]);
    }

    fn start(account: &mut Account, share: &Share) -> QueryBill {
        account.on_arrival(share);
        account.on_start(share)
    }

    /// Returns an account in which the flows `own` and `other` have each finished one query of the given cost.
    fn account_with_costs(own_ms: u64, other_ms: u64) -> Account {
        let mut account = Account::default();
        for (name, cost_ms) in [("own", own_ms), ("other", other_ms)] {
            let mut bill = start(&mut account, &share(name, 1));
            account.charge(&mut bill, Cost::cpu(Duration::from_millis(cost_ms)), 1);
            account.on_finish(bill);
        }
        account
    }

    /// Returns how many queries one client starts on one busy core, if its flow's have cost `own_ms`, and another flow is
    /// running `other_count` that have cost `other_ms`.
    fn started_beside(own_ms: u64, other_ms: u64, other_count: usize) -> usize {
        let mut account = account_with_costs(own_ms, other_ms);
        account.expire(Moment::after(Duration::from_secs(60)));
        for _ in 0..other_count {
            start(&mut account, &share("other", 1));
        }
        let limits = FairnessLimits { cores: 1, ..with_busy_cores(limits(100, 60)) };
        while FairQueue.may_start(&team("own"), 1, &account, &limits) {
            start(&mut account, &share("own", 1));
        }
        account.running_in(&team("own"))
    }

    #[test]
    fn runs_fewer_costly_queries_while_a_cheap_flow_is_active_and_behind() {
        // Each query has a client of its own.
        let started = |mut account: Account, limits| {
            let mut client = 0;
            while FairQueue.may_start(&team("own"), client, &account, &limits) {
                start(&mut account, &share("own", client));
                client += 1;
            }
            client
        };
        let busy = with_busy_cores(limits(100, 60));
        assert_eq!(started(account_with_costs(40, 10), busy), 3);
        assert_eq!(started(account_with_costs(39, 10), busy), 8);
        assert_eq!(started(account_with_costs(40, 10), limits(100, 60)), 60, "a core is idle");

        let mut inactive = account_with_costs(40, 10);
        inactive.expire(Moment::after(Duration::from_secs(1)));
        assert_eq!(started(inactive, busy), 8);

        let mut ahead = account_with_costs(40, 10);
        start(&mut ahead, &share("other", 1));
        ahead.charge_flow(&share("other", 1), Cost::cpu(Duration::from_secs(1)));
        assert_eq!(started(ahead, busy), 8);
    }

    #[test]
    fn runs_more_cheap_queries_beside_costly_ones() {
        assert_eq!(started_beside(10, 29, 1), 2);
        assert_eq!(started_beside(10, 30, 1), 3);
        assert_eq!(started_beside(1, 200, 1), 4, "the ratio is limited");
        assert_eq!(started_beside(0, 200, 1), 4);
        assert_eq!(started_beside(0, 0, 1), 2);
        assert_eq!(started_beside(30, 10, 1), 2);
        assert_eq!(started_beside(1, 200, 0), 2, "the other flow is idle");
    }

    #[test]
    fn idle_client_does_not_wait_for_its_team() {
        let limits = with_busy_cores(limits(100, 60));
        // Client 1 runs `existing` queries. New clients then start one query each, as long as they are allowed to.
        for (existing, newcomers) in [(4, 4), (5, 3), (7, 1), (8, 0)] {
            let mut account = account_with_running(&[("a", existing)]);
            let mut started = 0;
            while FairQueue.may_start(&team("a"), 100 + started, &account, &limits) {
                let share = share("a", 100 + started);
                account.on_arrival(&share);
                account.on_start(&share);
                started += 1;
                let may_start_another = FairQueue.may_start(&share.flow, share.client, &account, &limits);
                assert!(!may_start_another, "the client now has a running query");
            }
            assert_eq!(started, newcomers, "with {existing} queries of client 1");
            assert!(!FairQueue.may_start(&team("a"), 1, &account, &limits));
        }
    }

    #[test]
    fn long_query_does_not_count_against_its_client() {
        let limits = with_busy_cores(limits(100, 60));
        let mut account = account_with_running(&[("a", 4)]);
        let long_query = share("a", 2);
        account.on_arrival(&long_query);
        let mut bill = account.on_start(&long_query);
        assert!(!FairQueue.may_start(&long_query.flow, long_query.client, &account, &limits));
        account.mark_long(&mut bill);
        assert!(FairQueue.may_start(&long_query.flow, long_query.client, &account, &limits));
        account.on_finish(bill);
        assert!(FairQueue.may_start(&long_query.flow, long_query.client, &account, &limits));
        assert!(!FairQueue.may_start(&long_query.flow, 1, &account, &limits));
    }

    #[test]
    fn throttles_leading_flow_unless_a_core_is_idle() {
        let may_start = |served_ms, waiting: &[&str], limits| {
            let mut account = account_with_running(&[("behind", 1)]);
            let ahead = share("ahead", 1);
            account.on_arrival(&ahead);
            let mut bill = account.on_start(&ahead);
            account.charge(&mut bill, Cost::cpu(Duration::from_millis(served_ms)), 1);
            waiting.iter().for_each(|name| account.on_arrival(&share(name, 1)));
            assert!(FairQueue.may_start(&team("behind"), 1, &account, &limits));
            FairQueue.may_start(&ahead.flow, 1, &account, &limits)
        };
        let idle = limits(100, 60);
        let busy = with_busy_cores(limits(100, 60));
        assert!(!may_start(200, &["ahead", "behind"], busy));
        assert!(may_start(200, &["ahead", "behind"], idle));
        assert!(may_start(5_000, &["ahead", "behind"], busy), "throttling is suspended while a long query runs");
        assert!(may_start(50, &["ahead", "behind"], busy));
        assert!(may_start(200, &["ahead"], busy), "no other flow has a backlog");
        assert!(may_start(200, &["behind"], busy), "a flow without a backlog is not throttled");
    }

    #[test]
    fn long_query_of_third_flow_suspends_throttling() {
        let mut account = account_with_running(&[("behind", 1)]);
        let ahead = share("ahead", 1);
        let third = share("third", 1);
        [&ahead, &ahead, &third, &share("behind", 1)].into_iter().for_each(|share| account.on_arrival(share));
        let mut bill = account.on_start(&ahead);
        let mut long_bill = account.on_start(&third);
        account.charge(&mut bill, Cost::cpu(Duration::from_millis(200)), 1);
        let limits = with_busy_cores(limits(100, 60));
        assert!(!FairQueue.may_start(&ahead.flow, 1, &account, &limits));
        account.mark_long(&mut long_bill);
        assert!(FairQueue.may_start(&ahead.flow, 1, &account, &limits));
    }

    /// Checks the order in which queries are picked. Each is given as (flow, client, deadline), arrives at time 0 and
    /// costs 10 ms.
    fn check_order(queue: &[(&str, u64, u64)], expected: &[usize]) {
        let mut account = Account::default();
        let shares: Vec<Share> = queue.iter().map(|(flow, client, _)| share(flow, *client)).collect();
        shares.iter().for_each(|share| account.on_arrival(share));
        let mut remaining: Vec<usize> = (0..queue.len()).collect();
        let mut picked = Vec::new();
        while !remaining.is_empty() {
            let waiting = |position: &usize| WaitingQuery {
                position: *position,
                share: &shares[*position],
                arrived_at: Moment::START,
                deadline: Moment::after(Duration::from_secs(queue[*position].2)),
            };
            let next = FairQueue
                .pick(&mut remaining.iter().map(waiting), &account, &limits(100, 60))
                .expect("a permit is free");
            let mut bill = account.on_start(&shares[next]);
            account.charge(&mut bill, Cost::cpu(Duration::from_millis(10)), 1);
            account.on_finish(bill);
            remaining.retain(|position| *position != next);
            picked.push(next);
        }
        assert_eq!(picked, expected, "{queue:?}");
    }

    #[test]
    fn orders_by_flow_then_client_then_deadline() {
        check_order(&[("a", 1, 9), ("a", 1, 9), ("a", 1, 9), ("b", 1, 9), ("b", 1, 9)], &[0, 3, 1, 4, 2]);
        check_order(&[("a", 1, 9), ("a", 1, 9), ("a", 2, 9), ("a", 2, 9)], &[0, 2, 1, 3]);
        check_order(&[("a", 1, 4), ("a", 1, 3), ("a", 1, 2)], &[2, 1, 0]);
        // Deadlines beyond five seconds are treated as equal, so arrival order decides.
        check_order(&[("a", 1, 60), ("a", 1, 50), ("a", 1, 6), ("a", 1, 4)], &[3, 0, 1, 2]);
    }

    /// Checks which flow is displaced from a queue of 12 slots. Each flow is given as (name, weight, slots), and the
    /// last one is arriving.
    fn check_displaced(flows: &[(&str, u32, usize)], expected: Option<&str>) {
        let owned_flows: Vec<(Flow, u32, usize)> =
            flows.iter().map(|(name, weight, count)| (team(name), *weight, *count)).collect();
        let flows: Vec<(&Flow, u32, usize)> =
            owned_flows.iter().map(|(flow, weight, count)| (flow, *weight, *count)).collect();
        let (name, weight, _) = owned_flows.last().expect("the last flow is the arriving one");
        let arriving = Share { flow: name.clone(), weight: *weight, ..share("x", 1) };
        let displaced = FairQueue.flow_to_displace(&arriving, &QueueOccupancy { capacity: 12, flows: &flows });
        assert_eq!(displaced, expected.map(team), "{flows:?}");
    }

    #[test]
    fn no_flow_fills_the_queue_alone() {
        check_displaced(&[("a", 1, 12), ("b", 1, 0)], Some("a"));
        check_displaced(&[("a", 1, 7), ("b", 1, 5)], Some("a"));
        check_displaced(&[("a", 1, 6), ("b", 1, 6)], None);
        check_displaced(&[("a", 1, 5), ("b", 1, 7)], None);
        check_displaced(&[("a", 1, 12)], None);
        // By weight, flow `a` is entitled to 3 of the 12 slots.
        check_displaced(&[("a", 1, 4), ("b", 3, 8)], Some("a"));
        check_displaced(&[("b", 3, 9), ("a", 1, 3)], None);
        // If two flows exceed their shares, the one with the larger excess is displaced.
        check_displaced(&[("a", 1, 5), ("b", 1, 7), ("c", 1, 0)], Some("b"));
        check_displaced(&[("a", 2, 7), ("b", 1, 5), ("c", 1, 0)], Some("b"));
    }

    #[test]
    fn light_flow_waits_only_for_its_share_of_the_backlog() {
        for (flows, expected) in [
            (vec![("a", 1, 100), ("b", 1, 0)], 1),
            (vec![("a", 1, 100), ("b", 1, 5)], 11),
            (vec![("a", 1, 2), ("b", 1, 5)], 7),
            (vec![("a", 4, 100), ("b", 1, 0)], 4),
            (vec![("b", 1, 0)], 0),
        ] {
            let owned_flows: Vec<(Flow, u32, usize)> =
                flows.iter().map(|(name, weight, count)| (team(name), *weight, *count)).collect();
            let borrowed_flows: Vec<(&Flow, u32, usize)> =
                owned_flows.iter().map(|(flow, weight, count)| (flow, *weight, *count)).collect();
            let ahead =
                FairQueue.queries_ahead(&share("b", 1), &QueueOccupancy { capacity: 200, flows: &borrowed_flows });
            assert_eq!(ahead, expected, "{flows:?}");
        }
    }
}
