//! Runs the tasks of one attempt on one worker, under the query's share and within the node's memory limit.
//!
//! Invariant: the session owns every operator and everything that polls one. Stopping it therefore releases them, even
//! if a consumer has stalled.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, Range};
use std::sync::Arc;
use std::time::Duration;

use datafusion::common::{DataFusionError, Result, internal_err, plan_err};
use datafusion::execution::TaskContext;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::prelude::SessionConfig;
use datafusion_distributed::{
    BroadcastExec, DistributedExt, DistributedTaskContext, ExecuteTaskRequest, MaybeEncoded, NetworkBoundaryExt,
    NetworkShuffleExec, ProducerHead, SetPlanRequest, TaskKey, Worker,
};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_engine::exchange::coverage::{LeafEnd, PartitionOutcome};
use overlay_engine::exchange::leaf_reader::QueryContext;
use overlay_engine::execution::metered_memory::with_metered_pool;
use overlay_engine::execution::scheduled_plan::{PlanScheduling, schedule_operator};
use overlay_engine::execution::window_memory::with_window_reservation;
use overlay_functions::string_reservations::FunctionMemory;
use overlay_membership::context::ScanGuard;
use overlay_scheduler::cancellation::CancelReason;
use overlay_sql::walk::Walk;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use uuid::Uuid;

use super::channel::{self, Channel};
use super::memory::{SessionMemory, TaskPool, with_gate};
use super::messages::{Progress, ReadPartition, Report, SessionSpec, StreamId, Task};
use super::operator::{self, Batches};
use super::rpc::MeshLink;
use super::stages::rewrite_operators;
use super::{Mesh, Plan, codec, with_mesh_options};
use crate::query::failure::execution_failure;
use crate::query::planner::scan_context;

/// The interval at which the Leader learns a session's costs. It charges teams equally often.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// How long a closing session waits for its interrupted leaves to record what they have read.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// The library evicts a task that is not requested for ten minutes, as the second input of a long join can be.
const TASK_REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// The state of one attempt on one worker.
pub struct Session {
    pub spec: SessionSpec,
    /// The index of this worker.
    pub me: usize,
    /// The connection to each worker, or `None` for this one.
    pub links: Vec<Option<MeshLink>>,
    pub worker: Worker,
    pub scheduling: PlanScheduling,
    pub report: Mutex<Report>,
    context: Arc<QueryContext>,
    /// The allowed functions, with the query's time zone and memory.
    functions: TaskContext,
    memory: Arc<SessionMemory>,
    runtime: Handle,
    /// `None` once the session has stopped.
    running: Mutex<Option<Running>>,
    _load: ScanGuard,
}

#[derive(Default)]
struct Running {
    tasks: BTreeMap<usize, (Plan, Arc<TaskContext>)>,
    started_outputs: BTreeSet<StreamId>,
    jobs: JoinSet<()>,
}

/// Stops a session when dropped.
pub struct OpenSession(Arc<Session>);

impl OpenSession {
    /// Returns an endless stream of the session's totals. Dropping the stream stops the session.
    pub fn into_progress(self) -> BoxStream<'static, Progress> {
        let next = |session: OpenSession| async move {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            Some((session.progress(), session))
        };
        stream::unfold(self, next).boxed()
    }
}

impl Deref for OpenSession {
    type Target = Arc<Session>;

    fn deref(&self) -> &Arc<Session> {
        &self.0
    }
}

