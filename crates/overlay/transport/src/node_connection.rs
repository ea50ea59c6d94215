//! The client's gRPC connection to a node, usually the Leader.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use overlay_cluster::routing::trace::Trace;
use overlay_columnar::encoding::schema::decode_schema;
use overlay_core::api::failure::Failure;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::problem::Problem;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::{QueryHandle, QueryState, QueryStatus, ResultHeader};
use overlay_core::api::snapshot::{ClusterSnapshot, QueryDetail, Strategies, StrategyChange};
use overlay_core::api::status::NodeStatus;
use overlay_core::api::write_report::WriteReport;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::channel::channel;
use crate::chunk_message::ChunkMessage;
use crate::cluster_key::ClusterKey;
use crate::compression::DecompressingChannel;
use crate::connector::SharedConnector;
use crate::convert::Wire;
use crate::convert::query::{batch_from_wire, chunk_from_wire, parse_query_id, parse_query_state, spec_to_wire};
use crate::convert::snapshot::json_from_wire;
use crate::credential::Credential;
use crate::grpc_status::{call_with_timeout, malformed, millis, to_failure};
use crate::lines::{self, Rejections};
use crate::members::MemberConnection;
use crate::services::LogRequest;
use crate::tables::TableConnection;
use crate::wire::overlay_client::OverlayClient;
use crate::{MESSAGE_BYTES_MAX, wire};

/// A header that marks a call as intended for the Leader only. Any other node responds with the Leader's identity
/// instead of forwarding the call.
pub const LEADER_ONLY_HEADER: &str = "overlay-wants-leader";

/// Adds [`LEADER_ONLY_HEADER`] to every call, and the credential if there is one.
#[derive(Clone)]
struct CallHeaders(Credential);

impl Interceptor for CallHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(LEADER_ONLY_HEADER, AsciiMetadataValue::from_static("1"));
        self.0.call(request)
    }
}

/// A connection to one node. Cheap to clone; clones share the connection.
#[derive(Clone)]
pub struct NodeConnection {
    client: OverlayClient<InterceptedService<DecompressingChannel, CallHeaders>>,
    /// Sent with privileged calls.
    credential: Credential,
    tables: TableConnection,
    members: MemberConnection,
    channel: Channel,
}

impl NodeConnection {
    /// Creates a connection, which is established on first use. Without TLS, only the calls that require the credential
    /// expose it.
    pub fn new(connector: SharedConnector, address: String, credential: impl Into<Credential>) -> NodeConnection {
        let credential = credential.into();
        let headers = CallHeaders(if connector.is_encrypted() { credential.clone() } else { Credential::default() });
        NodeConnection::with_headers(connector, address, credential, headers)
    }

    /// Creates a connection for a node that forwards its clients' queries. Every call carries the key, so the node is
    /// authorized regardless of its source address.
    pub fn for_forwarding(connector: SharedConnector, address: String, key: ClusterKey) -> NodeConnection {
        NodeConnection::with_headers(connector, address, key.clone().into(), CallHeaders(key.into()))
    }

    fn with_headers(connector: SharedConnector, address: String, credential: Credential, headers: CallHeaders) -> Self {
        let channel = channel(connector, Arc::new(move || Some(address.clone())));
        let tables = TableConnection::new(channel.clone(), credential.clone());
        let members = MemberConnection::new(channel.clone(), credential.clone());
        let client = OverlayClient::with_interceptor(DecompressingChannel(channel.clone()), headers)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        NodeConnection { client, credential, tables, members, channel }
    }

    /// Writes line protocol. `query` has the URL-encoded parameters. A temporary failure has the kind `Unavailable`.
    pub async fn write_lines(&self, query: &str, text: bytes::Bytes) -> Result<Rejections, Failure> {
        lines::write(self.channel.clone(), &self.credential, query, text).await
    }

    /// Returns the membership client, which shares this connection.
    pub fn members(&self) -> &MemberConnection {
        &self.members
    }

    /// Returns the table client, which shares this connection.
    pub fn tables(&self) -> &TableConnection {
        &self.tables
    }

    /// Submits a query. `timeout` applies only to this call.
    pub async fn submit(
        &self,
        spec: QuerySpec,
        client_id: &str,
        timeout: Option<Duration>,
    ) -> Result<QueryHandle, Failure> {
        let request = self.query_request(spec, client_id, timeout);
        Wire::from_wire(self.client.clone().query(request).await.map_err(to_failure)?.into_inner())
    }

