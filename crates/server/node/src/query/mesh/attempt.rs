//! Runs a staged plan once, from the Leader: opens a session on every worker, sends the tasks, bills their work, and
//! verifies the result. Dropping an attempt ends all of its sessions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::datatypes::SchemaRef;
use datafusion::common::{DataFusionError, Result, human_readable_size, internal_datafusion_err};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion_distributed::{DistributedExec, DistributedExt, RouteTasksEvent, RouteTasksEventResponse};
use futures::future::{BoxFuture, join_all, try_join_all};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use overlay_cluster::routing::Path;
use overlay_columnar::array_size::batch_bytes;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::response::NodeWork;
use overlay_core::api::snapshot::{ScanOutcome, Shuffle};
use overlay_core::time_zone::TimeZone;
use overlay_engine::exchange::coverage::LeafEnd;
use overlay_engine::exchange::leaf_reader::QueryContext;
use overlay_scheduler::meter::Usage;
use overlay_scheduler::share::Share;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::channel::{Channel, placeholder_url};
use super::messages::{Progress, Report, SessionSpec};
use super::operator::{self, Batches};
use super::session::Session;
use super::{Mesh, Plan, StagedPlan, verification};
use crate::query::failure::deadline_failure;

/// The size of the most recent rows, which are withheld until the attempt is verified. A smaller result reaches no
/// client before that, so its statement can always be retried.
const WITHHELD_BYTES_MAX: u64 = 1 << 20;

/// How long a failed attempt waits for its workers to free their memory for the next one.
const RELEASE_WAIT: Duration = Duration::from_secs(1);

/// A staged plan whose workers are ready.
pub struct Attempt {
    coordinator: Arc<Coordinator>,
    failures: mpsc::Receiver<Failure>,
    /// Each reads the progress of one session, and thereby keeps it open.
    _monitors: JoinSet<()>,
}

/// The state that the tasks of an attempt share on the Leader.
pub struct Coordinator {
    /// The Leader's own session.
    pub session: Arc<Session>,
    plan: StagedPlan,
    context: Arc<QueryContext>,
    /// For each worker, the totals that have been billed.
    progress: Mutex<Vec<Progress>>,
    /// For each worker, its index in the query's timeline.
    spans: Vec<Option<usize>>,
    /// The number of tasks that their workers have yet to accept.
    unsent_tasks: watch::Sender<usize>,
    /// Holds the first failure that does not arrive with the rows.
    failures: mpsc::Sender<Failure>,
}

impl Attempt {
    /// Opens a session on every worker. Each worker checks that it can connect to all others.
    ///
    /// # Errors
    /// Returns the failure of each worker that is not ready: `WORKER_LOST` if the Leader cannot reach it.
    pub async fn open(
        mesh: &Mesh,
        plan: StagedPlan,
        context: &Arc<QueryContext>,
        share: Share,
        time_zone: TimeZone,
    ) -> Result<Attempt, Vec<Failure>> {
        let now = mesh.node.now();
        let workers = plan.workers.clone();
        let spec = |id| SessionSpec { id, share, workers, time_left: context.deadline.since(now), time_zone };
        let own =
            mesh.node.new_query_id().and_then(|id| mesh.open_session(spec(id))).map_err(|failure| vec![failure])?;
        let session = Arc::clone(&own);
        let opened = join_all(session.links.iter().flatten().map(|link| link.open_session(&session.spec))).await;
        if opened.iter().any(Result::is_err) {
            return Err(opened.into_iter().filter_map(Result::err).collect());
        }
        let timeline = &context.coverage.timeline;
        let spans = plan.workers.iter().map(|node| timeline.begin(&Path::single(node.clone()), now)).collect();
        let progress = Mutex::new(vec![Progress::default(); plan.workers.len()]);
        let (sender, failures) = mpsc::channel(1);
        let context = Arc::clone(context);
        let unsent_tasks = watch::Sender::new(plan.task_count());
        let coordinator =
            Arc::new(Coordinator { session, plan, unsent_tasks, context, progress, spans, failures: sender });
        let mut monitors = JoinSet::new();
        let streams = std::iter::once(own.into_progress().map(Ok).boxed()).chain(opened.into_iter().flatten());
        for (worker, mut stream) in streams.enumerate() {
            let coordinator = Arc::clone(&coordinator);
            let monitor = async move {
                while let Some(progress) = stream.next().await {
                    match progress {
                        Ok(progress) => coordinator.record(worker, progress),
                        Err(failure) => return coordinator.fail(failure),
                    }
                }
            };
            monitors.spawn_on(monitor, mesh.runtimes.for_connections());
        }
        Ok(Attempt { coordinator, failures, _monitors: monitors })
    }

    /// Returns the plan that the attempt runs.
    pub fn plan(&self) -> &StagedPlan {
        &self.coordinator.plan
    }