impl Drop for OpenSession {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Returns the failure for a call to a session that no longer exists on `node`.
pub fn ended(node: &NodeId) -> Failure {
    channel::worker_lost(node, "it has stopped working on the statement")
}

impl Session {
    pub fn open(mesh: &Mesh, spec: SessionSpec) -> Result<OpenSession, Failure> {
        let node = &mesh.node;
        let me = spec.workers.iter().position(|worker| worker == node.me());
        let me = me.ok_or_else(|| node.fail(Reason::Malformed, "this node is not a worker of the session"))?;
        let context = Arc::new(scan_context(node, &mesh.relay, &spec.share, node.now() + spec.time_left));
        let meter = Arc::clone(&context.meter);
        let cancel_token = context.cancel_token.clone();
        let share = spec.share.clone();
        let work_clock = Arc::clone(&mesh.relay.work_clock);
        let links = {
            let _io = mesh.runtimes.for_connections().enter();
            spec.workers
                .iter()
                .map(|worker| (worker != node.me()).then(|| MeshLink::new(&mesh.dialer, worker)))
                .collect()
        };
        let memory = SessionMemory::new(mesh.relay.functions.memory_pool());
        let session = Arc::new(Session {
            me,
            links,
            worker: mesh.worker.clone(),
            scheduling: PlanScheduling::new(mesh.pool.clone(), share, meter, cancel_token, work_clock),
            report: Mutex::default(),
            functions: functions(&spec, &context, &memory),
            context,
            memory,
            runtime: mesh.runtimes.for_plans(true),
            running: Mutex::new(Some(Running::default())),
            _load: ScanGuard::begin(node, spec.share.query, || "mesh session".to_owned())?,
            spec,
        });
        session.report.lock().progress.bytes_received = vec![0; session.spec.workers.len()];
        let expiring = Arc::clone(&session);
        session.spawn(async move {
            tokio::time::sleep(expiring.spec.time_left).await;
            expiring.stop();
        });
        Ok(OpenSession(session))
    }

    fn node(&self) -> &NodeId {
        &self.spec.workers[self.me]
    }

    /// Runs `job` on the SQL threads until the session stops.
    pub fn spawn(&self, job: impl Future<Output = ()> + Send + 'static) {
        if let Some(running) = &mut *self.running.lock() {
            running.jobs.spawn_on(job, &self.runtime);
        }
    }

    fn stop(&self) {
        self.context.cancel_token.cancel(CancelReason::Cancelled);
        // Dropping an operator can call `spawn`, so the lock must be released first.
        let running = self.running.lock().take();
        drop(running);
    }

    /// Converts an error of one of the session's operators.
    pub fn failure(&self, error: &DataFusionError) -> Failure {
        match (error.find_root(), self.context.meter.last_allocation_error()) {
            _ if self.context.cancel_token.reason().is_some() => ended(self.node()),
            // An operator that tried to spill reports only that it cannot.
            (DataFusionError::ResourcesExhausted(_), Some(cause)) => {
                Failure::new(Reason::Memory, cause).with_node(self.node())
            }
            _ => execution_failure(error, self.node()),
        }
    }

    /// Adds this worker's task of a distributed stage.
    pub async fn add_task(self: &Arc<Self>, task: Task) -> Result<(), Failure> {
        let session = Arc::clone(self);
        let (sender, outcome) = oneshot::channel();
        // Decoding recurses, and only the SQL threads have a stack that is large enough.
        self.spawn(async move {
            let added = session.decode_and_add(task).await;
            let _ = sender.send(added.map_err(|error| Failure::new(Reason::Plan, error.strip_backtrace())));
        });
        outcome.await.map_err(|_| ended(self.node()))?.map_err(|failure| failure.with_node(self.node()))
    }

    async fn decode_and_add(self: &Arc<Self>, task: Task) -> Result<()> {
        for leaf in &task.leaves {
            // The Leader decides whether the leaf may stop early.
            self.context.coverage.register_leaf(leaf.scan.leaf, leaf.table_id, true, &[]);
            let unread = leaf.partitions.iter().map(|partition| (partition.id, PartitionOutcome::NotNeeded)).collect();
            self.context.coverage.finish_leaf(leaf.scan.leaf, LeafEnd::NotExecuted, unread, Vec::new());
        }
        let stage = task.stage;
        let plan = codec::decode(task, &self.context, &self.functions)?;
        // The allow-list covers one stage.
        if plan.exists(|operator| Ok(operator.is_network_boundary() && !operator.children().is_empty()))? {
            return plan_err!("a task must not contain another stage");
        }
        self.add_plan(stage, self.spec.workers.len(), &plan).await
    }

