//! Connects the network operators of datafusion-distributed to a session.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use arrow::array::RecordBatch;
use async_trait::async_trait;
use axum::http::HeaderMap;
use datafusion::common::{DataFusionError, Result, internal_err};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;
use datafusion_distributed::{
    ChannelResolver, CoordinatorToWorkerMsg, ExecuteTaskRequest, GetWorkerInfoRequest, GetWorkerInfoResponse,
    MaybeEncoded, SetPlanRequest, WorkerChannel, WorkerToCoordinatorMsg,
};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use overlay_columnar::array_size::batch_bytes;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::sql_state::SqlState;
use overlay_scheduler::fairness::Cost;
use overlay_scheduler::meter::Usage;
use url::Url;

use super::Plan;
use super::attempt::Coordinator;
use super::messages::StreamId;
use super::operator::{self, Batches};
use super::session::Session;

/// Starts the text of an error that carries a [`Failure`]. The library transmits no other detail of an error.
const FAILURE_PREFIX: &str = "overlay failure ";

/// Returns the failure for a worker that no longer takes part.
pub fn worker_lost(node: &NodeId, cause: &str) -> Failure {
    Failure::new(Reason::WorkerLost, format!("node {node} was lost during the statement: {cause}")).with_node(node)
}

/// Wraps a failure for the consumer of a task.
pub fn to_wire_error(failure: &Failure) -> DataFusionError {
    let fields =
        serde_json::json!([failure.reason_code(), failure.state.map(SqlState::code), failure.node, failure.message]);
    DataFusionError::Execution(format!("{FAILURE_PREFIX}{fields}"))
}

/// Unwraps an error from `producer`. Any error that is not a wrapped failure comes from the connection or the library.
fn from_wire_error(error: &DataFusionError, producer: &NodeId) -> Failure {
    let fields = match error.find_root() {
        DataFusionError::Execution(text) => text.strip_prefix(FAILURE_PREFIX),
        _ => None,
    };
    match fields
        .and_then(|fields| serde_json::from_str::<(String, Option<String>, Option<NodeId>, String)>(fields).ok())
    {
        Some((code, sqlstate, node, message)) => {
            let state = sqlstate.as_deref().and_then(SqlState::from_code);
            Failure { node, state, ..Failure::new(Reason::from_code(&code), message) }
        }
        None => {
            tracing::info!(node = %producer, %error, "a shuffle stream failed");
            worker_lost(producer, "its rows stopped arriving")
        }
    }
}

/// Returns the address of every worker. The library requires one, but the number of a task identifies its worker.
pub fn placeholder_url() -> Url {
    Url::parse("overlay:worker").expect("the URL is valid")
}

/// The library's access to all workers of a session.
#[derive(Clone)]
pub struct Channel {
    session: Arc<Session>,
    /// Present only for the last stage, which sends the other stages to their workers.
    coordinator: Option<Arc<Coordinator>>,
}

impl Channel {
    pub fn for_worker(session: &Arc<Session>) -> Channel {
        Channel { session: Arc::clone(session), coordinator: None }
    }

    pub fn for_coordinator(coordinator: &Arc<Coordinator>) -> Channel {
        Channel { session: Arc::clone(&coordinator.session), coordinator: Some(Arc::clone(coordinator)) }
    }
}

#[async_trait]
impl ChannelResolver for Channel {
    async fn get_worker_client_for_url(&self, _: &Url) -> Result<Box<dyn WorkerChannel>> {
        Ok(Box::new(self.clone()))
    }
}

