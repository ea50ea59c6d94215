//! The member table: the nodes that joined a running cluster, their addresses, and whether they are leaving.
//!
//! Every node keeps the whole table and merges its neighbors' tables into it. If two entries have the same id, the
//! greater one according to the ordering of [`JoinedNode`] wins.
//!
//! Invariants:
//! - If two nodes were admitted with the same id during a network split, the later one replaces the earlier one.
//! - A removal is final: no concurrent change to the entry restores the node. Only a new admission can reuse its id.
//! - Links and succession are functions of the table, so nodes with equal tables agree on both.

use std::collections::BTreeMap;
use std::net::IpAddr;

use overlay_core::{Link, NodeId, Role, Team};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{MemberRole, Topology, rings};
use crate::identity::ClusterId;

/// The maximum number of joined members.
pub const MEMBERS_MAX: usize = 2000;
/// The maximum number of entries. Beyond it, the oldest removal is discarded.
const ENTRIES_MAX: usize = MEMBERS_MAX + 500;
/// A bit set in the version of a removal, which makes it greater than any version derived from a clock.
const REMOVAL_BIT: u64 = 1 << 62;

/// The state of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JoinState {
    /// The node is a member and is assigned partitions.
    Member,
    /// The node is handing its partitions over to other members.
    Leaving,
    /// The node has been removed permanently.
    Left,
    /// The configuration determines whether the node is a member. The entry only publishes its address to joined nodes.
    Configured,
}

/// An entry of the member table. Entries are compared field by field, in declaration order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JoinedNode {
    /// When the node was admitted, in Unix milliseconds. Distinguishes nodes that were given the same id. 0 for
    /// configured nodes.
    #[serde(default)]
    pub admitted_ms: u64,
    /// The version of the entry: Unix milliseconds, or one more than the previous version.
    #[serde(rename = "number")]
    pub version: u64,
    pub state: JoinState,
    pub team: Team,
    pub host: String,
    pub port: u16,
    /// The node's neighbors beyond those on the [`rings`]: the member through which it has joined, if it cannot dial the Leader.
    pub neighbors: Vec<NodeId>,
    /// The address from which other members see the node's connections come, if that is not `host`. Nodes behind one router
    /// fail together, and cannot be dialled from outside.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub router: Option<IpAddr>,
}

impl JoinedNode {
    /// Returns whether the node has been leaving without interruption since its entry had `version`, or has left.
    pub fn may_be_removed_at(&self, version: u64) -> bool {
        self.state == JoinState::Left || (self.state == JoinState::Leaving && self.version == version)
    }

    fn is_member(&self) -> bool {
        matches!(self.state, JoinState::Member | JoinState::Leaving)
    }
}

/// The member table, keyed by node id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JoinedNodes(BTreeMap<NodeId, JoinedNode>);

impl JoinedNodes {
    /// Iterates over the members, including those that are leaving.
    pub fn members(&self) -> impl Iterator<Item = (&NodeId, &JoinedNode)> {
        self.0.iter().filter(|(_, node)| node.is_member())
    }

