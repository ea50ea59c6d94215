//! Which links are up, as a set of unordered pairs. It answers who is next to whom and what can be reached; it does
//! not know why a link is up (announced by both ends, configured, adopted) and picks no path.
//!
//! Invariant: a link is held once whichever end is named first, and no node is linked to itself.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use overlay_core::{Link, NodeId};

/// A set of links. A node without links is not in it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Graph {
    neighbors: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

impl Graph {
    /// The nodes one hop away, in id order.
    pub fn neighbors(&self, node: &NodeId) -> impl Iterator<Item = &NodeId> {
        self.neighbors.get(node).into_iter().flatten()
    }

    /// Whether the link is up.
    pub fn contains(&self, link: &Link) -> bool {
        let (low, high) = link.ends();
        self.neighbors.get(low).is_some_and(|others| others.contains(high))
    }

    /// Every link once, in order.
    pub fn links(&self) -> impl Iterator<Item = Link> {
        self.neighbors.iter().flat_map(|(low, others)| {
            others.iter().filter(move |high| low < high).map(move |high| Link::between(low, high))
        })
    }

    /// Adds a link. False if it was there, or if both ends are the same node, which is no link.
    pub fn insert(&mut self, link: Link) -> bool {
        let (low, high) = link.ends();
        if low == high {
            return false;
        }
        self.neighbors.entry(high.clone()).or_default().insert(low.clone());
        self.neighbors.entry(low.clone()).or_default().insert(high.clone())
    }

    /// Takes a link away. False if it was not there.
    pub fn remove(&mut self, link: &Link) -> bool {
        let was_there = self.contains(link);
        let (low, high) = link.ends();
        for (end, other) in [(low, high), (high, low)] {
            if let Some(others) = self.neighbors.get_mut(end) {
                others.remove(other);
                if others.is_empty() {
                    self.neighbors.remove(end);
                }
            }
        }
        was_there
    }

    /// The graph that is left when these links are down.
    pub fn without(&self, broken: &BTreeSet<Link>) -> Graph {
        self.links().filter(|link| !broken.contains(link)).collect()
    }

    /// The graph that is left when only these nodes are up.
    pub fn among(&self, is_up: &dyn Fn(&NodeId) -> bool) -> Graph {
        self.links().filter(|link| is_up(link.ends().0) && is_up(link.ends().1)).collect()
    }

    /// Every node that can be reached, `from` itself included.
    pub fn reachable(&self, from: &NodeId) -> BTreeSet<NodeId> {
        let mut seen = BTreeSet::from([from.clone()]);
        let mut to_visit = VecDeque::from([from]);
        while let Some(node) = to_visit.pop_front() {
            for neighbor in self.neighbors(node) {
                if seen.insert(neighbor.clone()) {
                    to_visit.push_back(neighbor);
                }
            }
        }
        seen
    }

    /// The nodes in groups that can reach each other, in order of each group's lowest id. Nodes named here but
    /// without a link are groups of one.
    pub fn components<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<BTreeSet<NodeId>> {
        let nodes: BTreeSet<&NodeId> = nodes.into_iter().collect();
        let mut components: Vec<BTreeSet<NodeId>> = Vec::new();
        for node in nodes {
            if !components.iter().any(|component| component.contains(node)) {
                components.push(self.reachable(node));
            }
        }
        components
    }
}

impl FromIterator<Link> for Graph {
    fn from_iter<I: IntoIterator<Item = Link>>(links: I) -> Graph {
        let mut graph = Graph::default();
        for link in links {
            graph.insert(link);
        }
        graph
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use overlay_core::ids::names;

    use super::*;

    /// `"A-B A-E"` as a graph; ids hold no `-` in tests.
    pub(crate) fn graph_of(text: &str) -> Graph {
        text.split_whitespace().map(link).collect()
    }

    /// `"A-B"` as a link.
    pub(crate) fn link(text: &str) -> Link {
        let (a, b) = text.split_once('-').expect("a test link has two ends");
        Link::between(&a.into(), &b.into())
    }

    /// A connected graph of `nodes` nodes `a`, `b`, … with a random tree and up to `extra` more links.
    pub(crate) fn random_connected(random: &mut fastrand::Rng, nodes: usize, extra: usize) -> Graph {
        let ids: Vec<NodeId> = ('a'..='z').take(nodes).map(|c| c.to_string().as_str().into()).collect();
        let mut graph = Graph::default();
        for i in 1..nodes {
            graph.insert(Link::between(&ids[i], &ids[random.usize(..i)]));
        }
        for _ in 0..extra {
            graph.insert(Link::between(&ids[random.usize(..nodes)], &ids[random.usize(..nodes)]));
        }
        graph
    }

    const ONE_HOST: &str = "A-B A-E B-C B-D D-E E-F";

    #[test]
    fn a_link_has_no_direction() {
        let mut graph = graph_of("B-A A-B");
        assert_eq!(graph.links().map(|l| l.to_string()).collect::<Vec<_>>(), ["A-B"]);
        assert!(!graph.insert(link("B-A")));
        assert!(!graph.insert(link("A-A")), "a node is not its own neighbor");
        assert!(graph.contains(&link("B-A")));
        assert!(graph.remove(&link("B-A")));
        assert!(!graph.remove(&link("A-B")));
        assert_eq!(graph, Graph::default());
    }

    #[test]
    fn neighbors_come_in_id_order_and_reach_follows_links() {
        let graph = graph_of(ONE_HOST);
        assert_eq!(names(graph.neighbors(&"B".into()), " "), "A C D");
        assert_eq!(names(graph.neighbors(&"X".into()), " "), "");
        assert_eq!(names(&graph.reachable(&"F".into()), " "), "A B C D E F");
        let cut = graph.without(&BTreeSet::from([link("E-F"), link("A-E"), link("D-E")]));
        assert_eq!(names(&cut.reachable(&"E".into()), " "), "E");
        assert_eq!(names(&cut.reachable(&"A".into()), " "), "A B C D");
        let nodes: Vec<NodeId> = ["F", "A", "E", "D"].map(NodeId::from).into();
        assert_eq!(
            cut.components(&nodes).iter().map(|group| names(group, " ")).collect::<Vec<_>>(),
            ["A B C D", "E", "F"]
        );
        assert_eq!(names(&graph.among(&|node| node.as_str() != "E").reachable(&"A".into()), " "), "A B C D");
    }
}
