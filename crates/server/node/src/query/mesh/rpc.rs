//! Both ends of the calls between workers, and the conversion of their messages.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use datafusion::execution::TaskContext;
use datafusion_distributed::ExecuteTaskRequest;
use datafusion_distributed::grpc::{BoxCloneSyncChannel, create_worker_client};
use futures::StreamExt;
use futures::future::try_join_all;
use futures::stream::{self, BoxStream};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::lengths::to_u32;
use overlay_core::pinned_table::PinnedPartition;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::coverage::PartitionOutcome;
use overlay_engine::exchange::leaf_reader::LeafSpec;
use overlay_engine::message::ZoneAccess;
use overlay_rpc::convert_scan::{
    share_from_wire, share_to_wire, usage_from_wire, usage_to_wire, zone_scan_from_wire, zone_scan_to_wire,
};
use overlay_rpc::dialer::Dialer;
use overlay_transport::channel::channel_with_window;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::Caller;
use overlay_transport::convert::Wire;
use overlay_transport::convert::bounds::{check_scan_size, check_unique};
use overlay_transport::convert::query::parse_query_id;
use overlay_transport::grpc_status::{call_with_timeout, malformed, millis, time_left_from_millis, to_status};
use overlay_transport::wire::mesh_client::MeshClient;
use overlay_transport::wire::mesh_server::{self, MeshServer};
use overlay_transport::{MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX, WireStream, wire};
use tokio::task::JoinSet;
use tonic::metadata::MetadataMap;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use tower::ServiceExt;

use super::Mesh;
use super::channel::worker_lost;
use super::messages::{Progress, ReadPartition, Report, SessionSpec, StreamId, Task};
use super::operator::Batches;

/// The time in which one worker must reach another.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The silence after which a worker counts as lost. It must exceed [`PROBE_TIMEOUT`], which opening a session includes.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The time to decode a task, on threads that may be busy with other statements.
const TASK_TIMEOUT: Duration = Duration::from_secs(30);

/// The unread bytes of one shuffle stream: about one batch. A node reads dozens of streams at a time.
const WINDOW_BYTES: u32 = 512 << 10;

/// Returns what must be equal for two nodes to hash a key alike.
fn build() -> String {
    format!("{} (DataFusion {}, {})", env!("CARGO_PKG_VERSION"), datafusion::DATAFUSION_VERSION, std::env::consts::ARCH)
}

/// Returns the routes of the mesh service, and the one that serves the rows of tasks.
pub fn routes(mesh: &Arc<Mesh>) -> Router {
    let control = MeshServer::from_arc(Arc::clone(mesh)).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let server = mesh.worker.clone().into_worker_server().max_decoding_message_size(REQUEST_BYTES_MAX);
    let runtimes = Arc::clone(&mesh.runtimes);
    // The library encodes rows on the runtime that calls it, where they must not delay heartbeats.
    let rows = tower::service_fn(move |request: axum::extract::Request| {
        let mut call = JoinSet::new();
        call.spawn_on(server.clone().oneshot(request), &runtimes.for_plans(true));
        async move {
            match call.join_next().await {
                Some(Ok(response)) => response,
                _ => Ok::<_, Infallible>(Status::unavailable("the task did not start").into_http()),
            }
        }
    });
    Router::new()
        .route_service("/overlay.v1.Mesh/{*method}", control)
        .route_service("/worker.WorkerService/ExecuteTask", rows)
}

#[async_trait]
impl mesh_server::Mesh for Mesh {
    async fn probe(&self, request: Request<wire::MeshProbe>) -> Result<Response<wire::MeshProbeReply>, Status> {
        protect_connection(&request);
        Ok(Response::new(wire::MeshProbeReply { node: self.node.me().to_string(), build: build() }))
    }

    type OpenSessionStream = WireStream<wire::MeshProgress>;

    async fn open_session(
        &self,
        request: Request<wire::MeshSession>,
    ) -> Result<Response<Self::OpenSessionStream>, Status> {
        protect_connection(&request);
        let spec = session_from_wire(request.into_inner()).map_err(to_status)?;
        let session = Mesh::open_session(self, spec).map_err(to_status)?;
        try_join_all(session.links.iter().flatten().map(|link| link.probe(self.node.me()))).await.map_err(to_status)?;
        Ok(Response::new(session.into_progress().map(|progress| Ok(progress_to_wire(progress))).boxed()))
    }

    async fn add_task(&self, request: Request<wire::MeshTask>) -> Result<Response<wire::MeshTaskReply>, Status> {
        let wire::MeshTask { session, stage, plan, leaves } = request.into_inner();
        let session = parse_query_id(&session).and_then(|id| self.session(id)).map_err(to_status)?;
        let leaves = leaves.into_iter().map(leaf_from_wire).collect::<Result<_, _>>().map_err(to_status)?;
        session.add_task(Task { stage: stage as usize, plan, leaves }).await.map_err(to_status)?;
        Ok(Response::new(wire::MeshTaskReply {}))
    }

