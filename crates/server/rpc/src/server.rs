//! Serves a node's gRPC services and HTTP routes on a listener supplied by the caller.

use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arrow::temporal_conversions::timestamp_s_to_datetime;
use async_trait::async_trait;
use axum::http::header;
use axum::{Router, middleware};
use futures::stream::{self};
use futures::{Stream, StreamExt};
use overlay_columnar::encoding::EncodeError;
use overlay_columnar::encoding::schema::encode_schema;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::ResultHeader;
use overlay_engine::message::{ScanMessage, ZoneResult};
use overlay_engine::scan::PART_BYTES_MAX;
use overlay_transport::access_control::{self, AccessControl, not_found};
use overlay_transport::call_tracking::CallTracking;
use overlay_transport::chunk_batch::ChunkBatch;
use overlay_transport::chunk_message::ChunkMessage;
use overlay_transport::connection_limiter::ConnectionLease;
use overlay_transport::connector::{Caller, Incoming};
use overlay_transport::convert::Wire;
use overlay_transport::convert::query::{batch_to_wire, chunk_to_wire, parse_query_id, spec_from_wire};
use overlay_transport::convert::replica::replica_fragment_to_wire;
use overlay_transport::convert::snapshot::json_to_wire;
use overlay_transport::grpc_status::to_status;
use overlay_transport::interleaving::Flow;
use overlay_transport::node_connection::LEADER_ONLY_HEADER;
use overlay_transport::principal::Principal;
use overlay_transport::services::{ClientService, ClientServices, HelloResponse, Identity};
use overlay_transport::wire::overlay_server::{Overlay, OverlayServer};
use overlay_transport::wire::peer_server::{Peer, PeerServer};
use overlay_transport::{
    CLIENT_MESSAGE_BYTES_MAX, CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX,
    STREAM_WINDOW_BYTES, STREAMS_MAX, WireStream, members, tables, wire,
};
use prost::Message;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::{Request, Response, Status};
use tonic_health::ServingStatus;
use tower::layer::layer_fn;

use crate::convert_scan::{scan_message_to_wire, scan_request_from_wire, share_from_wire, usage_from_wire};
use crate::peer_service::PeerService;

/// The interval and timeout of keepalive pings to clients and neighbours.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(15);

/// The default and maximum timeout of a route trace.
const DEFAULT_TRACE_TIMEOUT: Duration = Duration::from_secs(2);
const TRACE_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Reports the node's status through the `grpc.health.v1` service.
#[derive(Clone)]
pub struct Health(tonic_health::server::HealthReporter);

impl Health {
    /// Sets the status of the whole server and of the client service.
    pub async fn set_serving(&self, serving: bool) {
        let status = if serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        self.0.set_service_status("", status).await;
        self.0.set_service_status("overlay.v1.Overlay", status).await;
    }
}

/// The server stopped unexpectedly.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ServeError(tonic::transport::Error);

