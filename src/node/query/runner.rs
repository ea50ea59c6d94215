//! Runs clients' queries at the Leader.
//!
//! A query's task holds its permit from its start until its last zone is stored, it failed, or it was cancelled; it
//! does not depend on who fetches when.
//!
//! What computes runs on the threads for plans: planning, and plans that do more than read. SQL has threads of its own
//! for both ([`crate::node::runtime::sql_threads`]), because it may keep them. A range query that only passes rows on runs where they
//! come in: to look at a block once and hand it to its reader takes less than to change threads twice. On a node that
//! scans as well its rows come from there, and who serves must not wait for who scans: there a query's task runs on the
//! threads for plans itself. A plan that does more than read has a task of its own everywhere, because it may compute
//! for long without a pause, and its query is to end in time all the same.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use overlay_client::cached_result::CachedAnswer;
use overlay_cluster::routing::Load;
use overlay_columnar::encoding::row_block;
use overlay_core::Link;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{Ask, QuerySpec};
use overlay_core::api::response::{Footer, QueryState};
use overlay_core::lengths::in_32_bits;
use overlay_core::moment::Moment;
use overlay_engine::exchange::scan_relay::ScanRelay;
use overlay_engine::execution::scheduled_plan::PlanScheduling;
use overlay_scheduler::cancellation::{Stop, StopReason};
use overlay_scheduler::cpu_pool::CpuPool;
use overlay_scheduler::executor::ScanPool;
use overlay_scheduler::guarded_state::GuardedState;
use overlay_scheduler::meter::Meter;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::billing::Billing;
use super::core_monitor::CoreMonitor;
use super::failure::{expired, read_failure};
use super::planner::{QueryPlanner, ReadyPlan};
use super::result_cache::{self, AnswerLookup, AnswerRecorder};
use super::runtimes::QueryRuntimes;
use super::spill::ResultSpool;
use crate::leader::coverage_check::judge;
use crate::leader::query_registry::QueryRegistry;
use crate::node::runtime::context::NodeContext;
use crate::node::runtime::host_cache::HostCache;
use crate::node::runtime::memory_pressure::MemoryMonitor;

/// After a deadline the leaves report their gaps; a plan that has not ended by then is dropped.
const DEADLINE_GRACE: Duration = Duration::from_millis(500);

/// Of the words of a failure, in the log.
const LOGGED_CHARS_MAX: usize = 300;

/// Starts admitted queries on the Leader and takes each through planning, execution and storage of its result.
pub struct QueryRunner {
    pub node: Arc<NodeContext>,
    pub relay: Arc<ScanRelay>,
    /// Shared with the components that charge queries, store their rows, or end them.
    pub registry: Arc<GuardedState<QueryRegistry>>,
    pub planner: QueryPlanner,
    pub runtimes: QueryRuntimes,
    pub cores: CoreMonitor,
    pub billing: Arc<Billing>,
    pub results: ResultSpool,
    pub memory: MemoryMonitor,
    pub(crate) cache: Option<Arc<HostCache>>,
}