    /// Returns an operator that produces the result. It can be executed once.
    pub fn into_result(self) -> Plan {
        single_use(self.plan().root.schema(), self.into_rows())
    }

    /// Like [`Attempt::into_result`], but discards the rows and produces those of EXPLAIN ANALYZE, which have `schema`.
    pub fn into_analysis(self, schema: SchemaRef) -> Plan {
        let coordinator = Arc::clone(&self.coordinator);
        let output_schema = Arc::clone(&schema);
        let analysis = async move {
            self.into_rows().try_for_each(|_| async { Ok(()) }).await?;
            let types: ArrayRef = Arc::new(StringArray::from(vec!["physical_plan", "nodes"]));
            let texts = Arc::new(StringArray::from(vec![coordinator.plan.to_string(), coordinator.describe_work()]));
            Ok(RecordBatch::try_new(schema, vec![types, texts])?)
        };
        single_use(output_schema, stream::once(analysis).boxed())
    }

    fn into_rows(self) -> Batches {
        let batches = stream::iter([self.coordinator.last_stage()]).try_flatten().boxed();
        let state = (self, Some(batches), VecDeque::new(), 0);
        let rows = stream::try_unfold(state, |(mut attempt, mut source, mut withheld, mut bytes)| async move {
            while let Some(batches) = source.as_mut().filter(|_| bytes <= WITHHELD_BYTES_MAX) {
                match attempt.next_batch(batches).await? {
                    Some(batch) => {
                        bytes += batch_bytes(&batch);
                        withheld.push_back(batch);
                    }
                    None => source = None,
                }
            }
            let Some(batch) = withheld.pop_front() else { return Ok(None) };
            bytes -= batch_bytes(&batch);
            Ok(Some((batch, (attempt, source, withheld, bytes))))
        });
        rows.map_err(|failure: Failure| DataFusionError::External(Box::new(failure))).boxed()
    }

    /// Returns the next rows, or `None` once the attempt has ended and is verified.
    async fn next_batch(&mut self, batches: &mut Batches) -> Result<Option<RecordBatch>, Failure> {
        let Coordinator { session, context, plan, .. } = &*self.coordinator;
        let next = tokio::select! {
            biased;
            // A cancelled query is dropped instead.
            _ = context.cancel_token.cancelled() => return Err(deadline_failure(&plan.workers[0])),
            Some(failure) = self.failures.recv() => Err(failure),
            next = batches.try_next() => next.map_err(|error| session.failure(&error)),
        };
        match &next {
            Ok(Some(_)) => {}
            Ok(None) => self.coordinator.verify(try_join_all(self.coordinator.close_sessions()).await?)?,
            Err(failure) => {
                self.coordinator.record_failure(failure);
                drop(tokio::time::timeout(RELEASE_WAIT, join_all(self.coordinator.close_sessions())).await);
            }
        }
        next
    }
}

/// Records the work however the attempt ends, so that a cancelled query is billed too.
impl Drop for Attempt {
    fn drop(&mut self) {
        let Coordinator { plan, context, progress, .. } = &*self.coordinator;
        let progress = progress.lock();
        let work = (0..progress.len()).map(|worker| self.coordinator.work(&progress, worker)).collect();
        // Only the sum over all leaves is reported.
        if let Some(leaf) = plan.assignment.keys().next() {
            context.coverage.finish_leaf(*leaf, LeafEnd::Completed, [].into(), work);
        }
    }
}

fn single_use(schema: SchemaRef, batches: Batches) -> Plan {
    let batches = Mutex::new(Some(batches));
    operator::from_streams(EmptyExec::new(schema).properties(), move |_| {
        batches.lock().take().ok_or_else(|| internal_datafusion_err!("an attempt can run only once"))
    })
}

