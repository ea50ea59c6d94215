//! The intended shape of the cluster: its members, their roles, and the links that should exist.
//!
//! A [`Topology`] is a versioned value on which a node bases all its decisions about other nodes. The first version
//! comes from the configuration, and each membership change publishes a new one. The nodes and links that are actually
//! up are tracked by [`super::announcements`].

use std::collections::BTreeMap;

use overlay_core::{Link, NodeId, Role, Team};

use super::Graph;

/// The team and role of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberRole {
    pub team: Team,
    pub role: Role,
    /// Whether partitions are placed on the member.
    pub holds_data: bool,
}

/// The members and configured links of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// The number of changes since the process started.
    pub version: u64,
    pub members: BTreeMap<NodeId, MemberRole>,
    pub links: Graph,
    /// The nodes that take over from the Leader ahead of all others, in order. May be empty.
    pub succession: Vec<NodeId>,
}

impl Topology {
    /// Returns whether a link between the two nodes is configured.
    pub fn are_neighbors(&self, a: &NodeId, b: &NodeId) -> bool {
        self.links.contains(&Link::between(a, b))
    }

    /// Returns whether `node` is a member of `team`.
    pub fn is_in_team(&self, node: &NodeId, team: &Team) -> bool {
        self.members.get(node).is_some_and(|member| member.team == *team)
    }

    /// Returns the nodes in order of [succession](super::succession): the Leader, the explicitly listed nodes, and then
    /// the rest by role and id.
    pub fn succession(&self) -> Vec<&NodeId> {
        let rank = |node: &NodeId| self.succession.iter().position(|listed| listed == node).unwrap_or(usize::MAX);
        let mut nodes: Vec<(&NodeId, &MemberRole)> = self.members.iter().collect();
        nodes.sort_by_key(|(node, member)| (member.role != Role::Leader, rank(node), member.role, *node));
        nodes.into_iter().map(|(node, _)| node).collect()
    }

    /// Returns whether partitions are placed on `node`.
    pub fn holds_data(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some_and(|member| member.holds_data)
    }

    /// Returns the members on which partitions are placed, with their teams.
    pub fn data_members(&self) -> BTreeMap<NodeId, Team> {
        let members = self.members.iter().filter(|(_, member)| member.holds_data);
        members.map(|(node, member)| (node.clone(), member.team.clone())).collect()
    }
}
