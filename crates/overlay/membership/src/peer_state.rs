//! Read-only queries about other members: liveness, routes and contact with the Leader.

use std::collections::BTreeSet;

use overlay_cluster::routing::adoption::LeaderContact;
use overlay_cluster::routing::announcements::{Announcements, NodeState};
use overlay_cluster::routing::path::shortest;
use overlay_config::join_host_port;
use overlay_core::NodeId;

use super::Membership;
use crate::routes::ContactPaths;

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

    /// Returns whether this node is the first available one in the succession.
    pub fn is_root(&self) -> bool {
        self.lock().root == self.me
    }

    /// Returns the state of this node's contact with the root. Nodes that all reach it also reach the Leader.
    pub fn leader_contact(&self) -> LeaderContact {
        let topology = self.topology();
        let state = &mut *self.lock();
        let root = &state.root;
        // A node that is the root only because its predecessors are unreachable may itself be the one that is cut off.
        let is_substitute = *root == self.me && topology.succession.first() != Some(&self.me);
        state.routes.contact.take_if(|paths| paths.root != *root);
        let paths = state.routes.contact.get_or_insert_with(|| {
            let graph = state.announcements.graph();
            let without_me = graph.reachable_over(root, &|_, next| *next != self.me);
            let configured = graph.reachable_over(&self.me, &|node, next| topology.are_neighbors(node, next));
            ContactPaths {
                root: root.clone(),
                next_hops: graph.neighbors(&self.me).filter(|next| without_me.contains(next)).cloned().collect(),
                has_configured_path: configured.len() > 1 && configured.contains(root),
            }
        });
        let now = (self.clock)();
        LeaderContact {
            is_isolated: state.neighbors.live_links(&self.me, &state.announcements, now).is_empty(),
            last_contact_at: match *root == self.me {
                true => (!is_substitute).then_some(now),
                false => state.neighbors.last_response_from(&paths.next_hops, now),
            },
            has_configured_path: paths.has_configured_path && !is_substitute,
        }
    }

    /// Returns whether a link to this node would connect `peer` to the Leader.
    ///
    /// This is the case if a node that precedes `peer` in the succession, possibly this one, is reachable without
    /// passing through `peer`. It also holds while the Leader is down and has no successor yet. The first node in the
    /// succession is always accepted, because it has no predecessor to look for.
    pub fn can_route_to_leader(&self, peer: &NodeId) -> bool {
        let topology = self.topology();
        if topology.succession.first() == Some(peer) {
            return true;
        }
        let graph = self.lock().announcements.graph();
        let reachable_without_peer = graph.reachable_over(&self.me, &|_, next| next != peer);
        topology.succession.iter().find(|node| *node == peer || reachable_without_peer.contains(node)) != Some(peer)
    }

    /// Returns the member that a client means by `HOST:PORT`: the one that is dialled there, or has announced it. Members
    /// in separate private networks can have the same address; the Leader is then preferred.
    pub fn member_at(&self, address: &str) -> Option<NodeId> {
        let has_address = |id: &&NodeId| {
            self.dial_address(id).is_some_and(|own| own == address)
                || self.lock().announcements.get(id).is_some_and(|announcement| *announcement.address == *address)
        };
        let leader = self.leader().id;
        [&leader].into_iter().chain(self.topology().members.keys()).find(has_address).cloned()
    }

    /// Returns the neighbour with which the shortest path to another member begins, if live links lead there.
    pub fn next_hop(&self, member: &NodeId) -> Option<NodeId> {
        let graph = self.lock().announcements.graph();
        shortest(&graph, &self.me, member, &|_| false, &BTreeSet::new())?.next_after(&self.me).cloned()
    }

    /// Returns the highest incarnation ever seen for a node.
    pub fn newest_incarnation(&self, node: &NodeId) -> u64 {
        self.lock().announcements.highest_number(node).map_or(0, |(incarnation, _)| incarnation)
    }

    /// Calls `read` with the announcements of the live nodes.
    pub fn with_announcements<T>(&self, read: impl FnOnce(&Announcements) -> T) -> T {
        read(&self.lock().announcements)
    }

    /// Returns whether a node is alive, according to the announcements received.
    pub fn is_alive(&self, node: &NodeId) -> bool {
        *node == self.me || self.lock().announcements.get(node).is_some()
    }
}