/// Serves HTTP on a dedicated port until `shutdown` completes and all responses have finished.
pub fn serve_http(
    incoming: Incoming,
    routes: Router,
    access: Arc<AccessControl>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> impl Future<Output = Result<(), ServeError>> + Send {
    serve_routes(incoming, Routes::from(routes.fallback(not_found)), access, shutdown)
}

/// Serves gRPC and the frontends on one port until `shutdown` completes and all calls have finished. The returned
/// [`Health`] starts as not serving.
pub fn serve(
    incoming: Incoming,
    peers: Arc<dyn PeerService>,
    clients: ClientServices,
    frontends: Router,
    access: Arc<AccessControl>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> (Health, impl Future<Output = Result<(), ServeError>> + Send) {
    let (reporter, health) = tonic_health::server::health_reporter();
    let peers = PeerServer::new(PeerServiceAdapter(peers))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let tables = tables::server(Arc::clone(&clients.tables), Arc::clone(&clients.objects));
    let members = members::server(Arc::clone(&clients.members));
    let clients = OverlayServer::new(ClientServiceAdapter { clients })
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let routes = Routes::from(with_reflection(frontends).fallback(not_found))
        .add_service(health)
        .add_service(peers)
        .add_service(clients)
        .add_service(tables)
        .add_service(members);
    (Health(reporter), serve_routes(incoming, routes, access, shutdown))
}

/// Adds gRPC reflection to `router`. The first call decodes the descriptors, because most nodes never need them.
fn with_reflection(router: Router) -> Router {
    let routes: Arc<OnceLock<Routes>> = Arc::default();
    let service = tower::service_fn(move |request: axum::extract::Request| {
        tower::ServiceExt::oneshot(routes.get_or_init(reflection_routes).clone(), request)
    });
    router
        .route_service("/grpc.reflection.v1.ServerReflection/{*rest}", service.clone())
        .route_service("/grpc.reflection.v1alpha.ServerReflection/{*rest}", service)
}

/// Builds both versions of the reflection service. Older tools use v1alpha.
fn reflection_routes() -> Routes {
    let builder = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(wire::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let invariant = "the build script generates valid descriptors";
    Routes::new(builder().build_v1().expect(invariant)).add_service(builder().build_v1alpha().expect(invariant))
}

/// Serves one listener. Every listener passes through here, so no route can bypass the access policy.
fn serve_routes(
    incoming: Incoming,
    routes: Routes,
    access: Arc<AccessControl>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> impl Future<Output = Result<(), ServeError>> + Send {
    let unix_time = Arc::clone(&access.unix_time);
    let received_writes = Arc::clone(&access.received_writes);
    let enforcement = middleware::from_fn_with_state(access, access_control::enforce);
    // hyper would take the date from the system clock, which makes the sizes of simulated messages vary between runs.
    let dating = tower::util::MapResponseLayer::new(move |mut response: axum::response::Response| {
        let now = timestamp_s_to_datetime(unix_time().as_secs().cast_signed()).unwrap_or_default();
        if let Ok(date) = header::HeaderValue::try_from(now.format("%a, %d %b %Y %T GMT").to_string()) {
            response.headers_mut().insert(header::DATE, date);
        }
        response
    });
    // Each call of `layer` boxes the routes, and every request clones those boxes.
    let routes = routes.into_axum_router().layer((dating, enforcement));
    let serving = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .accept_http1(true)
        .layer(layer_fn(move |service| CallTracking(service, Arc::clone(&received_writes))))
        .add_routes(Routes::from(routes))
        .serve_with_incoming_shutdown(incoming, shutdown);
    async move { serving.await.map_err(ServeError) }
}

/// Validates and converts the message of a request.
fn parse<W, T: Wire<W>>(request: Request<W>) -> Result<T, Status> {
    T::from_wire(request.into_inner()).map_err(to_status)
}

/// Converts the outcome of a call to its response.
fn respond<W, T: Wire<W>>(outcome: Result<T, Failure>) -> Result<Response<W>, Status> {
    outcome.map(|value| Response::new(value.into_wire())).map_err(to_status)
}

/// Returns a response that shares its connection with others as `flow`.
fn large_response<T>(flow: Flow, replies: WireStream<T>) -> Response<WireStream<T>> {
    let mut response = Response::new(replies);
    response.extensions_mut().insert(flow);
    response
}

/// Exposes a [`PeerService`] as the generated gRPC service.
struct PeerServiceAdapter(Arc<dyn PeerService>);

#[async_trait]
impl Peer for PeerServiceAdapter {
    async fn hello(&self, request: Request<wire::HelloRequest>) -> Result<Response<wire::HelloReply>, Status> {
        let caller = request.extensions().get::<Caller>().cloned().unwrap_or_default();
        let response = self.0.hello(parse(request)?).await.map_err(to_status)?;
        if let Some(lease) = caller.lease {
            lease.mark_neighbor();
        }
        Ok(Response::new(HelloResponse { is_over_unix_socket: caller.is_over_unix_socket, ..response }.into_wire()))
    }

    async fn identify(&self, request: Request<wire::IdentifyRequest>) -> Result<Response<wire::Identity>, Status> {
        let caller = request.extensions().get::<Caller>().filter(|caller| caller.is_remote());
        let caller_host = caller.and_then(|caller| caller.host).map(|host| host.to_canonical());
        Ok(Response::new(Identity { caller_host, ..self.0.identify() }.into_wire()))
    }

    async fn announce(&self, request: Request<wire::AnnounceRequest>) -> Result<Response<wire::AnnounceReply>, Status> {
        let lease = request.extensions().get::<Caller>().and_then(|caller| caller.lease.as_ref());
        let per_mb = lease.and_then(ConnectionLease::measure_transfer);
        respond(self.0.announce(parse(request)?, per_mb))
    }

    type ScanStream = WireStream<wire::ScanReply>;

    async fn scan(&self, request: Request<wire::ScanRequest>) -> Result<Response<Self::ScanStream>, Status> {
        let request = scan_request_from_wire(request.into_inner()).map_err(to_status)?;
        let flow = Flow::Scans { team: request.team.clone(), weight: request.weight };
        let messages = self.0.scan(request).map_err(to_status)?;
        let replies = coalesce(messages).map(|message| Ok(scan_message_to_wire(message)));
        Ok(large_response(flow, replies.boxed()))
    }

    async fn trace(&self, request: Request<wire::TraceRequest>) -> Result<Response<wire::TraceHop>, Status> {
        respond(self.0.trace(parse(request)?).await)
    }

    type FetchPartitionStream = WireStream<wire::ReplicaFragment>;

    async fn fetch_partition(
        &self,
        request: Request<wire::FetchRequest>,
    ) -> Result<Response<Self::FetchPartitionStream>, Status> {
        let fragments = self.0.fetch(parse(request)?).await.map_err(to_status)?;
        let replies = fragments.map(|fragment| fragment.map(replica_fragment_to_wire).map_err(to_status));
        Ok(large_response(Flow::Replicas, replies.boxed()))
    }

    async fn list_partitions(
        &self,
        _: Request<wire::ListPartitionsRequest>,
    ) -> Result<Response<wire::ReplicaList>, Status> {
        Ok(Response::new(wire::ReplicaList { partitions: self.0.list_replicas().into_wire() }))
    }

    async fn replicate_partition(
        &self,
        request: Request<wire::PartitionRef>,
    ) -> Result<Response<wire::ReplicaChange>, Status> {
        let partition = parse(request)?;
        Ok(Response::new(wire::ReplicaChange { changed: self.0.replicate(partition).await.map_err(to_status)? }))
    }

    async fn delete_partition(
        &self,
        request: Request<wire::PartitionRef>,
    ) -> Result<Response<wire::ReplicaChange>, Status> {
        let partition = parse(request)?;
        Ok(Response::new(wire::ReplicaChange { changed: self.0.delete_replica(partition).await.map_err(to_status)? }))
    }

    async fn confirm_removal(
        &self,
        request: Request<wire::ConfirmRemovalRequest>,
    ) -> Result<Response<wire::ConfirmRemovalReply>, Status> {
        let wire::ConfirmRemovalRequest { id, number } = request.into_inner();
        self.0.confirm_removal(&id.as_str().into(), number).map_err(to_status)?;
        Ok(Response::new(wire::ConfirmRemovalReply {}))
    }

    async fn charge(&self, request: Request<wire::ChargeRequest>) -> Result<Response<wire::ChargeReply>, Status> {
        let wire::ChargeRequest { share, usage } = request.into_inner();
        self.0.charge(&share_from_wire(share).map_err(to_status)?, usage_from_wire(usage).map_err(to_status)?);
        Ok(Response::new(wire::ChargeReply {}))
    }

    async fn call_log(&self, request: Request<wire::LogCall>) -> Result<Response<wire::LogReply>, Status> {
        respond(self.0.call_log(parse(request)?).await)
    }

    async fn write_rows(&self, request: Request<wire::ForwardedRows>) -> Result<Response<wire::RowOutcome>, Status> {
        respond(self.0.write_rows(parse(request)?).await)
    }

    async fn reconcile(
        &self,
        request: Request<wire::SharedStateUpdate>,
    ) -> Result<Response<wire::SharedStateUpdate>, Status> {
        respond(self.0.reconcile(parse(request)?))
    }
}

/// Coalesces the zone results that are ready into messages of up to about `PART_BYTES_MAX`. A selective query yields
/// many zones with few or no rows, whereas a zone with long strings yields many parts.
fn coalesce(messages: impl Stream<Item = ScanMessage> + Send) -> impl Stream<Item = ScanMessage> + Send {
    const BATCH_MESSAGES_MAX: usize = 64;
    messages.ready_chunks(BATCH_MESSAGES_MAX).flat_map(|ready| {
        let mut merged: Vec<ScanMessage> = Vec::with_capacity(ready.len());
        let mut bytes = 0;
        for message in ready {
            let ScanMessage::Zones(results) = message else {
                merged.push(message);
                continue;
            };
            // Consecutive results may share one payload, which the first of them carries. They must stay in one
            // message.
            let mut remaining_in_payload = 0;
            for result in results {
                let result_bytes = zone_result_bytes(&result);
                let results_in_payload = result.payload.result_count();
                match merged.last_mut() {
                    Some(ScanMessage::Zones(current))
                        if remaining_in_payload > 0 || bytes + result_bytes <= PART_BYTES_MAX =>
                    {
                        current.push(result);
                        bytes += result_bytes;
                    }
                    _ => {
                        merged.push(ScanMessage::Zones(vec![result]));
                        bytes = result_bytes;
                    }
                }
                remaining_in_payload = results_in_payload.max(remaining_in_payload).saturating_sub(1);
            }
        }
        stream::iter(merged)
    })
}

/// The estimated size of a zone result without its rows: two partition ids, names and counts.
const ZONE_HEADER_BYTES: usize = 200;

fn zone_result_bytes(result: &ZoneResult) -> usize {
    ZONE_HEADER_BYTES + result.payload.bytes_sent() as usize
}

/// Returns the query and the client's name, which defaults to the caller's address.
fn parse_query(request: Request<wire::QueryRequest>) -> Result<(QuerySpec, String), Status> {
    let caller = request.extensions().get::<Caller>().and_then(|caller| caller.host);
    let (metadata, extensions, request) = request.into_parts();
    let client = match (request.client_id.as_str(), caller) {
        ("", Some(address)) => address.to_string(),
        (name, _) => name.to_owned(),
    };
    let principal = Principal::of(&extensions);
    let spec = principal.restrict_query(spec_from_wire(request).map_err(to_status)?);
    // A node forwards the queries of any caller with the cluster key, so its calls write only with a change id.
    let asks_to_write = spec.write.is_some() || !metadata.contains_key(LEADER_ONLY_HEADER);
    if asks_to_write && spec.kind.as_write().is_some() && !spec.parameters_only && spec.ticket_rows.is_none() {
        return Ok((principal.permit_write(spec).map_err(to_status)?, client));
    }
    Ok((QuerySpec { write: None, ..spec }, client))
}

/// Parses the id of a query, and checks that the caller may access it.
fn owned_query_id(uid: &str, extensions: &tonic::Extensions) -> Result<QueryId, Status> {
    parse_query_id(uid).and_then(|id| Principal::of(extensions).check_query(id)).map_err(to_status)
}

fn to_chunk_batch(message: Result<ChunkMessage, Failure>) -> Result<ChunkBatch, Status> {
    check_size(batch_to_wire(message.map_err(to_status)?))
}

/// Rejects a message that exceeds the clients' size limit.
///
/// Rows are split to fit, but column names and lists of gaps are unbounded. This error explains the cause, unlike the
/// one that the client's gRPC library would raise.
fn check_size<M: Message>(message: M) -> Result<M, Status> {
    match message.encoded_len() {
        ..=CLIENT_MESSAGE_BYTES_MAX => Ok(message),
        bytes => {
            let message = format!(
                "result message of {bytes} bytes exceeds the limit of {CLIENT_MESSAGE_BYTES_MAX}; select fewer \
                     columns or use shorter column names"
            );
            Err(to_status(Failure::new(Reason::MessageBytes, message)))
        }
    }
}

/// Exposes the [`ClientServices`] as the generated gRPC service.
struct ClientServiceAdapter {
    clients: ClientServices,
}

impl ClientServiceAdapter {
    fn service_for(&self, metadata: &MetadataMap) -> &dyn ClientService {
        let requires_leader = metadata.contains_key(LEADER_ONLY_HEADER);
        if requires_leader { self.clients.leader_only.as_ref() } else { self.clients.any_node.as_ref() }
    }
}

#[async_trait]
impl Overlay for ClientServiceAdapter {
    async fn query(&self, request: Request<wire::QueryRequest>) -> Result<Response<wire::QueryReply>, Status> {
        let clients = self.service_for(request.metadata());
        let (spec, client) = parse_query(request)?;
        respond(clients.submit(spec, &client).await)
    }

    async fn get_chunk(&self, request: Request<wire::ChunkRequest>) -> Result<Response<wire::ChunkReply>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let clients = self.service_for(&metadata);
        let id = owned_query_id(&request.uid, &extensions)?;
        if request.columns_only {
            let ResultHeader { schema, stale, total_chunks, total_records } =
                clients.result_header(id).await.map_err(to_status)?;
            let encoding_error = |error: EncodeError| to_status(Failure::new(Reason::Encoding, error.to_string()));
            let uid = request.uid;
            let schema = encode_schema(&schema).map_err(encoding_error)?;
            let rows = total_records.unwrap_or_default();
            let stale = stale.unwrap_or_default();
            return Ok(Response::new(wire::ChunkReply {
                uid,
                schema,
                total_chunks,
                rows,
                stale,
                ..Default::default()
            }));
        }
        let chunk = clients.chunk(id, request.chunk_index, request.acknowledged_through).await.map_err(to_status)?;
        let state = clients.query_status(id).await.map_err(to_status)?.state;
        check_size(chunk_to_wire(id, chunk, state)).map(Response::new)
    }

    type StreamChunksStream = WireStream<ChunkBatch>;

    async fn stream_chunks(
        &self,
        request: Request<wire::StreamRequest>,
    ) -> Result<Response<Self::StreamChunksStream>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let id = owned_query_id(&request.uid, &extensions)?;
        let wire::StreamRequest { from_index, until_index, acknowledged_through, .. } = request;
        let messages = self.service_for(&metadata).stream(id, from_index, until_index, acknowledged_through);
        Ok(Response::new(messages.map(to_chunk_batch).boxed()))
    }

    type AskStream = WireStream<ChunkBatch>;

    async fn ask(&self, request: Request<wire::QueryRequest>) -> Result<Response<Self::AskStream>, Status> {
        let clients = self.service_for(request.metadata());
        let (spec, client) = parse_query(request)?;
        let id = clients.submit(spec, &client).await.map_err(to_status)?.id;
        let id_message = ChunkBatch { uid: id.to_string(), ..ChunkBatch::default() };
        let messages = clients.stream(id, 0, None, None).map(to_chunk_batch);
        Ok(Response::new(stream::iter([Ok(id_message)]).chain(messages).boxed()))
    }

    async fn cancel(&self, request: Request<wire::CancelRequest>) -> Result<Response<wire::CancelReply>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let id = owned_query_id(&request.uid, &extensions)?;
        let previous_state = self.service_for(&metadata).cancel(id).await.map_err(to_status)?;
        Ok(Response::new(wire::CancelReply { status: previous_state.name().to_owned() }))
    }

    async fn get_status(&self, request: Request<wire::StatusRequest>) -> Result<Response<wire::StatusReply>, Status> {
        let (metadata, extensions, wire::StatusRequest { uid }) = request.into_parts();
        let mut reply = wire::StatusReply::default();
        if uid.is_empty() {
            let status = Principal::of(&extensions).restrict_status(self.clients.leader_only.node_status());
            reply.node = Some(Wire::into_wire(status));
        } else {
            let id = owned_query_id(&uid, &extensions)?;
            reply.query = Some(Wire::into_wire(self.service_for(&metadata).query_status(id).await.map_err(to_status)?));
        }
        Ok(Response::new(reply))
    }

    async fn get_metrics(
        &self,
        request: Request<wire::MetricsRequest>,
    ) -> Result<Response<wire::MetricsReply>, Status> {
        let metrics = Principal::of(request.extensions()).restrict_metrics(self.clients.leader_only.metrics());
        Ok(Response::new(Wire::into_wire(metrics)))
    }

    async fn get_data_version(
        &self,
        _: Request<wire::DataVersionRequest>,
    ) -> Result<Response<wire::DataVersionReply>, Status> {
        let version = self.clients.leader_only.data_version().await.map_err(to_status)?;
        let version = version.map_or(Vec::new(), |version| version.to_be_bytes().to_vec());
        Ok(Response::new(wire::DataVersionReply { version }))
    }

    async fn forward(&self, request: Request<wire::ForwardRequest>) -> Result<Response<wire::ForwardReply>, Status> {
        let time_left = match request.into_inner().time_left_ms {
            0 => DEFAULT_TRACE_TIMEOUT,
            requested => Duration::from_millis(requested).min(TRACE_TIMEOUT_MAX),
        };
        Ok(Response::new(Wire::into_wire(self.clients.leader_only.trace_routes(time_left).await)))
    }

    type GetLogsStream = WireStream<wire::LogsReply>;

    async fn get_logs(&self, request: Request<wire::LogsRequest>) -> Result<Response<Self::GetLogsStream>, Status> {
        let lines = self.clients.leader_only.logs(parse(request)?).map_err(to_status)?;
        let replies = lines.map(|lines| lines.map(|lines| wire::LogsReply { lines }).map_err(to_status));
        Ok(Response::new(replies.boxed()))
    }

    async fn get_snapshot(&self, request: Request<wire::SnapshotRequest>) -> Result<Response<wire::JsonReply>, Status> {
        let service = if request.get_ref().own_view { &self.clients.leader_only } else { &self.clients.any_node };
        let snapshot = service.snapshot().await;
        snapshot.and_then(|snapshot| json_to_wire(&*snapshot)).map(Response::new).map_err(to_status)
    }

    async fn get_write_report(
        &self,
        request: Request<wire::SnapshotRequest>,
    ) -> Result<Response<wire::JsonReply>, Status> {
        let report = self.clients.leader_only.write_report(request.get_ref().own_view).await;
        json_to_wire(&report).map(Response::new).map_err(to_status)
    }

    async fn describe_query(&self, request: Request<wire::LoggedQuery>) -> Result<Response<wire::JsonReply>, Status> {
        let detail = self.service_for(request.metadata()).describe_query(&request.get_ref().id).await;
        detail.and_then(|detail| json_to_wire(&detail)).map(Response::new).map_err(to_status)
    }

    async fn kill_query(&self, request: Request<wire::LoggedQuery>) -> Result<Response<wire::CancelReply>, Status> {
        let previous_state = self.service_for(request.metadata()).kill_query(&request.get_ref().id).await;
        Ok(Response::new(wire::CancelReply { status: previous_state.map_err(to_status)?.name().to_owned() }))
    }

    async fn control(&self, request: Request<wire::ControlRequest>) -> Result<Response<wire::ControlReply>, Status> {
        respond(self.clients.leader_only.control(parse(request)?).await)
    }

    async fn shutdown(&self, request: Request<wire::ShutdownRequest>) -> Result<Response<wire::ShutdownReply>, Status> {
        self.clients.leader_only.shutdown(request.into_inner().graceful);
        Ok(Response::new(wire::ShutdownReply { status: "draining".to_owned() }))
    }
}
