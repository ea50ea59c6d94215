//! Manages links that are not in the configuration: links to nodes that joined later, links adopted on the advice of
//! [`overlay_cluster::routing::adoption`], and links accepted from nodes that are cut off.
//!
//! A link consists of two connections, so each end runs a task that calls the other. The end that adopted the link
//! decides when to close it. The task at the other end stops when it is rejected, or when the peer has been unreachable
//! for long enough to count as down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use overlay_cluster::routing::adoption::{Adoption, AdoptionStep};
use overlay_core::NodeId;
use overlay_membership::Membership;
use overlay_runtime::periodic;
use overlay_scheduler::executor::Clock;
use overlay_transport::services::LinkKind;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::dialer::Dialer;
use crate::link_tasks::maintain_link;
use crate::peer_link::PeerLinks;

/// How often a node checks whether it is cut off from the Leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between those checks on a single node, and in a dense cluster, which has redundant paths.
const SLOW_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A node's dynamic links, whichever end opened them. There is at most one per member.
pub struct AdoptedLinks {
    membership: Arc<Membership>,
    links: Arc<PeerLinks>,
    dialer: Dialer,
    state: Mutex<AdoptedLinksState>,
}

#[derive(Default)]
struct AdoptedLinksState {
    /// The number of links ever opened, which distinguishes a link from a later one to the same peer.
    opened_count: u64,
    by_peer: BTreeMap<NodeId, AdoptedLink>,
}

struct AdoptedLink {
    generation: u64,
    kind: LinkKind,
    task: AbortHandle,
}

impl Drop for AdoptedLink {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl AdoptedLinks {
    /// Creates an empty set of links.
    pub fn new(membership: Arc<Membership>, links: Arc<PeerLinks>, dialer: Dialer) -> AdoptedLinks {
        AdoptedLinks { membership, links, dialer, state: Mutex::default() }
    }

    /// Returns whether this node has adopted a link to the peer.
    pub fn has_adopted(&self, peer: &NodeId) -> bool {
        self.state.lock().by_peer.get(peer).is_some_and(|link| link.kind == LinkKind::Adopted)
    }

    /// Opens and maintains a link to the peer, unless one exists. Must be called within a Tokio runtime.
    pub fn open(self: &Arc<Self>, peer: &NodeId, kind: LinkKind) {
        let mut state = self.state.lock();
        match state.by_peer.get(peer) {
            // A link that the topology requires replaces a temporary one.
            Some(existing) if kind != LinkKind::Configured || existing.kind == kind => return,
            _ => drop(state.by_peer.remove(peer)),
        }
        state.opened_count += 1;
        let generation = state.opened_count;
        self.membership.add_neighbor(peer);
        let link = self.dialer.link(peer);
        self.links.insert(peer.clone(), link.clone());
        let link_task = maintain_link(self.dialer.clone(), Arc::clone(&self.links), peer.clone(), link, kind);
        let this = Arc::downgrade(self);
        let peer_id = peer.clone();
        let task = tokio::spawn(async move {
            let reason = link_task.await;
            // The upgrade fails if the node has stopped in the meantime.
            if let Some(this) = this.upgrade() {
                this.close_if(&peer_id, |link| link.generation == generation, &reason);
            }
        });
        state.by_peer.insert(peer.clone(), AdoptedLink { generation, kind, task: task.abort_handle() });
    }

    /// Opens links to the joined members in `peers`, and closes those to other joined members. Must be called within a
    /// Tokio runtime.
    pub fn set_joined_peers(self: &Arc<Self>, peers: BTreeSet<NodeId>) {
        let is_obsolete =
            |(peer, link): &(&NodeId, &AdoptedLink)| link.kind == LinkKind::Configured && !peers.contains(*peer);
        let obsolete: Vec<NodeId> =
            self.state.lock().by_peer.iter().filter(is_obsolete).map(|(peer, _)| peer.clone()).collect();
        for peer in obsolete {
            self.close_if(&peer, |link| link.kind == LinkKind::Configured, "the link is no longer in the topology");
        }
        for peer in peers {
            self.open(&peer, LinkKind::Configured);
        }
    }

    /// Closes a link that this node adopted. Scans that are using it continue.
    fn close_adopted(&self, peer: &NodeId, reason: &str) {
        self.close_if(peer, |link| link.kind == LinkKind::Adopted, reason);
    }

    /// Closes all links, for shutdown.
    pub fn close_all(&self) {
        self.state.lock().by_peer.clear();
    }

    fn close_if(&self, peer: &NodeId, predicate: impl FnOnce(&AdoptedLink) -> bool, reason: &str) {
        let mut state = self.state.lock();
        if state.by_peer.get(peer).is_some_and(predicate) {
            state.by_peer.remove(peer);
            self.links.remove(peer);
            self.membership.remove_neighbor(peer);
            tracing::info!(%peer, reason, "closed a dynamic link");
        }
    }
}

/// Adopts and releases links as needed to reach the Leader, until the node stops.
pub async fn run_adoption(adopted_links: Weak<AdoptedLinks>, membership: Arc<Membership>, clock: Clock) {
    let mut adoption = Adoption::new(adoption_candidates(&membership), clock());
    let mut topologies = membership.topology_changes();
    let mut ticks = periodic(CHECK_INTERVAL);
    let mut slow_ticks = periodic(SLOW_CHECK_INTERVAL);
    loop {
        let timer = if membership.is_alone() || membership.is_dense() { &mut slow_ticks } else { &mut ticks };
        timer.tick().await;
        let Some(adopted_links) = adopted_links.upgrade() else { return };
        if topologies.borrow_and_update().has_changed() {
            adoption.set_candidates(adoption_candidates(&membership), clock());
        }
        adoption.set_suspected(membership.suspected_members());
        if let Some(peer) = adoption.adopted().cloned()
            && !adopted_links.has_adopted(&peer)
        {
            adoption.on_link_closed(&peer, clock());
        }
        match adoption.step(clock(), membership.leader_contact()) {
            AdoptionStep::Wait => {}
            AdoptionStep::Adopt(peer) => {
                // A substitute root keeps searching for the first node in the succession while that node is
                // unreachable. The first node searches only when it is isolated.
                match membership.is_root() {
                    true => tracing::debug!(%peer, "this node may be cut off from other members; trying a new link"),
                    false => tracing::warn!(%peer, "lost contact with the Leader; adopting a link"),
                }
                adopted_links.open(&peer, LinkKind::Adopted);
            }
            AdoptionStep::Release { node, reason } => adopted_links.close_adopted(&node, reason),
        }
    }
}

/// Returns the members to which this node may adopt a link, in the order of succession. Excludes this
/// node and its configured neighbours. An isolated Leader tries any of them.
fn adoption_candidates(membership: &Membership) -> Vec<NodeId> {
    let topology = membership.topology();
    let me = membership.me();
    if !membership.config().adopt_links {
        return Vec::new();
    }
    let is_candidate = |node: &&NodeId| *node != me && !topology.are_neighbors(me, node);
    topology.succession.iter().filter(is_candidate).cloned().collect()
}
