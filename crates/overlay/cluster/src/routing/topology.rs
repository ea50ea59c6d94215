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
    /// All members, in order of [succession](super::succession).
    pub succession: Vec<NodeId>,
}

impl Topology {
    /// Creates a topology whose succession has the Leader, the `listed` nodes, and then the rest by role and id.
    pub fn new(version: u64, members: BTreeMap<NodeId, MemberRole>, links: Graph, listed: &[NodeId]) -> Topology {
        let ranks: BTreeMap<&NodeId, usize> = listed.iter().zip(0..).collect();
        let mut succession: Vec<NodeId> = members.keys().cloned().collect();
        succession.sort_by_cached_key(|id| {
            let role = members[id].role;
            (role != Role::Leader, ranks.get(id).copied().unwrap_or(usize::MAX), role)
        });
        Topology { version, members, links, succession }
    }

    /// Returns whether a link between the two nodes is configured.
    pub fn are_neighbors(&self, a: &NodeId, b: &NodeId) -> bool {
        self.links.contains(&Link::between(a, b))
    }

    /// Returns whether `node` is a member of `team`.
    pub fn is_in_team(&self, node: &NodeId, team: &Team) -> bool {
        self.members.get(node).is_some_and(|member| member.team == *team)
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
