//! Who is in the overlay, as what, and which links there should be, whether they are up or not.
//!
//! One value of one version, from which everything that a node decides about others follows. It begins as the
//! configuration's; what lets members come and go publishes the next version. Who is alive, and what is up,
//! [`super::announcements`] tell.

use std::collections::BTreeMap;

use overlay_core::{Link, NodeId, Role, Team};

use super::Graph;

/// What a node is in the overlay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberRole {
    pub team: Team,
    pub role: Role,
    /// Whether it is given partitions.
    pub holds_data: bool,
}

/// All of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// Counts the changes since the process began.
    pub version: u64,
    pub members: BTreeMap<NodeId, MemberRole>,
    pub links: Graph,
    /// Who leads in the Leader's place, before others; empty: nobody in particular.
    pub succession: Vec<NodeId>,
}

impl Topology {
    /// Whether the two should be linked.
    pub fn are_neighbors(&self, a: &NodeId, b: &NodeId) -> bool {
        self.links.contains(&Link::between(a, b))
    }

    /// Whether there is such a node, and it is of the team.
    pub fn is_of_team(&self, node: &NodeId, team: &Team) -> bool {
        self.members.get(node).is_some_and(|member| member.team == *team)
    }

    /// The nodes in the order in which they lead, see [`super::succession`]: the Leader, those that were named, and the
    /// others by role and id.
    pub fn succession(&self) -> Vec<&NodeId> {
        let place = |node: &NodeId| self.succession.iter().position(|named| named == node).unwrap_or(usize::MAX);
        let mut nodes: Vec<(&NodeId, &MemberRole)> = self.members.iter().collect();
        nodes.sort_by_key(|(node, member)| (member.role != Role::Leader, place(node), member.role, *node));
        nodes.into_iter().map(|(node, _)| node).collect()
    }

    /// Whether the node is given partitions.
    pub fn holds_data(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some_and(|member| member.holds_data)
    }

    /// The nodes that are given partitions, and their teams.
    pub fn data_members(&self) -> BTreeMap<NodeId, Team> {
        let holding = self.members.iter().filter(|(_, member)| member.holds_data);
        holding.map(|(node, member)| (node.clone(), member.team.clone())).collect()
    }
}
