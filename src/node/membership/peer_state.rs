//! What was heard of others, for those who ask: who lives, who holds what, whether the Leader is heard.

use overlay_cluster::routing::adoption::LeaderContact;
use overlay_cluster::routing::announcements::{Announcements, NodeState};
use overlay_cluster::routing::{Graph, Replicas};
use overlay_core::{NodeId, PartitionId};

use super::Membership;
use crate::config::join_host_port;

impl Membership {
    /// How this node is, and what it waits for.
    pub fn node_state(&self) -> (NodeState, String) {
        let state = self.lock();
        let mut waiting = String::new();
        if state.own.node_state() == NodeState::Waiting {
            let leader = self.leader().id;
            let address = self.config.process(&leader).map(|process| join_host_port(&process.host, process.port));
            waiting = format!("{leader}{}", address.map(|address| format!(" at {address}")).unwrap_or_default());
        }
        if let Some(refusal) = state.neighbors.refusal() {
            let gap = if waiting.is_empty() { "" } else { "; " };
            waiting = format!("{waiting}{gap}{refusal}");
        }
        (state.own.node_state(), waiting)
    }

    /// Whether and how this node hears the Leader.
    pub fn heard_of_leader(&self) -> LeaderContact {
        let (leader, topology) = (self.leader().id, self.topology());
        // Who leads because it hears nobody before it may be the one that is cut off.
        let is_stand_in = leader == self.me && topology.succession().first() != Some(&&self.me);
        let state = self.lock();
        let up: Graph = state.announcements.graph().links().filter(|link| topology.links.contains(link)).collect();
        let now = (self.clock)();
        LeaderContact {
            is_isolated: state.neighbors.live_links(&self.me, &state.announcements, now).is_empty(),
            leader_at: match leader == self.me {
                true => Some(now).filter(|_| !is_stand_in),
                false => state.neighbors.last_answer_towards(&self.me, &leader, &state.announcements),
            },
            configured_path: match leader == self.me {
                true => up.neighbors(&self.me).next().is_some(),
                false => up.reachable(&self.me).contains(&leader),
            },
        }
    }

    /// Whether a link to this node would lead the peer to whoever leads: without it somebody can be reached from here,
    /// this node included, who comes before it in succession. That holds too while the Leader is gone and nobody has
    /// taken its place yet. The first in succession leads itself, and wants to be heard.
    pub fn leads_on_without(&self, peer: &NodeId) -> bool {
        let topology = self.topology();
        if topology.succession().first() == Some(&peer) {
            return true;
        }
        let others = self.lock().announcements.graph().among(&|node| node != peer).reachable(&self.me);
        let is_there = |node: &&NodeId| *node == peer || **node == self.me || others.contains(*node);
        topology.succession().into_iter().find(is_there) != Some(peer)
    }

    /// Whether one that holds the partition may be well and only behind nodes that are not there, `gone` among them:
    /// then it adopts a link within seconds. Of a node that is gone itself, neighbours that are there know it.
    pub fn may_return(&self, id: &PartitionId, gone: Option<&NodeId>) -> bool {
        let topology = self.topology();
        let state = self.lock();
        let reachable = state.announcements.graph().reachable(&self.me);
        let is_there = |node: &NodeId| Some(node) != gone && (*node == self.me || reachable.contains(node));
        let is_behind = |node: &NodeId| *node != self.me && !topology.links.neighbors(node).any(is_there);
        self.config.adopt_links
            && state.announcements.iter().any(|said| said.holds.binary_search(id).is_ok() && is_behind(&said.origin))
    }

    /// The highest incarnation ever heard of a node.
    pub fn newest_incarnation(&self, node: &NodeId) -> u64 {
        self.lock().announcements.newest(node).map_or(0, |(incarnation, _)| incarnation)
    }

    /// Runs a function on the announcements of the nodes alive.
    pub fn with_announcements<T>(&self, read: impl FnOnce(&Announcements) -> T) -> T {
        read(&self.lock().announcements)
    }

    /// Where a partition was held last, as far as anybody said.
    pub fn last_holders(&self, id: &PartitionId) -> Vec<NodeId> {
        self.lock().inventories.manifest().last_holders(id)
    }

    /// Who holds a partition now, of the nodes alive.
    pub fn holders(&self, id: &PartitionId) -> Vec<NodeId> {
        let state = self.lock();
        let holders = state.announcements.iter().filter(|said| said.holds.binary_search(id).is_ok());
        holders.map(|said| said.origin.clone()).collect()
    }

    /// Whether all of these hold the partition. Nobody is not enough.
    pub fn is_held_by_all(&self, id: &PartitionId, nodes: &[NodeId]) -> bool {
        let holders = self.holders(id);
        !nodes.is_empty() && nodes.iter().all(|node| holders.contains(node))
    }

    /// Whether all hold the partition that should, and this node is none of them. Never while this node is leaving:
    /// it keeps its replicas until the Leader has confirmed the handover.
    pub fn is_held_elsewhere(&self, id: &PartitionId) -> bool {
        if self.is_leaving() {
            return false;
        }
        let holders = self.placement().and_then(|placement| placement.holders.get(id).cloned());
        holders.is_some_and(|holders| !holders.contains(&self.me) && self.is_held_by_all(id, &holders))
    }

    /// Returns how many nodes must have a partition before a replica of it on `holder`'s team may be deleted.
    pub fn replicas_required(&self, holder: &NodeId) -> usize {
        let (members, joined) = (self.topology().data_members(), self.joined());
        let leaving: Vec<&NodeId> = super::member_table::leaving(&joined).collect();
        let team = members.iter().filter(|(id, team)| members.get(holder) == Some(team) && !leaving.contains(id));
        match self.config.replicas_with(&joined) {
            Replicas::Count(count) => team.count().min(count as usize),
            // Requiring every member would let one dead member retain all uploads.
            Replicas::All => team.count().min(2),
        }
    }

    /// Whether a node is alive, as far as this one heard.
    pub fn is_there(&self, node: &NodeId) -> bool {
        *node == self.me || self.lock().announcements.get(node).is_some()
    }
}
