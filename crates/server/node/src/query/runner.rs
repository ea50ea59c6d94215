//! Runs clients' queries on the Leader.
//!
//! A query's task holds its admission permit until its last zone is stored, it fails, or it is cancelled, regardless of
//! when the client fetches the result.
//!
//! A *pass-through* plan only relays the rows that scans return. Work is assigned to threads as follows:
//!
//! - Planning, and all other plans, run on the plan threads. SQL is planned and executed on separate threads
//!   ([`overlay_runtime::sql_threads`]), because a statement may block them.
//! - A pass-through range query runs on the I/O threads that receive its rows. Inspecting a block once and passing it
//!   on costs less than two thread switches.
//! - On a node that also scans, pass-through plans run on the plan threads too, because I/O must not wait for scans. So
//!   does the task of a range query or a write.
//! - A plan that is not pass-through always has a task of its own, so that its query can time out even if the plan
//!   computes for a long time without yielding.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;

use overlay_client::cached_result::CachedResult;
use overlay_cluster::routing::Load;
use overlay_cluster::routing::announcements::LeaderStrategies;
use overlay_columnar::encoding::row_block;
use overlay_config::Exchange;
use overlay_core::Link;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::response::{Footer, QueryState};
use overlay_core::api::snapshot::Strategies;
use overlay_core::lengths::to_u32;
use overlay_core::moment::Moment;
use overlay_engine::exchange::scan_relay::ScanRelay;
use overlay_membership::context::{CONFIRMATION_TIMEOUT, NodeContext};
use overlay_results::billing::Billing;
use overlay_results::query_registry::QueryRegistry;
use overlay_results::spill::ResultWriter;
use overlay_results::spill_files::SpillDirectory;
use overlay_scheduler::cancellation::{CancelReason, CancelToken};
use overlay_scheduler::cpu_pool::CpuPool;
use overlay_scheduler::executor::ScanPool;
use overlay_scheduler::guarded_state::GuardedState;
use overlay_scheduler::meter::Meter;
use overlay_transport::cluster_key::ClusterKey;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::compared_file::ComparedFile;
use super::core_monitor::CoreMonitor;
use super::execution::{self, Destination, Executed};
use super::failure::deadline_failure;
use super::host_cache::HostCache;
use super::memory_pressure::MemoryMonitor;
use super::mesh::Mesh;
use super::planner::{QueryPlanner, ReadyPlan};
use super::result_cache::{self, ResultLookup, ResultRecorder};
use super::runtimes::QueryRuntimes;
use super::statement::RunningStatement;
use super::tickets;
use crate::write::entry::tables::TableApi;

/// The time after a deadline in which leaves report their gaps. A plan that is still running afterwards is dropped.
const DEADLINE_GRACE: Duration = Duration::from_millis(500);

/// The maximum length of a failure message in the log.
const LOGGED_CHARS_MAX: usize = 300;

/// Starts admitted queries on the Leader and takes each through planning, execution and storage of its result.
pub struct QueryRunner {
    pub node: Arc<NodeContext>,
    pub relay: Arc<ScanRelay>,
    /// Shared with the components that charge queries, store their rows, or end them.
    pub registry: Arc<GuardedState<QueryRegistry>>,
    pub planner: QueryPlanner,
    pub exchange: Exchange,
    pub mesh: Arc<Mesh>,
    /// Signs the tickets of direct reads.
    pub key: ClusterKey,
    pub runtimes: Arc<QueryRuntimes>,
    pub cores: CoreMonitor,
    pub billing: Arc<Billing>,
    pub results: ResultWriter,
    /// The directory to which sorts and groupings spill.
    pub operator_spill: Arc<SpillDirectory>,
    pub memory: MemoryMonitor,
    pub(crate) cache: Option<Arc<HostCache>>,
    pub(crate) compared: ComparedFile,
    /// Executes the statements that write. It needs `billing`, so it is created later.
    pub(crate) tables: OnceLock<Arc<TableApi>>,
}