    /// Submits a query and streams its result from the first chunk, in one round trip.
    pub async fn submit_and_stream(
        &self,
        spec: QuerySpec,
        client_id: &str,
    ) -> Result<(QueryId, BoxStream<'static, Result<ChunkMessage, Failure>>), Failure> {
        let request = self.query_request(spec, client_id, None);
        let mut stream = self.client.clone().ask(request).await.map_err(to_failure)?.into_inner();
        let first = stream.message().await.map_err(to_failure)?;
        let id = parse_query_id(&first.ok_or_else(|| malformed("the response does not include a query id"))?.uid)?;
        Ok((id, stream.map(|batch| batch_from_wire(batch.map_err(to_failure)?)).boxed()))
    }

    /// Fetches one chunk.
    pub async fn chunk(
        &self,
        id: QueryId,
        index: u64,
        acknowledged_through: Option<u64>,
        timeout: Option<Duration>,
    ) -> Result<ChunkMessage, Failure> {
        let request =
            wire::ChunkRequest { uid: id.to_string(), chunk_index: index, acknowledged_through, columns_only: false };
        let reply = self.client.clone().get_chunk(with_timeout(request, timeout)).await.map_err(to_failure)?;
        chunk_from_wire(reply.into_inner())
    }

    /// Fetches a result's header, waiting until its schema is known.
    pub async fn result_header(&self, id: QueryId) -> Result<ResultHeader, Failure> {
        let request = wire::ChunkRequest { uid: id.to_string(), columns_only: true, ..Default::default() };
        let reply = self.client.clone().get_chunk(request).await.map_err(to_failure)?.into_inner();
        let schema = decode_schema(&reply.schema);
        Ok(ResultHeader {
            schema: schema.map_err(|error| Failure::new(Reason::Corrupt, error.to_string()))?,
            stale: Wire::from_wire(reply.stale)?,
            total_chunks: reply.total_chunks,
            total_records: reply.total_chunks.map(|_| reply.rows),
        })
    }

