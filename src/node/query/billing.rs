//! What a query is charged for work at the Leader: its plan, what the plan computes, and the chunks that are encoded
//! and sent. What other nodes spend comes with their answers, and what is held the registry knows itself.
//!
//! How cost becomes a share is fairness' to say; here it is only measured and handed on.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use datafusion::error::Result;
use futures::StreamExt;
use futures::stream::BoxStream;
use overlay_columnar::RowSlice;
use overlay_columnar::encoding::checksum;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::NodeWork;
use overlay_core::{NodeId, PartitionId, Team};
use overlay_engine::exchange::coverage::CoverageSink;
use overlay_scheduler::cpu_pool::CpuPool;
use overlay_scheduler::executor::Clock;
use overlay_scheduler::fairness::{Cost, TurnOrder};
use overlay_scheduler::guarded_state::GuardedState;
use overlay_scheduler::meter::{Meter, Usage};
use overlay_scheduler::share::{Flow, Share};

use crate::leader::query_registry::QueryRegistry;
use crate::node::runtime::context::NodeContext;

/// What it takes to take in a request that is refused, and to say so: the server's part of HTTP/2 and gRPC, which no
/// turn is taken for. Of thousands a second, 0.08 ms were counted on one machine and 0.05 on another, twice as quick.
/// It is not much, but under a flood it would come out of everybody's share.
const REFUSAL: Duration = Duration::from_micros(70);

/// The client as which a team's additions are known.
const ADDITIONS: u64 = 0;

/// Measures the work done on the Leader and charges it to the registry and the CPU pool.
///
/// Invariant: no method holds the registry's lock while it calls the pool, whose jobs take that lock when they end.
pub struct Billing {
    node: Arc<NodeContext>,
    registry: Arc<GuardedState<QueryRegistry>>,
    /// Schedules planning and encoding together with this node's scans.
    pool: CpuPool,
    /// The nodes that run on the same cores as `pool`.
    rivals: BTreeSet<NodeId>,
    /// Measures the CPU time of the calling thread.
    work_clock: Clock,
}

/// Charges when it is dropped, so that a query that is cancelled or late pays as well.
pub(crate) struct RivalsBill<'a> {
    billing: &'a Billing,
    share: Share,
    sink: &'a CoverageSink,
}

impl Drop for RivalsBill<'_> {
    fn drop(&mut self) {
        if self.billing.rivals.is_empty() || std::thread::panicking() {
            return;
        }
        let work = self.sink.work().into_iter().filter(|work| self.billing.rivals.contains(&work.node));
        let cost = |work: NodeWork| {
            let links = work.route.len().saturating_sub(1) as u64;
            Cost { bytes_sent: work.bytes_sent.saturating_mul(links), ..Cost::cpu(work.cpu) }.core_time()
        };
        self.billing.pool.charge(&self.share, work.map(cost).fold(Duration::ZERO, Duration::saturating_add));
    }
}

/// Work on an answer, which counts as its flow's backlog until this is dropped. It belongs to the job, and not to who waits for
/// that: a reader that stops is never asked again, and would have others held for work that is long done.
pub(crate) struct Backlog {
    /// Weak, because `Billing` owns the pool, which owns the job.
    billing: Weak<Billing>,
    share: Share,
}

impl Drop for Backlog {
    fn drop(&mut self) {
        if let Some(billing) = self.billing.upgrade()
            && let Some(mut registry) = billing.registry.lock_if_sound()
        {
            // Only beside other processes on these cores. Where all work takes turns here, holding a team for one that is
            // modest gains nothing, and the slower of its scans took a third longer by it.
            let lingers_from = (!billing.rivals.is_empty()).then(|| billing.node.now());
            registry.work_done(&self.share, lingers_from);
        }
    }
}

impl Billing {
    pub fn new(
        node: Arc<NodeContext>,
        registry: Arc<GuardedState<QueryRegistry>>,
        pool: CpuPool,
        rivals: BTreeSet<NodeId>,
        work_clock: Clock,
    ) -> Billing {
        Billing { node, registry, pool, rivals, work_clock }
    }

