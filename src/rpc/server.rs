//! Serves a node's services over whatever listener is passed in.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::{Router, middleware};
use futures::stream::{self};
use futures::{Stream, StreamExt};
use overlay_columnar::encoding::EncodeError;
use overlay_columnar::encoding::schema::encode_schema;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::AnswerHead;
use overlay_engine::message::{ScanMessage, ZoneAnswer};
use overlay_engine::scan::PART_BYTES_MAX;
use overlay_transport::access_control::{self, AccessControl, not_found};
use overlay_transport::call_tracking::CountedCalls;
use overlay_transport::chunk_batch::ChunkBatch;
use overlay_transport::chunk_message::ChunkMessage;
use overlay_transport::connector::{Caller, Incoming};
use overlay_transport::convert::membership::{partition_id, partition_ref};
use overlay_transport::convert::query::{batch_to_wire, chunk_to_wire, query_id, spec_from_wire};
use overlay_transport::convert::replica::{copy_piece_to_wire, fetch_request_from_wire};
use overlay_transport::convert::trace::trace_request_from_wire;
use overlay_transport::convert::{Wire, dataset};
use overlay_transport::grpc_status::to_status;
use overlay_transport::node_connection::WANTS_LEADER;
use overlay_transport::services::{ClientService, ClientServices, Hello, LinkKind, LogRequest};
use overlay_transport::wire::overlay_server::{Overlay, OverlayServer};
use overlay_transport::wire::peer_server::{Peer, PeerServer};
use overlay_transport::{
    CLIENT_MESSAGE_BYTES_MAX, CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX,
    STREAM_WINDOW_BYTES, STREAMS_MAX, WireStream, datasets, members, wire,
};
use prost::Message;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::{Request, Response, Status};
use tonic_health::ServingStatus;
use tower::layer::layer_fn;

use super::convert_scan::{scan_message_to_wire, scan_request_from_wire};
use super::peer_link::{news_answer_to_wire, news_from_wire};
use super::peer_service::PeerService;

/// How often clients and neighbours are probed, and how long they may take to answer.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a route probe may take that names no time, and at most.
const TRACE_TIME: Duration = Duration::from_secs(2);
const TRACE_TIME_MAX: Duration = Duration::from_secs(60);

/// Says whether the node serves, in the words of grpc.health.v1.
#[derive(Clone)]
pub struct Health(tonic_health::server::HealthReporter);

impl Health {
    /// Says so from now on, for the whole server and for the service of clients.
    pub async fn set_serving(&self, serving: bool) {
        let status = if serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        self.0.set_service_status("", status).await;
        self.0.set_service_status("overlay.v1.Overlay", status).await;
    }
}

/// Serving ended by itself.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ServeError(tonic::transport::Error);

/// Serves HTTP on a port of its own, until `end` is done and the answers under way have ended.
pub fn serve_http(
    incoming: Incoming,
    routes: Router,
    access: Arc<AccessControl>,
    end: impl Future<Output = ()> + Send + 'static,
) -> impl Future<Output = Result<(), ServeError>> + Send {
    serve_routes(incoming, Routes::from(routes.fallback(not_found)), access, end)
}

