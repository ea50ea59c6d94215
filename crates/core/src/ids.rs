//! Identifiers of nodes, teams, roles and links.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The configured id of a process, such as `A`. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(Arc<str>);

impl NodeId {
    /// The id as written in the configuration.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for NodeId {
    fn from(text: &str) -> NodeId {
        NodeId(text.into())
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The ids in their order, with this between them.
pub fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>, between: &str) -> String {
    nodes.into_iter().map(NodeId::as_str).collect::<Vec<_>>().join(between)
}

/// The name of a team, such as `green`. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Team(Arc<str>);

impl Team {
    /// The name as written in the configuration.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Team {
    fn from(text: &str) -> Team {
        Team(text.into())
    }
}

impl fmt::Display for Team {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for Team {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What a process is for; any role may hold data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Takes the queries of clients and answers for them.
    Leader,
    /// The first hop of its team.
    TeamLeader,
    /// Scans.
    Worker,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Role::Leader => "leader",
            Role::TeamLeader => "team_leader",
            Role::Worker => "worker",
        })
    }
}

/// Two nodes that can speak to each other, in id order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Link {
    low: NodeId,
    high: NodeId,
}

impl Link {
    /// The link between two nodes; the order in which they are named does not matter.
    pub fn between(a: &NodeId, b: &NodeId) -> Link {
        let (low, high) = if a <= b { (a, b) } else { (b, a) };
        Link { low: low.clone(), high: high.clone() }
    }

    /// Both ends, the lower id first.
    pub fn ends(&self) -> (&NodeId, &NodeId) {
        (&self.low, &self.high)
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.low, self.high)
    }
}
