//! Measures sending prepared messages over one connection, through an in-process pipe and over loopback TCP. Reports
//! the throughput of 64 messages of 1 MiB, and the latency of one message of 100 bytes.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arrow::array::RecordBatch;
use async_trait::async_trait;
use axum::Router;
use bytes::Bytes;
use criterion::{BenchmarkId, Criterion, Throughput};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use overlay_cluster::datasets::{ChangeId, DatasetEntry};
use overlay_cluster::routing::trace::{Trace, TraceHop, TraceRequest};
use overlay_cluster::tokens::AccessToken;
use overlay_columnar::encoding::checksum;
use overlay_core::api::failure::Failure;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::{QueryHandle, QueryState, QueryStatus, ResultHeader, UnassignedDays};
use overlay_core::api::snapshot::{ClusterSnapshot, QueryDetail, Strategies, StrategyChange};
use overlay_core::api::status::NodeStatus;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::scan_relay::ScanStream;
use overlay_engine::message::ScanRequest;
use overlay_node::rpc::peer_service::PeerService;
use overlay_node::rpc::server::serve;
use overlay_scheduler::meter::Usage;
use overlay_scheduler::share::Share;
use overlay_transport::access_control::{AccessControl, CallerTrust};
use overlay_transport::chunk_message::ChunkMessage;
use overlay_transport::cluster_key::{ClusterKey, KeyStep};
use overlay_transport::connection_limiter::ConnectionLimiter;
use overlay_transport::connector::{Caller, Connection, Connector, Incoming, SharedConnector, Tcp};
use overlay_transport::listener::tcp_incoming;
use overlay_transport::node_connection::NodeConnection;
use overlay_transport::principal::Principal;
use overlay_transport::services::{
    AddOutcome, AnnounceResponse, AnnouncementBatch, ClientService, ClientServices, DatasetAddition, DatasetEdit,
    DatasetService, FetchRequest, ForceOutcome, Hello, HelloResponse, JoinAcceptance, JoinApplication, KeyRotation,
    LeaveOutcome, LogRequest, MemberService, ReplicaStream, SharedStateUpdate, UploadFragment,
};
use tokio::sync::mpsc;

const MESSAGE_COUNT: usize = 64;
const MESSAGE_BYTES: usize = 1 << 20;

/// A stub service that streams fixed messages: the large ones from index 0, and the small one from any other index.
struct FixedMessages {
    large: Bytes,
    small: Bytes,
}

fn message(data: &Bytes) -> Result<ChunkMessage, Failure> {
    Ok(ChunkMessage {
        chunks: Vec::new(),
        checksum: checksum(data),
        data: data.clone().into(),
        partial: false,
        schema: Vec::new(),
        tables_version: None,
        stale: None,
        total_chunks: None,
        footer: None,
    })
}

fn unsupported<T>() -> Result<T, Failure> {
    Err(Failure::new(Reason::Engine, "this stub only serves chunks and streams"))
}

#[async_trait]
impl CallerTrust for FixedMessages {
    async fn check_host(&self, _: IpAddr) -> Result<(), Failure> {
        Ok(())
    }

    async fn is_local_owner(&self, _: &Caller) -> bool {
        false
    }
}

#[async_trait]
impl ClientService for FixedMessages {
    async fn submit(&self, _: QuerySpec, _: &str) -> Result<QueryHandle, Failure> {
        unsupported()
    }

    async fn chunk(&self, _: QueryId, _: u64, _: Option<u64>) -> Result<ChunkMessage, Failure> {
        message(&self.small)
    }

    async fn result_header(&self, _: QueryId) -> Result<ResultHeader, Failure> {
        unsupported()
    }

