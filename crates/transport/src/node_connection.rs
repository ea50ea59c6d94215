//! Calls of a client to a node, most of all to the Leader.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use overlay_cluster::routing::trace::Trace;
use overlay_columnar::encoding::schema::decode_schema;
use overlay_core::api::failure::Failure;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::{AnswerHead, QueryHandle, QueryState, QueryStatus};
use overlay_core::api::status::NodeStatus;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::channel::channel;
use crate::chunk_message::ChunkMessage;
use crate::cluster_key::ClusterKey;
use crate::connector::SharedConnector;
use crate::convert::Wire;
use crate::convert::query::{batch_from_wire, chunk_from_wire, query_id, spec_to_wire, state};
use crate::datasets::DatasetConnection;
use crate::grpc_status::{from_status, malformed, millis};
use crate::members::MemberConnection;
use crate::services::LogRequest;
use crate::wire::overlay_client::OverlayClient;
use crate::{MESSAGE_BYTES_MAX, wire};

/// Says in a call that the Leader itself is wanted: another node does not ask it, but says who it is.
pub const WANTS_LEADER: &str = "overlay-wants-leader";

/// Adds [`WANTS_LEADER`] to every call, and the key if there is one.
#[derive(Clone)]
struct CallHeaders(ClusterKey);

impl Interceptor for CallHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(WANTS_LEADER, AsciiMetadataValue::from_static("1"));
        self.0.call(request)
    }
}

/// A connection to one node. Cheap to clone; clones share the connection.
#[derive(Clone)]
pub struct NodeConnection {
    client: OverlayClient<InterceptedService<Channel, CallHeaders>>,
    /// For calls that not everybody may make.
    key: ClusterKey,
    datasets: DatasetConnection,
    members: MemberConnection,
}

impl NodeConnection {
    /// Dials when it is first used.
    pub fn new(connector: SharedConnector, address: String, key: ClusterKey) -> NodeConnection {
        NodeConnection::with_headers(connector, address, key, CallHeaders(ClusterKey::default()))
    }

    /// Creates a connection for a node that forwards its clients' queries. Every call carries the key, so the node is
    /// authorised whichever address it calls from.
    pub fn of_node(connector: SharedConnector, address: String, key: ClusterKey) -> NodeConnection {
        NodeConnection::with_headers(connector, address, key.clone(), CallHeaders(key))
    }

    fn with_headers(connector: SharedConnector, address: String, key: ClusterKey, headers: CallHeaders) -> Self {
        let channel = channel(connector, Arc::new(move || Some(address.clone())));
        let datasets = DatasetConnection::new(channel.clone(), key.clone());
        let members = MemberConnection::new(channel.clone(), key.clone());
        let client = OverlayClient::with_interceptor(channel, headers)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        NodeConnection { client, key, datasets, members }
    }

    /// For who joins or leaves, over the same connection.
    pub fn members(&self) -> &MemberConnection {
        &self.members
    }

    /// What there is to say of added data sets, over the same connection.
    pub fn datasets(&self) -> &DatasetConnection {
        &self.datasets
    }

    /// Opens a query. `timeout` bounds this call only.
    pub async fn submit(
        &self,
        spec: QuerySpec,
        client_id: &str,
        timeout: Option<Duration>,
    ) -> Result<QueryHandle, Failure> {
        let request = timed(spec_to_wire(spec, client_id), timeout);
        Wire::from_wire(self.client.clone().query(request).await.map_err(failed)?.into_inner())
    }

    /// Opens a query and reads it from its first chunk on, in one round trip.
    pub async fn ask(
        &self,
        spec: QuerySpec,
        client_id: &str,
    ) -> Result<(QueryId, BoxStream<'static, Result<ChunkMessage, Failure>>), Failure> {
        let mut stream = self.client.clone().ask(spec_to_wire(spec, client_id)).await.map_err(failed)?.into_inner();
        let opened = stream.message().await.map_err(failed)?;
        let id = query_id(&opened.ok_or_else(|| malformed("a query without an id"))?.uid)?;
        Ok((id, stream.map(|batch| batch_from_wire(batch.map_err(failed)?)).boxed()))
    }

    /// One chunk.
    pub async fn chunk(
        &self,
        id: QueryId,
        index: u64,
        acknowledged_through: Option<u64>,
        timeout: Option<Duration>,
    ) -> Result<ChunkMessage, Failure> {
        let request =
            wire::ChunkRequest { uid: id.to_string(), chunk_index: index, acknowledged_through, columns_only: false };
        chunk_from_wire(self.client.clone().get_chunk(timed(request, timeout)).await.map_err(failed)?.into_inner())
    }

    /// The columns of an answer, once they are known.
    pub async fn head(&self, id: QueryId) -> Result<AnswerHead, Failure> {
        let request = wire::ChunkRequest { uid: id.to_string(), columns_only: true, ..Default::default() };
        let reply = self.client.clone().get_chunk(request).await.map_err(failed)?.into_inner();
        let schema = decode_schema(&reply.schema);
        Ok(AnswerHead {
            schema: schema.map_err(|error| Failure::new(Reason::Damaged, error.to_string()))?,
            total_chunks: reply.total_chunks,
            total_records: reply.total_chunks.map(|_| reply.rows),
        })
    }