    /// Returns the pool that schedules this node's CPU work.
    pub fn pool(&self) -> &CpuPool {
        &self.pool
    }

    /// Of work that takes turns by this share; none where work is done as it comes.
    pub(crate) fn backlog(self: &Arc<Self>, share: &Share) -> Option<Backlog> {
        (share.weight > 0).then(|| {
            self.registry.lock().work_waits(share);
            Backlog { billing: Arc::downgrade(self), share: share.clone() }
        })
    }

    /// Charges a team for a request that was refused.
    pub(crate) fn bill_refusal(&self, share: &Share) {
        let by_share = {
            let mut registry = self.registry.lock();
            registry.charge_beside(share, Cost::cpu(REFUSAL));
            registry.turn_order() == TurnOrder::ByShare
        };
        if by_share {
            self.pool.charge(share, REFUSAL);
        }
    }

    /// Whom a query is billed to, and with which weight.
    pub(crate) fn share_for(&self, id: QueryId, spec: &QuerySpec, client: &str) -> Share {
        self.share_of(id, spec.team.as_ref(), checksum(client.as_bytes()))
    }

    fn share_of(&self, id: QueryId, team: Option<&Team>, client: u64) -> Share {
        let teams = &self.node.membership.config().teams;
        let weight = team.and_then(|team| teams.get(team)).map_or(1, |team| team.weight);
        Share { flow: Flow(team.cloned()), client, query: id, weight }
    }

    /// Does what a day that was added takes, in turn with queries, and bills it like one to its team. Additions of a team
    /// are one of its clients.
    pub(crate) async fn in_turn_with_queries<T>(
        &self,
        day: &PartitionId,
        team: Option<&Team>,
        work: impl Future<Output = T>,
    ) -> T {
        let known = team.filter(|team| self.node.membership.config().teams.contains_key(*team));
        let share = self.share_of(QueryId(day.digest), known, ADDITIONS);
        let turn = self.pool.long_turn(&share).await;
        let done = work.await;
        let cost = Cost::cpu(turn.elapsed());
        drop(turn);
        self.registry.lock().charge_beside(&share, cost);
        done
    }

    /// The share by which nodes do a query's work.
    pub(crate) fn turn_share(&self, id: QueryId) -> Share {
        self.registry.lock().turn_share(id)
    }

    /// Charges what it took to make a query's plan.
    pub(crate) fn bill_planning(&self, id: QueryId, cpu: Duration) {
        self.registry.lock().charge(id, Cost::cpu(cpu), 0);
    }

    /// What other processes took of this node's cores counts here as turns that the team had. Else a team whose work is
    /// at five holders would get five times the cores of one whose work is here, as that of front ends is. The idea is that of
    /// distributed start-time fair queueing (Wang and Merchant, FAST 2007).
    pub(crate) fn rivals_bill<'a>(&'a self, id: QueryId, sink: &'a CoverageSink) -> RivalsBill<'a> {
        RivalsBill { billing: self, share: self.turn_share(id), sink }
    }

    /// Does it, and says what its threads computed for it; it may wait meanwhile, and change threads when it does.
    pub(crate) async fn computed<T>(&self, work: impl Future<Output = T>) -> (T, Duration) {
        let (mut work, mut cpu) = (pin!(work), Duration::ZERO);
        let done = poll_fn(|context| {
            let start = (self.work_clock)();
            let polled = work.as_mut().poll(context);
            cpu += (self.work_clock)().since(start);
            polled
        });
        (done.await, cpu)
    }

    /// The next rows of a plan. What the plan computes for them here is metered, unless it meters itself; waiting for
    /// nodes is not.
    pub(crate) async fn next_arrived(
        &self,
        arrivals: &mut BoxStream<'static, Result<RowSlice>>,
        meter: Option<&Meter>,
    ) -> Option<Result<RowSlice>> {
        poll_fn(|context| {
            let Some(meter) = meter else { return arrivals.poll_next_unpin(context) };
            let start = (self.work_clock)();
            let polled = arrivals.poll_next_unpin(context);
            meter.add(Usage { cpu: (self.work_clock)().since(start), ..Usage::default() });
            polled
        })
        .await
    }
}