impl QueryRunner {
    /// Panics if one of its invariants failed before; then the node ends.
    pub(crate) fn registry(&self) -> MutexGuard<'_, QueryRegistry> {
        self.registry.lock()
    }

    /// Returns the pool that schedules this node's CPU work.
    pub fn pool(&self) -> &CpuPool {
        self.billing.pool()
    }

    /// Starts whatever may start. To be called whenever a query came or ended, and when a core that was waited for has
    /// nothing to do, here or on another node.
    pub fn pump(self: &Arc<Self>) {
        let is_idle_here = self.pool().is_idle();
        let cores = self.cores.snapshot();
        self.registry().tell_cores(cores.most, cores.is_one_idle);
        loop {
            let (started, waiting) = {
                let mut registry = self.registry();
                (registry.start_next(self.node.now()), registry.load().1)
            };
            let Some(id) = started else {
                if waiting > 0 && self.cores.is_pool_relevant() {
                    self.pool().want_idleness(!is_idle_here);
                }
                return;
            };
            self.cores.record_start();
            let queries = Arc::clone(self);
            self.runtimes.for_query_tasks().spawn(async move {
                let guard = EndOnPanic { queries: Arc::clone(&queries), id };
                let end = queries.run(id).await;
                queries.end(id, end);
                drop(guard);
            });
        }
    }

    fn end(self: &Arc<Self>, id: QueryId, end: Result<Footer, Failure>) {
        if let Err(failure) = &end {
            // Its client has all of it; thousands of long ones would wash away the rest of the log.
            let message: String = failure.to_string().chars().take(LOGGED_CHARS_MAX).collect();
            tracing::info!(query = %id, code = failure.kind.name(), "query failed: {message}");
        }
        self.registry().end(id, end, self.node.now());
        // Whoever cleans up after a panic leaves it to the next look, a tenth of a second later.
        if !std::thread::panicking() {
            self.pump();
        }
    }

    async fn run(self: &Arc<Self>, id: QueryId) -> Result<Footer, Failure> {
        let Some((spec, stop, deadline)) = self.registry().running(id) else {
            return Err(self.node.fail(Reason::Cancelled, "cancelled before it began"));
        };
        let over = {
            let left = deadline.since(self.node.now());
            let stop = stop.clone();
            async move {
                tokio::time::sleep(left).await;
                stop.set(StopReason::Deadline);
                tokio::time::sleep(DEADLINE_GRACE).await;
            }
        };
        tokio::select! {
            biased;
            () = self.cancelled(&stop) => Err(self.node.fail(Reason::Cancelled, "the query was cancelled")),
            end = self.answer(id, spec, &stop, deadline) => end,
            () = over => Err(expired(self.node.me())),
        }
    }

    async fn cancelled(&self, stop: &Stop) {
        if stop.raised().await == StopReason::Deadline {
            // The deadline is not a cancel: leaves may still report what is missing.
            std::future::pending::<()>().await;
        }
    }

    async fn answer(
        self: &Arc<Self>,
        id: QueryId,
        spec: Arc<QuerySpec>,
        stop: &Stop,
        deadline: Moment,
    ) -> Result<Footer, Failure> {
        self.planner.until_synchronized(deadline).await?;
        let recorder = match self.look_up(&spec, deadline).await {
            AnswerLookup::Miss(recorder) => recorder,
            // Its blocks go on as they are.
            AnswerLookup::Hit(cached) if spec.encoding == row_block::NAME => {
                return self.replay(id, &spec, deadline, cached).await;
            }
            AnswerLookup::Hit(cached) => {
                let queries = Arc::clone(self);
                let replay = async move { queries.replay(id, &spec, deadline, cached).await };
                return self.on(&self.runtimes.for_plans(false), replay).await;
            }
        };
        let is_sql = matches!(spec.ask, Ask::Sql(_));
        let cpu = self.runtimes.for_plans(is_sql);
        // These are the threads for range queries already, and most of them only pass rows on.
        let planned = match self.runtimes.plans_in_query_task(is_sql) {
            true => Some(self.planner.settled_plan(id, &spec, stop, deadline).await?),
            false => None,
        };
        let planned = match planned {
            Some(planned) if planned.plan.passes_rows_on() => ControlFlow::Continue((planned, recorder)),
            planned => {
                let (queries, spec, stop) = (Arc::clone(self), Arc::clone(&spec), stop.clone());
                let unwanted = Stop::default();
                let _until_it_has_ended = unwanted.on_drop();
                // Planned and computed in one go: each change of threads costs a small query a twentieth of its time.
                let compute = async move {
                    let planned = match planned {
                        Some(planned) => planned,
                        None => queries.planner.settled_plan(id, &spec, &stop, deadline).await?,
                    };
                    match planned.plan.passes_rows_on() {
                        true => Ok(ControlFlow::Continue((planned, recorder))),
                        false => queries
                            .execute(id, &spec, deadline, planned, recorder, unwanted)
                            .await
                            .map(ControlFlow::Break),
                    }
                };
                self.on(&cpu, compute).await?
            }
        };
        match planned {
            ControlFlow::Break(footer) => Ok(footer),
            ControlFlow::Continue((planned, recorder)) => {
                self.execute(id, &spec, deadline, planned, recorder, stop.clone()).await
            }
        }
    }

    /// Runs it on the threads for plans; it ends there if the caller does not wait for it any more.
    async fn on<T: Send + 'static>(
        &self,
        cpu: &Handle,
        work: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Result<T, Failure> {
        let mut alone = JoinSet::new();
        alone.spawn_on(work, cpu);
        match alone.join_next().await {
            Some(Ok(end)) => end,
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // Its threads end, and so does the node.
            _ => Err(self.node.fail(Reason::Ending, format!("{} is ending", self.node.me()))),
        }
    }

    /// Runs the plan and keeps its rows. What it computes ends soon after `unwanted` was raised.
    async fn execute(
        &self,
        id: QueryId,
        spec: &QuerySpec,
        deadline: Moment,
        planned: ReadyPlan,
        recorder: Option<AnswerRecorder>,
        unwanted: Stop,
    ) -> Result<Footer, Failure> {
        let ReadyPlan { catalog, context, mut plan, took: planned } = planned;
        let mut recorder =
            recorder.filter(|recorder| plan.is_repeatable && Some(recorder.data_version) == catalog.data_version());
        let rows = plan.rows_estimate.unwrap_or_else(|| catalog.rows_of(&plan.partitions));
        let tables_version = plan.is_repeatable.then(|| catalog.version_of(&context.sink.datasets()));
        self.registry().planned(id, rows, Arc::clone(&context.meter), tables_version);
        // Held until the last row is stored, or the query ends otherwise.
        let _room = self.results.reserve(spec, plan.rows_estimate, &plan.schema(), deadline).await;
        let encoding = self.results.open(id, spec, plan.schema(), plan.rows_estimate, &context.meter).await?;
        let (pool, share, meter) = (self.pool().clone(), self.billing.turn_share(id), Arc::clone(&context.meter));
        let taking = PlanScheduling::new(pool, share, meter, unwanted, Arc::clone(&self.relay.work_clock));
        let is_metered = plan.take_turns(&taking).map_err(|error| read_failure(&error, self.node.me()))?;
        let meter = (!is_metered).then_some(&*context.meter);
        // Before the stream, so that it goes after it: a leaf that is dropped still tells what was done for it.
        let _however_it_ends = self.billing.rivals_bill(id, &context.sink);
        let mut batches =
            plan.execute(spec.encoding == row_block::NAME).map_err(|error| read_failure(&error, self.node.me()))?;
        let mut writer = self.results.writer(id);
        while let Some(arrived) = self.billing.next_arrived(&mut batches, meter).await {
            let arrived = arrived.map_err(|error| read_failure(&error, self.node.me()))?;
            if arrived.rows() > 0 {
                recorder = recorder.and_then(|recorder| recorder.with(&arrived));
                self.results
                    .keep_rows(arrived, context.sink.has_gaps(), &*encoding, &mut writer, &context.meter)
                    .await?;
            }
        }
        // Leaves report when they are dropped, so the stream goes first.
        drop(batches);
        let schema = plan.schema();
        drop(plan);
        let unheard = catalog.unheard().to_vec();
        let (mut coverage, work) = judge(&context.sink, &context.tables, catalog.version(), unheard)?;
        let lacking = context.sink.lacking();
        coverage.left_out = catalog.left_out(|dataset, date| lacking.contains(&(dataset, *date)));
        if let Some((recorder, tables_version)) = recorder.zip(tables_version) {
            recorder.finish(schema, &coverage, tables_version);
        }
        let state = if coverage.is_complete() { QueryState::Ready } else { QueryState::Partial };
        // Times and rows are the registry's to tell.
        let topology = self.node.membership.topology();
        let routes = work.iter().map(|work| &work.route).chain(coverage.gaps.iter().map(|gap| &gap.route));
        let adopted: BTreeSet<Link> = routes
            .flat_map(|route| route.windows(2).map(|ends| Link::between(&ends[0], &ends[1])))
            .filter(|link| !topology.links.contains(link))
            .collect();
        let (elapsed, queued) = (Duration::ZERO, Duration::ZERO);
        let adopted = adopted.into_iter().collect();
        Ok(Footer { id, state, rows: 0, elapsed, queued, planned, work, adopted, coverage, is_cached: false })
    }

    async fn look_up(&self, spec: &QuerySpec, deadline: Moment) -> AnswerLookup {
        let Some(cache) = &self.cache else { return AnswerLookup::Miss(None) };
        let Some(version) = self.node.membership.catalog().data_version() else { return AnswerLookup::Miss(None) };
        result_cache::look_up(cache, spec, version, deadline.since(self.node.now())).await
    }

    /// Keeps the rows of an answer from the host's cache as the query's result. No plan and no scan is billed.
    async fn replay(
        &self,
        id: QueryId,
        spec: &QuerySpec,
        deadline: Moment,
        cached: CachedAnswer,
    ) -> Result<Footer, Failure> {
        let (meter, rows) = (Arc::<Meter>::default(), cached.rows.iter().map(|slice| slice.rows() as u64).sum());
        self.registry().planned(id, 0, Arc::clone(&meter), Some(cached.tables_version));
        // As without the cache: SQL reserves nothing, and does not wait behind those who do.
        let reserved = matches!(spec.ask, Ask::Range(_)).then_some(rows);
        let _room = self.results.reserve(spec, reserved, &cached.schema, deadline).await;
        let encoding = self.results.open(id, spec, cached.schema, Some(rows), &meter).await?;
        let mut writer = self.results.writer(id);
        let share = self.billing.turn_share(id);
        for slice in cached.rows {
            let _turn = match encoding.sends_blocks() {
                true => None,
                false => Some(self.pool().turn(&share).await),
            };
            self.results.keep_rows(slice, false, &*encoding, &mut writer, &meter).await?;
        }
        Ok(Footer::cached(id, cached.coverage))
    }

    /// Frees what the host's cache has evicted, and tells its readers the current data; to be called ten times a second.
    pub fn tend_cache(&self) {
        let (Some(cache), membership) = (&self.cache, &self.node.membership) else { return };
        cache.writer.sweep();
        if membership.is_leader() && membership.is_synchronized() {
            cache.writer.confirm_version(|| membership.catalog().data_version());
        }
    }

    /// Ends what is overdue; to be called a few times a second.
    pub fn expire(self: &Arc<Self>) {
        let now = self.node.now();
        self.registry().expire(now);
        self.pump();
    }

    /// Whether nothing waits or runs any more.
    pub fn is_idle(&self) -> bool {
        self.registry().load() == (0, 0)
    }

    /// Ends all queries; the node stops.
    pub fn end_all(&self, why: &str) {
        let now = self.node.now();
        self.registry().end_all(why, now);
    }

    /// How busy this node is: what neighbours are told.
    pub fn load(&self) -> Load {
        let (active, queued) = self.registry().load();
        let (_, waiting) = self.pool().load();
        Load {
            active: in_32_bits(active + self.node.scans.load(Ordering::Relaxed)),
            queued: in_32_bits(queued + waiting),
            capacity: in_32_bits(self.pool().width()),
            service_ms: self.pool().average().map_or(0.0, |average| average.as_secs_f32() * 1e3),
        }
    }
}

/// A query's task that panics must not keep its permit.
struct EndOnPanic {
    queries: Arc<QueryRunner>,
    id: QueryId,
}

impl Drop for EndOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() && self.queries.registry.lock_if_sound().is_some() {
            let failure = self.queries.node.fail(Reason::Panic, "the query's task panicked");
            self.queries.end(self.id, Err(failure));
        }
    }
}
