//! Checks a strategy against the contract of [`Forwarding`]. The tests and the programs in `examples/` share the check.

use super::{Forwarding, HopCandidate, LinkCost, Load};

/// Checks the strategy that `make` creates.
///
/// # Errors
/// Returns the first violated rule and the arguments for which it was violated.
pub fn check(make: fn() -> Box<dyn Forwarding>) -> Result<(), String> {
    let strategy = make();
    if strategy.in_flight(false) == 0 || strategy.in_flight(true) == 0 {
        return Err("`in_flight` must return at least 1".to_owned());
    }
    let lists = [
        vec![],
        vec![candidate("B", 9, 3)],
        vec![candidate("B", 4, 1), candidate("C", 0, 1), candidate("E", 1, 1)],
        vec![candidate("B", 4, 1), candidate("C", 0, 2), candidate("E", 1, 3)],
    ];
    for candidates in &lists {
        for query_number in [0, 1, 2, 3, u64::MAX] {
            let violation = |rule| Err(format!("{rule} (query {query_number}, {candidates:?})"));
            let decide = |strategy: &dyn Forwarding| {
                let mut hops = candidates.clone();
                strategy.order(query_number, &mut hops);
                (hops, (!candidates.is_empty()).then(|| strategy.choose_replica(query_number, candidates).clone()))
            };
            let decision = decide(&*strategy);
            if decision != decide(&*make()) {
                return violation("equal arguments must produce equal decisions");
            }
            let (mut hops, replica) = decision;
            hops.sort_by(|a, b| a.node.cmp(&b.node));
            if hops != *candidates {
                return violation("`order` must not add, remove or change a hop");
            }
            if replica.is_some_and(|replica| !candidates.contains(&replica)) {
                return violation("`choose_replica` must return one of the candidates");
            }
        }
    }
    Ok(())
}

pub(super) fn candidate(id: &str, active: u32, hops: usize) -> HopCandidate {
    HopCandidate {
        node: id.into(),
        load: Load { active, queued: 0, capacity: 4, service_ms: 1.0 },
        hops,
        cost: LinkCost::default(),
    }
}
