//! The client side of calls to neighbours. Each link has one outgoing connection, which reconnects automatically.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use overlay_cluster::routing::trace::{TraceHop, TraceRequest};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::FailureKind;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::scan_relay::{RemoteError, RemoteScan};
use overlay_engine::message::{ScanMessage, ScanRequest};
use overlay_scheduler::cancellation::{CancelReason, CancelToken};
use overlay_scheduler::meter::Usage;
use overlay_scheduler::share::Share;
use overlay_transport::channel::{AddressResolver, channel};
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::compression::DecompressingChannel;
use overlay_transport::connector::SharedConnector;
use overlay_transport::convert::Wire;
use overlay_transport::convert::replica::replica_fragment_from_wire;
use overlay_transport::fault_injection::Throttle;
use overlay_transport::grpc_status::{call_with_timeout, from_status, timeout_failure};
use overlay_transport::services::{
    AnnounceResponse, AnnouncementBatch, FetchRequest, ForwardedRows, Hello, HelloResponse, Identity, LogCall,
    LogReply, ReplicaStream, RowOutcome, SharedStateUpdate,
};
use overlay_transport::wire::peer_client::PeerClient;
use overlay_transport::{MESSAGE_BYTES_MAX, wire};
use parking_lot::RwLock;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status, Streaming};

use crate::convert_scan::{scan_message_from_wire, scan_request_to_wire, share_to_wire, usage_to_wire};

/// The messages of a scan that runs on a neighbour.
type RemoteMessages = BoxStream<'static, Result<ScanMessage, RemoteError>>;

/// A connection to one neighbour.
#[derive(Clone)]
pub struct PeerLink {
    client: PeerClient<InterceptedService<DecompressingChannel, ClusterKey>>,
    connector: SharedConnector,
    address: AddressResolver,
    key: ClusterKey,
    /// Set when the connection is considered dead.
    abandoned: CancelToken,
    throttle: Option<Arc<Throttle>>,
}

impl PeerLink {
    /// Creates a link that connects on first use. Must be called within the runtime that drives the connection.
    pub fn new(connector: SharedConnector, address: AddressResolver, key: ClusterKey) -> PeerLink {
        let channel = channel(Arc::clone(&connector), Arc::clone(&address));
        let client = PeerClient::with_interceptor(DecompressingChannel(channel), key.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        PeerLink { client, connector, address, key, abandoned: CancelToken::default(), throttle: None }
    }

    /// Applies an injected rate to the scans and replicas that arrive.
    pub(crate) fn with_throttle(self, throttle: Option<Arc<Throttle>>) -> PeerLink {
        PeerLink { throttle, ..self }
    }

    fn throttled<T: prost::Message + 'static>(&self, replies: Streaming<T>) -> BoxStream<'static, Result<T, Status>> {
        let Some(throttle) = self.throttle.clone() else { return replies.boxed() };
        let delayed = replies.then(move |reply| {
            let throttle = Arc::clone(&throttle);
            async move {
                throttle.pass(reply.as_ref().map_or(0, T::encoded_len)).await;
                reply
            }
        });
        delayed.boxed()
    }

    /// Returns a link to the same neighbour over a new connection, unaffected by calls stalled on the old one.
    pub fn with_new_connection(&self) -> PeerLink {
        PeerLink::new(Arc::clone(&self.connector), Arc::clone(&self.address), self.key.clone())
            .with_throttle(self.throttle.clone())
    }

    /// Fails the scans in progress on this connection without waiting for its keepalive timeout. Use
    /// [`PeerLink::with_new_connection`] for further calls.
    pub fn abandon(&self) {
        self.abandoned.cancel(CancelReason::Cancelled);
    }

    /// Performs the link handshake.
    pub async fn hello(&self, hello: Hello, timeout: Duration) -> Result<HelloResponse, Failure> {
        Wire::from_wire(call_with_timeout(timeout, self.client.clone().hello(hello.into_wire())).await?)
    }

    /// Returns the node that answers on this connection.
    pub async fn identify(&self, timeout: Duration) -> Result<Identity, Failure> {
        Wire::from_wire(call_with_timeout(timeout, self.client.clone().identify(wire::IdentifyRequest {})).await?)
    }

    /// Sends announcements to the neighbour.
    pub async fn announce(&self, batch: AnnouncementBatch, timeout: Duration) -> Result<AnnounceResponse, Failure> {
        Wire::from_wire(call_with_timeout(timeout, self.client.clone().announce(batch.into_wire())).await?)
    }

    /// Traces the routes through the neighbour.
    pub async fn trace(&self, request: TraceRequest, timeout: Duration) -> Result<TraceHop, Failure> {
        Wire::from_wire(call_with_timeout(timeout, self.client.clone().trace(request.into_wire())).await?)
    }

    /// Fetches a replica from the neighbour or a node behind it. `fragment_timeout` applies to the call and then to
    /// each fragment.
    pub async fn fetch(&self, request: FetchRequest, fragment_timeout: Duration) -> Result<ReplicaStream, Failure> {
        let mut client = self.client.clone();
        let fragments = call_with_timeout(fragment_timeout, client.fetch_partition(request.into_wire())).await?;
        let next_fragment = move |mut fragments: BoxStream<'static, Result<wire::ReplicaFragment, Status>>| async move {
            let fragment = match tokio::time::timeout(fragment_timeout, fragments.next()).await {
                Ok(Some(Ok(fragment))) => replica_fragment_from_wire(fragment),
                Ok(Some(Err(status))) => Err(from_status(&status)),
                Ok(None) => return None,
                Err(_) => Err(timeout_failure(fragment_timeout)),
            };
            Some((fragment, fragments))
        };
        // The stream does not end after an error; consumers stop at the first one.
        Ok(stream::unfold(self.throttled(fragments), next_fragment).boxed())
    }