    fn stream(
        &self,
        _: QueryId,
        from: u64,
        _: Option<u64>,
        _: Option<u64>,
    ) -> BoxStream<'static, Result<ChunkMessage, Failure>> {
        let (data, count) = if from == 0 { (&self.large, MESSAGE_COUNT) } else { (&self.small, 1) };
        stream::iter((0..count).map(|_| message(data)).collect::<Vec<_>>()).boxed()
    }

    fn abandon(&self, _: QueryId) {}

    async fn cancel(&self, _: QueryId) -> Result<QueryState, Failure> {
        unsupported()
    }

    fn bill_bytes_sent(&self, _: QueryId, _: u64) {}

    async fn compute(&self, _: QueryId, _: Box<dyn FnOnce() + Send>) -> Result<(), Failure> {
        unsupported()
    }

    async fn query_status(&self, _: QueryId) -> Result<QueryStatus, Failure> {
        unsupported()
    }

    fn tables(&self) -> Vec<(String, overlay_core::TableSchema)> {
        unreachable!("the benchmark does not request tables")
    }

    fn number_parameters(&self, _: &str) -> Result<(String, usize), Failure> {
        unsupported()
    }

    fn bind_parameters(&self, _: &str, _: &RecordBatch) -> Result<String, Failure> {
        unsupported()
    }

    fn node_status(&self) -> NodeStatus {
        unreachable!("the benchmark does not request the status")
    }

    fn unassigned_days(&self) -> Vec<UnassignedDays> {
        unreachable!("the benchmark does not request unassigned days")
    }

    async fn data_version(&self) -> Result<Option<u128>, Failure> {
        unsupported()
    }

    fn metrics(&self) -> Metrics {
        unreachable!("the benchmark does not request metrics")
    }

    async fn trace_routes(&self, _: Duration) -> Trace {
        unreachable!("the benchmark does not request a trace")
    }

    fn logs(&self, _: LogRequest) -> Result<BoxStream<'static, Result<Vec<String>, Failure>>, Failure> {
        unsupported()
    }

    async fn snapshot(&self) -> Result<Arc<ClusterSnapshot>, Failure> {
        unsupported()
    }

    async fn describe_query(&self, _: &str) -> Result<QueryDetail, Failure> {
        unsupported()
    }

    async fn kill_query(&self, _: &str) -> Result<QueryState, Failure> {
        unsupported()
    }

    async fn control(&self, _: StrategyChange) -> Result<Strategies, Failure> {
        unsupported()
    }

    fn shutdown(&self, _: bool) {}
}

/// A stub for the peer, dataset and membership services, which the benchmark does not call.
struct NoPeers;

#[async_trait]
impl PeerService for NoPeers {
    async fn hello(&self, _: Hello) -> Result<HelloResponse, Failure> {
        unsupported()
    }

    fn announce(&self, _: AnnouncementBatch) -> Result<AnnounceResponse, Failure> {
        unsupported()
    }

    fn scan(&self, _: ScanRequest) -> Result<ScanStream, Failure> {
        unsupported()
    }

    async fn trace(&self, _: TraceRequest) -> Result<TraceHop, Failure> {
        unsupported()
    }

    async fn fetch(&self, _: FetchRequest) -> Result<ReplicaStream, Failure> {
        unsupported()
    }

    fn list_replicas(&self) -> Vec<PartitionId> {
        Vec::new()
    }

    async fn replicate(&self, _: PartitionId) -> Result<bool, Failure> {
        unsupported()
    }

    async fn delete_replica(&self, _: PartitionId) -> Result<bool, Failure> {
        unsupported()
    }

    fn exchange_shared(&self, _: SharedStateUpdate) -> SharedStateUpdate {
        SharedStateUpdate::default()
    }

    fn charge(&self, _: &Share, _: Usage) {}
}

#[async_trait]
impl DatasetService for NoPeers {
    async fn confirm_current(&self) -> Result<(), Failure> {
        unsupported()
    }

    async fn list(&self) -> Result<Vec<(String, DatasetEntry)>, Failure> {
        unsupported()
    }

    async fn offer(&self, _: Vec<PartitionId>, _: &Principal) -> Result<BTreeMap<PartitionId, u64>, Failure> {
        unsupported()
    }

    async fn upload(&self, _: UploadFragment, _: &Principal) -> Result<u64, Failure> {
        unsupported()
    }

    async fn add(&self, _: DatasetAddition, _: &Principal) -> Result<AddOutcome, Failure> {
        unsupported()
    }

    async fn edit(&self, _: &str, _: DatasetEdit, _: ChangeId, _: &Principal) -> Result<u32, Failure> {
        unsupported()
    }

    async fn download(&self, _: PartitionId, _: &Principal) -> Result<ReplicaStream, Failure> {
        unsupported()
    }
}

#[async_trait]
impl MemberService for NoPeers {
    fn create_token(&self) -> Result<String, Failure> {
        unsupported()
    }