impl QueryRunner {
    /// Locks the registry. Panics, which stops the node, if one of the registry's invariants has failed before.
    pub(crate) fn registry(&self) -> MutexGuard<'_, QueryRegistry> {
        self.registry.lock()
    }

    /// Returns the pool that schedules this node's CPU work.
    pub fn pool(&self) -> &CpuPool {
        self.billing.pool()
    }

    /// Starts all queued queries that admission allows. Must be called whenever a query arrives or finishes, and
    /// whenever a core on any node becomes idle while queries are queued.
    pub fn start_queued(self: &Arc<Self>) {
        let is_pool_idle = self.pool().is_idle();
        let cores = self.cores.snapshot();
        self.registry().set_cores(cores.max_per_node, cores.has_idle_core);
        loop {
            let (started_query, queued_count) = {
                let mut registry = self.registry();
                (registry.start_next(self.node.now()), registry.load().1)
            };
            let Some(id) = started_query else {
                if queued_count > 0 && self.cores.scans_use_local_cores() {
                    self.pool().request_idle_notification(!is_pool_idle);
                }
                return;
            };
            self.cores.record_query_start();
            self.node.has_started.notify_one();
            let runner = Arc::clone(self);
            let spec = self.registry().spec(id);
            let is_sql_query =
                spec.is_ok_and(|spec| matches!(spec.kind, QueryKind::Sql(_)) && spec.kind.as_write().is_none());
            self.runtimes.for_query_tasks(is_sql_query).spawn(async move {
                let guard = PanicGuard { runner: Arc::clone(&runner), id };
                let outcome = runner.run(id).await;
                runner.finish(id, outcome);
                drop(guard);
            });
        }
    }

    fn finish(self: &Arc<Self>, id: QueryId, outcome: Result<Footer, Failure>) {
        if let Err(failure) = &outcome {
            // The client receives the full message. Thousands of long messages would displace the rest of the log.
            let message: String = failure.to_string().chars().take(LOGGED_CHARS_MAX).collect();
            tracing::info!(query = %id, code = failure.kind.name(), "query failed: {message}");
        }
        self.registry().end(id, outcome, self.node.now());
        if id.is_logged() {
            self.log_result(id);
        }
        // Skip while unwinding; the next scheduler tick (100 ms) starts waiting queries.
        if !std::thread::panicking() {
            self.start_queued();
        }
    }

    /// Logs a query that has produced a result. The statement is left out, because its literals may be confidential.
    fn log_result(&self, id: QueryId) {
        let footer = self.registry().footer(id);
        let Some(Footer { state, rows, elapsed, is_cached, .. }) = footer else { return };
        tracing::info!(query = %id, %state, rows, cached = is_cached, "query finished after {elapsed:.1?}");
    }

    async fn run(self: &Arc<Self>, id: QueryId) -> Result<Footer, Failure> {
        let Some((spec, cancel, deadline)) = self.registry().running_query(id) else {
            return Err(self.node.fail(Reason::Cancelled, "the query was cancelled before it started"));
        };
        let timed_out = {
            let time_left = deadline.since(self.node.now());
            let cancel = cancel.clone();
            async move {
                tokio::time::sleep(time_left).await;
                cancel.cancel(CancelReason::Deadline);
                tokio::time::sleep(DEADLINE_GRACE).await;
            }
        };
        tokio::select! {
            biased;
            () = self.wait_for_cancellation(&cancel) => Err(self.node.fail(Reason::Cancelled, "the query was cancelled")),
            outcome = self.produce_result(id, spec, &cancel, deadline) => outcome,
            () = timed_out => Err(deadline_failure(self.node.me())),
        }
    }

    async fn wait_for_cancellation(&self, cancel: &CancelToken) {
        if cancel.cancelled().await == CancelReason::Deadline {
            // A deadline does not cancel immediately: leaves may still report which partitions are missing.
            std::future::pending::<()>().await;
        }
    }

    /// Plans and executes a query. The large futures are boxed, because spawning a task copies its state several times.
    async fn produce_result(
        self: &Arc<Self>,
        id: QueryId,
        spec: Arc<QuerySpec>,
        cancel: &CancelToken,
        deadline: Moment,
    ) -> Result<Footer, Failure> {
        self.planner.wait_until_synchronized(deadline).await?;
        // Any other write is planned as a query, and rejected.
        let is_permitted = (spec.write.is_some() || spec.parameters_only) && spec.ticket_rows.is_none();
        if let Some(sql) = spec.kind.as_write().filter(|_| is_permitted) {
            return Box::pin(RunningStatement { runner: self, id, spec: &spec, cancel, deadline }.run(sql)).await;
        }
        // Half of the remaining time is left for computing a stale result.
        let timeout = CONFIRMATION_TIMEOUT.min(deadline.since(self.node.now()) / 2);
        match self.node.membership.confirm_current(timeout).await {
            Ok(()) => {}
            Err(failure) if spec.require_current => return Err(failure),
            Err(failure) => self.registry().mark_stale(id, failure.message),
        }
        let recorder = match self.look_up_cached_result(&spec, deadline).await {
            ResultLookup::Miss(recorder) => recorder,
            // The cached blocks are sent unchanged, so no thread switch is needed.
            ResultLookup::Hit(cached) if spec.encoding == row_block::NAME => {
                return Box::pin(self.replay(id, &spec, deadline, cached)).await;
            }
            ResultLookup::Hit(cached) => {
                let runner = Arc::clone(self);
                let replay = async move { runner.replay(id, &spec, deadline, cached).await };
                return self.run_on(&self.runtimes.for_plans(false), Box::pin(replay)).await;
            }
        };
        let is_sql = matches!(spec.kind, QueryKind::Sql(_));
        let plan_runtime = self.runtimes.for_plans(is_sql);
        // Plan in this task if it already runs on the plan threads. Most range queries then need no second task.
        let ready_plan = match self.runtimes.plans_in_query_task(is_sql) {
            true => Some(Box::pin(self.planner.plan_when_settled(id, &spec, cancel, deadline)).await?),
            false => None,
        };
        let progress = match ready_plan {
            Some(ready_plan) if ready_plan.plan.is_pass_through() => ControlFlow::Continue((ready_plan, recorder)),
            ready_plan => {
                let runner = Arc::clone(self);
                let spec = Arc::clone(&spec);
                let cancel_token = cancel.clone();
                let abort_token = CancelToken::default();
                let _cancel_on_drop = abort_token.cancel_on_drop();
                // Plan and execute in one task: each thread switch costs a small query 5% of its time.
                let compute = Box::pin(async move {
                    let ready_plan = match ready_plan {
                        Some(ready_plan) => ready_plan,
                        None => runner.planner.plan_when_settled(id, &spec, &cancel_token, deadline).await?,
                    };
                    if ready_plan.plan.is_pass_through() && runner.runtimes.relays_in_query_task(is_sql) {
                        return Ok(ControlFlow::Continue((ready_plan, recorder)));
                    }
                    runner.execute(id, &spec, deadline, ready_plan, recorder, abort_token).await.map(ControlFlow::Break)
                });
                self.run_on(&plan_runtime, compute).await?
            }
        };
        match progress {
            ControlFlow::Break(footer) => Ok(footer),
            ControlFlow::Continue((ready_plan, recorder)) => {
                Box::pin(self.execute(id, &spec, deadline, ready_plan, recorder, cancel.clone())).await
            }
        }
    }

    /// Runs `work` on the given runtime, and aborts it if the returned future is dropped.
    pub(super) async fn run_on<T: Send + 'static>(
        &self,
        runtime: &Handle,
        work: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Result<T, Failure> {
        let mut task = JoinSet::new();
        task.spawn_on(work, runtime);
        match task.join_next().await {
            Some(Ok(outcome)) => outcome,
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down with the node.
            _ => Err(self.node.fail(Reason::ShuttingDown, format!("{} is shutting down", self.node.me()))),
        }
    }

    /// Executes the plan and stores its rows. Computation stops soon after `abort_token` is cancelled.
    async fn execute(
        &self,
        id: QueryId,
        spec: &QuerySpec,
        deadline: Moment,
        ready_plan: ReadyPlan,
        mut recorder: Option<ResultRecorder>,
        abort_token: CancelToken,
    ) -> Result<Footer, Failure> {
        if !ready_plan.snapshot.stale_reasons.is_empty() {
            let mut reasons = ready_plan.snapshot.stale_reasons.clone();
            if spec.require_current {
                return Err(self.node.fail(Reason::NoMajority, reasons.join("; ")));
            }
            reasons.extend(self.registry().stale(id));
            self.registry().mark_stale(id, reasons.join("; "));
            // A cached result would lose the mark.
            recorder = None;
        }
        let ready_plan = match spec.ticket_rows {
            Some(rows) => {
                let stale = self.registry().stale(id);
                tickets::issue(&self.node, &self.key, spec, rows, stale, ready_plan)?
            }
            None => ready_plan,
        };
        let ReadyPlan { snapshot, context, plan, .. } = &ready_plan;
        let recorder =
            recorder.filter(|recorder| plan.is_repeatable && Some(recorder.data_version) == snapshot.data_version());
        let table_ids = context.coverage.table_ids();
        let estimated_rows = plan.rows_estimate.unwrap_or_else(|| snapshot.total_rows(&plan.partitions, &table_ids));
        let tables_version = plan.is_repeatable.then(|| snapshot.version_of(&table_ids));
        self.registry().record_plan(id, estimated_rows, Arc::clone(&context.meter), tables_version);
        let schema = plan.schema();
        let rows_estimate = plan.rows_estimate;
        // Held until the last row is stored or the query ends otherwise.
        let _reservation = self.results.reserve(spec, rows_estimate, &schema, deadline).await;
        let encoding = self.results.open(id, spec, Arc::clone(&schema), rows_estimate, &context.meter).await?;
        let planning_time = ready_plan.planning_time;
        let destination = Destination::Result(&*encoding);
        let Executed { snapshot, context, mut coverage, work, recorder } =
            execution::execute(self, spec, ready_plan, destination, recorder, abort_token).await?;
        coverage.gaps.iter_mut().for_each(|gap| snapshot.explain_gap(gap));
        let queried_unassigned_days = context.coverage.unassigned_days();
        coverage.unassigned_days =
            snapshot.catalog.unassigned_days(|table_id, date| queried_unassigned_days.contains(&(table_id, *date)));
        if let Some((recorder, tables_version)) = recorder.zip(tables_version) {
            recorder.finish(schema, &coverage, tables_version);
        }
        let state = if coverage.is_complete() { QueryState::Ready } else { QueryState::Partial };
        // The registry fills in the times, the row count and `stale`.
        let topology = self.node.membership.topology();
        let routes = work.iter().map(|work| &work.route).chain(coverage.gaps.iter().map(|gap| &gap.route));
        let adopted: BTreeSet<Link> = routes
            .flat_map(|route| route.windows(2).map(|ends| Link::between(&ends[0], &ends[1])))
            .filter(|link| !topology.links.contains(link))
            .collect();
        let elapsed = Duration::ZERO;
        let queue_time = Duration::ZERO;
        let adopted_links = adopted.into_iter().collect();
        Ok(Footer {
            id,
            state,
            rows: 0,
            elapsed,
            queue_time,
            planning_time,
            work,
            adopted_links,
            retries: context.coverage.timeline.describe_retries(),
            coverage,
            is_cached: false,
            stale: None,
        })
    }

    async fn look_up_cached_result(&self, spec: &QuerySpec, deadline: Moment) -> ResultLookup {
        let Some(cache) = &self.cache else { return ResultLookup::Miss(None) };
        let Some(version) = self.planner.tails.snapshot(true).data_version() else {
            return ResultLookup::Miss(None);
        };
        // An idle Leader has no lease, so this query may have just obtained one.
        self.publish_version(cache);
        result_cache::look_up(cache, spec, version, deadline.since(self.node.now())).await
    }

    /// Stores the rows of a result from the host cache as the query's result. No planning or scanning is billed.
    async fn replay(
        &self,
        id: QueryId,
        spec: &QuerySpec,
        deadline: Moment,
        cached: CachedResult,
    ) -> Result<Footer, Failure> {
        let meter = Arc::<Meter>::default();
        let rows = cached.rows.iter().map(|slice| slice.rows() as u64).sum();
        self.registry().record_plan(id, 0, Arc::clone(&meter), Some(cached.tables_version));
        // Only range queries reserve result space. SQL queries reserve none, whether or not their result is cached.
        let reserved_rows = matches!(spec.kind, QueryKind::Range(_)).then_some(rows);
        let _reservation = self.results.reserve(spec, reserved_rows, &cached.schema, deadline).await;
        let encoding = self.results.open(id, spec, cached.schema, Some(rows), &meter).await?;
        let mut writer = self.results.writer(id);
        let share = self.billing.scheduling_share(id);
        for slice in cached.rows {
            let _time_slice = match encoding.sends_blocks() {
                true => None,
                false => Some(self.pool().time_slice(&share).await),
            };
            self.results.store_rows(slice, false, &*encoding, &mut writer, &meter).await?;
        }
        Ok(Footer::cached(id, cached.coverage))
    }

    /// Frees evicted entries of the host cache, and publishes the current data version to its readers. Must be called
    /// ten times per second.
    pub fn maintain_cache(&self) {
        let Some(cache) = &self.cache else { return };
        cache.writer.sweep();
        self.publish_version(cache);
    }

    /// Tells the readers of the host cache that the data version is current, if this node knows that.
    fn publish_version(&self, cache: &HostCache) {
        let membership = &self.node.membership;
        if membership.is_leader() && membership.holds_lease() {
            cache.writer.confirm_version(|| self.planner.tails.snapshot(true).data_version());
        }
    }

    /// Returns whether this node has no query, scan or job.
    pub fn has_no_work(&self) -> bool {
        let has_queries = self.registry().load() != (0, 0);
        !has_queries && self.pool().load() == (0, 0) && self.node.running_scans.load(Ordering::Relaxed) == 0
    }

    /// Expires overdue queries and results. Must be called several times per second.
    pub fn expire(self: &Arc<Self>) {
        let now = self.node.now();
        self.registry().expire(now);
        self.start_queued();
    }

    /// Returns the Leader's strategies, or this node's if the Leader has announced none.
    pub fn leader_strategies(&self) -> LeaderStrategies {
        let membership = &self.node.membership;
        let leader = membership.leader().id;
        if leader == *self.node.me() {
            return self.own_strategies();
        }
        let announced = membership
            .with_announcements(|announcements| announcements.get(&leader).and_then(|peer| peer.strategies.clone()));
        announced.map_or_else(|| self.own_strategies(), Arc::unwrap_or_clone)
    }

    /// Returns the strategies that apply while this node leads.
    pub fn own_strategies(&self) -> LeaderStrategies {
        let fairness = self.registry().fairness_name().to_owned();
        let forwarding = self.planner.forwarding.lock().name().to_owned();
        let chunking = self.results.chunking.lock().name().to_owned();
        let async_forwarding = self.node.membership.config().strategies.async_forwarding;
        LeaderStrategies { forwarding, async_forwarding, chunking, fairness }
    }

    /// Returns the names of the strategies in effect.
    pub fn strategies(&self) -> Strategies {
        let LeaderStrategies { forwarding, chunking, fairness, .. } = self.leader_strategies();
        Strategies { forwarding, chunking, fairness }
    }

    /// Returns whether no query is queued or running.
    pub fn is_idle(&self) -> bool {
        self.registry().load() == (0, 0)
    }

    /// Ends all queries, for shutdown.
    pub fn end_all(&self, reason: &str) {
        let now = self.node.now();
        self.registry().end_all(reason, now);
    }

    /// Returns this node's load, as reported to its neighbours.
    pub fn load(&self) -> Load {
        let (active, queued) = self.registry().load();
        let (_, waiting) = self.pool().load();
        Load {
            active: to_u32(active + self.node.running_scans.load(Ordering::Relaxed)),
            queued: to_u32(queued + waiting),
            capacity: to_u32(self.pool().threads()),
            service_ms: self.pool().average_slice_duration().map_or(0.0, |average| average.as_secs_f32() * 1e3),
        }
    }
}

/// Releases a query's permit if its task panics.
struct PanicGuard {
    runner: Arc<QueryRunner>,
    id: QueryId,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() && self.runner.registry.lock_unless_poisoned().is_some() {
            let failure = self.runner.node.fail(Reason::Panic, "the query's task panicked");
            self.runner.finish(self.id, Err(failure));
        }
    }
}