    /// Streams the chunks starting at `from_index`.
    pub async fn stream(
        &self,
        id: QueryId,
        from_index: u64,
        acknowledged_through: Option<u64>,
    ) -> Result<BoxStream<'static, Result<ChunkMessage, Failure>>, Failure> {
        self.stream_range(id, from_index, None, acknowledged_through).await
    }

    /// Streams the chunks from `from_index` up to, but not including, `until_index`.
    pub async fn stream_range(
        &self,
        id: QueryId,
        from_index: u64,
        until_index: Option<u64>,
        acknowledged_through: Option<u64>,
    ) -> Result<BoxStream<'static, Result<ChunkMessage, Failure>>, Failure> {
        let request = wire::StreamRequest { uid: id.to_string(), from_index, acknowledged_through, until_index };
        let stream = self.client.clone().stream_chunks(request).await.map_err(to_failure)?.into_inner();
        Ok(stream.map(|batch| batch_from_wire(batch.map_err(to_failure)?)).boxed())
    }

    /// Cancels the query, or releases its result.
    pub async fn cancel(&self, id: QueryId) -> Result<QueryState, Failure> {
        let request = wire::CancelRequest { uid: id.to_string() };
        parse_query_state(&self.client.clone().cancel(request).await.map_err(to_failure)?.into_inner().status)
    }

    /// Returns the progress of a query.
    pub async fn query_status(&self, id: QueryId) -> Result<QueryStatus, Failure> {
        let request = wire::StatusRequest { uid: id.to_string() };
        let reply = self.client.clone().get_status(request).await.map_err(to_failure)?.into_inner();
        Wire::from_wire(reply.query.ok_or_else(|| malformed("the response does not include the query status"))?)
    }

    /// Returns the node's view of the cluster.
    pub async fn node_status(&self, timeout: Duration) -> Result<NodeStatus, Failure> {
        let request = with_timeout(wire::StatusRequest { uid: String::new() }, Some(timeout));
        let reply = self.client.clone().get_status(request).await.map_err(to_failure)?.into_inner();
        Wire::from_wire(reply.node.ok_or_else(|| malformed("the response does not include the node status"))?)
    }

    /// Returns the node's metrics.
    pub async fn metrics(&self, timeout: Duration) -> Result<Metrics, Failure> {
        let request = with_timeout(wire::MetricsRequest {}, Some(timeout));
        Wire::from_wire(self.client.clone().get_metrics(request).await.map_err(to_failure)?.into_inner())
    }

    /// Returns the node's problems. Unlike [`Self::metrics`], it presents the cluster key, which reveals their texts.
    pub async fn problems(&self, timeout: Duration) -> Result<Vec<Problem>, Failure> {
        let request = self.with_credential(with_timeout(wire::MetricsRequest {}, Some(timeout)));
        Wire::from_wire(self.client.clone().get_metrics(request).await.map_err(to_failure)?.into_inner().problems)
    }

    /// Returns the version of the data that the Leader would query now, or `None` if no stable version is available.
    pub async fn data_version(&self) -> Result<Option<u128>, Failure> {
        let reply = self.client.clone().get_data_version(wire::DataVersionRequest {}).await.map_err(to_failure)?;
        Ok(reply.into_inner().version.try_into().ok().map(u128::from_be_bytes))
    }

    /// Traces the routes from this node. Each hop reserves 100 ms of `time_left` for itself.
    pub async fn trace_routes(&self, time_left: Duration) -> Result<Trace, Failure> {
        let request = wire::ForwardRequest { time_left_ms: millis(time_left) };
        let request = with_timeout(request, Some(time_left.saturating_add(Duration::from_secs(1))));
        Wire::from_wire(self.client.clone().forward(request).await.map_err(to_failure)?.into_inner())
    }

    /// Streams the node's log lines. `timeout` applies only to the first response.
    pub async fn logs(
        &self,
        options: LogRequest,
        timeout: Duration,
    ) -> Result<BoxStream<'static, Result<Vec<String>, Failure>>, Failure> {
        let request = self.with_credential(Request::new(options.into_wire()));
        let stream = call_with_timeout(timeout, self.client.clone().get_logs(request)).await?;
        Ok(stream.map(|reply| reply.map(|reply| reply.lines).map_err(to_failure)).boxed())
    }

    /// Returns the Leader's snapshot of the cluster or, with `own_view`, the node's.
    pub async fn snapshot(&self, own_view: bool, timeout: Duration) -> Result<ClusterSnapshot, Failure> {
        let request = wire::SnapshotRequest { own_view };
        json_from_wire(&call_with_timeout(timeout, self.client.clone().get_snapshot(request)).await?)
    }

    /// Returns the refusals and the last writes on all members, or with `own_view` only those on this node.
    pub async fn write_report(&self, own_view: bool, timeout: Duration) -> Result<WriteReport, Failure> {
        let request = self.with_credential(Request::new(wire::SnapshotRequest { own_view }));
        json_from_wire(&call_with_timeout(timeout, self.client.clone().get_write_report(request)).await?)
    }

    /// Describes the query that a snapshot lists under `id`.
    pub async fn describe_query(&self, id: &str, timeout: Duration) -> Result<QueryDetail, Failure> {
        let request = wire::LoggedQuery { id: id.to_owned() };
        json_from_wire(&call_with_timeout(timeout, self.client.clone().describe_query(request)).await?)
    }

    /// Cancels the query that a snapshot lists under `id`, and returns its previous state.
    pub async fn kill_query(&self, id: &str, timeout: Duration) -> Result<QueryState, Failure> {
        let request = self.with_credential(Request::new(wire::LoggedQuery { id: id.to_owned() }));
        parse_query_state(&call_with_timeout(timeout, self.client.clone().kill_query(request)).await?.status)
    }

    /// Switches strategies, and returns those in effect.
    pub async fn control(&self, change: StrategyChange, timeout: Duration) -> Result<Strategies, Failure> {
        let request = self.with_credential(Request::new(change.into_wire()));
        Wire::from_wire(call_with_timeout(timeout, self.client.clone().control(request)).await?)
    }

    fn query_request(
        &self,
        spec: QuerySpec,
        client_id: &str,
        timeout: Option<Duration>,
    ) -> Request<wire::QueryRequest> {
        let is_write = spec.write.is_some();
        let request = with_timeout(spec_to_wire(spec, client_id), timeout);
        if is_write { self.with_credential(request) } else { request }
    }

    /// Attaches the credential to a request.
    fn with_credential<T>(&self, mut request: Request<T>) -> Request<T> {
        self.credential.attach(request.metadata_mut());
        request
    }

    /// Requests that the node shut down.
    pub async fn shutdown(&self, graceful: bool, timeout: Duration) -> Result<(), Failure> {
        let request = self.with_credential(with_timeout(wire::ShutdownRequest { graceful }, Some(timeout)));
        self.client.clone().shutdown(request).await.map_err(to_failure)?;
        Ok(())
    }
}

fn with_timeout<T>(message: T, timeout: Option<Duration>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(timeout) = timeout {
        request.set_timeout(timeout);
    }
    request
}
