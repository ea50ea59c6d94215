//! Identifiers of nodes, teams, roles and links.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The configured id of a node, such as `A`. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(Arc<str>);

impl NodeId {
    /// Returns the id as written in the configuration.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for NodeId {
    fn from(id: &str) -> NodeId {
        NodeId(id.into())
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

/// Joins node ids with `separator`, preserving their order.
pub fn join_ids<'a>(nodes: impl IntoIterator<Item = &'a NodeId>, separator: &str) -> String {
    nodes.into_iter().map(NodeId::as_str).collect::<Vec<_>>().join(separator)
}

/// Identifies one run of a node process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInstance {
    pub id: NodeId,
    /// A number that increases each time the node starts.
    pub incarnation: u64,
}

/// The name of a team, such as `green`. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Team(Arc<str>);

impl Team {
    /// Returns the name as written in the configuration.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Team {
    fn from(name: &str) -> Team {
        Team(name.into())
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

/// The configured role of a node. A node of any role may store data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Accepts queries from clients and coordinates their execution.
    Leader,
    /// Receives the Leader's requests for its team and forwards them to the workers.
    TeamLeader,
    /// Scans partitions.
    Worker,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A formatter is a serializer that writes the serde name of a unit variant.
        self.serialize(f)
    }
}

/// An undirected connection between two nodes. The ends are stored in id order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Link {
    low: NodeId,
    high: NodeId,
}

impl Link {
    /// Creates the link between two nodes. The order of the arguments does not matter.
    pub fn between(a: &NodeId, b: &NodeId) -> Link {
        let (low, high) = if a <= b { (a, b) } else { (b, a) };
        Link { low: low.clone(), high: high.clone() }
    }

    /// Returns both ends, the lower id first.
    pub fn ends(&self) -> (&NodeId, &NodeId) {
        (&self.low, &self.high)
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.low, self.high)
    }
}
