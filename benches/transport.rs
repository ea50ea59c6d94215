//! How fast do ready messages cross one connection, by a pipe within this process and by TCP on loopback? 64 messages
//! of 1 MiB, and one of 100 bytes; bytes a second, and the time of one call.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use axum::Router;
use bytes::Bytes;
use criterion::{BenchmarkId, Criterion, Throughput};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use overlay::rpc::peer_service::PeerService;
use overlay::rpc::server::serve;
use overlay_cluster::datasets::{ChangeId, DatasetEntry};
use overlay_cluster::routing::trace::{Trace, TraceHop, TraceRequest};
use overlay_columnar::encoding::checksum;
use overlay_core::api::failure::Failure;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::{AnswerHead, LeftOutDays, QueryHandle, QueryState, QueryStatus};
use overlay_core::api::status::NodeStatus;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::scan_relay::ScanStream;
use overlay_engine::message::ScanRequest;
use overlay_transport::access_control::{AccessControl, CallerTrust};
use overlay_transport::chunk_message::ChunkMessage;
use overlay_transport::cluster_key::{ClusterKey, KeyStep};
use overlay_transport::connection_limiter::ConnectionLimiter;
use overlay_transport::connector::{Caller, Connection, Connector, Incoming, SharedConnector, Tcp};
use overlay_transport::listener::tcp_incoming;
use overlay_transport::node_connection::NodeConnection;
use overlay_transport::services::{
    AddOutcome, ClientService, ClientServices, CopyStream, DatasetAddition, DatasetEdit, DatasetService, FetchRequest,
    Hello, HelloAnswer, JoinOffer, KeyRotation, LeaveOutcome, LogRequest, MemberService, News, NewsAnswer, SharedNews,
    UploadedPiece, Welcome,
};
use tokio::sync::mpsc;

const MESSAGES: usize = 64;
const MESSAGE_BYTES: usize = 1 << 20;

/// Streams the same messages to everybody: index 0 asks for the large ones, any other for the small one.
struct Ready {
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
        total_chunks: None,
        footer: None,
    })
}

fn not_here<T>() -> Result<T, Failure> {
    Err(Failure::new(Reason::Engine, "only streams are answered"))
}

#[async_trait]
impl CallerTrust for Ready {
    async fn check_host(&self, _: IpAddr) -> Result<(), Failure> {
        Ok(())
    }

    async fn is_local_owner(&self, _: &Caller) -> bool {
        false
    }
}

#[async_trait]
impl ClientService for Ready {
    async fn submit(&self, _: QuerySpec, _: &str) -> Result<QueryHandle, Failure> {
        not_here()
    }

    async fn chunk(&self, _: QueryId, _: u64, _: Option<u64>) -> Result<ChunkMessage, Failure> {
        message(&self.small)
    }

    async fn head(&self, _: QueryId) -> Result<AnswerHead, Failure> {
        not_here()
    }

    fn stream(
        &self,
        _: QueryId,
        from: u64,
        _: Option<u64>,
        _: Option<u64>,
    ) -> BoxStream<'static, Result<ChunkMessage, Failure>> {
        let (data, count) = if from == 0 { (&self.large, MESSAGES) } else { (&self.small, 1) };
        stream::iter((0..count).map(|_| message(data)).collect::<Vec<_>>()).boxed()
    }

    fn abandon(&self, _: QueryId) {}

    async fn cancel(&self, _: QueryId) -> Result<QueryState, Failure> {
        not_here()
    }

    fn bill_sent(&self, _: QueryId, _: u64) {}

    async fn compute(&self, _: QueryId, _: Box<dyn FnOnce() + Send>) -> Result<(), Failure> {
        not_here()
    }

    async fn query_status(&self, _: QueryId) -> Result<QueryStatus, Failure> {
        not_here()
    }

    fn tables(&self) -> Vec<(String, SchemaRef)> {
        unreachable!("the bench asks for no tables")
    }

    fn number_parameters(&self, _: &str) -> Result<(String, usize), Failure> {
        not_here()
    }

    fn bind_parameters(&self, _: &str, _: &RecordBatch) -> Result<String, Failure> {
        not_here()
    }

    fn node_status(&self) -> NodeStatus {
        unreachable!("the bench asks for no status")
    }

    fn left_out(&self) -> Vec<LeftOutDays> {
        unreachable!("the bench asks for no days")
    }

    fn data_version(&self) -> Result<Option<u128>, Failure> {
        not_here()
    }

    fn metrics(&self) -> Metrics {
        unreachable!("the bench asks for no metrics")
    }

    async fn forward(&self, _: Duration) -> Trace {
        unreachable!("the bench asks for no trace")
    }

    fn logs(&self, _: LogRequest) -> Result<BoxStream<'static, Result<Vec<String>, Failure>>, Failure> {
        not_here()
    }

    fn control(&self, _: Option<&str>) -> Result<String, Failure> {
        not_here()
    }

    fn shutdown(&self, _: bool) {}
}

struct NoPeers;