    /// The chunks from an index on.
    pub async fn stream(
        &self,
        id: QueryId,
        from_index: u64,
        acknowledged_through: Option<u64>,
    ) -> Result<BoxStream<'static, Result<ChunkMessage, Failure>>, Failure> {
        self.stream_part(id, from_index, None, acknowledged_through).await
    }

    /// The same up to another index, without that one.
    pub async fn stream_part(
        &self,
        id: QueryId,
        from_index: u64,
        until_index: Option<u64>,
        acknowledged_through: Option<u64>,
    ) -> Result<BoxStream<'static, Result<ChunkMessage, Failure>>, Failure> {
        let request = wire::StreamRequest { uid: id.to_string(), from_index, acknowledged_through, until_index };
        let stream = self.client.clone().stream_chunks(request).await.map_err(failed)?.into_inner();
        Ok(stream.map(|batch| batch_from_wire(batch.map_err(failed)?)).boxed())
    }

    /// Ends the query or frees its result.
    pub async fn cancel(&self, id: QueryId) -> Result<QueryState, Failure> {
        let request = wire::CancelRequest { uid: id.to_string() };
        state(&self.client.clone().cancel(request).await.map_err(failed)?.into_inner().status)
    }

    /// How far a query is.
    pub async fn query_status(&self, id: QueryId) -> Result<QueryStatus, Failure> {
        let request = wire::StatusRequest { uid: id.to_string() };
        let reply = self.client.clone().get_status(request).await.map_err(failed)?.into_inner();
        Wire::from_wire(reply.query.ok_or_else(|| malformed("the status of no query"))?)
    }

    /// The node's view of the overlay.
    pub async fn node_status(&self, timeout: Duration) -> Result<NodeStatus, Failure> {
        let request = timed(wire::StatusRequest { uid: String::new() }, Some(timeout));
        let reply = self.client.clone().get_status(request).await.map_err(failed)?.into_inner();
        Wire::from_wire(reply.node.ok_or_else(|| malformed("the status of no node"))?)
    }

    /// The node's figures.
    pub async fn metrics(&self, timeout: Duration) -> Result<Metrics, Failure> {
        let request = timed(wire::MetricsRequest {}, Some(timeout));
        Wire::from_wire(self.client.clone().get_metrics(request).await.map_err(failed)?.into_inner())
    }

    /// Which data the Leader would answer from now, if that is settled.
    pub async fn data_version(&self) -> Result<Option<u128>, Failure> {
        let reply = self.client.clone().get_data_version(wire::DataVersionRequest {}).await.map_err(failed)?;
        Ok(reply.into_inner().version.try_into().ok().map(u128::from_be_bytes))
    }

    /// The route probe from this node. Each hop keeps 100 ms for itself.
    pub async fn forward(&self, time_left: Duration) -> Result<Trace, Failure> {
        let request = wire::ForwardRequest { time_left_ms: millis(time_left) };
        let request = timed(request, Some(time_left.saturating_add(Duration::from_secs(1))));
        Wire::from_wire(self.client.clone().forward(request).await.map_err(failed)?.into_inner())
    }

    /// Lines of the node's log as they come. `timeout` bounds the wait for the first answer only.
    pub async fn logs(
        &self,
        asked: LogRequest,
        timeout: Duration,
    ) -> Result<BoxStream<'static, Result<Vec<String>, Failure>>, Failure> {
        let wanted = wire::LogsRequest { process_id: asked.node.to_string(), lines: asked.lines, follow: asked.follow };
        let (request, mut client) = (self.keyed(Request::new(wanted)), self.client.clone());
        let opened = tokio::time::timeout(timeout, client.get_logs(request)).await;
        let opened = opened.map_err(|_| {
            let message = format!("no answer within {} ms", millis(timeout));
            Failure::new(Reason::Timeout, message)
        })?;
        let stream = opened.map_err(failed)?.into_inner();
        Ok(stream.map(|reply| reply.map(|reply| reply.lines).map_err(failed)).boxed())
    }

    /// Puts another fairness strategy in force, unless none is named; gives the one in force.
    pub async fn control(&self, fairness_strategy: Option<&str>, timeout: Duration) -> Result<String, Failure> {
        let request = wire::ControlRequest { fairness_strategy: fairness_strategy.unwrap_or_default().to_owned() };
        let reply = self.client.clone().control(self.keyed(timed(request, Some(timeout)))).await.map_err(failed)?;
        Ok(reply.into_inner().fairness_strategy)
    }

    /// The call with the cluster's key.
    fn keyed<T>(&self, mut request: Request<T>) -> Request<T> {
        self.key.attach(request.metadata_mut());
        request
    }

    /// Asks the node to end.
    pub async fn shutdown(&self, graceful: bool, timeout: Duration) -> Result<(), Failure> {
        let request = self.keyed(timed(wire::ShutdownRequest { graceful }, Some(timeout)));
        self.client.clone().shutdown(request).await.map_err(failed)?;
        Ok(())
    }
}

fn failed(status: Status) -> Failure {
    from_status(&status)
}

fn timed<T>(message: T, timeout: Option<Duration>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(timeout) = timeout {
        request.set_timeout(timeout);
    }
    request
}