impl Coordinator {
    /// Returns the rows of the last stage. The library sends the other stages when they are first polled.
    fn last_stage(self: &Arc<Self>) -> Result<Batches> {
        let route = |event: RouteTasksEvent<'_>| {
            Some(Ok::<_, DataFusionError>(RouteTasksEventResponse::new(vec![placeholder_url(); event.task_count])))
        };
        let config = self.session.config().with_distributed_channel_resolver(Channel::for_coordinator(self));
        let (plan, context) =
            self.session.prepare(&self.plan.root, config.with_distributed_route_tasks_handler(route))?;
        Ok(operator::execute(Arc::new(DistributedExec::new(plan)), 0, context))
    }

    /// Sends a stage to `worker`, or starts it here if it has only one task.
    pub async fn send_task(&self, stage: usize, plan: &Plan, worker: Option<usize>) {
        let session = &self.session;
        let plan_failure = |error: DataFusionError| Failure::new(Reason::Plan, error.strip_backtrace());
        let sent = async {
            let Some(worker) = worker else { return session.add_plan(stage, 1, plan).await.map_err(plan_failure) };
            let task = self.plan.task(stage, plan, worker).map_err(plan_failure)?;
            match &session.links[worker] {
                Some(link) => link.add_task(session.spec.id, task).await,
                None => session.add_task(task).await,
            }
        };
        match sent.await {
            Ok(()) => self.unsent_tasks.send_modify(|count| *count -= 1),
            // The library would report the failure only after the last row.
            Err(failure) => self.fail(failure),
        }
    }

    /// Waits until every task is in place, so that no row is produced by an attempt that a worker rejects.
    pub async fn wait_for_tasks(&self) {
        let _never_closed = self.unsent_tasks.subscribe().wait_for(|count| *count == 0).await.map(drop);
    }

    fn fail(&self, failure: Failure) {
        let _only_the_first_matters = self.failures.try_send(failure);
    }

    fn close_sessions(&self) -> Vec<BoxFuture<'_, Result<Report, Failure>>> {
        let calls = self.session.links.iter().map(|link| match link {
            Some(link) => link.close_session(self.session.spec.id).boxed(),
            None => self.session.close().boxed(),
        });
        calls.collect()
    }

    /// Checks the report of every worker, and adds the partitions that they read to the query's coverage.
    fn verify(&self, reports: Vec<Report>) -> Result<(), Failure> {
        for (leaf, outcomes) in verification::verify(&self.plan.workers, &self.plan.assignment, &reports)? {
            self.context.coverage.finish_leaf(leaf, LeafEnd::Completed, outcomes, Vec::new());
        }
        // The bytes that a worker sent are counted by the others, so they are complete only in the second round.
        for (worker, report) in reports.iter().enumerate().cycle().take(2 * reports.len()) {
            self.record(worker, report.progress.clone());
        }
        for span in self.spans.iter().flatten() {
            self.context.coverage.timeline.end(*span, ScanOutcome::Answered, (self.context.relay.clock)());
        }
        Ok(())
    }

    /// Marks the worker on which `failure` occurred in the query's timeline.
    fn record_failure(&self, failure: &Failure) {
        let worker = self.plan.workers.iter().zip(&self.spans).find(|(node, _)| failure.node.as_ref() == Some(*node));
        if let Some((node, Some(span))) = worker {
            let route = std::slice::from_ref(node);
            let now = (self.context.relay.clock)();
            self.context.coverage.timeline.fail(*span, ScanOutcome::Failed, route, &failure.message, now);
        }
    }

    /// Bills the increase in a worker's totals, and publishes them in the query's timeline.
    fn record(&self, worker: usize, latest: Progress) {
        let mut progress = self.progress.lock();
        let timeline = &self.context.coverage.timeline;
        let workers = &self.plan.workers;
        let new = latest.usage;
        let old = progress[worker].usage;
        // The final report can overtake a periodic one.
        if new.cpu < old.cpu {
            return;
        }
        self.context.meter.add(Usage {
            cpu: new.cpu - old.cpu,
            bytes_sent: new.bytes_sent.saturating_sub(old.bytes_sent),
            rows_scanned: new.rows_scanned.saturating_sub(old.rows_scanned),
        });
        for (from, bytes) in workers.iter().zip(&latest.bytes_received).filter(|(_, bytes)| **bytes > 0) {
            timeline.record_shuffle(Shuffle { from: from.clone(), to: workers[worker].clone(), bytes: *bytes });
        }
        progress[worker] = latest;
        if let Some(span) = self.spans[worker] {
            timeline.record(span, &self.work(&progress, worker), (self.context.relay.clock)());
        }
    }

    fn work(&self, progress: &[Progress], worker: usize) -> NodeWork {
        let node = &self.plan.workers[worker];
        let Progress { usage, bytes_scanned, .. } = &progress[worker];
        NodeWork {
            cpu: usage.cpu,
            rows_scanned: usage.rows_scanned,
            bytes_scanned: *bytes_scanned,
            bytes_sent: progress.iter().filter_map(|consumer| consumer.bytes_received.get(worker)).sum(),
            ..NodeWork::new(node.clone(), vec![node.clone()])
        }
    }

    fn describe_work(&self) -> String {
        let progress = self.progress.lock();
        let size = |bytes: u64| human_readable_size(bytes as usize);
        let lines = progress.iter().enumerate().map(|(worker, own)| {
            let NodeWork { node, cpu, bytes_sent, .. } = self.work(&progress, worker);
            let memory = size(own.peak_memory_bytes);
            let received = size(own.bytes_received.iter().sum());
            format!("{node}: cpu={cpu:.1?}, peak_memory={memory}, sent={}, received={received}", size(bytes_sent))
        });
        lines.collect::<Vec<_>>().join("\n")
    }
}
