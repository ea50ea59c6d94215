//! Least-loaded forwarding: prefers the node with the shortest expected wait.
//!
//! The expected wait is the number of running and queued jobs, times the service time, divided by the number of cores.
//! Partitions that a query has already assigned to a node count as queued, so partitions spread over replicas in
//! proportion to their speed. Ties, as in an idle cluster, are broken round-robin by query number. Otherwise every
//! query would choose the same node until its next load report.

use std::borrow::Borrow;

use super::{Forwarding, HopCandidate, Load};

pub(super) struct Capacity;

/// The service time assumed for a node that has not reported one. Such nodes are compared by queue length only.
const DEFAULT_SERVICE_MS: f32 = 1.0;

/// Estimates the time until one more scan would finish, in milliseconds.
fn wait_ms(load: &Load) -> f32 {
    let service_ms = if load.service_ms > 0.0 { load.service_ms } else { DEFAULT_SERVICE_MS };
    let cores = load.capacity.max(1) as f32;
    service_ms * (1.0 + (load.active as f32 + load.queued as f32) / cores)
}

impl Forwarding for Capacity {
    fn name(&self) -> &'static str {
        "capacity"
    }

    fn choose_replica<'a>(&self, query_number: u64, candidates: &'a [HopCandidate]) -> &'a HopCandidate {
        let mut by_wait: Vec<&HopCandidate> = candidates.iter().collect();
        sort_by_load(query_number, &mut by_wait);
        by_wait[0]
    }

    fn order(&self, query_number: u64, next_hops: &mut Vec<HopCandidate>) {
        sort_by_load(query_number, next_hops);
    }
}

/// Sorts by expected wait. The list is rotated by the query number before the stable sort to break ties.
fn sort_by_load<C: Borrow<HopCandidate>>(query_number: u64, list: &mut [C]) {
    if !list.is_empty() {
        list.rotate_left((query_number % list.len() as u64) as usize);
    }
    list.sort_by(|a, b| wait_ms(&a.borrow().load).total_cmp(&wait_ms(&b.borrow().load)));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(active: u32, queued: u32, capacity: u32, service_ms: f32) -> Load {
        Load { active, queued, capacity, service_ms }
    }

    #[test]
    fn prefers_shortest_expected_wait() {
        for (faster, slower) in [
            (load(0, 0, 4, 1.0), load(1, 0, 4, 1.0)),
            (load(3, 0, 4, 1.0), load(0, 9, 4, 1.0)),
            (load(8, 0, 8, 1.0), load(8, 0, 4, 1.0)),
            (load(4, 0, 4, 1.0), load(0, 0, 4, 9.0)),
            (load(0, 0, 0, 0.0), load(1, 0, 0, 0.0)),
        ] {
            assert!(wait_ms(&faster) < wait_ms(&slower), "{faster:?} and {slower:?}");
            let candidates = [("a", faster), ("b", slower)].map(|(id, load)| HopCandidate {
                node: id.into(),
                load,
                hops: 1,
                cost: Default::default(),
            });
            for query_number in 0..4 {
                assert_eq!(Capacity.choose_replica(query_number, &candidates), &candidates[0]);
                let mut hops = vec![candidates[1].clone(), candidates[0].clone()];
                Capacity.order(query_number, &mut hops);
                assert_eq!(hops, candidates);
            }
        }
    }

    #[test]
    fn breaks_ties_round_robin() {
        let idle_nodes = ["a", "b", "c"].map(|id| HopCandidate {
            node: id.into(),
            load: load(0, 0, 4, 1.0),
            hops: 1,
            cost: Default::default(),
        });
        let chosen: Vec<&str> =
            (0..4).map(|query_number| Capacity.choose_replica(query_number, &idle_nodes).node.as_str()).collect();
        assert_eq!(chosen, ["a", "b", "c", "a"]);
    }
}
