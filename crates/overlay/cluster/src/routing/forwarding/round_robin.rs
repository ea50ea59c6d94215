//! Round-robin forwarding: rotates the first hop and the replica from query to query, ignoring load. Over n queries,
//! each of n hops comes first once and each of n replicas is used once.

use super::{Forwarding, HopCandidate};

pub(super) struct RoundRobin;

impl Forwarding for RoundRobin {
    fn name(&self) -> &'static str {
        "round_robin"
    }

    fn choose_replica<'a>(&self, query_number: u64, candidates: &'a [HopCandidate]) -> &'a HopCandidate {
        &candidates[start_index(query_number, candidates.len())]
    }

    fn order(&self, query_number: u64, next_hops: &mut Vec<HopCandidate>) {
        if !next_hops.is_empty() {
            let start = start_index(query_number, next_hops.len());
            next_hops.rotate_left(start);
        }
    }
}

fn start_index(query_number: u64, count: usize) -> usize {
    (query_number % count as u64) as usize
}
