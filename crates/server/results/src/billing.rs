//! Measures the cost of a query's work on the Leader: planning, execution, and encoding and sending chunks. Other nodes
//! report their costs with their results, and the registry tracks retained memory itself.
//!
//! This module only measures and forwards costs. The fairness strategy converts them into shares.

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
use overlay_membership::context::NodeContext;
use overlay_scheduler::cpu_pool::CpuPool;
use overlay_scheduler::executor::Clock;
use overlay_scheduler::fairness::{Cost, CpuOrder};
use overlay_scheduler::guarded_state::GuardedState;
use overlay_scheduler::meter::{Meter, Usage};
use overlay_scheduler::share::{Flow, Share};

use crate::query_registry::QueryRegistry;

/// The cost of receiving and rejecting a request: the server's HTTP/2 and gRPC work, which runs outside the CPU pool.
/// At thousands of requests per second, it measured 0.08 ms on one machine and 0.05 ms on another that is twice as
/// fast. The cost is small, but during a flood it would otherwise reduce every team's share.
const REJECTION_COST: Duration = Duration::from_micros(70);

/// The client id under which a team's table writes are billed.
const WRITES_CLIENT_ID: u64 = 0;

/// Measures the work done on the Leader and charges it to the registry and the CPU pool.
///
/// Invariant: no method holds the registry's lock while it calls the pool, whose jobs take that lock when they end.
pub struct Billing {
    node: Arc<NodeContext>,
    registry: Arc<GuardedState<QueryRegistry>>,
    /// Schedules planning and encoding together with this node's scans.
    pool: CpuPool,
    /// The nodes that run on the same cores as `pool`.
    colocated_nodes: BTreeSet<NodeId>,
    /// Measures the CPU time of the calling thread.
    work_clock: Clock,
}

/// Charges a query for the CPU time of colocated nodes. It charges on drop, so cancelled and timed-out queries pay too.
pub struct ColocatedCpuCharge<'a> {
    billing: &'a Billing,
    share: Share,
    sink: &'a CoverageSink,
}

impl Drop for ColocatedCpuCharge<'_> {
    fn drop(&mut self) {
        if self.billing.colocated_nodes.is_empty() || std::thread::panicking() {
            return;
        }
        let work = self.sink.work().into_iter().filter(|work| self.billing.colocated_nodes.contains(&work.node));
        let cost = |work: NodeWork| {
            let hop_count = work.route.len().saturating_sub(1) as u64;
            Cost { bytes_sent: work.bytes_sent.saturating_mul(hop_count), ..Cost::cpu(work.cpu) }.core_time()
        };
        self.billing.pool.charge(&self.share, work.map(cost).fold(Duration::ZERO, Duration::saturating_add));
    }
}

/// Counts work on a result as its flow's backlog until dropped.
///
/// The job owns this guard, not the task that awaits the job. A stalled reader is never polled again, and would hold
/// other flows back for work that finished long ago.
pub struct BacklogGuard {
    /// Weak, because `Billing` owns the pool, which owns the job.
    billing: Weak<Billing>,
    share: Share,
}

impl Drop for BacklogGuard {
    fn drop(&mut self) {
        if let Some(billing) = self.billing.upgrade()
            && let Some(mut registry) = billing.registry.lock_unless_poisoned()
        {
            // If other processes share these cores, keep counting the finished work as backlog for a moment. Otherwise
            // the local pool schedules all work, and delaying a busy team in favour of a lightly loaded one gains
            // nothing. In measurements, it made the slower scans take a third longer.
            let lingers_from = (!billing.colocated_nodes.is_empty()).then(|| billing.node.now());
            registry.end_result_work(&self.share, lingers_from);
        }
    }
}

impl Billing {
    /// Creates the billing of a node whose `pool` shares its cores with `colocated_nodes`.
    pub fn new(
        node: Arc<NodeContext>,
        registry: Arc<GuardedState<QueryRegistry>>,
        pool: CpuPool,
        colocated_nodes: BTreeSet<NodeId>,
        work_clock: Clock,
    ) -> Billing {
        Billing { node, registry, pool, colocated_nodes, work_clock }
    }

    /// Returns the pool that schedules this node's CPU work.
    pub fn pool(&self) -> &CpuPool {
        &self.pool
    }

    /// Registers pending work for a share. Returns `None` if work is scheduled in order of arrival.
    pub fn register_backlog(self: &Arc<Self>, share: &Share) -> Option<BacklogGuard> {
        (share.weight > 0).then(|| {
            self.registry.lock().begin_result_work(share);
            BacklogGuard { billing: Arc::downgrade(self), share: share.clone() }
        })
    }

