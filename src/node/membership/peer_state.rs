//! Read-only queries about other members: liveness, replica locations and contact with the Leader.

use overlay_cluster::routing::adoption::LeaderContact;
use overlay_cluster::routing::announcements::{Announcements, NodeState};
use overlay_cluster::routing::{Graph, Replicas};
use overlay_core::{NodeId, PartitionId};

use super::Membership;
use crate::config::join_host_port;

impl Membership {
    /// Returns this node's state and a description of anything it is waiting for.
    pub fn node_state(&self) -> (NodeState, String) {
        let state = self.lock();
        let mut waiting = String::new();
        if state.own.node_state() == NodeState::Waiting {
            let leader = self.leader().id;
            let address = self.config.process(&leader).map(|process| join_host_port(&process.host, process.port));
            waiting = format!("{leader}{}", address.map(|address| format!(" at {address}")).unwrap_or_default());
        }
        if let Some(rejection) = state.neighbors.rejection() {
            let separator = if waiting.is_empty() { "" } else { "; " };
            waiting = format!("{waiting}{separator}{rejection}");
        }
        (state.own.node_state(), waiting)
    }

    /// Returns the state of this node's contact with the Leader.
    pub fn leader_contact(&self) -> LeaderContact {
        let (leader, topology) = (self.leader().id, self.topology());
        // A node that leads only because its predecessors are unreachable may itself be the one that is cut off.
        let is_stand_in = leader == self.me && topology.succession().first() != Some(&&self.me);
        let state = self.lock();
        let up: Graph = state.announcements.graph().links().filter(|link| topology.links.contains(link)).collect();
        let now = (self.clock)();
        LeaderContact {
            is_isolated: state.neighbors.live_links(&self.me, &state.announcements, now).is_empty(),
            leader_at: match leader == self.me {
                true => Some(now).filter(|_| !is_stand_in),
                false => state.neighbors.last_response_towards(&self.me, &leader, &state.announcements),
            },
            configured_path: match leader == self.me {
                true => up.neighbors(&self.me).next().is_some(),
                false => up.reachable(&self.me).contains(&leader),
            },
        }
    }

    /// Returns whether a link to this node would connect `peer` to the Leader.
    ///
    /// This is the case if a node that precedes `peer` in the succession, possibly this one, is reachable without
    /// passing through `peer`. It also holds while the Leader is down and has no successor yet. The first node in the
    /// succession is always accepted, because it leads and must reach the others.
    pub fn can_route_to_leader(&self, peer: &NodeId) -> bool {
        let topology = self.topology();
        if topology.succession().first() == Some(&peer) {
            return true;
        }
        let others = self.lock().announcements.graph().subgraph(&|node| node != peer).reachable(&self.me);
        let is_reachable = |node: &&NodeId| *node == peer || **node == self.me || others.contains(*node);
        topology.succession().into_iter().find(is_reachable) != Some(peer)
    }

    /// Returns whether a node that stores the partition may be healthy but cut off behind unreachable nodes, including
    /// `gone`. Such a node adopts a link within seconds. If the node itself were down, its reachable neighbours would
    /// have detected it.
    pub fn may_return(&self, id: &PartitionId, gone: Option<&NodeId>) -> bool {
        let topology = self.topology();
        let state = self.lock();
        let reachable = state.announcements.graph().reachable(&self.me);
        let is_reachable = |node: &NodeId| Some(node) != gone && (*node == self.me || reachable.contains(node));
        let is_cut_off = |node: &NodeId| *node != self.me && !topology.links.neighbors(node).any(is_reachable);
        self.config.adopt_links
            && state.announcements.iter().any(|peer| peer.holds.binary_search(id).is_ok() && is_cut_off(&peer.origin))
    }

    /// Returns the highest incarnation ever seen for a node.
    pub fn newest_incarnation(&self, node: &NodeId) -> u64 {
        self.lock().announcements.newest(node).map_or(0, |(incarnation, _)| incarnation)
    }

    /// Calls `read` with the announcements of the live nodes.
    pub fn with_announcements<T>(&self, read: impl FnOnce(&Announcements) -> T) -> T {
        read(&self.lock().announcements)
    }

    /// Returns the nodes that last announced a partition, whether or not they are alive.
    pub fn last_replica_nodes(&self, id: &PartitionId) -> Vec<NodeId> {
        self.lock().inventories.manifest().last_replica_nodes(id)
    }

    /// Returns the live nodes that currently serve a partition.
    pub fn replica_nodes(&self, id: &PartitionId) -> Vec<NodeId> {
        let state = self.lock();
        let serving = state.announcements.iter().filter(|peer| peer.holds.binary_search(id).is_ok());
        serving.map(|peer| peer.origin.clone()).collect()
    }

    /// Returns whether all of `nodes` serve the partition. Returns false if `nodes` is empty.
    pub fn is_held_by_all(&self, id: &PartitionId, nodes: &[NodeId]) -> bool {
        let serving = self.replica_nodes(id);
        !nodes.is_empty() && nodes.iter().all(|node| serving.contains(node))
    }

    /// Returns whether the partition is placed only on other nodes and all of them serve it. Always false while this
    /// node is leaving, because it keeps its replicas until the Leader has confirmed the handover.
    pub fn is_held_elsewhere(&self, id: &PartitionId) -> bool {
        if self.is_leaving() {
            return false;
        }
        let placed = self.placement().and_then(|placement| placement.holders.get(id).cloned());
        placed.is_some_and(|placed| !placed.contains(&self.me) && self.is_held_by_all(id, &placed))
    }

    /// Returns how many nodes of `node`'s team must have a partition before one of its replicas may be deleted.
    pub fn replicas_required(&self, node: &NodeId) -> usize {
        let (members, joined) = (self.topology().data_members(), self.joined());
        let leaving: Vec<&NodeId> = super::member_table::leaving(&joined).collect();
        let team = members.iter().filter(|(id, team)| members.get(node) == Some(team) && !leaving.contains(id));
        match self.config.replicas_with(&joined) {
            Replicas::Count(count) => team.count().min(count as usize),
            // Requiring every member would let one dead member retain all uploads.
            Replicas::All => team.count().min(2),
        }
    }

    /// Returns whether a node is alive, according to the announcements received.
    pub fn is_alive(&self, node: &NodeId) -> bool {
        *node == self.me || self.lock().announcements.get(node).is_some()
    }
}