#[async_trait]
impl PeerService for NoPeers {
    async fn hello(&self, _: Hello) -> Result<HelloAnswer, Failure> {
        not_here()
    }

    fn announce(&self, _: News) -> Result<NewsAnswer, Failure> {
        not_here()
    }

    fn scan(&self, _: ScanRequest) -> Result<ScanStream, Failure> {
        not_here()
    }

    async fn trace(&self, _: TraceRequest) -> Result<TraceHop, Failure> {
        not_here()
    }

    async fn fetch(&self, _: FetchRequest) -> Result<CopyStream, Failure> {
        not_here()
    }

    fn list_copies(&self) -> Vec<PartitionId> {
        Vec::new()
    }

    async fn replicate(&self, _: PartitionId) -> Result<bool, Failure> {
        not_here()
    }

    async fn delete_copy(&self, _: PartitionId) -> Result<bool, Failure> {
        not_here()
    }

    fn exchange_shared(&self, _: SharedNews) -> SharedNews {
        SharedNews::default()
    }
}

#[async_trait]
impl DatasetService for NoPeers {
    async fn list(&self) -> Result<Vec<(String, DatasetEntry)>, Failure> {
        not_here()
    }

    async fn offer(&self, _: Vec<PartitionId>) -> Result<BTreeMap<PartitionId, u64>, Failure> {
        not_here()
    }

    async fn upload(&self, _: UploadedPiece) -> Result<u64, Failure> {
        not_here()
    }

    async fn add(&self, _: DatasetAddition) -> Result<AddOutcome, Failure> {
        not_here()
    }

    async fn edit(&self, _: &str, _: DatasetEdit, _: ChangeId) -> Result<u32, Failure> {
        not_here()
    }

    async fn download(&self, _: PartitionId) -> Result<CopyStream, Failure> {
        not_here()
    }
}

#[async_trait]
impl MemberService for NoPeers {
    fn create_token(&self) -> Result<String, Failure> {
        not_here()
    }

    async fn join(&self, _: JoinOffer) -> Result<Welcome, Failure> {
        not_here()
    }

    async fn leave(&self, _: &NodeId, _: bool) -> Result<LeaveOutcome, Failure> {
        not_here()
    }

    fn revoke_tokens(&self) -> Result<u32, Failure> {
        not_here()
    }

    async fn rotate_key(&self) -> Result<KeyRotation, Failure> {
        not_here()
    }

    fn change_key(&self, _: KeyStep, _: &str) -> Result<(), Failure> {
        not_here()
    }
}

/// Dials by handing the other end to the listener.
struct Pipe(mpsc::UnboundedSender<io::Result<Connection>>);

impl Connector for Pipe {
    fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Connection>> {
        let (near, far) = tokio::io::duplex(1 << 20);
        let connected = match self.0.send(Ok(Connection::new(far))) {
            Ok(()) => Ok(Connection::new(near)),
            Err(_) => Err(io::ErrorKind::ConnectionRefused.into()),
        };
        Box::pin(std::future::ready(connected))
    }
}

pub fn bench(criterion: &mut Criterion) {
    let runtime = tokio::runtime::Runtime::new().expect("threads can be started");
    let _within = runtime.enter();
    let mut group = criterion.benchmark_group("transport");
    for name in ["pipe", "loopback"] {
        let (incoming, connector, address): (Incoming, SharedConnector, String) = if name == "pipe" {
            let (sender, mut receiver) = mpsc::unbounded_channel();
            let incoming = stream::poll_fn(move |context| receiver.poll_recv(context)).boxed();
            (incoming, Arc::new(Pipe(sender)), "pipe".to_owned())
        } else {
            let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port");
            let address = listener.local_addr().expect("it is bound").to_string();
            (tcp_incoming(listener, ConnectionLimiter::new(10)), Arc::new(Tcp), address)
        };
        let ready = Arc::new(Ready { large: vec![7; MESSAGE_BYTES].into(), small: vec![7; 100].into() });
        let access = AccessControl {
            key: ClusterKey::default(),
            trust: Arc::clone(&ready) as _,
            host_name: String::new(),
            front_rejection: |_, _| None,
        };
        let (_health, serving) = serve(
            incoming,
            Arc::new(NoPeers),
            ClientServices {
                direct: Arc::clone(&ready) as _,
                any_node: ready,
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
            let node = node.lock().expect("nobody panics here").clone();
            runtime.block_on(async move {
                let mut stream = node.stream(QueryId(1), from, None).await.expect("it answers");
                let mut bytes = 0;
                while let Some(message) = stream.next().await {
                    bytes += message.expect("it arrives whole").data.len();
                }
                bytes
            })
        };
        assert_eq!(read(0), MESSAGES * MESSAGE_BYTES);
        group.throughput(Throughput::Bytes((MESSAGES * MESSAGE_BYTES) as u64));
        group.bench_function(BenchmarkId::new("stream", name), |bencher| bencher.iter(|| read(0)));
        group.throughput(Throughput::Elements(1));
        group.bench_function(BenchmarkId::new("one small call", name), |bencher| bencher.iter(|| read(1)));
        server.abort();
    }
    group.finish();
}
