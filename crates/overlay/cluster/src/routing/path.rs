//! Paths through the overlay network, and the shortest-path search that selects them.
//!
//! The search ignores load and data, so all nodes with the same snapshot find the same path. It selects the path whose
//! links [cost](super::cost) least, and among those the one with the fewest hops. Among those, it selects the path that
//! contains the largest number of nodes that the caller marks as *preferred*. Remaining ties are broken by node id.
//!
//! The algorithm is Dijkstra's. All three criteria are additive, and every link adds a hop, so the best path to a node is
//! the best path to a neighbor, plus one link.
//!
//! Invariant: a [`Path`] is never empty and contains no node twice.

use std::collections::BTreeSet;
use std::fmt;

use overlay_core::ids::join_ids;
use overlay_core::{Link, NodeId};
use serde::{Deserialize, Serialize};

use super::Graph;

/// The nodes from the reader to the replica node, inclusive, formatted as `A → E → F`. The path has one node if the
/// reader stores the data itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Vec<NodeId>", into = "Vec<NodeId>")]
pub struct Path(Vec<NodeId>);

/// The error returned when a list of nodes is not a valid path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPath {
    #[error("the path is empty")]
    Empty,
    #[error("the path {path} contains {node} twice")]
    Loop { path: String, node: NodeId },
}

impl Path {
    /// Creates a path that consists of a single node.
    pub fn single(node: NodeId) -> Path {
        Path(vec![node])
    }

    /// Returns the nodes in order.
    pub fn nodes(&self) -> &[NodeId] {
        &self.0
    }

    /// Returns the last node.
    pub fn destination(&self) -> &NodeId {
        self.0.last().expect("a path is never empty")
    }

    /// Returns the number of links.
    pub fn hops(&self) -> usize {
        self.0.len() - 1
    }

    /// Returns the links in order, starting at the reader.
    pub fn links(&self) -> impl Iterator<Item = Link> {
        self.0.windows(2).map(|pair| Link::between(&pair[0], &pair[1]))
    }

    /// Returns the node after `node`, or `None` if `node` is the destination or is not on the path.
    pub fn next_after(&self, node: &NodeId) -> Option<&NodeId> {
        let position = self.0.iter().position(|n| n == node)?;
        self.0.get(position + 1)
    }

    fn extended(&self, node: &NodeId) -> Path {
        Path(self.0.iter().chain([node]).cloned().collect())
    }
}

impl TryFrom<Vec<NodeId>> for Path {
    type Error = InvalidPath;

    fn try_from(nodes: Vec<NodeId>) -> Result<Path, InvalidPath> {
        if nodes.is_empty() {
            return Err(InvalidPath::Empty);
        }
        let mut seen = BTreeSet::new();
        let repeated = nodes.iter().find(|node| !seen.insert(*node)).cloned();
        match repeated {
            Some(node) => Err(InvalidPath::Loop { path: Path(nodes).to_string(), node }),
            None => Ok(Path(nodes)),
        }
    }
}

impl From<Path> for Vec<NodeId> {
    fn from(path: Path) -> Vec<NodeId> {
        path.0
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&join_ids(&self.0, " → "))
    }
}

/// Returns the best path from `from` to `to` that uses none of `avoided_links`, or `None` if there is no such path.
///
/// See the module documentation for the tie-breaking rules. Callers prefer the nodes of the destination's team, so that
/// a path enters the team through its team leader.
pub fn shortest(
    graph: &Graph,
    from: &NodeId,
    to: &NodeId,
    is_preferred: &dyn Fn(&NodeId) -> bool,
    avoided_links: &BTreeSet<Link>,
) -> Option<Path> {
    let mut settled = BTreeSet::new();
    let start = RankedPath { length_ms: 0, hops: 0, other_nodes: 0, path: Path::single(from.clone()) };
    let mut queue = BTreeSet::from([start]);
    while let Some(best) = queue.pop_first() {
        let node = best.path.destination();
        if node == to {
            return Some(best.path);
        }
        if !settled.insert(node.clone()) {
            continue;
        }
        for neighbor in graph.neighbors(node) {
            if settled.contains(neighbor) || avoided_links.contains(&Link::between(node, neighbor)) {
                continue;
            }
            queue.insert(RankedPath {
                length_ms: best.length_ms + graph.cost(node, neighbor).length_ms(),
                hops: best.hops + 1,
                other_nodes: best.other_nodes + usize::from(!is_preferred(neighbor)),
                path: best.path.extended(neighbor),
            });
        }
    }
    None
}

/// A path, which sorts before the worse ones.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RankedPath {
    length_ms: u64,
    hops: usize,
    /// The number of nodes that are not preferred.
    other_nodes: usize,
    path: Path,
}

#[cfg(test)]
mod tests {
    use super::super::LinkCost;
    use super::super::graph::tests::{link, parse_graph, random_connected};
    use super::*;