    /// Iterates over all entries.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &JoinedNode)> {
        self.0.iter()
    }

    /// Returns the entry of a member.
    pub fn member(&self, id: &NodeId) -> Option<&JoinedNode> {
        self.0.get(id).filter(|node| node.is_member())
    }

    /// Returns the member that has taken over `id` from the node that was admitted at `admitted_ms`, if there is one.
    pub fn replacement_of(&self, id: &NodeId, admitted_ms: u64) -> Option<&JoinedNode> {
        self.member(id).filter(|node| node.admitted_ms > admitted_ms)
    }

    /// Returns an entry in any state.
    pub fn get(&self, id: &NodeId) -> Option<&JoinedNode> {
        self.0.get(id)
    }

    /// Returns whether the node has an entry in this state.
    pub fn has_state(&self, id: &NodeId, state: JoinState) -> bool {
        self.0.get(id).is_some_and(|node| node.state == state)
    }

    /// Returns whether no node has ever joined.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a digest of the table. Equal digests imply equal tables.
    pub fn digest(&self) -> u64 {
        if self.0.is_empty() {
            return 0;
        }
        // Serialization cannot fail because all map keys are strings.
        serde_json::to_vec(self).map_or(0, |json| xxh3_64(&json))
    }

    /// Returns the id for a cluster whose state has format 3 or earlier, and therefore none. All members know the first
    /// admission, so they agree without a message, even if some are dead.
    pub fn first_admission_id(&self) -> Option<ClusterId> {
        let admissions = self.0.iter().filter(|(_, node)| node.admitted_ms != 0);
        let (admitted_ms, id) = admissions.map(|(id, node)| (node.admitted_ms, id)).min()?;
        Some(ClusterId(xxh3_64_with_seed(id.as_str().as_bytes(), admitted_ms)))
    }

    /// Merges one entry; returns whether the table changed.
    pub fn merge(&mut self, id: NodeId, incoming: JoinedNode) -> bool {
        match self.0.get(&id) {
            Some(existing) if *existing >= incoming => return false,
            _ => drop(self.0.insert(id, incoming)),
        }
        if self.0.len() > ENTRIES_MAX {
            let removals = self.0.iter().filter(|(_, node)| node.state == JoinState::Left);
            let oldest = removals.min_by_key(|(_, node)| node.version).map(|(id, _)| id.clone());
            oldest.and_then(|id| self.0.remove(&id));
        }
        true
    }

    /// Merges another table; returns whether this one changed.
    pub fn merge_all(&mut self, other: &JoinedNodes) -> bool {
        let mut is_changed = false;
        for (id, node) in other.iter() {
            is_changed |= self.merge(id.clone(), node.clone());
        }
        is_changed
    }

    /// Writes the next version of an entry. Has no effect if the node was removed, or if a later node was admitted with
    /// its id.
    pub fn update(&mut self, id: NodeId, unix_ms: u64, node: JoinedNode) {
        let previous = self.0.get(&id).filter(|existing| existing.admitted_ms == node.admitted_ms);
        if previous.is_some_and(|existing| existing.state == JoinState::Left) {
            return;
        }
        let number = unix_ms.max(previous.map_or(0, |existing| existing.version.saturating_add(1)));
        let version = if node.state == JoinState::Left { number | REMOVAL_BIT } else { number };
        self.merge(id, JoinedNode { version, ..node });
    }

    /// Builds the topology from the configured topology and this table.
    ///
    /// The table's members follow the configured ones in the succession: those behind a router last, and
    /// otherwise the oldest first. They include the node with which the cluster began, which then has no role of its
    /// own. No link is added between two configured nodes.
    pub fn extend_topology(&self, configured: &Topology, version: u64) -> Topology {
        let mut members = configured.members.clone();
        // Of the configured nodes, only the founding node, which has the Leader role, can be removed through this
        // table.
        members.retain(|id, member| member.role != Role::Leader || !self.has_state(id, JoinState::Left));
        let mut succession = configured.succession.clone();
        succession.retain(|id| self.member(id).is_none());
        let mut joined_members: Vec<(&NodeId, &JoinedNode)> = self.members().collect();
        joined_members.sort_by_key(|(id, node)| (node.router.is_some(), node.admitted_ms, *id));
        for (id, node) in &joined_members {
            let member = MemberRole { team: node.team.clone(), role: Role::Worker, holds_data: true };
            members.insert((*id).clone(), member);
            succession.push((*id).clone());
        }

        let mut topology = Topology::new(version, members, configured.links.clone(), &succession);
        let host_of = |id: &NodeId| self.get(id).map_or("", |node| node.host.as_str());
        for link in rings::links(&topology.succession, host_of) {
            let (low, high) = link.ends();
            if self.member(low).is_some() || self.member(high).is_some() {
                topology.links.insert(link);
            }
        }
        for (id, node) in joined_members {
            for other in node.neighbors.iter().filter(|other| topology.members.contains_key(*other)) {
                topology.links.insert(Link::between(id, other));
            }
        }
        topology
    }

    /// Returns the entries that `earlier` lacks, or has in another version.
    pub fn changes_since(&self, earlier: &JoinedNodes) -> JoinedNodes {
        let changed = self.iter().filter(|(id, node)| earlier.get(id) != Some(node));
        JoinedNodes(changed.map(|(id, node)| (id.clone(), node.clone())).collect())
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::ids::join_ids;

    use super::*;
    use crate::routing::Graph;

    fn node(admitted_ms: u64, state: JoinState) -> JoinedNode {
        let team = "green".into();
        let host = "10.0.0.7".into();
        JoinedNode {
            admitted_ms,
            version: 0,
            state,
            team,
            host,
            port: 60_051,
            neighbors: vec!["gone".into()],
            router: None,
        }
    }

    fn single_node_topology(id: &str) -> Topology {
        let member = MemberRole { team: "green".into(), role: Role::Leader, holds_data: true };
        Topology::new(0, [(id.into(), member)].into(), Graph::default(), &[])
    }

    #[test]
    fn removal_overrides_later_changes_but_not_new_admission() {
        let id = NodeId::from("N2");
        let table = |unix_ms, entry| {
            let mut table = JoinedNodes::default();
            table.update(id.clone(), unix_ms, entry);
            table
        };
        let removed = table(10, node(5, JoinState::Left));
        let updated = table(99, node(5, JoinState::Member));
        for (mut merged, other) in [(removed.clone(), &updated), (updated.clone(), &removed)] {
            merged.merge_all(other);
            merged.update(id.clone(), 100, node(5, JoinState::Member));
            assert_eq!(merged, removed);
            assert!(merged.merge_all(&table(20, node(20, JoinState::Member))));
            assert!(!merged.merge_all(&removed) && merged.member(&id).is_some());
        }
    }

    #[test]
    fn cancelled_handover_permits_no_removal() {
        let id = NodeId::from("N2");
        let mut table = JoinedNodes::default();
        let mut step = |state| {
            table.update(id.clone(), 10, node(5, state));
            table.get(&id).unwrap().clone()
        };
        let leaving = step(JoinState::Leaving);
        assert!(leaving.may_be_removed_at(leaving.version));
        let cancelled = step(JoinState::Member);
        assert!(!cancelled.may_be_removed_at(leaving.version) && !cancelled.may_be_removed_at(cancelled.version));
        assert!(!step(JoinState::Leaving).may_be_removed_at(leaving.version));
        assert!(step(JoinState::Left).may_be_removed_at(leaving.version), "a repeated request succeeds");
    }

    #[test]
    fn cluster_stays_connected_after_any_two_failures() {
        let configured = single_node_topology("first");
        let mut joined = JoinedNodes::default();
        assert_eq!((joined.extend_topology(&configured, 0), joined.digest()), (configured.clone(), 0));
        for (admitted_ms, id) in (1..).zip(["e", "d", "c", "b", "a"]) {
            joined.update(id.into(), admitted_ms, node(admitted_ms, JoinState::Member));
        }
        let topology = joined.extend_topology(&configured, 3);
        assert_eq!(join_ids(&topology.succession, " "), "first e d c b a");
        let ids: Vec<&NodeId> = topology.members.keys().collect();
        for failed_nodes in ids.iter().flat_map(|first| ids.iter().map(move |other| [*first, *other])) {
            let live_nodes: Vec<&NodeId> = ids.iter().copied().filter(|id| !failed_nodes.contains(id)).collect();
            let reachable = topology.links.subgraph(&|id| !failed_nodes.contains(&id)).reachable(live_nodes[0]);
            assert_eq!(reachable.len(), live_nodes.len(), "without {failed_nodes:?}");
        }
        for (id, admitted_ms) in [("first", 0), ("d", 2)] {
            joined.update(id.into(), 9, node(admitted_ms, JoinState::Left));
        }
        let topology = joined.extend_topology(&configured, 4);
        assert_eq!(join_ids(&topology.succession, " "), "e c b a");
        assert_eq!(topology.links.links().count(), 6);
    }

    #[test]
    fn first_node_is_an_ordinary_member_and_those_behind_routers_come_last() {
        let mut joined = JoinedNodes::default();
        let router = Some(IpAddr::from([203, 0, 113, 1]));
        for (admitted_ms, id, router) in [(0, "first", router), (1, "home", router), (2, "hub", None)] {
            joined.update(id.into(), 9, JoinedNode { router, ..node(admitted_ms, JoinState::Member) });
        }
        let topology = joined.extend_topology(&single_node_topology("first"), 1);
        assert_eq!(join_ids(&topology.succession, " "), "hub first home");
        assert!(topology.members.values().all(|member| member.role == Role::Worker));
    }

    #[test]
    fn members_of_an_earlier_format_derive_one_id_whatever_they_have_missed() {
        let id_of = |entries: &[(&str, u64, JoinState)]| {
            let mut table = JoinedNodes::default();
            entries
                .iter()
                .for_each(|(id, admitted_ms, state)| table.update((*id).into(), 9, node(*admitted_ms, *state)));
            table.first_admission_id()
        };
        let first = ("N1", 0, JoinState::Member);
        let early = id_of(&[("N2", 5, JoinState::Member)]);
        assert!(early.is_some() && id_of(&[first]).is_none());
        assert_eq!(id_of(&[first, ("N2", 5, JoinState::Left), ("N3", 7, JoinState::Member)]), early);
        assert_ne!(id_of(&[first, ("N2", 6, JoinState::Member)]), early);
    }

    #[test]
    fn reads_the_table_of_version_0_1_0() {
        let json = r#"{"N2":{"number":7,"state":"member","team":"all","host":"h","port":9,"neighbors":["N1"]}}"#;
        let joined: JoinedNodes = serde_json::from_str(json).unwrap();
        assert_eq!(join_ids(&joined.extend_topology(&single_node_topology("N1"), 0).succession, " "), "N1 N2");
    }
}