    /// Offers the outputs of `plan` to other tasks. Its stage has `task_count` tasks.
    pub async fn add_plan(self: &Arc<Self>, stage: usize, task_count: usize, plan: &Plan) -> Result<()> {
        let config = self.config().with_extension(Arc::new(DistributedTaskContext { task_index: self.me, task_count }));
        let prepared = self.prepare(plan, config.with_distributed_channel_resolver(Channel::for_worker(self)))?;
        match &mut *self.running.lock() {
            Some(running) if !running.tasks.contains_key(&stage) => running.tasks.insert(stage, prepared),
            Some(_) => return plan_err!("stage {stage} already has a task on this node"),
            None => return Ok(()),
        };
        let session = Arc::downgrade(self);
        let node = self.node().clone();
        let worker = self.me;
        let outputs = operator::from_streams(plan.properties(), move |output| match session.upgrade() {
            Some(session) => session.start_output(StreamId { stage, worker, output }),
            None => Err(channel::to_wire_error(&ended(&node))),
        });
        let request = SetPlanRequest {
            task_key: self.task_key(stage, worker),
            task_count,
            plan: MaybeEncoded::Decoded(outputs),
            work_unit_feed_declarations: Vec::new(),
            target_worker_url: channel::placeholder_url(),
            query_start_time_ns: 0,
        };
        let session = Arc::clone(self);
        self.spawn(async move {
            loop {
                tokio::time::sleep(TASK_REFRESH_INTERVAL).await;
                let _no_outputs = session.worker.execute_task(session.request(stage, worker, 0..0)).await;
            }
        });
        // The library forgets the task when this stream ends.
        let stopped = self.context.cancel_token.clone();
        let lifetime = stream::pending().take_until(async move { stopped.cancelled().await });
        self.worker.coordinator_channel(Default::default(), request, lifetime.boxed()).await.map(drop)
    }

    /// Returns the request for some outputs of a task.
    pub fn request(&self, stage: usize, worker: usize, outputs: Range<usize>) -> ExecuteTaskRequest {
        ExecuteTaskRequest {
            task_key: self.task_key(stage, worker),
            target_partition_start: outputs.start,
            target_partition_end: outputs.end,
            // The task already ends with its repartition or broadcast.
            producer_head: ProducerHead::None,
        }
    }

    /// Returns the name by which datafusion-distributed knows a task.
    fn task_key(&self, stage: usize, worker: usize) -> TaskKey {
        TaskKey { query_id: Uuid::from_u128(self.spec.id.0), stage_id: stage, task_number: worker }
    }

    /// Returns the options for executing tasks.
    pub fn config(&self) -> SessionConfig {
        with_mesh_options(self.context.relay.functions.session_config().clone())
    }

    /// Subjects a stage to the scheduler and the memory limit. Returns it with the context in which it must run.
    pub fn prepare(self: &Arc<Self>, plan: &Plan, config: SessionConfig) -> Result<(Plan, Arc<TaskContext>)> {
        let pool = self.memory.task_pool();
        let schedule = |plan: &Plan| {
            rewrite_operators(plan, &|operator| match operator.is_network_boundary() {
                true if operator.is::<NetworkShuffleExec>() => Ok(channel::with_draining(operator, Arc::clone(self))),
                true => Ok(operator),
                false => schedule_operator(with_window_reservation(operator).data, &self.scheduling),
            })
        };
        let plan = if plan.is::<RepartitionExec>() || plan.is::<BroadcastExec>() {
            let input = with_gate(schedule(plan.children()[0])?, Arc::clone(&pool));
            replace_children_if_necessary(Arc::clone(plan), vec![input])?
        } else {
            schedule(plan)?
        };
        let runtime = metered_runtime(&self.context, pool);
        let context =
            TaskContext::new(None, String::new(), config, [].into(), [].into(), [].into(), [].into(), runtime);
        Ok((plan, Arc::new(context)))
    }

