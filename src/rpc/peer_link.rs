//! The client side of calls to neighbours. Each link has one outgoing connection, which reconnects automatically.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use overlay_cluster::routing::trace::{TraceHop, TraceRequest};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::scan_relay::{RemoteError, RemoteScan};
use overlay_engine::message::{ScanMessage, ScanRequest};
use overlay_scheduler::cancellation::{CancelReason, CancelToken};
use overlay_transport::channel::{AddressResolver, channel};
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::convert::membership::{
    announcement_from_wire, announcement_to_wire, incarnation, load_from_wire, load_to_wire, names, nodes,
    partition_ids, partition_ref,
};
use overlay_transport::convert::replica::{fetch_request_to_wire, replica_fragment_from_wire};
use overlay_transport::convert::trace::trace_request_to_wire;
use overlay_transport::convert::{Wire, dataset};
use overlay_transport::grpc_status::{from_status, millis};
use overlay_transport::services::{
    AnnounceResponse, AnnouncementBatch, FetchRequest, Hello, HelloResponse, LinkKind, ReplicaStream, SharedStateUpdate,
};
use overlay_transport::wire::peer_client::PeerClient;
use overlay_transport::{MESSAGE_BYTES_MAX, wire};
use parking_lot::RwLock;
use tonic::Request;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

use super::convert_scan::{scan_message_from_wire, scan_request_to_wire};

/// A connection to one neighbour.
#[derive(Clone)]
pub struct PeerLink {
    client: PeerClient<InterceptedService<Channel, ClusterKey>>,
    connector: SharedConnector,
    address: AddressResolver,
    key: ClusterKey,
    /// Set when the connection is considered dead.
    abandoned: CancelToken,
}

impl PeerLink {
    /// Creates a link that connects on first use. Must be called within the runtime that drives the connection.
    pub fn new(connector: SharedConnector, address: AddressResolver, key: ClusterKey) -> PeerLink {
        let channel = channel(Arc::clone(&connector), Arc::clone(&address));
        let client = PeerClient::with_interceptor(channel, key.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        PeerLink { client, connector, address, key, abandoned: CancelToken::default() }
    }

    /// Returns a link to the same neighbour over a new connection, unaffected by calls stalled on the old one.
    pub fn reconnected(&self) -> PeerLink {
        PeerLink::new(Arc::clone(&self.connector), Arc::clone(&self.address), self.key.clone())
    }

    /// Fails the scans in progress on this connection without waiting for its keepalive timeout. Use
    /// [`PeerLink::reconnected`] for further calls.
    pub fn abandon(&self) {
        self.abandoned.cancel(CancelReason::Cancelled);
    }

    /// Performs the link handshake.
    pub async fn hello(&self, hello: Hello, timeout: Duration) -> Result<HelloResponse, Failure> {
        let kind = match hello.kind {
            LinkKind::Configured => wire::LinkKind::Configured,
            LinkKind::Adopted => wire::LinkKind::Adopted,
            LinkKind::AdoptedBack => wire::LinkKind::AdoptedBack,
        };
        let message = wire::HelloRequest {
            process_id: hello.process_id.to_string(),
            incarnation: hello.incarnation,
            fingerprint: hello.fingerprint.into_iter().collect(),
            kind: kind.into(),
            nonce: hello.nonce,
        };
        let mut client = self.client.clone();
        let reply = call_with_timeout(timeout, client.hello(message)).await?;
        Ok(HelloResponse {
            process_id: NodeId::from(reply.process_id.as_str()),
            incarnation: reply.incarnation,
            newest_incarnation: incarnation(reply.newest_incarnation, "this node")?,
            nonce: reply.nonce,
            is_over_unix_socket: reply.over_unix_socket,
        })
    }

    /// Sends announcements to the neighbour.
    pub async fn announce(&self, batch: AnnouncementBatch, timeout: Duration) -> Result<AnnounceResponse, Failure> {
        let message = wire::AnnounceRequest {
            from: batch.from.to_string(),
            incarnation: batch.incarnation,
            announcements: batch.announcements.iter().map(announcement_to_wire).collect(),
            bases: batch.bases.iter().map(|(origin, sequence)| (origin.to_string(), *sequence)).collect(),
        };
        let mut client = self.client.clone();
        let reply = call_with_timeout(timeout, client.announce(message)).await?;
        let load = reply.load.map(load_from_wire).transpose()?;
        Ok(AnnounceResponse { resend: nodes(reply.wanted), nonce: reply.nonce, load, digest: reply.digest })
    }

    /// Traces the routes through the neighbour.
    pub async fn trace(&self, request: TraceRequest, timeout: Duration) -> Result<TraceHop, Failure> {
        let mut client = self.client.clone();
        Wire::from_wire(call_with_timeout(timeout, client.trace(trace_request_to_wire(request))).await?)
    }

    /// Fetches a replica from the neighbour or a node behind it. `fragment_timeout` applies to the call and then to
    /// each fragment.
    pub async fn fetch(&self, request: FetchRequest, fragment_timeout: Duration) -> Result<ReplicaStream, Failure> {
        let mut client = self.client.clone();
        let fragments =
            call_with_timeout(fragment_timeout, client.fetch_partition(fetch_request_to_wire(&request))).await?;
        let next = move |mut fragments: tonic::Streaming<wire::CopyPiece>| async move {
            let fragment = match tokio::time::timeout(fragment_timeout, fragments.message()).await {
                Ok(Ok(fragment)) => replica_fragment_from_wire(fragment?),
                Ok(Err(status)) => Err(from_status(&status)),
                Err(_) => Err(timed_out(fragment_timeout)),
            };
            Some((fragment, fragments))
        };
        // The stream does not end after an error; consumers stop at the first one.
        Ok(stream::unfold(fragments, next).boxed())
    }

    /// Lists the replicas in the neighbour's directory.
    pub async fn list_replicas(&self, timeout: Duration) -> Result<Vec<PartitionId>, Failure> {
        let mut client = self.client.clone();
        partition_ids(
            call_with_timeout(timeout, client.list_partitions(wire::ListPartitionsRequest {})).await?.partitions,
        )
    }

    /// Requests that the neighbour verify its replica or create one. Returns whether it created one.
    pub async fn replicate(&self, partition: &PartitionId, timeout: Duration) -> Result<bool, Failure> {
        Ok(call_with_timeout(timeout, self.client.clone().replicate_partition(partition_ref(partition))).await?.changed)
    }

    /// Requests that the neighbour delete its replica. Returns whether one existed.
    pub async fn delete_replica(&self, partition: &PartitionId, timeout: Duration) -> Result<bool, Failure> {
        Ok(call_with_timeout(timeout, self.client.clone().delete_partition(partition_ref(partition))).await?.changed)
    }

    /// Sends one message of a catalog exchange and returns the neighbour's response.
    pub async fn exchange_shared(
        &self,
        update: SharedStateUpdate,
        timeout: Duration,
    ) -> Result<SharedStateUpdate, Failure> {
        let mut client = self.client.clone();
        dataset::shared_update_from_wire(
            call_with_timeout(timeout, client.exchange_shared(dataset::shared_update_to_wire(update))).await?,
        )
    }

    async fn scan(
        &self,
        request: ScanRequest,
    ) -> Result<BoxStream<'static, Result<ScanMessage, RemoteError>>, RemoteError> {
        let time_left = request.time_left;
        let request = scan_request_to_wire(request)
            .map_err(|error| RemoteError { code: FailureKind::Internal, message: error.to_string() })?;
        let mut message = Request::new(request);
        message.set_timeout(time_left);
        let mut client = self.client.clone();
        let abandoned = self.abandoned.clone();
        let mut silent = async move {
            abandoned.cancelled().await;
            RemoteError { code: FailureKind::Unavailable, message: "the neighbour stopped responding".into() }
        }
        .boxed();
        let opened = tokio::select! {
            biased;
            opened = tokio::time::timeout(time_left, client.scan(message)) => opened,
            error = &mut silent => return Err(error),
        };
        let replies = match opened {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) => return Err(remote_error(from_status(&status))),
            Err(_) => {
                return Err(RemoteError {
                    code: FailureKind::DeadlineExceeded,
                    message: "no response to the scan request before the deadline".into(),
                });
            }
        };
        let messages = replies.map(|reply| {
            let reply = reply.map_err(|status| remote_error(from_status(&status)))?;
            scan_message_from_wire(reply)
                .map_err(|failure| RemoteError { code: FailureKind::DataLoss, message: failure.message })
        });
        let until_silent = stream::unfold(Some((messages, silent)), |state| async {
            let (mut messages, mut silent) = state?;
            tokio::select! {
                biased;
                message = messages.next() => message.map(|message| (message, Some((messages, silent)))),
                error = &mut silent => Some((Err(error), None)),
            }
        });
        Ok(until_silent.boxed())
    }
}

