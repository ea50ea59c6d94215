//! An undirected graph of links, with neighbor and reachability queries.
//!
//! The graph does not record whether a link is announced, configured or adopted. Paths are chosen by [`super::path`].
//!
//! Invariant: the graph has no duplicate links and no self-loops.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use overlay_core::{Link, NodeId};

use super::LinkCost;

/// A set of links. Nodes without links are not represented.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Graph {
    /// The neighbors of each node in id order, each with the cost of its responses to that node.
    neighbors: BTreeMap<NodeId, Vec<(NodeId, LinkCost)>>,
}

impl Graph {
    /// Returns the neighbors of `node` in id order.
    pub fn neighbors(&self, node: &NodeId) -> impl Iterator<Item = &NodeId> {
        self.costs_from(node).iter().map(|(neighbor, _)| neighbor)
    }

    /// Returns the neighbors of `caller` in id order, each with the cost of the responses that it sends to `caller`.
    pub fn costs_from(&self, caller: &NodeId) -> &[(NodeId, LinkCost)] {
        self.neighbors.get(caller).map_or(&[], Vec::as_slice)
    }

    /// Returns whether the graph contains `link`.
    pub fn contains(&self, link: &Link) -> bool {
        let (low, high) = link.ends();
        self.neighbors(low).any(|neighbor| neighbor == high)
    }

    /// Returns every link once, in sorted order.
    pub fn links(&self) -> impl Iterator<Item = Link> {
        self.neighbors.iter().flat_map(|(low, neighbors)| {
            neighbors.iter().filter(move |(high, _)| low < high).map(move |(high, _)| Link::between(low, high))
        })
    }

    /// Adds a free link. Returns false if the link was already present or is a self-loop, which is ignored.
    pub fn insert(&mut self, link: Link) -> bool {
        let (low, high) = link.ends();
        if low == high || self.contains(&link) {
            return false;
        }
        for (from, to) in [(low, high), (high, low)] {
            let neighbors = self.neighbors.entry(from.clone()).or_default();
            let position = neighbors.partition_point(|(neighbor, _)| neighbor < to);
            neighbors.insert(position, (to.clone(), LinkCost::default()));
        }
        true
    }

    /// Removes all links of a node.
    pub fn remove_node(&mut self, node: &NodeId) {
        for (neighbor, _) in self.neighbors.remove(node).unwrap_or_default() {
            self.remove_direction(&neighbor, node);
        }
    }

    fn remove_direction(&mut self, from: &NodeId, to: &NodeId) {
        let Some(neighbors) = self.neighbors.get_mut(from) else { return };
        neighbors.retain(|(neighbor, _)| neighbor != to);
        if neighbors.is_empty() {
            self.neighbors.remove(from);
        }
    }

    /// Returns the number of links.
    pub fn link_count(&self) -> usize {
        self.neighbors.values().map(Vec::len).sum::<usize>() / 2
    }

    /// Sets the cost of the responses that `callee` sends to `caller`, if they have a link.
    pub fn set_cost(&mut self, caller: &NodeId, callee: &NodeId, cost: LinkCost) {
        let mut neighbors = self.neighbors.get_mut(caller).into_iter().flatten();
        if let Some((_, stored)) = neighbors.find(|(neighbor, _)| neighbor == callee) {
            *stored = cost;
        }
    }

    /// Returns the cost of the responses that `callee` sends to `caller`.
    pub fn cost(&self, caller: &NodeId, callee: &NodeId) -> LinkCost {
        let link = self.costs_from(caller).iter().find(|(neighbor, _)| neighbor == callee);
        link.map(|(_, cost)| *cost).unwrap_or_default()
    }

    /// Returns whether any link has a cost.
    pub fn has_costs(&self) -> bool {
        self.neighbors.values().flatten().any(|(_, cost)| *cost != LinkCost::default())
    }

    /// Returns a copy of the graph without the `broken` links.
    pub fn without_links(&self, broken: &BTreeSet<Link>) -> Graph {
        let mut graph = self.clone();
        for (low, high) in broken.iter().map(Link::ends) {
            graph.remove_direction(low, high);
            graph.remove_direction(high, low);
        }
        graph
    }