    /// Charges a team for a rejected request.
    pub fn bill_rejection(&self, share: &Share) {
        let is_ordered_by_share = {
            let mut registry = self.registry.lock();
            registry.charge_overhead(share, Cost::cpu(REJECTION_COST));
            registry.scheduling_order() == CpuOrder::ByShare
        };
        if is_ordered_by_share {
            self.pool.charge(share, REJECTION_COST);
        }
    }

    /// Charges a team for a direct read, which the serving node has already scheduled.
    pub fn bill_direct_read(&self, share: &Share, usage: Usage) {
        let team = share.flow.0.as_ref().filter(|team| self.node.membership.config().teams.contains_key(*team));
        let cost = Cost { bytes_sent: usage.bytes_sent, ..Cost::cpu(usage.cpu) };
        self.registry.lock().charge_overhead(&self.build_share(share.query, team, share.client), cost);
    }

    /// Returns the flow, client and weight under which a query is billed.
    pub fn query_share(&self, id: QueryId, spec: &QuerySpec, client: &str) -> Share {
        self.build_share(id, spec.team.as_ref(), checksum(client.as_bytes()))
    }

    fn build_share(&self, id: QueryId, team: Option<&Team>, client: u64) -> Share {
        let teams = &self.node.membership.config().teams;
        let weight = team.and_then(|team| teams.get(team)).map_or(1, |team| team.weight);
        Share { flow: Flow(team.cloned()), client, query: id, weight }
    }

    /// Runs work for an added partition under the same scheduling as queries, and bills it to the team. All of a team's
    /// writes count as one client.
    pub async fn run_write_job<T>(
        &self,
        partition: &PartitionId,
        team: Option<&Team>,
        work: impl Future<Output = T>,
    ) -> T {
        self.run_as_write(QueryId(partition.digest), team, work).await
    }

    /// Like [`Billing::run_write_job`], for work that is identified by `job`.
    pub async fn run_as_write<T>(&self, job: QueryId, team: Option<&Team>, work: impl Future<Output = T>) -> T {
        let configured_team = team.filter(|team| self.node.membership.config().teams.contains_key(*team));
        let share = self.build_share(job, configured_team, WRITES_CLIENT_ID);
        let slice = self.pool.long_time_slice(&share).await;
        let output = work.await;
        let cost = Cost::cpu(slice.elapsed());
        drop(slice);
        self.registry.lock().charge_overhead(&share, cost);
        output
    }

    /// Returns the share under which nodes schedule a query's work.
    pub fn scheduling_share(&self, id: QueryId) -> Share {
        self.registry.lock().scheduling_share(id)
    }

    /// Charges a query for its planning time.
    pub fn bill_planning(&self, id: QueryId, cpu: Duration) {
        self.registry.lock().charge(id, Cost::cpu(cpu), 0);
    }

    /// Returns a guard that charges the team, in the local pool, for the CPU time that colocated processes spend on a
    /// query.
    ///
    /// Without this, a team whose work runs on five nodes would get five times the CPU of a team whose work runs here,
    /// as frontend work does. This follows distributed start-time fair queueing (Wang and Merchant, FAST 2007).
    pub fn charge_colocated_cpu<'a>(&'a self, id: QueryId, sink: &'a CoverageSink) -> ColocatedCpuCharge<'a> {
        ColocatedCpuCharge { billing: self, share: self.scheduling_share(id), sink }
    }

    /// Runs `work` and returns its output and CPU time. The future may wait and move between threads.
    pub async fn measure_cpu<T>(&self, work: impl Future<Output = T>) -> (T, Duration) {
        let mut work = pin!(work);
        let mut cpu = Duration::ZERO;
        let measured = poll_fn(|context| {
            let start = (self.work_clock)();
            let poll = work.as_mut().poll(context);
            cpu += (self.work_clock)().since(start);
            poll
        });
        (measured.await, cpu)
    }

    /// Returns the next rows of a plan. Adds the local CPU time to `meter`, which is `None` if the plan meters itself.
    /// Time spent waiting for other nodes is not counted.
    pub async fn next_rows(
        &self,
        rows: &mut BoxStream<'static, Result<RowSlice>>,
        meter: Option<&Meter>,
    ) -> Option<Result<RowSlice>> {
        poll_fn(|context| {
            let Some(meter) = meter else { return rows.poll_next_unpin(context) };
            let start = (self.work_clock)();
            let poll = rows.poll_next_unpin(context);
            meter.add(Usage { cpu: (self.work_clock)().since(start), ..Usage::default() });
            poll
        })
        .await
    }
}
