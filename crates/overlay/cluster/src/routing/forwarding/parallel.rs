//! Parallel forwarding: contacts all next hops concurrently, in id order, and scans each partition on the nearest
//! replica: by cost, even in a LAN, and then by hops. This strategy ignores the `asynchronous` flag.

use super::{Forwarding, HopCandidate, LinkCost};

pub(super) struct Parallel;

impl Forwarding for Parallel {
    fn name(&self) -> &'static str {
        "parallel"
    }

    fn choose_replica<'a>(&self, _query_number: u64, candidates: &'a [HopCandidate]) -> &'a HopCandidate {
        candidates.iter().min_by_key(|candidate| (candidate.hops, &candidate.node)).expect("candidates is never empty")
    }

    fn perceive(&self, cost: LinkCost) -> LinkCost {
        cost
    }

    fn order(&self, _query_number: u64, _next_hops: &mut Vec<HopCandidate>) {}

    fn in_flight(&self, _asynchronous: bool) -> usize {
        usize::MAX
    }
}