    async fn create_access_token(&self, _: AccessToken) -> Result<(), Failure> {
        unsupported()
    }

    async fn list_access_tokens(&self) -> Result<Vec<AccessToken>, Failure> {
        unsupported()
    }

    async fn revoke_access_token(&self, _: &str) -> Result<(), Failure> {
        unsupported()
    }

    async fn confirm_access_token(&self, _: &AccessToken) -> Result<(), Failure> {
        unsupported()
    }

    async fn join(&self, _: JoinApplication) -> Result<JoinAcceptance, Failure> {
        unsupported()
    }

    async fn leave(&self, _: &NodeId, _: bool) -> Result<LeaveOutcome, Failure> {
        unsupported()
    }

    fn revoke_tokens(&self) -> Result<u32, Failure> {
        unsupported()
    }

    async fn force_majority(&self, _: bool) -> Result<ForceOutcome, Failure> {
        unsupported()
    }

    async fn rotate_key(&self) -> Result<KeyRotation, Failure> {
        unsupported()
    }

    fn change_key(&self, _: KeyStep, _: &str) -> Result<(), Failure> {
        unsupported()
    }
}

/// A connector that creates an in-memory pipe and passes its other end to the listener.
struct Pipe(mpsc::UnboundedSender<io::Result<Connection>>);

impl Connector for Pipe {
    fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Connection>> {
        let (client_end, server_end) = tokio::io::duplex(1 << 20);
        let connected = match self.0.send(Ok(Connection::new(server_end))) {
            Ok(()) => Ok(Connection::new(client_end)),
            Err(_) => Err(io::ErrorKind::ConnectionRefused.into()),
        };
        Box::pin(std::future::ready(connected))
    }
}

pub fn bench(criterion: &mut Criterion) {
    let runtime = tokio::runtime::Runtime::new().expect("the runtime can be started");
    let _runtime_guard = runtime.enter();
    let mut group = criterion.benchmark_group("transport");
    for name in ["pipe", "loopback"] {
        let (incoming, connector, address): (Incoming, SharedConnector, String) = if name == "pipe" {
            let (sender, mut receiver) = mpsc::unbounded_channel();
            let incoming = stream::poll_fn(move |context| receiver.poll_recv(context)).boxed();
            (incoming, Arc::new(Pipe(sender)), "pipe".to_owned())
        } else {
            let listener =
                runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a loopback port is free");
            let address = listener.local_addr().expect("the listener is bound").to_string();
            (tcp_incoming(listener, ConnectionLimiter::new(10)), Arc::new(Tcp), address)
        };
        let service = Arc::new(FixedMessages { large: vec![7; MESSAGE_BYTES].into(), small: vec![7; 100].into() });
        let access = AccessControl {
            key: ClusterKey::default(),
            authenticator: None,
            trust: Arc::clone(&service) as _,
            sites: Default::default(),
            unix_time: Arc::new(Duration::default),
            frontend_rejection: |_, _| None,
        };
        let (_health, serving) = serve(
            incoming,
            Arc::new(NoPeers),
            ClientServices {
                leader_only: Arc::clone(&service) as _,
                any_node: service,
                datasets: Arc::new(NoPeers),
                members: Arc::new(NoPeers),
            },
            Router::new(),
            Arc::new(access),
            std::future::pending(),
        );
        let server = runtime.spawn(serving);
        let node = Mutex::new(NodeConnection::new(connector, address, ClusterKey::default()));
        let read = |from: u64| {
            let node = node.lock().expect("the mutex is not poisoned").clone();
            runtime.block_on(async move {
                let mut stream = node.stream(QueryId(1), from, None).await.expect("the stream opens");
                let mut bytes = 0;
                while let Some(message) = stream.next().await {
                    bytes += message.expect("the message arrives intact").data.len();
                }
                bytes
            })
        };
        assert_eq!(read(0), MESSAGE_COUNT * MESSAGE_BYTES);
        group.throughput(Throughput::Bytes((MESSAGE_COUNT * MESSAGE_BYTES) as u64));
        group.bench_function(BenchmarkId::new("stream", name), |bencher| bencher.iter(|| read(0)));
        group.throughput(Throughput::Elements(1));
        group.bench_function(BenchmarkId::new("one small call", name), |bencher| bencher.iter(|| read(1)));
        server.abort();
    }
    group.finish();
}