async fn call_with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, Failure> {
    match tokio::time::timeout(timeout, call).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(from_status(&status)),
        Err(_) => Err(timed_out(timeout)),
    }
}

fn timed_out(timeout: Duration) -> Failure {
    Failure::new(Reason::Timeout, format!("no response within {} ms", millis(timeout)))
}

fn remote_error(failure: Failure) -> RemoteError {
    let code = match failure.kind {
        FailureKind::FailedPrecondition => FailureKind::FailedPrecondition,
        FailureKind::DeadlineExceeded => FailureKind::DeadlineExceeded,
        FailureKind::ResourceExhausted => FailureKind::ResourceExhausted,
        FailureKind::DataLoss => FailureKind::DataLoss,
        FailureKind::Unavailable | FailureKind::Cancelled => FailureKind::Unavailable,
        _ => FailureKind::Internal,
    };
    RemoteError { code, message: failure.message }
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
    fn scan(
        &self,
        next: &NodeId,
        request: ScanRequest,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<ScanMessage, RemoteError>>, RemoteError>> {
        let link = self.get(next);
        let message = format!("no link to {next}");
        async move {
            match link {
                Some(link) => link.scan(request).await,
                None => Err(RemoteError { code: FailureKind::Unavailable, message }),
            }
        }
        .boxed()
    }
}

pub(crate) fn announcement_batch_from_wire(request: wire::AnnounceRequest) -> Result<AnnouncementBatch, Failure> {
    Ok(AnnouncementBatch {
        from: NodeId::from(request.from.as_str()),
        incarnation: request.incarnation,
        announcements: request.announcements.into_iter().map(announcement_from_wire).collect::<Result<_, _>>()?,
        bases: request.bases.iter().map(|(origin, sequence)| (NodeId::from(origin.as_str()), *sequence)).collect(),
    })
}

pub(crate) fn announce_response_to_wire(response: AnnounceResponse) -> wire::AnnounceReply {
    wire::AnnounceReply {
        wanted: names(&response.resend),
        nonce: response.nonce,
        load: response.load.map(load_to_wire),
        digest: response.digest,
    }
}
