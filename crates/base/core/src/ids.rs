//! Identifiers of nodes, teams, roles and links.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

const PREFIX_BYTES: usize = size_of::<u64>();

/// The configured id of a node, such as `A`. Cheap to clone, and ordered like its text.
#[derive(Clone)]
pub struct NodeId {
    /// The first bytes of the text, padded with zeros. Comparing ids is most of the work of membership in a large
    /// cluster, and this usually decides without reading the text.
    prefix: u64,
    text: Arc<str>,
}

impl NodeId {
    /// Returns the id as written in the configuration.
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl From<&str> for NodeId {
    fn from(id: &str) -> NodeId {
        let mut prefix = [0; PREFIX_BYTES];
        let length = id.len().min(PREFIX_BYTES);
        prefix[..length].copy_from_slice(&id.as_bytes()[..length]);
        NodeId { prefix: u64::from_be_bytes(prefix), text: id.into() }
    }
}

impl Ord for NodeId {
    #[inline]
    fn cmp(&self, other: &NodeId) -> Ordering {
        if self.prefix != other.prefix {
            return self.prefix.cmp(&other.prefix);
        }
        if self.text.len().min(other.text.len()) <= PREFIX_BYTES {
            return self.text.len().cmp(&other.text.len());
        }
        self.text.cmp(&other.text)
    }
}

impl PartialOrd for NodeId {
    #[inline]
    fn partial_cmp(&self, other: &NodeId) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for NodeId {
    #[inline]
    fn eq(&self, other: &NodeId) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for NodeId {}

impl Hash for NodeId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

impl Serialize for NodeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<NodeId, D::Error> {
        Ok(String::deserialize(deserializer)?.as_str().into())
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_compare_like_their_text() {
        let texts =
            ["", "A", "A\0", "A\0B", "N10", "N9", "laptop-1", "laptop-10", "laptop-2", "laptop-100", "laptop-11", "é"];
        for a in texts {
            for b in texts {
                assert_eq!(NodeId::from(a).cmp(&b.into()), a.cmp(b), "{a:?} and {b:?}");
            }
        }
    }
}
