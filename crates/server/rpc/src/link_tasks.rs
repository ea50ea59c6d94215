//! The tasks that maintain this node's links. Each performs a handshake, then sends announcements as they change, or a
//! heartbeat every second.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use overlay_core::NodeId;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_host::files;
use overlay_membership::Membership;
use overlay_membership::context::NodeContext;
use overlay_runtime::injected_faults::ActiveFaults;
use overlay_runtime::periodic;
use overlay_transport::channel::AddressResolver;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::services::{Hello, LinkKind};
use tokio::time::Instant;

use crate::peer_link::{PeerLink, PeerLinks};

/// The heartbeat interval.
pub(crate) const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for one call. It is generous because a process on a busy machine may wait for the CPU.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay after a failed call.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The delay after a rejection, which usually requires operator action.
const REJECTION_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The maximum number of round trips in one reconciliation. More would delay the link's heartbeat.
const SHARED_ROUNDS_MAX: usize = 4;

/// Creates connections to other members, and this node's handshake messages.
#[derive(Clone)]
pub struct Dialer {
    connector: SharedConnector,
    membership: Arc<Membership>,
    hello: Hello,
    key: ClusterKey,
    faults: Option<ActiveFaults>,
}

impl Dialer {
    /// Creates a dialer that introduces itself as `node`, and authenticates with `key`.
    pub fn new(
        connector: SharedConnector,
        node: &NodeContext,
        key: ClusterKey,
        faults: Option<ActiveFaults>,
    ) -> Dialer {
        let membership = &node.membership;
        let hello = Hello {
            process_id: membership.me().clone(),
            incarnation: membership.instance().incarnation,
            nonce: membership.nonce(),
            fingerprint: node.fingerprint.keys().clone(),
            kind: LinkKind::Configured,
        };
        Dialer { connector, membership: Arc::clone(membership), hello, key, faults }
    }

    /// Returns a lazy connection to a peer. The peer's address is looked up when the connection is dialled.
    pub fn link(&self, peer: &NodeId) -> PeerLink {
        let (connector, address, key) = self.connection_parts(peer);
        PeerLink::new(connector, address, key)
    }

    /// Returns what a connection to a peer needs. The connector applies any injected faults.
    pub fn connection_parts(&self, peer: &NodeId) -> (SharedConnector, AddressResolver, ClusterKey) {
        let mut connector = Arc::clone(&self.connector);
        if let Some(faults) = &self.faults {
            connector = faults.wrap_connector(&self.hello.process_id, peer, connector);
        }
        let membership = Arc::downgrade(&self.membership);
        let peer = peer.clone();
        let address = move || membership.upgrade()?.dial_address(&peer);
        (connector, Arc::new(address), self.key.clone())
    }

    /// Returns a connection to a fixed address, whichever node listens there.
    pub fn link_to(&self, address: String) -> PeerLink {
        PeerLink::new(Arc::clone(&self.connector), Arc::new(move || Some(address.clone())), self.key.clone())
    }

    /// Returns a handshake in the name of `id`, which any other process with that id rejects with `ID_IN_USE`.
    pub fn hello_as(&self, id: &NodeId) -> Hello {
        Hello { process_id: id.clone(), ..self.hello.clone() }
    }

    /// Returns this node's handshake for a link of the given kind.
    pub fn hello(&self, kind: LinkKind) -> Hello {
        Hello { kind, ..self.hello.clone() }
    }
}

