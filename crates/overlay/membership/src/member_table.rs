//! This node's replica of the table of joined members. It is stored on disk, changed by Leaders and reconciled with
//! neighbours. Announcements, placement and links treat joined members like configured ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_cluster::routing::{Announcements, JoinState, JoinedNode, JoinedNodes, Placement, Topology};
use overlay_config::{Config, join_host_port};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::{NodeId, PartitionId};
use overlay_runtime::state_dir::{JOINED_FILE, StateDir, StateError, dial_address};
use overlay_transport::member_address;

use super::{Membership, MembershipState};

/// This node's replica of the member table.
///
/// Invariant: `digest` is the digest of `nodes`, and `handed_over` is empty until this process learns of its removal.
pub(crate) struct MemberTable {
    nodes: Arc<JoinedNodes>,
    digest: u64,
    /// The partitions that other members held when this node learned of its removal.
    pub(crate) handed_over: BTreeSet<PartitionId>,
    has_unsaved_changes: bool,
}

impl MemberTable {
    /// Reads the stored table and merges the one in the configuration into it.
    pub(crate) fn open(state_dir: &StateDir, config: &Config) -> Result<MemberTable, StateError> {
        let mut nodes: JoinedNodes = state_dir.load_value(JOINED_FILE)?.unwrap_or_default();
        nodes.merge_all(&config.members);
        Ok(MemberTable {
            digest: nodes.digest(),
            nodes: Arc::new(nodes),
            handed_over: BTreeSet::new(),
            has_unsaved_changes: false,
        })
    }

    pub(crate) fn nodes(&self) -> &Arc<JoinedNodes> {
        &self.nodes
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn has_unsaved_changes(&self) -> bool {
        self.has_unsaved_changes
    }

    pub(crate) fn save(&mut self, state_dir: &StateDir) {
        let result = state_dir.store_value(JOINED_FILE, &*self.nodes);
        if let Err(error) = &result
            && !self.has_unsaved_changes
        {
            tracing::warn!(%error, "cannot store the member table; retrying");
        }
        self.has_unsaved_changes = result.is_err();
    }

    /// Replaces the table and logs the changes. Calls `held_by_others` if `next` removes this node.
    fn replace(
        &mut self,
        next: JoinedNodes,
        me: &NodeId,
        held_by_others: impl FnOnce(&JoinedNodes) -> BTreeSet<PartitionId>,
    ) {
        if next.has_state(me, JoinState::Left) && !self.nodes.has_state(me, JoinState::Left) {
            // This cannot be done later: the node's links close, and it would then compute a placement of its own.
            self.handed_over = held_by_others(&next);
        }
        for (id, node) in next.members().filter(|(id, _)| self.nodes.member(id).is_none()) {
            tracing::info!(%id, team = %node.team, host = node.host, port = node.port, "a node joined the cluster");
        }
        for (id, _) in self.nodes.members().filter(|(id, _)| next.has_state(id, JoinState::Left)) {
            tracing::info!(%id, "a node left the cluster");
        }
        self.digest = next.digest();
        self.nodes = Arc::new(next);
    }
}

impl Membership {
    /// Returns the member table, including members that have left.
    pub fn joined_nodes(&self) -> Arc<JoinedNodes> {
        Arc::clone(self.lock().members.nodes())
    }

    /// Returns whether any node has ever joined.
    pub fn has_joined_nodes(&self) -> bool {
        !self.lock().members.nodes().is_empty()
    }

    /// Returns this node's entry in the member table.
    pub fn own_entry(&self) -> Option<JoinedNode> {
        self.lock().members.nodes().get(&self.me).cloned()
    }

    /// Returns the address at which a node can be dialled. A configuration file takes precedence over the member table,
    /// but the member table takes precedence over the configuration that a node received when it joined.
    pub fn dial_address(&self, id: &NodeId) -> Option<String> {
        let published = || self.lock().members.nodes().get(id).map(|node| join_host_port(&node.host, node.port));
        match self.config.joined.is_some() || self.config.process(id).is_none() {
            true => published().or_else(|| dial_address(&self.config, id)),
            false => dial_address(&self.config, id),
        }
    }

    /// Returns the [address](member_address) under which this node's connectors reach a member.
    pub fn member_address(&self, id: &NodeId) -> Option<String> {
        Some(member_address::join(id, &self.dial_address(id)?))
    }

    /// Returns whether this node is handing its partitions over, or has been removed.
    pub fn is_leaving(&self) -> bool {
        self.own_entry().is_some_and(|entry| matches!(entry.state, JoinState::Leaving | JoinState::Left))
    }

    /// Returns whether this node was removed from the cluster.
    pub fn has_left(&self) -> bool {
        self.config.is_removable(&self.me) && self.lock().members.nodes().has_state(&self.me, JoinState::Left)
    }

    /// Records that a neighbour is linked to another process with this node's id. Ignored while this process has a link
    /// of its own: the member table then decides between the two processes, so that only one of them stops.
    pub fn record_id_rejection(&self, neighbor: &NodeId) {
        let now = (self.clock)();
        let state = &mut *self.lock();
        if state.neighbors.live_links(&self.me, &state.announcements, now).is_empty() {
            state.neighbors.record_id_rejection(neighbor);
        }
    }

    /// Returns the evidence that another process has this node's id, if there is any.
    pub fn id_conflict(&self) -> Option<String> {
        let state = self.lock();
        let admitted_ms = self.config.members.get(&self.me).map_or(0, |own_entry| own_entry.admitted_ms);
        match state.members.nodes().replacement_of(&self.me, admitted_ms) {
            Some(later) => Some(format!("it was admitted later, at {}", join_host_port(&later.host, later.port))),
            None => state.neighbors.id_rejected_by().map(|neighbor| format!("{neighbor} has a link to it")),
        }
    }

