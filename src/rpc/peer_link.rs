//! Calls to a neighbour. One connection a link, dialled by this end, made again by itself when it breaks.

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
use overlay_scheduler::cancellation::{Stop, StopReason};
use overlay_transport::channel::{AddressOf, channel};
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::convert::membership::{
    announcement_from_wire, announcement_to_wire, incarnation, load_from_wire, load_to_wire, names, nodes,
    partition_ids, partition_ref,
};
use overlay_transport::convert::replica::{copy_piece_from_wire, fetch_request_to_wire};
use overlay_transport::convert::trace::trace_request_to_wire;
use overlay_transport::convert::{Wire, dataset};
use overlay_transport::grpc_status::{from_status, millis};
use overlay_transport::services::{
    CopyStream, FetchRequest, Hello, HelloAnswer, LinkKind, News, NewsAnswer, SharedNews,
};
use overlay_transport::wire::peer_client::PeerClient;
use overlay_transport::{MESSAGE_BYTES_MAX, wire};
use parking_lot::RwLock;
use tonic::Request;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

use super::convert_scan::{scan_message_from_wire, scan_request_to_wire};

/// A neighbour.
#[derive(Clone)]
pub struct PeerLink {
    client: PeerClient<InterceptedService<Channel, ClusterKey>>,
    connector: SharedConnector,
    address: AddressOf,
    key: ClusterKey,
    /// Raised when nothing more is expected over this connection.
    given_up: Stop,
}