    /// Returns the subgraph induced by the nodes that satisfy `is_up`.
    pub fn subgraph(&self, is_up: &dyn Fn(&NodeId) -> bool) -> Graph {
        let mut graph = self.clone();
        self.neighbors.keys().filter(|node| !is_up(node)).for_each(|node| graph.remove_node(node));
        graph
    }

    /// Returns all nodes that are reachable from `from`, including `from` itself.
    pub fn reachable(&self, from: &NodeId) -> BTreeSet<NodeId> {
        self.reachable_over(from, &|_, _| true).into_iter().cloned().collect()
    }

    /// Like [`Graph::reachable`], but goes from a node to a neighbor only if `may_pass` accepts the two.
    pub fn reachable_over<'a>(
        &'a self,
        from: &'a NodeId,
        may_pass: &dyn Fn(&NodeId, &NodeId) -> bool,
    ) -> HashSet<&'a NodeId> {
        let mut visited = HashSet::from([from]);
        let mut to_visit = vec![from];
        while let Some(node) = to_visit.pop() {
            for neighbor in self.neighbors(node) {
                if may_pass(node, neighbor) && visited.insert(neighbor) {
                    to_visit.push(neighbor);
                }
            }
        }
        visited
    }

    /// Returns the connected components that contain `nodes`, ordered by their lowest id. A node without links forms
    /// its own component.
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
    use overlay_core::ids::join_ids;

    use super::*;

    /// Parses a graph such as `"A-B A-E"`. Ids must not contain `-`.
    pub(crate) fn parse_graph(text: &str) -> Graph {
        text.split_whitespace().map(link).collect()
    }

    /// Parses a link such as `"A-B"`.
    pub(crate) fn link(text: &str) -> Link {
        let (a, b) = text.split_once('-').expect("a test link has two ends");
        Link::between(&a.into(), &b.into())
    }

    /// Builds a connected graph on the nodes `a`, `b`, … from a random tree and up to `extra_links` additional links.
    pub(crate) fn random_connected(random: &mut fastrand::Rng, nodes: usize, extra_links: usize) -> Graph {
        let ids: Vec<NodeId> = ('a'..='z').take(nodes).map(|c| c.to_string().as_str().into()).collect();
        let mut graph = Graph::default();
        for i in 1..nodes {
            graph.insert(Link::between(&ids[i], &ids[random.usize(..i)]));
        }
        for _ in 0..extra_links {
            graph.insert(Link::between(&ids[random.usize(..nodes)], &ids[random.usize(..nodes)]));
        }
        graph
    }

    const DEFAULT_TOPOLOGY: &str = "A-B A-E B-C B-D D-E E-F";

    #[test]
    fn links_are_undirected() {
        let mut graph = parse_graph("B-A A-B");
        assert_eq!(graph.links().map(|l| l.to_string()).collect::<Vec<_>>(), ["A-B"]);
        assert!(!graph.insert(link("B-A")));
        assert!(!graph.insert(link("A-A")), "a node is not its own neighbor");
        assert!(graph.contains(&link("B-A")));
        assert_eq!(graph.without_links(&BTreeSet::from([link("B-A")])), Graph::default());
    }

    #[test]
    fn neighbors_are_sorted_and_reachability_follows_links() {
        let graph = parse_graph(DEFAULT_TOPOLOGY);
        assert_eq!(join_ids(graph.neighbors(&"B".into()), " "), "A C D");
        assert_eq!(join_ids(graph.neighbors(&"X".into()), " "), "");
        assert_eq!(join_ids(&graph.reachable(&"F".into()), " "), "A B C D E F");
        let split_graph = graph.without_links(&BTreeSet::from([link("E-F"), link("A-E"), link("D-E")]));
        assert_eq!(join_ids(&split_graph.reachable(&"E".into()), " "), "E");
        assert_eq!(join_ids(&split_graph.reachable(&"A".into()), " "), "A B C D");
        let nodes: Vec<NodeId> = ["F", "A", "E", "D"].map(NodeId::from).into();
        assert_eq!(
            split_graph.components(&nodes).iter().map(|group| join_ids(group, " ")).collect::<Vec<_>>(),
            ["A B C D", "E", "F"]
        );
        assert_eq!(join_ids(&graph.subgraph(&|node| node.as_str() != "E").reachable(&"A".into()), " "), "A B C D");
    }
}