    /// Updates a member's entry. The change is on this node's disk when the call returns.
    pub fn update_member(&self, id: NodeId, node: JoinedNode) -> Result<(), Failure> {
        {
            let mut state = self.lock();
            let mut next = JoinedNodes::clone(state.members.nodes());
            next.update(id, self.unix_ms(), node);
            let result = self.state_dir.store_value(JOINED_FILE, &next);
            result.map_err(|error| Failure::new(Reason::Storage, error.to_string()).with_node(&self.me))?;
            self.set_member_table(&mut state, next);
        }
        self.announce_self();
        Ok(())
    }

    /// Records this node's own removal, after a handover during which its entry had `version`. A failing disk does not
    /// prevent that, because it is a common reason to remove a node.
    ///
    /// # Errors
    /// `NOT_SYNCHRONIZED` if `id` is another node, or if the entry has changed: a cancelled handover lets the node take
    /// data again.
    pub fn confirm_removal(&self, id: &NodeId, version: u64) -> Result<(), Failure> {
        {
            let mut state = self.lock();
            let mut next = JoinedNodes::clone(state.members.nodes());
            let Some(entry) = next.get(id).filter(|entry| *id == self.me && entry.may_be_removed_at(version)) else {
                let message = format!("the handover of {id} was interrupted; it remains a member");
                return Err(Failure::new(Reason::NotSynchronized, message).with_node(&self.me));
            };
            let removal = JoinedNode { state: JoinState::Left, ..entry.clone() };
            next.update(id.clone(), self.unix_ms(), removal);
            self.set_member_table(&mut state, next);
            state.members.save(&self.state_dir);
        }
        self.announce_self();
        Ok(())
    }

    /// Merges a neighbour's member table into this node's.
    pub(crate) fn merge_member_table(&self, neighbor_table: JoinedNodes) {
        let state = &mut *self.lock();
        if self.merge_members(state, &neighbor_table) {
            self.announce_locked(state, (self.clock)());
        }
    }

    /// Merges entries into the member table, and returns whether it has changed.
    pub(crate) fn merge_members(&self, state: &mut MembershipState, entries: &JoinedNodes) -> bool {
        if entries.iter().all(|(id, node)| state.members.nodes().get(id) >= Some(node)) {
            return false;
        }
        let mut next = JoinedNodes::clone(state.members.nodes());
        next.merge_all(entries);
        self.set_member_table(state, next);
        state.members.save(&self.state_dir);
        true
    }

    /// Returns the failure domain of each member.
    pub(crate) fn failure_domains(&self, state: &MembershipState) -> BTreeMap<NodeId, String> {
        let ids = state.announcements.members();
        ids.filter_map(|id| Some((id.clone(), self.failure_domain(state, id)?))).collect()
    }

    /// Returns the address that a member shares with those that fail together with it: that of its router, or else its host.
    pub(crate) fn failure_domain(&self, state: &MembershipState, id: &NodeId) -> Option<String> {
        let entry = state.members.nodes().get(id);
        if let Some(router) = entry.and_then(|entry| entry.router) {
            return Some(router.to_string());
        }
        let joined_host = state.members.nodes().member(id).map(|entry| &entry.host);
        joined_host.or_else(|| self.config.process(id).map(|process| &process.host)).cloned()
    }

    fn set_member_table(&self, state: &mut MembershipState, next: JoinedNodes) {
        let topology = build_topology(&self.config, &next, &self.me, self.topology().version + 1);
        state
            .members
            .replace(next, &self.me, |next| held_by_others(state.placer.current(), &state.announcements, next));
        state.announcements.configure(topology.members.keys().cloned().collect());
        self.topology.send_replace(Arc::new(topology));
    }

    /// Subscribes to changes of the topology.
    pub fn topology_changes(&self) -> tokio::sync::watch::Receiver<Arc<Topology>> {
        self.topology.subscribe()
    }
}

/// Builds the topology. A removed node stays in its own topology until it has stopped.
pub(crate) fn build_topology(config: &Config, joined: &JoinedNodes, me: &NodeId, version: u64) -> Topology {
    let configured = config.topology();
    let mut topology = joined.extend_topology(&configured, version);
    if topology.members.contains_key(me) {
        return topology;
    }
    topology.members.extend(configured.members.into_iter().filter(|(id, _)| id == me));
    Topology::new(version, topology.members, topology.links, &topology.succession)
}

/// Returns the partitions that are held by all the members they are placed on, none of which is leaving or removed.
fn held_by_others(
    placement: Option<&Arc<Placement>>,
    announcements: &Announcements,
    joined: &JoinedNodes,
) -> BTreeSet<PartitionId> {
    let is_held = |id: &PartitionId, node: &NodeId| {
        let is_staying = !joined.has_state(node, JoinState::Leaving) && !joined.has_state(node, JoinState::Left);
        is_staying
            && announcements
                .get(node)
                .is_some_and(|announcement| announcement.loaded_partitions.binary_search(id).is_ok())
    };
    let placed = placement.into_iter().flat_map(|placement| &placement.replica_nodes);
    let held = placed.filter(|(id, nodes)| !nodes.is_empty() && nodes.iter().all(|node| is_held(id, node)));
    held.map(|(id, _)| *id).collect()
}

/// Returns the members that are handing their partitions over.
pub(crate) fn leaving_members(joined: &JoinedNodes) -> impl Iterator<Item = &NodeId> {
    joined.members().filter(|(_, node)| node.state == JoinState::Leaving).map(|(id, _)| id)
}
