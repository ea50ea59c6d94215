//! The tasks that keep this node's links: hello, then news as it comes, and without any an empty word a second.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use overlay_core::NodeId;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::services::{Hello, LinkKind};
use tokio::time::Instant;

use super::Membership;
use crate::node::runtime::context::NodeContext;
use crate::node::runtime::injected_faults::LessonsInForce;
use crate::node::runtime::os;
use crate::rpc::peer_link::{PeerLink, PeerLinks};

/// How often a node speaks when there is nothing to say.
pub const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a neighbour may take. Generous: on a busy machine a process waits for its turn.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a failed exchange.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The pause after a refusal, which only a person can mend.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);
/// Round trips in one catalog exchange. More would delay the link's heartbeat.
const SHARED_ROUNDS_MAX: usize = 4;

/// Makes links to the processes of the configuration, with this node's greeting.
#[derive(Clone)]
pub struct Dialer {
    connector: SharedConnector,
    membership: Arc<Membership>,
    hello: Hello,
    key: ClusterKey,
    lessons: Option<LessonsInForce>,
}

impl Dialer {
    pub fn new(
        connector: SharedConnector,
        node: &NodeContext,
        key: ClusterKey,
        lessons: Option<LessonsInForce>,
    ) -> Dialer {
        let membership = &node.membership;
        let hello = Hello {
            process_id: membership.me().clone(),
            incarnation: membership.instance().incarnation,
            nonce: membership.nonce(),
            fingerprint: node.fingerprint.keys().clone(),
            kind: LinkKind::Configured,
        };
        Dialer { connector, membership: Arc::clone(membership), hello, key, lessons }
    }

    /// A connection that dials when it is first used, at the address that the process has then.
    pub fn link(&self, peer: &NodeId) -> PeerLink {
        let mut connector = Arc::clone(&self.connector);
        if let Some(lessons) = &self.lessons {
            connector = lessons.disturb(&self.hello.process_id, peer, connector);
        }
        let (membership, peer) = (Arc::downgrade(&self.membership), peer.clone());
        let address = move || membership.upgrade()?.dial_address(&peer);
        PeerLink::new(connector, Arc::new(address), self.key.clone())
    }

    /// Returns a connection to a fixed address, whichever node listens there.
    pub fn link_to(&self, address: String) -> PeerLink {
        PeerLink::new(Arc::clone(&self.connector), Arc::new(move || Some(address.clone())), self.key.clone())
    }

    /// Returns a greeting in the name of `id`, which any other process with that id refuses with `ID_IN_USE`.
    pub fn hello_as(&self, id: &NodeId) -> Hello {
        Hello { process_id: id.clone(), ..self.hello.clone() }
    }

    /// What this node says first over a link of that kind.
    pub fn hello(&self, kind: LinkKind) -> Hello {
        Hello { kind, ..self.hello.clone() }
    }
}