    /// Starts computing an output of a task, and returns its rows.
    fn start_output(self: Arc<Self>, id: StreamId) -> Result<Batches> {
        let ended = ended(self.node());
        let (plan, context) = match &mut *self.running.lock() {
            Some(running) => match running.started_outputs.insert(id) {
                true => running.tasks[&id.stage].clone(),
                false => return internal_err!("{id:?} was requested twice"),
            },
            None => return Err(channel::to_wire_error(&ended)),
        };
        let mut batches = operator::execute(plan, id.output, context);
        let mut rows = 0;
        let session = Arc::clone(&self);
        let (sender, receiver) = mpsc::channel(1);
        self.spawn(async move {
            loop {
                let mut next = batches.try_next().await.map_err(|error| session.failure(&error));
                match &next {
                    Ok(Some(batch)) => rows += batch.num_rows() as u64,
                    Ok(None) => next = session.record_sent(id, rows).map(|()| None),
                    Err(_) => {}
                }
                let is_last = !matches!(next, Ok(Some(_)));
                if sender.send(next).await.is_err() || is_last {
                    return;
                }
            }
        });
        // The end is an explicit message, so that an aborted job does not look like a complete stream.
        let batches = stream::try_unfold((receiver, ended), |(mut receiver, ended)| async move {
            let next = receiver.recv().await.ok_or_else(|| ended.clone())??;
            Ok(next.map(|batch| (batch, (receiver, ended))))
        });
        Ok(batches.map_err(|failure| channel::to_wire_error(&failure)).boxed())
    }

    /// Records a complete output. Fails once the session has stopped, because its report may already be on its way.
    fn record_sent(&self, id: StreamId, rows: u64) -> Result<(), Failure> {
        let mut report = self.report.lock();
        self.check_running()?;
        report.sent.insert(id, rows);
        Ok(())
    }

    fn check_running(&self) -> Result<(), Failure> {
        self.context.cancel_token.reason().map_or(Ok(()), |_| Err(ended(self.node())))
    }

    fn progress(&self) -> Progress {
        let progress = &mut self.report.lock().progress;
        let usage = self.context.meter.take();
        progress.usage.cpu += usage.cpu;
        progress.usage.bytes_sent += usage.bytes_sent;
        progress.usage.rows_scanned += usage.rows_scanned;
        progress.bytes_scanned = self.context.coverage.work().iter().map(|work| work.bytes_scanned).sum();
        progress.peak_memory_bytes = self.memory.peak_bytes();
        progress.clone()
    }

    /// Stops the session and accounts for it.
    ///
    /// # Errors
    /// `WORKER_LOST` if it had already stopped.
    pub async fn close(&self) -> Result<Report, Failure> {
        self.check_running()?;
        self.stop();
        // Each leaf holds the context. DataFusion aborts their tasks without a handle to await, so this must poll.
        let leaves_are_dropped = async {
            while Arc::strong_count(&self.context) > 1 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        // A leaf that is still running was not needed up to its end, so the report is valid without it.
        let _ = tokio::time::timeout(CLOSE_WAIT, leaves_are_dropped).await;
        let partitions = self.context.coverage.leaves().into_iter().flat_map(|(leaf, report)| {
            report.outcomes.into_iter().map(move |(id, outcome)| ReadPartition { leaf, id, outcome })
        });
        let progress = self.progress();
        Ok(Report { progress, partitions: partitions.collect(), ..self.report.lock().clone() })
    }
}

fn metered_runtime(context: &QueryContext, memory_pool: Arc<TaskPool>) -> Arc<RuntimeEnv> {
    let node_runtime = RuntimeEnv::clone(&context.relay.functions.runtime_env());
    with_metered_pool(&RuntimeEnv { memory_pool, ..node_runtime }, &context.meter)
}

fn functions(spec: &SessionSpec, context: &QueryContext, memory: &Arc<SessionMemory>) -> TaskContext {
    let allowed = &context.relay.functions;
    let runtime = metered_runtime(context, memory.task_pool());
    let mut config = allowed.session_config().clone();
    config.options_mut().execution.time_zone = Some(spec.time_zone.name().to_owned());
    config.options_mut().extensions.insert(FunctionMemory::new(&runtime.memory_pool));
    let scalars = allowed.scalar_functions().clone();
    let aggregates = allowed.aggregate_functions().clone();
    let windows = allowed.window_functions().clone();
    TaskContext::new(None, String::new(), config, scalars, [].into(), aggregates, windows, runtime)
}