#[async_trait]
impl WorkerChannel for Channel {
    async fn coordinator_channel(
        &mut self,
        _: HeaderMap,
        request: SetPlanRequest,
        _: BoxStream<'static, CoordinatorToWorkerMsg>,
        _: ExecutionPlanMetricsSet,
        _: &Arc<TaskContext>,
    ) -> Result<BoxStream<'static, Result<WorkerToCoordinatorMsg>>> {
        let (Some(coordinator), MaybeEncoded::Decoded(plan)) = (&self.coordinator, &request.plan) else {
            return internal_err!("only the Leader sends tasks");
        };
        let worker = (request.task_count > 1).then_some(request.task_key.task_number);
        coordinator.send_task(request.task_key.stage_id, plan, worker).await;
        Ok(stream::empty().boxed())
    }

    /// Requests each output separately. Outputs that share a call also share its buffer, so an unread one would block
    /// the one that a merge is waiting for.
    async fn execute_task(
        &mut self,
        _: HeaderMap,
        request: ExecuteTaskRequest,
        _: ExecutionPlanMetricsSet,
        context: &Arc<TaskContext>,
    ) -> Result<Vec<Batches>> {
        let stage = request.task_key.stage_id;
        let worker = request.task_key.task_number;
        if worker >= self.session.links.len() {
            return internal_err!("the session has no worker {worker}");
        }
        // Only the last stage starts without a request, so this holds back all stages.
        if let Some(coordinator) = &self.coordinator {
            coordinator.wait_for_tasks().await;
        }
        let input = |output| {
            let id = StreamId { stage, worker, output };
            let session = Arc::clone(&self.session);
            let batches = stream::once(open(Arc::clone(&session), id, Arc::clone(context))).try_flatten().boxed();
            Input { id, session, batches, rows: 0, has_failed: false }.boxed()
        };
        Ok((request.target_partition_start..request.target_partition_end).map(input).collect())
    }

    async fn get_worker_info(&mut self, _: GetWorkerInfoRequest) -> Result<GetWorkerInfoResponse> {
        internal_err!("workers are probed when a session opens")
    }
}

async fn open(session: Arc<Session>, id: StreamId, context: Arc<TaskContext>) -> Result<Batches> {
    let request = session.request(id.stage, id.worker, id.output..id.output + 1);
    Ok(match &session.links[id.worker] {
        Some(link) => stream::iter(link.execute_task(request, &context).await?).flatten().boxed(),
        None => stream::iter(session.worker.execute_task(request).await?.0).flatten().boxed(),
    })
}

/// The rows from one output of another task, which are counted and billed as they arrive.
struct Input {
    id: StreamId,
    session: Arc<Session>,
    batches: Batches,
    rows: u64,
    /// The library polls a stream again after an error. The end that follows does not mean that all rows have arrived.
    has_failed: bool,
}

impl Stream for Input {
    type Item = Result<RecordBatch>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Input { id, session, batches, rows, has_failed } = &mut *self;
        let next = ready!(batches.poll_next_unpin(context));
        match &next {
            Some(Ok(batch)) => {
                *rows += batch.num_rows() as u64;
                if id.worker != session.me {
                    let bytes = batch_bytes(batch);
                    let scheduling = &session.scheduling;
                    session.report.lock().progress.bytes_received[id.worker] += bytes;
                    scheduling.meter.add(Usage { bytes_sent: bytes, ..Usage::default() });
                    scheduling.pool.charge(&scheduling.share, Cost::network(bytes).core_time());
                }
            }
            Some(Err(error)) => {
                *has_failed = true;
                let failure = from_wire_error(error, &session.spec.workers[id.worker]);
                return Poll::Ready(Some(Err(DataFusionError::External(Box::new(failure)))));
            }
            None if *has_failed => {}
            None => session.report.lock().received.extend([(*id, *rows)]),
        }
        Poll::Ready(next)
    }
}

/// Discards the remaining rows of any output of `shuffle` that is dropped early, as by a join whose other side is
/// empty. The producers would otherwise queue those rows until the statement ends.
pub fn with_draining(shuffle: Plan, session: Arc<Session>) -> Plan {
    operator::map_streams(shuffle, move |batches, _| {
        let mut guard = DrainOnDrop { batches: batches.fuse().boxed(), session: Arc::clone(&session) };
        stream::poll_fn(move |context| guard.batches.poll_next_unpin(context)).boxed()
    })
}

struct DrainOnDrop {
    batches: Batches,
    session: Arc<Session>,
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        let mut batches = std::mem::replace(&mut self.batches, stream::empty().boxed());
        self.session.spawn(async move { while let Some(Ok(_)) = batches.next().await {} });
    }
}