impl PeerLink {
    /// Dials when it is first used. Must be made within the runtime that drives the connection.
    pub fn new(connector: SharedConnector, address: AddressOf, key: ClusterKey) -> PeerLink {
        let channel = channel(Arc::clone(&connector), Arc::clone(&address));
        let client = PeerClient::with_interceptor(channel, key.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        PeerLink { client, connector, address, key, given_up: Stop::default() }
    }

    /// A link to the same neighbour over a new connection: what hangs on the old one does not hold it up.
    pub fn reconnected(&self) -> PeerLink {
        PeerLink::new(Arc::clone(&self.connector), Arc::clone(&self.address), self.key.clone())
    }

    /// Ends the scans under way over this connection, which may be silent for longer than its probes take to notice.
    /// Others go over [`PeerLink::reconnected`].
    pub fn give_up(&self) {
        self.given_up.set(StopReason::Cancelled);
    }

    /// Introduces this node.
    pub async fn hello(&self, hello: Hello, timeout: Duration) -> Result<HelloAnswer, Failure> {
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
        let reply = within(timeout, client.hello(message)).await?;
        Ok(HelloAnswer {
            process_id: NodeId::from(reply.process_id.as_str()),
            incarnation: reply.incarnation,
            newest_incarnation: incarnation(reply.newest_incarnation, "this node")?,
            nonce: reply.nonce,
            is_over_unix_socket: reply.over_unix_socket,
        })
    }

    /// Passes news on.
    pub async fn announce(&self, news: News, timeout: Duration) -> Result<NewsAnswer, Failure> {
        let message = wire::AnnounceRequest {
            from: news.from.to_string(),
            incarnation: news.incarnation,
            announcements: news.announcements.iter().map(announcement_to_wire).collect(),
            bases: news.bases.iter().map(|(origin, sequence)| (origin.to_string(), *sequence)).collect(),
        };
        let mut client = self.client.clone();
        let reply = within(timeout, client.announce(message)).await?;
        let load = reply.load.map(load_from_wire).transpose()?;
        Ok(NewsAnswer { wanted: nodes(reply.wanted), nonce: reply.nonce, load, digest: reply.digest })
    }

    /// Visits what lies behind the neighbour.
    pub async fn trace(&self, request: TraceRequest, timeout: Duration) -> Result<TraceHop, Failure> {
        let mut client = self.client.clone();
        Wire::from_wire(within(timeout, client.trace(trace_request_to_wire(request))).await?)
    }

    /// A copy of a partition that the neighbour has, or one behind it. Each piece may take so long, from the asking on.
    pub async fn fetch(&self, request: FetchRequest, piece_timeout: Duration) -> Result<CopyStream, Failure> {
        let mut client = self.client.clone();
        let pieces = within(piece_timeout, client.fetch_partition(fetch_request_to_wire(&request))).await?;
        let next = move |mut pieces: tonic::Streaming<wire::CopyPiece>| async move {
            let piece = match tokio::time::timeout(piece_timeout, pieces.message()).await {
                Ok(Ok(piece)) => copy_piece_from_wire(piece?),
                Ok(Err(status)) => Err(from_status(&status)),
                Err(_) => Err(no_answer(piece_timeout)),
            };
            Some((piece, pieces))
        };
        // Whoever reads it stops at the first failure.
        Ok(stream::unfold(pieces, next).boxed())
    }

    /// The copies in the node's folder.
    pub async fn list_copies(&self, timeout: Duration) -> Result<Vec<PartitionId>, Failure> {
        let mut client = self.client.clone();
        partition_ids(within(timeout, client.list_partitions(wire::ListPartitionsRequest {})).await?.partitions)
    }

    /// Has it check its copy, or make one; gives whether it made one.
    pub async fn replicate(&self, partition: &PartitionId, timeout: Duration) -> Result<bool, Failure> {
        Ok(within(timeout, self.client.clone().replicate_partition(partition_ref(partition))).await?.changed)
    }

    /// Has it remove its copy; gives whether there was one.
    pub async fn delete_copy(&self, partition: &PartitionId, timeout: Duration) -> Result<bool, Failure> {
        Ok(within(timeout, self.client.clone().delete_partition(partition_ref(partition))).await?.changed)
    }

    /// Sends one message of a catalog exchange and returns the neighbour's response.
    pub async fn exchange_shared(&self, news: SharedNews, timeout: Duration) -> Result<SharedNews, Failure> {
        let mut client = self.client.clone();
        dataset::news_from_wire(within(timeout, client.exchange_shared(dataset::news_to_wire(news))).await?)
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
        let given_up = self.given_up.clone();
        let mut silent = async move {
            given_up.raised().await;
            RemoteError { code: FailureKind::Unavailable, message: "the link has fallen silent".into() }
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
                return Err(RemoteError { code: FailureKind::DeadlineExceeded, message: "no answer in time".into() });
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

async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, Failure> {
    match tokio::time::timeout(timeout, call).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(from_status(&status)),
        Err(_) => Err(no_answer(timeout)),
    }
}

fn no_answer(timeout: Duration) -> Failure {
    Failure::new(Reason::Timeout, format!("no answer within {} ms", millis(timeout)))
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

/// The links of this node, by neighbour: the way scans leave it.
#[derive(Default)]
pub struct PeerLinks {
    links: RwLock<BTreeMap<NodeId, PeerLink>>,
}

impl PeerLinks {
    /// Adds or replaces a link.
    pub fn insert(&self, node: NodeId, link: PeerLink) {
        self.links.write().insert(node, link);
    }

    /// Takes a link away: scans that run over it go on, new ones do not take it.
    pub fn remove(&self, node: &NodeId) {
        self.links.write().remove(node);
    }

    /// The link to a neighbour.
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

pub(crate) fn news_from_wire(request: wire::AnnounceRequest) -> Result<News, Failure> {
    Ok(News {
        from: NodeId::from(request.from.as_str()),
        incarnation: request.incarnation,
        announcements: request.announcements.into_iter().map(announcement_from_wire).collect::<Result<_, _>>()?,
        bases: request.bases.iter().map(|(origin, sequence)| (NodeId::from(origin.as_str()), *sequence)).collect(),
    })
}

pub(crate) fn news_answer_to_wire(answer: NewsAnswer) -> wire::AnnounceReply {
    wire::AnnounceReply {
        wanted: names(&answer.wanted),
        nonce: answer.nonce,
        load: answer.load.map(load_to_wire),
        digest: answer.digest,
    }
}