/// Keeps one link: a configured one until the node ends, an adopted one until the peer refuses it or stays away. Gives
/// why it ended.
pub async fn keep_link(
    membership: Arc<Membership>,
    links: Arc<PeerLinks>,
    neighbor: NodeId,
    link: PeerLink,
    hello: Hello,
) -> String {
    let mut link = link;
    let is_configured = hello.kind == LinkKind::Configured;
    let down_after = membership.config().membership.probes().down_after;
    // Who is asked to take a link and is not there is not waited for.
    let mut patience = if hello.kind == LinkKind::Adopted { Duration::ZERO } else { down_after };
    let mut heard = Instant::now();
    let news = membership.news(&neighbor);
    // The connection before this one, if it did not answer in time: its scans may only be waiting for a busy peer.
    let mut silent: Option<PeerLink> = None;
    'greet: loop {
        let hello = Hello { incarnation: membership.instance().incarnation, ..hello.clone() };
        let greeted = match link.hello(hello, EXCHANGE_TIMEOUT).await {
            Ok(answer) if answer.process_id == neighbor => answer,
            Ok(answer) => {
                let refusal = format!("{} answers at the address of {neighbor}", answer.process_id);
                if !is_configured {
                    return refusal;
                }
                tracing::error!("{refusal}");
                membership.refused(refusal);
                tokio::time::sleep(REFUSED_PAUSE).await;
                continue 'greet;
            }
            Err(failure) => {
                let refused = matches!(failure.kind, FailureKind::FailedPrecondition | FailureKind::AlreadyExists);
                match failure.reason {
                    Some(Reason::IdInUse) => membership.id_refused(&neighbor),
                    // The member tables differ: one of the two has not heard of a join or a removal.
                    Some(Reason::NotANeighbor | Reason::NotAdopted) if membership.has_joined_nodes() => {
                        exchange_shared(&membership, &link, &neighbor).await;
                    }
                    _ => {}
                }
                if !is_configured && (refused || heard.elapsed() >= patience) {
                    return failure.to_string();
                }
                if refused {
                    tracing::error!(%neighbor, %failure, "the link is refused");
                    membership.refused(format!("{neighbor} refuses the link: {failure}"));
                }
                membership.untold(&neighbor, None, failure.kind == FailureKind::Unavailable);
                // Not even a new connection brings an answer: whoever waits for rows is to hear now, and ask elsewhere.
                if let Some(silent) = silent.take() {
                    silent.give_up();
                }
                if failure.kind == FailureKind::DeadlineExceeded {
                    silent = Some(replaced(&mut link, &neighbor, &links));
                }
                tokio::time::sleep(if refused { REFUSED_PAUSE } else { RETRY_PAUSE }).await;
                continue 'greet;
            }
        };
        membership.at_least_incarnation(greeted.newest_incarnation);
        membership.greeted(&neighbor, &greeted);
        silent = None;
        (patience, heard) = (down_after, Instant::now());
        loop {
            // Marked before reading, so that what comes in between wakes the next round.
            let _ = news.notified().now_or_never();
            let outgoing = membership.outgoing(&neighbor);
            let asked = Instant::now();
            match link.announce(outgoing.news.clone(), EXCHANGE_TIMEOUT).await {
                Ok(answer) => {
                    let restarted = answer.nonce != greeted.nonce;
                    membership.told(&neighbor, &outgoing, &answer, asked.elapsed());
                    heard = Instant::now();
                    if restarted {
                        continue 'greet;
                    }
                    // A neighbour that never calls back may be dialling this node's previous address.
                    let is_unheard = membership.has_joined_nodes() && !membership.is_there(&neighbor);
                    if is_unheard || membership.knows_otherwise(&neighbor) {
                        exchange_shared(&membership, &link, &neighbor).await;
                    }
                }
                Err(failure) => {
                    let gone = failure.kind == FailureKind::Unavailable;
                    membership.untold(&neighbor, Some(outgoing), gone);
                    if failure.kind == FailureKind::DeadlineExceeded {
                        silent = Some(replaced(&mut link, &neighbor, &links));
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue 'greet;
                }
            }
            // News wakes at once; without any, the interval keeps the link counted as live.
            let _ = tokio::time::timeout(ANNOUNCE_INTERVAL, news.notified()).await;
        }
    }
}

/// Reconciles the catalog, the member table and the partition lists with a neighbour. Whatever remains is exchanged after
/// the next announcement.
async fn exchange_shared(membership: &Membership, link: &PeerLink, neighbor: &NodeId) {
    let mut request = membership.shared_summary();
    for _ in 0..SHARED_ROUNDS_MAX {
        let response = match link.exchange_shared(request, EXCHANGE_TIMEOUT).await {
            Ok(response) => response,
            Err(failure) => return tracing::debug!(%neighbor, %failure, "cannot exchange the catalog"),
        };
        let may_have_more = response.has_payload();
        request = membership.exchange_shared(response);
        if !may_have_more && !request.has_payload() {
            return;
        }
    }
}

/// Puts a new connection in the place of one that did not answer in time, which is given back: whatever holds that up
/// must not hold up the link once the peer is back.
fn replaced(link: &mut PeerLink, neighbor: &NodeId, links: &PeerLinks) -> PeerLink {
    let next = link.reconnected();
    links.insert(neighbor.clone(), next.clone());
    std::mem::replace(link, next)
}

/// Looks every second for what time alone changes: links that are silent, members that were waited for.
pub async fn keep_announcing(membership: Arc<Membership>) {
    let mut ticks = tokio::time::interval(ANNOUNCE_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if let Ok(Some(space)) = os::disk_space(membership.state_dir().path()) {
            membership.set_disk_bytes_free(space.free);
        }
        membership.tick();
    }
}