    const DEFAULT_TOPOLOGY: &str = "A-B A-E B-C B-D D-E E-F";

    fn check(links: &str, from: &str, to: &str, preferred: &str, avoid: &str, expected: &str) {
        let avoid = avoid.split_whitespace().map(link).collect();
        let prefer = |node: &NodeId| preferred.contains(node.as_str());
        let path = shortest(&parse_graph(links), &from.into(), &to.into(), &prefer, &avoid);
        let actual = path.map_or("none".to_string(), |path| path.to_string());
        assert_eq!(actual, expected, "{from} to {to} over {links}, preferring {preferred}");
    }

    #[test]
    fn prefers_fewest_hops_then_team_then_id() {
        check(DEFAULT_TOPOLOGY, "A", "D", "DEF", "", "A → E → D");
        check(DEFAULT_TOPOLOGY, "A", "D", "", "", "A → B → D");
        check(DEFAULT_TOPOLOGY, "A", "D", "BC", "", "A → B → D");
        check(DEFAULT_TOPOLOGY, "A", "D", "DEF", "A-E", "A → B → D");
        check(DEFAULT_TOPOLOGY, "A", "F", "DEF", "A-E", "A → B → D → E → F");
        check(DEFAULT_TOPOLOGY, "A", "F", "DEF", "E-F", "none");
        check(DEFAULT_TOPOLOGY, "A", "A", "", "", "A");
        check(DEFAULT_TOPOLOGY, "A", "X", "", "", "none");
        check("", "A", "B", "", "", "none");
        check("A-B B-C C-D D-E A-E", "A", "D", "BC", "", "A → E → D");
    }

    #[test]
    fn rejects_empty_and_looping_paths() {
        let path = |text: &str| Path::try_from(text.split_whitespace().map(NodeId::from).collect::<Vec<_>>());
        assert_eq!(path(""), Err(InvalidPath::Empty));
        assert_eq!(path("A B A").unwrap_err().to_string(), "the path A → B → A contains A twice");
        let valid_path = path("A E F").unwrap();
        assert_eq!(
            (valid_path.hops(), valid_path.nodes()[0].as_str(), valid_path.destination().as_str()),
            (2, "A", "F")
        );
        assert_eq!(valid_path.next_after(&"E".into()), Some(&"F".into()));
        assert_eq!((valid_path.next_after(&"F".into()), valid_path.next_after(&"X".into())), (None, None));
        assert!(serde_json::from_str::<Path>("[]").is_err());
        assert_eq!(serde_json::from_str::<Path>(&serde_json::to_string(&valid_path).unwrap()).unwrap(), valid_path);
    }

    /// Enumerates all simple paths by depth-first search.
    fn all_paths(graph: &Graph, path: Path, to: &NodeId, paths: &mut Vec<Path>) {
        if path.destination() == to {
            return paths.push(path);
        }
        for neighbor in graph.neighbors(path.destination()) {
            if !path.nodes().contains(neighbor) {
                all_paths(graph, path.extended(neighbor), to, paths);
            }
        }
    }

    #[test]
    fn shortest_path_matches_brute_force() {
        for seed in 0..600 {
            let mut random = fastrand::Rng::with_seed(seed);
            let nodes = random.usize(2..8);
            let extra_links = random.usize(0..9);
            let mut graph = random_connected(&mut random, nodes, extra_links);
            for link in Vec::from_iter(graph.links().filter(|_| seed % 2 == 1)) {
                let (low, high) = link.ends();
                for (caller, callee) in [(low, high), (high, low)] {
                    let cost = LinkCost { round_trip_ms: 8 * random.u32(..3), ms_per_mb: 64 * random.u32(..2) };
                    graph.set_cost(caller, callee, cost);
                }
            }
            let ids: Vec<NodeId> = graph.reachable(&"a".into()).into_iter().collect();
            let team: BTreeSet<NodeId> = ids.iter().filter(|_| random.bool()).cloned().collect();
            let avoid: BTreeSet<Link> = graph.links().filter(|_| random.u8(..) < 30).collect();
            let to = &ids[random.usize(..ids.len())];
            let mut paths = Vec::new();
            all_paths(&graph.without_links(&avoid), Path::single("a".into()), to, &mut paths);
            let preferred = |path: &Path| path.nodes().iter().filter(|node| team.contains(*node)).count();
            let length = |path: &Path| {
                path.nodes().windows(2).map(|pair| graph.cost(&pair[0], &pair[1]).length_ms()).sum::<u64>()
            };
            let expected = paths
                .into_iter()
                .min_by_key(|path| (length(path), path.hops(), usize::MAX - preferred(path), path.clone()));
            let actual = shortest(&graph, &"a".into(), to, &|node| team.contains(node), &avoid);
            assert_eq!(actual, expected, "seed {seed}");
        }
    }
}
