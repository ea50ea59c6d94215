//! Chooses the links of joined nodes, as a function of the member table.
//!
//! | Links to | Number | Purpose |
//! |---|---|---|
//! | the two members on each side, in the order of addresses | 4 | They are the cheapest: on the same host, or else in the nearest subnet or domain. No three failures disconnect them (Harary, 1962). |
//! | the member on each side, in the order of a hash | 2 | They make routes grow with the logarithm of the size (Bollobás and Chung, 1988). |
//! | each other, among the first members in the succession | 6 | These usually vote, and one of them is the next Leader. |
//!
//! A join or a leave changes only the links next to it on each ring.

use std::net::IpAddr;

use overlay_core::{Link, NodeId};
use xxhash_rust::xxh3::xxh3_64;

use crate::consensus::VOTERS_DEFAULT;

/// Returns the links between the members of `succession`. The list may have duplicates and loops.
pub fn links<'a>(succession: &[NodeId], host_of: impl Fn(&NodeId) -> &'a str) -> Vec<Link> {
    let mut links = Vec::new();
    let mut ring: Vec<&NodeId> = succession.iter().collect();
    connect(&ring[..ring.len().min(VOTERS_DEFAULT)], VOTERS_DEFAULT / 2, &mut links);
    ring.sort_by_cached_key(|id| {
        let host = host_of(id);
        (host.parse::<IpAddr>().ok(), Vec::from_iter(host.rsplit('.')))
    });
    connect(&ring, 2, &mut links);
    ring.sort_by_cached_key(|id| xxh3_64(id.as_str().as_bytes()));
    connect(&ring, 1, &mut links);
    links
}

/// Links each node of a ring to the `reach` nodes that follow it.
fn connect(ring: &[&NodeId], reach: usize, links: &mut Vec<Link>) {
    for (index, node) in ring.iter().enumerate() {
        links.extend((1..=reach).map(|step| Link::between(node, ring[(index + step) % ring.len()])));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::super::{Graph, LeaderTree};
    use super::*;

    /// Returns the members and the links of a cluster whose nodes join from two subnets in turn.
    fn cluster(size: usize) -> (Vec<NodeId>, Graph) {
        let ids: Vec<NodeId> = (0..size).map(|number| format!("N{number}").as_str().into()).collect();
        let address = |number: usize| format!("10.{}.{}.{}", number % 2, number / 250, number % 250);
        let hosts: BTreeMap<&NodeId, String> = ids.iter().zip((0..).map(address)).collect();
        let graph = links(&ids, |id| &hosts[id]).into_iter().collect();
        (ids, graph)
    }

    #[test]
    fn links_are_bounded_and_routes_are_short() {
        for (size, hops_max) in [(2, 1), (7, 1), (46, 4), (100, 5), (1000, 8)] {
            let (ids, graph) = cluster(size);
            for (rank, id) in ids.iter().enumerate() {
                assert!(graph.neighbors(id).count() <= if rank < VOTERS_DEFAULT { 12 } else { 6 }, "{id} of {size}");
            }
            let tree = LeaderTree::new(&graph, &ids[0]);
            let hops = ids.iter().map(|id| tree.ancestors(id).count()).max();
            assert!(graph.reachable(&ids[0]).len() == size && hops <= Some(hops_max), "{size} nodes: {hops:?} hops");
        }
    }

    #[test]
    fn no_three_failures_disconnect_the_rest() {
        let (ids, graph) = cluster(16);
        for failed in (0_u32..1 << 16).filter(|bits| bits.count_ones() == 3) {
            let alive: Vec<&NodeId> = (0..16).filter(|bit| failed >> bit & 1 == 0).map(|bit| &ids[bit]).collect();
            assert_eq!(graph.subgraph(&|id| alive.contains(&id)).reachable(alive[0]).len(), 13, "{failed:016b}");
        }
    }

    #[test]
    fn each_subnet_is_connected_by_itself_and_a_join_changes_few_links() {
        let (ids, graph) = cluster(100);
        let subnet: Vec<&NodeId> = ids.iter().step_by(2).collect();
        assert_eq!(graph.subgraph(&|id| subnet.contains(&id)).reachable(subnet[0]).len(), 50);
        let before: BTreeSet<Link> = graph.links().collect();
        let after: BTreeSet<Link> = cluster(101).1.links().collect();
        assert!(before.difference(&after).count() <= 3 && after.difference(&before).count() <= 6);
    }
}