    async fn close_session(
        &self,
        request: Request<wire::MeshSessionRef>,
    ) -> Result<Response<wire::MeshReport>, Status> {
        let session = parse_query_id(&request.get_ref().id).and_then(|id| self.session(id)).map_err(to_status)?;
        session.close().await.map(report_to_wire).map(Response::new).map_err(to_status)
    }
}

/// Exempts a worker's connection from the limits on slow clients. Its streams stall whenever an operator is busy.
fn protect_connection<T>(request: &Request<T>) {
    if let Some(Caller { lease: Some(lease), .. }) = request.extensions().get() {
        lease.mark_neighbor();
    }
}

/// One session's connection to another worker. Sessions share none, so that they cannot use up each other's streams.
pub struct MeshLink {
    node: NodeId,
    channel: Channel,
    key: ClusterKey,
}

impl MeshLink {
    /// Creates a link that connects on first use. Must be called within the runtime that drives the connection.
    pub fn new(dialer: &Dialer, node: &NodeId) -> MeshLink {
        let (connector, address, key) = dialer.connection_parts(node);
        MeshLink { node: node.clone(), channel: channel_with_window(connector, address, WINDOW_BYTES), key }
    }

    fn client(&self) -> MeshClient<InterceptedService<Channel, ClusterKey>> {
        MeshClient::with_interceptor(self.channel.clone(), self.key.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Awaits a response. Fails with `WORKER_LOST` if there is none.
    async fn call<T>(
        &self,
        timeout: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Failure> {
        call_with_timeout(timeout, call).await.map_err(|failure| match (failure.reason, failure.kind) {
            (Some(Reason::Timeout), _) | (None, FailureKind::Unavailable | FailureKind::DeadlineExceeded) => {
                worker_lost(&self.node, &failure.message)
            }
            _ => failure,
        })
    }

    async fn probe(&self, me: &NodeId) -> Result<(), Failure> {
        let node = &self.node;
        let problem = match call_with_timeout(PROBE_TIMEOUT, self.client().probe(wire::MeshProbe {})).await {
            Ok(reply) if reply.build != build() => format!("{node} runs {}, but {me} runs {}", reply.build, build()),
            Ok(reply) if reply.node == node.as_str() => return Ok(()),
            _ => format!("{me} cannot connect to {node} directly"),
        };
        Err(Failure::new(Reason::NoLink, problem).with_node(me))
    }

    /// Opens a session that lasts as long as the returned stream. The stream ends only with a failure.
    pub async fn open_session(
        &self,
        spec: &SessionSpec,
    ) -> Result<BoxStream<'static, Result<Progress, Failure>>, Failure> {
        let messages = self.call(SILENCE_TIMEOUT, self.client().open_session(session_to_wire(spec))).await?;
        let progress = stream::try_unfold((messages, self.node.clone()), |(mut messages, node)| async move {
            match tokio::time::timeout(SILENCE_TIMEOUT, messages.message()).await {
                Ok(Ok(Some(progress))) => Ok(Some((progress_from_wire(progress)?, (messages, node)))),
                Ok(_) => Err(worker_lost(&node, "its connection closed")),
                Err(_) => Err(worker_lost(&node, &format!("it was silent for {SILENCE_TIMEOUT:?}"))),
            }
        });
        Ok(progress.boxed())
    }

    pub async fn add_task(&self, session: QueryId, Task { stage, plan, leaves }: Task) -> Result<(), Failure> {
        let leaves = leaves.iter().map(leaf_to_wire).collect::<Result<_, _>>()?;
        let task = wire::MeshTask { session: session.to_string(), stage: to_u32(stage), plan, leaves };
        self.call(TASK_TIMEOUT, self.client().add_task(task)).await.map(drop)
    }

    pub async fn close_session(&self, id: QueryId) -> Result<Report, Failure> {
        let session = wire::MeshSessionRef { id: id.to_string() };
        report_from_wire(self.call(SILENCE_TIMEOUT, self.client().close_session(session)).await?)
    }

    /// Requests outputs of a task through the library's client.
    pub async fn execute_task(
        &self,
        request: ExecuteTaskRequest,
        context: &Arc<TaskContext>,
    ) -> datafusion::error::Result<Vec<Batches>> {
        let mut metadata = MetadataMap::new();
        self.key.attach(&mut metadata);
        let mut client = create_worker_client(BoxCloneSyncChannel::new(self.channel.clone()));
        client.execute_task(metadata.into_headers(), request, Default::default(), context).await
    }
}

fn session_to_wire(spec: &SessionSpec) -> wire::MeshSession {
    wire::MeshSession {
        id: spec.id.to_string(),
        share: Some(share_to_wire(&spec.share)),
        workers: spec.workers.clone().into_wire(),
        time_left_ms: millis(spec.time_left),
        time_zone: spec.time_zone.name().to_owned(),
    }
}

fn session_from_wire(session: wire::MeshSession) -> Result<SessionSpec, Failure> {
    check_unique(&session.workers, "worker")?;
    Ok(SessionSpec {
        id: parse_query_id(&session.id)?,
        share: share_from_wire(session.share)?,
        workers: Wire::from_wire(session.workers)?,
        time_left: time_left_from_millis(session.time_left_ms),
        time_zone: session.time_zone.parse().map_err(|_| malformed("unknown time zone"))?,
    })
}

fn leaf_to_wire(leaf: &LeafSpec) -> Result<wire::MeshLeaf, Failure> {
    let scan = zone_scan_to_wire(&leaf.scan).map_err(|error| Failure::new(Reason::Plan, error.to_string()))?;
    let partition = |partition: &PinnedPartition| wire::MeshPartition {
        id: partition.id.to_string(),
        rows: partition.rows(),
        ..Default::default()
    };
    Ok(wire::MeshLeaf { scan: Some(scan), partitions: leaf.partitions.iter().map(partition).collect() })
}

fn leaf_from_wire(leaf: wire::MeshLeaf) -> Result<LeafSpec, Failure> {
    check_unique(leaf.partitions.iter().map(|partition| &partition.id), "partition")?;
    let scan = zone_scan_from_wire(&mut leaf.scan.unwrap_or_default())?;
    let schema = scan.table.arrow().project(&scan.projection).map_err(|error| malformed(error.to_string()))?;
    let pin =
        |partition: &wire::MeshPartition| Ok(PinnedPartition::with_rows(partition_id(partition)?, partition.rows));
    let partitions = leaf.partitions.iter().map(pin).collect::<Result<_, Failure>>()?;
    Ok(LeafSpec {
        scan: Arc::new(scan),
        table_id: Default::default(),
        partitions,
        schema: Arc::new(schema),
        limit: None,
    })
}

fn partition_id(partition: &wire::MeshPartition) -> Result<PartitionId, Failure> {
    partition.id.parse().map_err(|_| malformed("invalid partition id"))
}

fn progress_to_wire(progress: Progress) -> wire::MeshProgress {
    let Progress { usage, bytes_scanned, peak_memory_bytes, bytes_received } = progress;
    wire::MeshProgress { usage: Some(usage_to_wire(usage)), bytes_scanned, peak_memory_bytes, bytes_received }
}

fn progress_from_wire(progress: wire::MeshProgress) -> Result<Progress, Failure> {
    let wire::MeshProgress { usage, bytes_scanned, peak_memory_bytes, bytes_received } = progress;
    bytes_received.iter().try_for_each(|bytes| check_scan_size(*bytes, "bytes received").map(drop))?;
    Ok(Progress { usage: usage_from_wire(usage)?, bytes_scanned, peak_memory_bytes, bytes_received })
}

fn report_to_wire(report: Report) -> wire::MeshReport {
    let partition = |ReadPartition { leaf, id, outcome }| {
        let rows = if let PartitionOutcome::Answered { rows, .. } = outcome { Some(rows) } else { None };
        wire::MeshPartition { id: id.to_string(), rows, leaf, partly_read: outcome == PartitionOutcome::PartlyRead }
    };
    let stream = |(StreamId { stage, worker, output }, rows)| {
        let [stage, worker, output] = [stage, worker, output].map(to_u32);
        wire::MeshStream { stage, worker, output, rows }
    };
    wire::MeshReport {
        progress: Some(progress_to_wire(report.progress)),
        partitions: report.partitions.into_iter().map(partition).collect(),
        sent: report.sent.into_iter().map(stream).collect(),
        received: report.received.into_iter().map(stream).collect(),
    }
}

fn report_from_wire(report: wire::MeshReport) -> Result<Report, Failure> {
    let partition = |read: &wire::MeshPartition| {
        let outcome = match read.rows {
            Some(rows) => PartitionOutcome::Answered { rows, access: ZoneAccess::Scanned },
            None if read.partly_read => PartitionOutcome::PartlyRead,
            None => PartitionOutcome::NotNeeded,
        };
        Ok(ReadPartition { leaf: read.leaf, id: partition_id(read)?, outcome })
    };
    let stream = |wire::MeshStream { stage, worker, output, rows }| {
        (StreamId { stage: stage as usize, worker: worker as usize, output: output as usize }, rows)
    };
    let [sent, received] = [report.sent, report.received].map(|list| BTreeMap::from_iter(list.into_iter().map(stream)));
    let partitions = report.partitions.iter().map(partition).collect::<Result<_, Failure>>()?;
    Ok(Report { progress: progress_from_wire(report.progress.unwrap_or_default())?, partitions, sent, received })
}
