//! Links that are not in the configuration: those to nodes that joined later, those that are made when
//! [`overlay_cluster::routing::adoption`] says so or taken from others that are cut off, and ended again.
//!
//! A link is two connections, so each end keeps a task that dials the other. The end that adopted decides when the link
//! goes; the task at the other end stops when it is refused, or when the peer was away for as long as makes a node
//! dead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use overlay_cluster::routing::adoption::{Adoption, AdoptionStep};
use overlay_core::NodeId;
use overlay_scheduler::executor::Clock;
use overlay_transport::services::LinkKind;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::AbortHandle;

use super::Membership;
use super::link_tasks::{Dialer, keep_link};
use crate::rpc::peer_link::PeerLinks;

/// How often a node looks whether it is cut off.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// Those links of one node, of either end; at most one for each member.
pub struct AdoptedLinks {
    membership: Arc<Membership>,
    links: Arc<PeerLinks>,
    dialer: Dialer,
    kept: Mutex<Links>,
}

#[derive(Default)]
struct Links {
    /// Counts the links ever begun, which tells a link from a later one to the same peer.
    begun: u64,
    by_peer: BTreeMap<NodeId, AdoptedLink>,
}

struct AdoptedLink {
    number: u64,
    kind: LinkKind,
    task: AbortHandle,
}

impl Drop for AdoptedLink {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl AdoptedLinks {
    /// None yet.
    pub fn new(membership: Arc<Membership>, links: Arc<PeerLinks>, dialer: Dialer) -> AdoptedLinks {
        AdoptedLinks { membership, links, dialer, kept: Mutex::default() }
    }

    fn kept(&self) -> MutexGuard<'_, Links> {
        self.kept.lock()
    }

    /// Whether this node has adopted a link to the peer.
    pub fn has_adopted(&self, peer: &NodeId) -> bool {
        self.kept().by_peer.get(peer).is_some_and(|kept| kept.kind == LinkKind::Adopted)
    }

    /// Keeps a link to the peer from now on, unless there is one. Must be called within a runtime.
    pub fn begin(self: &Arc<Self>, peer: &NodeId, kind: LinkKind) {
        let mut kept = self.kept();
        match kept.by_peer.get(peer) {
            // One that should be there takes the place of one for the time being.
            Some(kept) if kind != LinkKind::Configured || kept.kind == kind => return,
            _ => drop(kept.by_peer.remove(peer)),
        }
        kept.begun += 1;
        let number = kept.begun;
        self.membership.add_neighbor(peer);
        let link = self.dialer.link(peer);
        self.links.insert(peer.clone(), link.clone());
        let hello = self.dialer.hello(kind);
        let keeper = keep_link(Arc::clone(&self.membership), Arc::clone(&self.links), peer.clone(), link, hello);
        let (this, peer_id) = (Arc::downgrade(self), peer.clone());
        let task = tokio::spawn(async move {
            let why = keeper.await;
            // Gone if the node ended in the meantime.
            if let Some(this) = this.upgrade() {
                this.end_if(&peer_id, |kept| kept.number == number, &why);
            }
        });
        kept.by_peer.insert(peer.clone(), AdoptedLink { number, kind, task: task.abort_handle() });
    }

    /// Keeps links to these, who joined the overlay, and ends those to others who did. Must be called within a runtime.
    pub fn keep_joined(self: &Arc<Self>, peers: BTreeSet<NodeId>) {
        let is_gone =
            |(peer, kept): &(&NodeId, &AdoptedLink)| kept.kind == LinkKind::Configured && !peers.contains(*peer);
        let gone: Vec<NodeId> = self.kept().by_peer.iter().filter(is_gone).map(|(peer, _)| peer.clone()).collect();
        for peer in gone {
            self.end_if(&peer, |kept| kept.kind == LinkKind::Configured, "the topology no longer has it");
        }
        for peer in peers {
            self.begin(&peer, LinkKind::Configured);
        }
    }

    /// Ends the link that this node has adopted. Scans that run over it go on.
    fn give_up(&self, peer: &NodeId, why: &str) {
        self.end_if(peer, |kept| kept.kind == LinkKind::Adopted, why);
    }

    /// Ends all of them: the node ends.
    pub fn end_all(&self) {
        self.kept().by_peer.clear();
    }

    fn end_if(&self, peer: &NodeId, is_meant: impl FnOnce(&AdoptedLink) -> bool, why: &str) {
        let mut kept = self.kept();
        if kept.by_peer.get(peer).is_some_and(is_meant) {
            kept.by_peer.remove(peer);
            self.links.remove(peer);
            self.membership.remove_neighbor(peer);
            tracing::info!(%peer, why, "a link that is not in the configuration has ended");
        }
    }
}

/// Looks after this node's own adoption until the node ends.
pub async fn keep_adopting(adopted: Weak<AdoptedLinks>, membership: Arc<Membership>, clock: Clock) {
    let mut adoption = Adoption::new(candidates(&membership), clock());
    let mut looks = tokio::time::interval(LOOK_INTERVAL);
    looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        looks.tick().await;
        let Some(adopted) = adopted.upgrade() else { return };
        adoption.set_candidates(candidates(&membership), clock());
        if let Some(peer) = adoption.adopted().cloned()
            && !adopted.has_adopted(&peer)
        {
            adoption.ended(&peer, clock());
        }
        match adoption.step(clock(), membership.heard_of_leader()) {
            AdoptionStep::Rest => {}
            AdoptionStep::Adopt(peer) => {
                // Who leads in place of another goes on looking for it, for as long as it is away; the first Leader
                // looks when it is alone.
                match membership.is_leader() {
                    true => tracing::debug!(%peer, "this node leads, and hears too little: trying a link"),
                    false => tracing::warn!(%peer, "nothing is heard of the leader: adopting a link"),
                }
                adopted.begin(&peer, LinkKind::Adopted);
            }
            AdoptionStep::GiveUp { node, why } => adopted.give_up(&node, why),
        }
    }
}

/// Whom this node may adopt a link to: the first in succession, then the others, but not itself or who is next to it anyway. The
/// Leader looks for anybody when it is alone.
fn candidates(membership: &Membership) -> Vec<NodeId> {
    let (topology, me) = (membership.topology(), membership.me());
    if !membership.config().adopt_links {
        return Vec::new();
    }
    let is_candidate = |node: &&NodeId| *node != me && !topology.are_neighbors(me, node);
    let mut candidates: Vec<NodeId> = topology.members.keys().filter(is_candidate).cloned().collect();
    let first = topology.succession().first().copied();
    candidates.sort_by_key(|node| Some(node) != first);
    candidates
}