    /// Lists the replicas in the neighbour's directory.
    pub async fn list_replicas(&self, timeout: Duration) -> Result<Vec<PartitionId>, Failure> {
        let list =
            call_with_timeout(timeout, self.client.clone().list_partitions(wire::ListPartitionsRequest {})).await?;
        Wire::from_wire(list.partitions)
    }

    /// Requests that the neighbour verify its replica or create one. Returns whether it created one.
    pub async fn replicate(&self, partition: &PartitionId, timeout: Duration) -> Result<bool, Failure> {
        let request: wire::PartitionRef = partition.into_wire();
        Ok(call_with_timeout(timeout, self.client.clone().replicate_partition(request)).await?.changed)
    }

    /// Requests that the neighbour delete its replica. Returns whether one existed.
    pub async fn delete_replica(&self, partition: &PartitionId, timeout: Duration) -> Result<bool, Failure> {
        let request: wire::PartitionRef = partition.into_wire();
        Ok(call_with_timeout(timeout, self.client.clone().delete_partition(request)).await?.changed)
    }

    /// Requests that the neighbour `id` record its own removal, if it is leaving under this `version` of its entry.
    pub async fn confirm_removal(&self, id: &NodeId, version: u64, timeout: Duration) -> Result<(), Failure> {
        let request = wire::ConfirmRemovalRequest { id: id.to_string(), number: version };
        call_with_timeout(timeout, self.client.clone().confirm_removal(request)).await.map(drop)
    }

    /// Reconciles replicated state, such as the table catalog: sends one update and returns the neighbour's response.
    pub async fn reconcile(&self, update: SharedStateUpdate, timeout: Duration) -> Result<SharedStateUpdate, Failure> {
        Wire::from_wire(call_with_timeout(timeout, self.client.clone().reconcile(update.into_wire())).await?)
    }

    /// Reports the cost of a direct read to the Leader.
    pub async fn charge(&self, share: &Share, usage: Usage, timeout: Duration) -> Result<(), Failure> {
        let request = wire::ChargeRequest { share: Some(share_to_wire(share)), usage: Some(usage_to_wire(usage)) };
        call_with_timeout(timeout, self.client.clone().charge(request)).await.map(drop)
    }

