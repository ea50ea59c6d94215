//! The tree of the cheapest paths from the Leader, on which votes, reports and announcements travel.
//!
//! Nodes with the same graph and the same Leader compute the same tree.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use overlay_core::NodeId;

use super::Graph;

/// The nodes that the Leader reaches, each with the last hop of its path.
#[derive(Debug, Default)]
pub struct LeaderTree {
    /// The parent of each node but the Leader, and the length of its path in milliseconds.
    branches: HashMap<NodeId, (NodeId, u64)>,
}

impl LeaderTree {
    /// Computes the tree with Dijkstra's algorithm. Ties go to the path with fewer hops, and then to the lower parent.
    pub fn new(graph: &Graph, leader: &NodeId) -> LeaderTree {
        let mut branches = HashMap::new();
        let mut queue = BinaryHeap::from([Reverse((0, 0, leader, leader))]);
        while let Some(Reverse((length_ms, hops, parent, node))) = queue.pop() {
            if branches.contains_key(node) {
                continue;
            }
            branches.insert(node.clone(), (parent.clone(), length_ms));
            for (next, cost) in graph.costs_from(node).iter().filter(|(next, _)| !branches.contains_key(next)) {
                queue.push(Reverse((length_ms + cost.length_ms(), hops + 1, node, next)));
            }
        }
        branches.remove(leader);
        LeaderTree { branches }
    }

    /// Returns the next node towards the Leader, or `None` for the Leader and the nodes that it does not reach.
    pub fn parent(&self, node: &NodeId) -> Option<&NodeId> {
        self.branches.get(node).map(|(parent, _)| parent)
    }

    /// Returns the length of the path to a node in milliseconds, if it has a parent.
    pub fn length_ms(&self, node: &NodeId) -> Option<u64> {
        self.branches.get(node).map(|(_, length_ms)| *length_ms)
    }

    /// Iterates from the parent of a node up to the Leader.
    pub fn ancestors(&self, node: &NodeId) -> impl Iterator<Item = &NodeId> {
        std::iter::successors(self.parent(node), |ancestor| self.parent(ancestor))
    }

    /// Returns the child of `from` that leads to `to`, or `None` if `to` is not below `from`.
    pub fn child_towards<'a>(&'a self, from: &NodeId, to: &'a NodeId) -> Option<&'a NodeId> {
        [to].into_iter().chain(self.ancestors(to)).find(|node| self.parent(node) == Some(from))
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::ids::join_ids;

    use super::super::LinkCost;
    use super::super::graph::tests::parse_graph;
    use super::*;

    #[test]
    fn paths_avoid_a_distant_member() {
        let mut graph = parse_graph("A-B A-C B-E C-D D-E X-Y");
        let [a, b, c, e, x] = ["A", "B", "C", "E", "X"].map(NodeId::from);
        assert_eq!(join_ids(LeaderTree::new(&graph, &a).ancestors(&e), " "), "B A");
        graph.set_cost(&a, &b, LinkCost { round_trip_ms: 512, ms_per_mb: 0 });
        graph.set_cost(&e, &b, LinkCost { round_trip_ms: 512, ms_per_mb: 0 });
        let tree = LeaderTree::new(&graph, &a);
        assert_eq!(join_ids(tree.ancestors(&e), " "), "D C A");
        assert_eq!((tree.child_towards(&a, &e), tree.child_towards(&b, &e)), (Some(&c), None));
        assert_eq!((tree.length_ms(&b), tree.parent(&a), tree.parent(&x)), (Some(512), None, None));
    }
}
