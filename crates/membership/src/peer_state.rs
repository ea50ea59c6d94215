//! Read-only queries about other members: liveness, replica locations and contact with the Leader.

use std::collections::BTreeSet;

use overlay_cluster::routing::adoption::LeaderContact;
use overlay_cluster::routing::announcements::{Announcements, NodeState};
use overlay_cluster::routing::{Graph, Replicas};
use overlay_config::join_host_port;
use overlay_core::{NodeId, PartitionId};

use super::Membership;

impl Membership {
    /// Returns this node's state and a description of anything it is waiting for.
    pub fn node_state(&self) -> (NodeState, String) {
        let state = self.lock();
        let mut waiting_for = String::new();
        if state.own.node_state() == NodeState::Waiting {
            let leader = self.leader().id;
            let address = self.config.process(&leader).map(|process| join_host_port(&process.host, process.port));
            waiting_for = format!("{leader}{}", address.map(|address| format!(" at {address}")).unwrap_or_default());
        }
        if let Some(rejection) = state.neighbors.rejection() {
            let separator = if waiting_for.is_empty() { "" } else { "; " };
            waiting_for = format!("{waiting_for}{separator}{rejection}");
        }
        (state.own.node_state(), waiting_for)
    }

    /// Returns the state of this node's contact with the Leader.
    pub fn leader_contact(&self) -> LeaderContact {
        let leader = self.leader().id;
        let topology = self.topology();
        // A node that leads only because its predecessors are unreachable may itself be the one that is cut off.
        let is_acting_leader = leader == self.me && topology.succession().first() != Some(&&self.me);
        let state = self.lock();
        let live_configured_links: Graph =
            state.announcements.graph().links().filter(|link| topology.links.contains(link)).collect();
        let now = (self.clock)();
        LeaderContact {
            is_isolated: state.neighbors.live_links(&self.me, &state.announcements, now).is_empty(),
            last_contact_at: match leader == self.me {
                true => Some(now).filter(|_| !is_acting_leader),
                false => state.neighbors.last_response_towards(&self.me, &leader, &state.announcements),
            },
            has_configured_path: match leader == self.me {
                true => live_configured_links.neighbors(&self.me).next().is_some(),
                false => live_configured_links.reachable(&self.me).contains(&leader),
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
        let reachable_without_peer =
            self.lock().announcements.graph().subgraph(&|node| node != peer).reachable(&self.me);
        let is_reachable =
            |node: &&NodeId| *node == peer || **node == self.me || reachable_without_peer.contains(*node);
        topology.succession().into_iter().find(is_reachable) != Some(peer)
    }

    /// Returns whether a node that stores the partition may be healthy but cut off behind unreachable nodes, including
    /// `failed_node`. Such a node adopts a link within seconds. If the node itself were down, its reachable neighbours
    /// would have detected it.
    pub fn may_reconnect(&self, id: &PartitionId, failed_node: Option<&NodeId>) -> bool {
        let topology = self.topology();
        let state = self.lock();
        let reachable = state.announcements.graph().reachable(&self.me);
        let is_reachable = |node: &NodeId| Some(node) != failed_node && (*node == self.me || reachable.contains(node));
        let is_cut_off = |node: &NodeId| *node != self.me && !topology.links.neighbors(node).any(is_reachable);
        self.config.adopt_links
            && state
                .announcements
                .iter()
                .any(|peer| peer.loaded_partitions.binary_search(id).is_ok() && is_cut_off(&peer.origin))
    }

    /// Returns the highest incarnation ever seen for a node.
    pub fn newest_incarnation(&self, node: &NodeId) -> u64 {
        self.lock().announcements.highest_number(node).map_or(0, |(incarnation, _)| incarnation)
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
        let serving = state.announcements.iter().filter(|peer| peer.loaded_partitions.binary_search(id).is_ok());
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
        let placed = self.placement().and_then(|placement| placement.replica_nodes.get(id).cloned());
        placed.is_some_and(|placed| !placed.contains(&self.me) && self.is_held_by_all(id, &placed))
    }

    /// Returns how many nodes of `node`'s team must have a partition before one of its replicas may be deleted.
    pub fn replicas_required(&self, node: &NodeId) -> usize {
        let members = self.topology().data_members();
        let joined = self.joined_nodes();
        let leaving: Vec<&NodeId> = super::member_table::leaving_members(&joined).collect();
        let team_members = members.iter().filter(|(id, team)| members.get(node) == Some(team) && !leaving.contains(id));
        match self.config.effective_replicas(&joined) {
            Replicas::Count(count) => team_members.count().min(count as usize),
            // If every member were required, one dead member would prevent any upload from being deleted.
            Replicas::All => team_members.count().min(2),
        }
    }

    /// Returns the reachable members, possibly including this node, that do not have this node's catalog on disk.
    pub fn members_lacking_catalog(&self) -> Vec<NodeId> {
        let state = self.lock();
        let lacking = state.reachable().filter(|peer| !state.has_same_commits(peer) || !peer.sync.vote.is_stored);
        lacking.map(|peer| peer.origin.clone()).collect()
    }

    /// Returns the live members whose disks are full.
    pub fn full_members(&self) -> BTreeSet<NodeId> {
        self.lock().announcements.full_nodes()
    }

    /// Returns whether a node is alive, according to the announcements received.
    pub fn is_alive(&self, node: &NodeId) -> bool {
        *node == self.me || self.lock().announcements.get(node).is_some()
    }
}