/// Serves gRPC, and the front ends beside it, until `end` is done and the calls under way have ended. `health` starts
/// as not serving.
pub fn serve(
    incoming: Incoming,
    peers: Arc<dyn PeerService>,
    clients: ClientServices,
    fronts: Router,
    access: Arc<AccessControl>,
    end: impl Future<Output = ()> + Send + 'static,
) -> (Health, impl Future<Output = Result<(), ServeError>> + Send) {
    let (reporter, health) = tonic_health::server::health_reporter();
    let peers = PeerServer::new(PeerWire(peers))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let datasets = datasets::server(Arc::clone(&clients.datasets));
    let members = members::server(Arc::clone(&clients.members));
    let clients = OverlayServer::new(ClientWire { clients })
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let described = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(wire::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let written = "the build wrote descriptors";
    // Older tools ask for the older version.
    let (reflection, alpha) = (described().build_v1().expect(written), described().build_v1alpha().expect(written));
    let routes = Routes::from(fronts.fallback(not_found))
        .add_service(health)
        .add_service(peers)
        .add_service(clients)
        .add_service(datasets)
        .add_service(members);
    let serving = serve_routes(incoming, routes.add_service(reflection).add_service(alpha), access, end);
    (Health(reporter), serving)
}

/// Serves one listener. Every listener passes through here, so no route can bypass the access policy.
fn serve_routes(
    incoming: Incoming,
    routes: Routes,
    access: Arc<AccessControl>,
    end: impl Future<Output = ()> + Send + 'static,
) -> impl Future<Output = Result<(), ServeError>> + Send {
    let routes = routes.into_axum_router().layer(middleware::from_fn_with_state(access, access_control::enforce));
    let serving = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .accept_http1(true)
        .layer(layer_fn(CountedCalls))
        .add_routes(Routes::from(routes))
        .serve_with_incoming_shutdown(incoming, end);
    async move { serving.await.map_err(ServeError) }
}

struct PeerWire(Arc<dyn PeerService>);

#[async_trait]
impl Peer for PeerWire {
    async fn hello(&self, request: Request<wire::HelloRequest>) -> Result<Response<wire::HelloReply>, Status> {
        let caller = request.extensions().get::<Caller>().cloned().unwrap_or_default();
        let request = request.into_inner();
        let hello = Hello {
            process_id: NodeId::from(request.process_id.as_str()),
            incarnation: request.incarnation,
            nonce: request.nonce,
            kind: match request.kind() {
                wire::LinkKind::Configured => LinkKind::Configured,
                wire::LinkKind::Adopted => LinkKind::Adopted,
                wire::LinkKind::AdoptedBack => LinkKind::AdoptedBack,
            },
            fingerprint: request.fingerprint.into_iter().collect(),
        };
        let answer = self.0.hello(hello).await.map_err(to_status)?;
        if let Some(place) = caller.place {
            place.is_neighbors();
        }
        Ok(Response::new(wire::HelloReply {
            process_id: answer.process_id.to_string(),
            incarnation: answer.incarnation,
            newest_incarnation: answer.newest_incarnation,
            nonce: answer.nonce,
            over_unix_socket: caller.is_over_unix_socket,
        }))
    }

    async fn announce(&self, request: Request<wire::AnnounceRequest>) -> Result<Response<wire::AnnounceReply>, Status> {
        let news = news_from_wire(request.into_inner()).map_err(to_status)?;
        let answer = self.0.announce(news).map_err(to_status)?;
        Ok(Response::new(news_answer_to_wire(answer)))
    }

    type ScanStream = WireStream<wire::ScanReply>;

    async fn scan(&self, request: Request<wire::ScanRequest>) -> Result<Response<Self::ScanStream>, Status> {
        let request = scan_request_from_wire(request.into_inner()).map_err(to_status)?;
        let messages = self.0.scan(request).map_err(to_status)?;
        let replies = merged(messages).map(|message| Ok(scan_message_to_wire(message)));
        Ok(Response::new(replies.boxed()))
    }

    async fn trace(&self, request: Request<wire::TraceRequest>) -> Result<Response<wire::TraceHop>, Status> {
        let request = trace_request_from_wire(request.into_inner()).map_err(to_status)?;
        Ok(Response::new(Wire::into_wire(self.0.trace(request).await.map_err(to_status)?)))
    }

    type FetchPartitionStream = WireStream<wire::CopyPiece>;

    async fn fetch_partition(
        &self,
        request: Request<wire::FetchRequest>,
    ) -> Result<Response<Self::FetchPartitionStream>, Status> {
        let request = fetch_request_from_wire(request.into_inner()).map_err(to_status)?;
        let pieces = self.0.fetch(request).await.map_err(to_status)?;
        Ok(Response::new(pieces.map(|piece| piece.map(copy_piece_to_wire).map_err(to_status)).boxed()))
    }

    async fn list_partitions(
        &self,
        _: Request<wire::ListPartitionsRequest>,
    ) -> Result<Response<wire::CopyList>, Status> {
        Ok(Response::new(wire::CopyList { partitions: self.0.list_copies().iter().map(partition_ref).collect() }))
    }

    async fn replicate_partition(
        &self,
        request: Request<wire::PartitionRef>,
    ) -> Result<Response<wire::CopyChange>, Status> {
        let partition = partition_id(Some(request.into_inner())).map_err(to_status)?;
        Ok(Response::new(wire::CopyChange { changed: self.0.replicate(partition).await.map_err(to_status)? }))
    }

    async fn delete_partition(
        &self,
        request: Request<wire::PartitionRef>,
    ) -> Result<Response<wire::CopyChange>, Status> {
        let partition = partition_id(Some(request.into_inner())).map_err(to_status)?;
        Ok(Response::new(wire::CopyChange { changed: self.0.delete_copy(partition).await.map_err(to_status)? }))
    }

    async fn exchange_shared(&self, request: Request<wire::SharedNews>) -> Result<Response<wire::SharedNews>, Status> {
        let news = dataset::news_from_wire(request.into_inner()).map_err(to_status)?;
        Ok(Response::new(dataset::news_to_wire(self.0.exchange_shared(news))))
    }
}

/// Puts the answers that are ready at the same time into messages of up to about the size of a part: many zones of a
/// selective query have few rows or none, and one zone with long texts has many parts.
fn merged(messages: impl Stream<Item = ScanMessage> + Send) -> impl Stream<Item = ScanMessage> + Send {
    const READY_MAX: usize = 64;
    messages.ready_chunks(READY_MAX).flat_map(|ready| {
        let mut merged: Vec<ScanMessage> = Vec::with_capacity(ready.len());
        let mut bytes = 0;
        for message in ready {
            let ScanMessage::Zones(answers) = message else {
                merged.push(message);
                continue;
            };
            // Answers that share a payload stay with the first of them, which has it.
            let mut sharing = 0;
            for answer in answers {
                let (added, shared) = (answer_bytes(&answer), answer.payload.answers());
                match merged.last_mut() {
                    Some(ScanMessage::Zones(before)) if sharing > 0 || bytes + added <= PART_BYTES_MAX => {
                        before.push(answer);
                        bytes += added;
                    }
                    _ => {
                        merged.push(ScanMessage::Zones(vec![answer]));
                        bytes = added;
                    }
                }
                sharing = shared.max(sharing).saturating_sub(1);
            }
        }
        stream::iter(merged)
    })
}

/// What is said of a zone beside its rows: two partitions, names, counts.
const ANSWER_HEAD_BYTES: usize = 200;

fn answer_bytes(answer: &ZoneAnswer) -> usize {
    ANSWER_HEAD_BYTES + answer.payload.bytes_sent() as usize
}

/// What is asked, and who asks: by the name that the client gives itself, else by the address that it calls from.
fn asked(request: Request<wire::QueryRequest>) -> Result<(QuerySpec, String), Status> {
    let caller = request.extensions().get::<Caller>().and_then(|caller| caller.host);
    let request = request.into_inner();
    let client = match (request.client_id.as_str(), caller) {
        ("", Some(address)) => address.to_string(),
        (name, _) => name.to_owned(),
    };
    Ok((spec_from_wire(request).map_err(to_status)?, client))
}

fn batch(message: Result<ChunkMessage, Failure>) -> Result<ChunkBatch, Status> {
    fitting(batch_to_wire(message.map_err(to_status)?))
}

/// The message, if any client takes it. Rows are cut to fit, but names of columns and lists of gaps have no bound; a
/// client is to hear why its answer ends, and not from its own library that a message was too large.
fn fitting<M: Message>(message: M) -> Result<M, Status> {
    match message.encoded_len() {
        ..=CLIENT_MESSAGE_BYTES_MAX => Ok(message),
        bytes => {
            let message = format!(
                "a message of the answer has {bytes} bytes, and clients take {CLIENT_MESSAGE_BYTES_MAX}: ask for fewer \
                 columns, or give them shorter names"
            );
            Err(to_status(Failure::new(Reason::MessageBytes, message)))
        }
    }
}

struct ClientWire {
    clients: ClientServices,
}

impl ClientWire {
    fn of(&self, metadata: &MetadataMap) -> &dyn ClientService {
        let wants_leader = metadata.contains_key(WANTS_LEADER);
        if wants_leader { self.clients.direct.as_ref() } else { self.clients.any_node.as_ref() }
    }
}

#[async_trait]
impl Overlay for ClientWire {
    async fn query(&self, request: Request<wire::QueryRequest>) -> Result<Response<wire::QueryReply>, Status> {
        let clients = self.of(request.metadata());
        let (spec, client) = asked(request)?;
        let submitted = clients.submit(spec, &client).await.map_err(to_status)?;
        Ok(Response::new(Wire::into_wire(submitted)))
    }

    async fn get_chunk(&self, request: Request<wire::ChunkRequest>) -> Result<Response<wire::ChunkReply>, Status> {
        let (metadata, _, request) = request.into_parts();
        let (clients, id) = (self.of(&metadata), query_id(&request.uid).map_err(to_status)?);
        if request.columns_only {
            let AnswerHead { schema, total_chunks, total_records } = clients.head(id).await.map_err(to_status)?;
            let broken = |error: EncodeError| to_status(Failure::new(Reason::Encoding, error.to_string()));
            let (uid, schema) = (request.uid, encode_schema(&schema).map_err(broken)?);
            let rows = total_records.unwrap_or_default();
            return Ok(Response::new(wire::ChunkReply { uid, schema, total_chunks, rows, ..Default::default() }));
        }
        let chunk = clients.chunk(id, request.chunk_index, request.acknowledged_through).await.map_err(to_status)?;
        let state = clients.query_status(id).await.map_err(to_status)?.state;
        fitting(chunk_to_wire(id, chunk, state)).map(Response::new)
    }

    type StreamChunksStream = WireStream<ChunkBatch>;

    async fn stream_chunks(
        &self,
        request: Request<wire::StreamRequest>,
    ) -> Result<Response<Self::StreamChunksStream>, Status> {
        let (metadata, _, request) = request.into_parts();
        let id = query_id(&request.uid).map_err(to_status)?;
        let wire::StreamRequest { from_index, until_index, acknowledged_through, .. } = request;
        let messages = self.of(&metadata).stream(id, from_index, until_index, acknowledged_through);
        Ok(Response::new(messages.map(batch).boxed()))
    }

    type AskStream = WireStream<ChunkBatch>;

    async fn ask(&self, request: Request<wire::QueryRequest>) -> Result<Response<Self::AskStream>, Status> {
        let clients = self.of(request.metadata());
        let (spec, client) = asked(request)?;
        let id = clients.submit(spec, &client).await.map_err(to_status)?.id;
        let opened = ChunkBatch { uid: id.to_string(), ..ChunkBatch::default() };
        let messages = clients.stream(id, 0, None, None).map(batch);
        Ok(Response::new(stream::iter([Ok(opened)]).chain(messages).boxed()))
    }

    async fn cancel(&self, request: Request<wire::CancelRequest>) -> Result<Response<wire::CancelReply>, Status> {
        let (metadata, _, request) = request.into_parts();
        let id = query_id(&request.uid).map_err(to_status)?;
        let before = self.of(&metadata).cancel(id).await.map_err(to_status)?;
        Ok(Response::new(wire::CancelReply { status: before.name().to_owned() }))
    }

    async fn get_status(&self, request: Request<wire::StatusRequest>) -> Result<Response<wire::StatusReply>, Status> {
        let (metadata, _, wire::StatusRequest { uid }) = request.into_parts();
        let mut reply = wire::StatusReply::default();
        if uid.is_empty() {
            reply.node = Some(Wire::into_wire(self.clients.direct.node_status()));
        } else {
            let id = query_id(&uid).map_err(to_status)?;
            reply.query = Some(Wire::into_wire(self.of(&metadata).query_status(id).await.map_err(to_status)?));
        }
        Ok(Response::new(reply))
    }

    async fn get_metrics(&self, _: Request<wire::MetricsRequest>) -> Result<Response<wire::MetricsReply>, Status> {
        Ok(Response::new(Wire::into_wire(self.clients.direct.metrics())))
    }

    async fn get_data_version(
        &self,
        _: Request<wire::DataVersionRequest>,
    ) -> Result<Response<wire::DataVersionReply>, Status> {
        let version = self.clients.direct.data_version().map_err(to_status)?;
        Ok(Response::new(wire::DataVersionReply {
            version: version.map_or(Vec::new(), |of| of.to_be_bytes().to_vec()),
        }))
    }

    async fn forward(&self, request: Request<wire::ForwardRequest>) -> Result<Response<wire::ForwardReply>, Status> {
        let time_left = match request.into_inner().time_left_ms {
            0 => TRACE_TIME,
            given => Duration::from_millis(given).min(TRACE_TIME_MAX),
        };
        Ok(Response::new(Wire::into_wire(self.clients.direct.forward(time_left).await)))
    }

    type GetLogsStream = WireStream<wire::LogsReply>;

    async fn get_logs(&self, request: Request<wire::LogsRequest>) -> Result<Response<Self::GetLogsStream>, Status> {
        let request = request.into_inner();
        let asked = LogRequest {
            node: NodeId::from(request.process_id.as_str()),
            lines: request.lines,
            follow: request.follow,
        };
        let lines = self.clients.direct.logs(asked).map_err(to_status)?;
        let replies = lines.map(|lines| lines.map(|lines| wire::LogsReply { lines }).map_err(to_status));
        Ok(Response::new(replies.boxed()))
    }

    async fn control(&self, request: Request<wire::ControlRequest>) -> Result<Response<wire::ControlReply>, Status> {
        let name = Some(request.into_inner().fairness_strategy).filter(|name| !name.is_empty());
        let fairness_strategy = self.clients.direct.control(name.as_deref()).map_err(to_status)?;
        Ok(Response::new(wire::ControlReply { fairness_strategy }))
    }

    async fn shutdown(&self, request: Request<wire::ShutdownRequest>) -> Result<Response<wire::ShutdownReply>, Status> {
        self.clients.direct.shutdown(request.into_inner().graceful);
        Ok(Response::new(wire::ShutdownReply { status: "draining".to_owned() }))
    }
}