/// Maintains one link: a configured link until the node stops, and an adopted link until the peer rejects it or stays
/// unreachable. Returns the reason why the link ended.
pub async fn maintain_link(
    membership: Arc<Membership>,
    links: Arc<PeerLinks>,
    neighbor: NodeId,
    link: PeerLink,
    hello: Hello,
) -> String {
    let mut link = link;
    let is_configured = hello.kind == LinkKind::Configured;
    let down_after = membership.config().membership.probe_settings().down_after;
    // Do not wait for an adoption candidate that is unreachable.
    let mut unreachable_timeout = if hello.kind == LinkKind::Adopted { Duration::ZERO } else { down_after };
    let mut last_success_at = Instant::now();
    let wakeup = membership.link_notifier(&neighbor);
    // The previous connection, if it timed out. It stays open because its scans may only be waiting for a busy peer.
    let mut timed_out_link: Option<PeerLink> = None;
    'greet: loop {
        let hello = Hello { incarnation: membership.instance().incarnation, ..hello.clone() };
        let handshake = match link.hello(hello, CALL_TIMEOUT).await {
            Ok(response) if response.process_id == neighbor => response,
            Ok(response) => {
                let rejection = format!("found node {} at the address of {neighbor}", response.process_id);
                if !is_configured {
                    return rejection;
                }
                tracing::error!("{rejection}");
                membership.link_rejected(None, rejection);
                tokio::time::sleep(REJECTION_RETRY_DELAY).await;
                continue 'greet;
            }
            Err(failure) => {
                let is_rejected = matches!(failure.kind, FailureKind::FailedPrecondition | FailureKind::AlreadyExists);
                match failure.reason {
                    Some(Reason::IdInUse) => membership.record_id_rejection(&neighbor),
                    // The member tables differ: one of the two nodes has missed a join or a removal.
                    Some(Reason::NotANeighbor | Reason::NotAdopted) if membership.has_joined_nodes() => {
                        reconcile_shared_state(&membership, &link, &neighbor).await;
                    }
                    _ => {}
                }
                if !is_configured && (is_rejected || last_success_at.elapsed() >= unreachable_timeout) {
                    return failure.to_string();
                }
                if is_rejected {
                    tracing::error!(%neighbor, %failure, "the neighbour rejected the link");
                    membership.link_rejected(failure.reason, format!("{neighbor} rejected the link: {failure}"));
                }
                membership.announce_failed(&neighbor, None, failure.kind == FailureKind::Unavailable);
                // A new connection failed too. Abort the old one so that its scans fail over to other nodes now.
                if let Some(previous) = timed_out_link.take() {
                    previous.abandon();
                }
                if failure.kind == FailureKind::DeadlineExceeded {
                    timed_out_link = Some(replace_connection(&mut link, &neighbor, &links));
                }
                tokio::time::sleep(if is_rejected { REJECTION_RETRY_DELAY } else { RETRY_DELAY }).await;
                continue 'greet;
            }
        };
        membership.catch_up_incarnation(handshake.newest_incarnation);
        membership.handshake_succeeded(&neighbor, &handshake);
        timed_out_link = None;
        (unreachable_timeout, last_success_at) = (down_after, Instant::now());
        loop {
            // Clear the notification before reading, so that a change in between triggers the next round.
            let _ = wakeup.notified().now_or_never();
            let outgoing = membership.next_outgoing(&neighbor);
            let sent_at = Instant::now();
            match link.announce(outgoing.update.clone(), CALL_TIMEOUT).await {
                Ok(response) => {
                    let has_peer_restarted = response.nonce != handshake.nonce;
                    membership.announce_succeeded(&neighbor, &outgoing, &response, sent_at.elapsed());
                    last_success_at = Instant::now();
                    if has_peer_restarted {
                        continue 'greet;
                    }
                    // A neighbour that never calls back may be dialling this node's previous address.
                    let is_silent = membership.has_joined_nodes() && !membership.is_alive(&neighbor);
                    if is_silent || membership.shared_state_differs_from(&neighbor) {
                        reconcile_shared_state(&membership, &link, &neighbor).await;
                    }
                }
                Err(failure) => {
                    let is_down = failure.kind == FailureKind::Unavailable;
                    membership.announce_failed(&neighbor, Some(outgoing), is_down);
                    if failure.kind == FailureKind::DeadlineExceeded {
                        timed_out_link = Some(replace_connection(&mut link, &neighbor, &links));
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue 'greet;
                }
            }
            // A new announcement wakes the task immediately. Otherwise the timeout triggers a heartbeat.
            let _ = tokio::time::timeout(ANNOUNCE_INTERVAL, wakeup.notified()).await;
        }
    }
}

/// Reconciles the catalog, the member table and the partition lists with a neighbour. Whatever remains is sent
/// after the next announcement.
async fn reconcile_shared_state(membership: &Membership, link: &PeerLink, neighbor: &NodeId) {
    let mut request = membership.shared_summary();
    for _ in 0..SHARED_ROUNDS_MAX {
        let response = match link.reconcile(request, CALL_TIMEOUT).await {
            Ok(response) => response,
            Err(failure) => {
                // This call has delayed the heartbeat, so it stands for one.
                if failure.kind == FailureKind::DeadlineExceeded {
                    membership.announce_failed(neighbor, None, false);
                }
                return tracing::debug!(%neighbor, %failure, "cannot reconcile the catalog");
            }
        };
        let may_have_more = response.has_payload();
        request = membership.reconcile(response);
        if !may_have_more && !request.has_payload() {
            return;
        }
    }
}

/// Replaces a connection that timed out with a new one, and returns the old one. A stalled connection must not block
/// the link once the peer recovers.
fn replace_connection(link: &mut PeerLink, neighbor: &NodeId, links: &PeerLinks) -> PeerLink {
    let new_link = link.with_new_connection();
    links.insert(neighbor.clone(), new_link.clone());
    std::mem::replace(link, new_link)
}

/// Checks every second for changes caused by the passage of time, such as silent links and expired grace periods.
pub async fn run_membership_ticks(membership: Arc<Membership>) {
    let mut ticks = periodic(ANNOUNCE_INTERVAL);
    loop {
        ticks.tick().await;
        if let Ok(space) = files::disk_space(membership.state_dir().path()) {
            membership.set_disk_bytes_free(space.free);
        }
        membership.state_dir().disk().check();
        membership.tick();
    }
}