    /// Calls the copy of a log on the neighbour or a node behind it.
    pub async fn call_log(&self, call: LogCall, timeout: Duration) -> Result<LogReply, Failure> {
        Wire::from_wire(call_with_timeout(timeout, self.client.clone().call_log(call.into_wire())).await?)
    }

    /// Passes a small write to the Leader, which is the neighbour or a node behind it.
    pub async fn write_rows(&self, request: ForwardedRows, timeout: Duration) -> Result<RowOutcome, Failure> {
        Wire::from_wire(call_with_timeout(timeout, self.client.clone().write_rows(request.into_wire())).await?)
    }

    async fn scan(&self, request: ScanRequest) -> Result<RemoteMessages, RemoteError> {
        let time_left = request.time_left;
        let request = scan_request_to_wire(request)
            .map_err(|error| RemoteError::new(FailureKind::Internal, error.to_string()))?;
        let mut message = Request::new(request);
        message.set_timeout(time_left);
        let mut client = self.client.clone();
        let abandoned = self.abandoned.clone();
        let mut silent = async move {
            abandoned.cancelled().await;
            RemoteError {
                code: FailureKind::Unavailable,
                message: "the neighbour stopped responding".into(),
                is_timeout: true,
            }
        }
        .boxed();
        let opened = tokio::select! {
            biased;
            opened = tokio::time::timeout(time_left, client.scan(message)) => opened,
            error = &mut silent => return Err(error),
        };
        let opened = opened.map_err(|_| {
            RemoteError::new(FailureKind::DeadlineExceeded, "no response to the scan request before the deadline")
        })?;
        let replies = self.throttled(opened.map_err(remote_error)?.into_inner());
        let messages = replies.map(|reply| {
            scan_message_from_wire(reply.map_err(remote_error)?)
                .map_err(|failure| RemoteError::new(FailureKind::DataLoss, failure.message))
        });
        let until_abandoned = stream::unfold(Some((messages, silent)), |state| async {
            let (mut messages, mut silent) = state?;
            tokio::select! {
                biased;
                message = messages.next() => message.map(|message| (message, Some((messages, silent)))),
                error = &mut silent => Some((Err(error), None)),
            }
        });
        Ok(until_abandoned.boxed())
    }
}

fn remote_error(status: tonic::Status) -> RemoteError {
    let failure = from_status(&status);
    let code = match failure.kind {
        FailureKind::FailedPrecondition
        | FailureKind::DeadlineExceeded
        | FailureKind::ResourceExhausted
        | FailureKind::DataLoss => failure.kind,
        FailureKind::Unavailable | FailureKind::Cancelled => FailureKind::Unavailable,
        _ => FailureKind::Internal,
    };
    RemoteError::new(code, failure.message)
}

/// This node's links, by neighbour. Outgoing scans are sent through them.
#[derive(Default)]
pub struct PeerLinks {
    links: RwLock<BTreeMap<NodeId, PeerLink>>,
}

impl PeerLinks {
    /// Adds or replaces a link.
    pub fn insert(&self, node: NodeId, link: PeerLink) {
        self.links.write().insert(node, link);
    }

    /// Removes a link. Scans in progress continue, but new scans do not use it.
    pub fn remove(&self, node: &NodeId) {
        self.links.write().remove(node);
    }

    /// Returns the link to a neighbour.
    pub fn get(&self, node: &NodeId) -> Option<PeerLink> {
        self.links.read().get(node).cloned()
    }
}

impl RemoteScan for PeerLinks {
    fn scan(&self, next: &NodeId, request: ScanRequest) -> BoxFuture<'static, Result<RemoteMessages, RemoteError>> {
        let link = self.get(next);
        let message = format!("no link to {next}");
        async move {
            match link {
                Some(link) => link.scan(request).await,
                None => Err(RemoteError::new(FailureKind::Unavailable, message)),
            }
        }
        .boxed()
    }
}
