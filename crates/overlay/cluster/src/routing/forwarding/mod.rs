//! Forwarding strategies: `round_robin`, `parallel` and `capacity`.
//!
//! A strategy chooses which live replica scans a partition, the order in which next hops are contacted, and how many
//! are contacted concurrently. It does not choose paths (see [`super::path`]) or decide which replicas are eligible
//! (see [`super::assignment`]).
//!
//! The tests check this contract for every entry of [`STRATEGIES`]:
//! - A strategy is stateless, so equal arguments produce equal results. Variation between queries comes from
//!   `query_number`, the query's sequence number on the Leader.
//! - `choose_replica` returns one of the candidates, and `order` only permutes them. Both receive them sorted by id.
//! - `in_flight` is at least 1, and `usize::MAX` means unlimited.
//! - Any two strategies differ in some case that a user can observe.
//!
//! To add a strategy, create a submodule and register it in [`STRATEGIES`].

mod capacity;
pub mod contract;
mod parallel;
mod round_robin;

use std::time::Duration;

use overlay_core::NodeId;

use super::{LinkCost, Load};

/// A node to which a request could be sent.
#[derive(Debug, Clone, PartialEq)]
pub struct HopCandidate {
    pub node: NodeId,
    /// The node's load according to its last response, or else its last announcement.
    pub load: Load,
    /// The number of links between the reader and the node.
    pub hops: usize,
    /// The cost of those links.
    pub cost: LinkCost,
}

/// A replica with the time at which a partition would have arrived from it, counted from the start of the scan.
#[derive(Debug, Clone, PartialEq)]
pub struct Estimate {
    pub candidate: HopCandidate,
    pub finish: Duration,
}

/// A forwarding strategy. See the module documentation for its contract.
pub trait Forwarding: Send + Sync {
    /// Returns the name used in the configuration.
    fn name(&self) -> &'static str;

    /// Chooses the live replica node that scans a partition. `candidates` is non-empty and sorted by id, and all have
    /// the same cost. Replicas with several costs cause one call for each cost.
    fn choose_replica<'a>(&self, query_number: u64, candidates: &'a [HopCandidate]) -> &'a HopCandidate;

    /// Chooses among the replicas that were chosen for each cost. `estimates` is non-empty, and begins with the cheapest.
    fn choose_distance<'a>(&self, estimates: &'a [Estimate]) -> &'a Estimate {
        estimates.iter().min_by_key(|estimate| estimate.finish).expect("estimates is never empty")
    }

    /// Returns the cost that counts for a path. By default a LAN is free, so that a strategy spreads work over its hosts.
    fn perceive(&self, cost: LinkCost) -> LinkCost {
        if cost.is_fast() { LinkCost::default() } else { cost }
    }

    /// Reorders `next_hops` from id order into the order in which they are contacted.
    fn order(&self, query_number: u64, next_hops: &mut Vec<HopCandidate>);

    /// Returns the maximum number of concurrent requests from a node to its next hops, per query.
    ///
    /// `asynchronous` is the configuration flag. If it is false, a strategy may contact the hops sequentially. This
    /// bounds the work in flight, but the latency becomes the sum of the hops' latencies instead of their maximum.
    fn in_flight(&self, asynchronous: bool) -> usize {
        if asynchronous { usize::MAX } else { 1 }
    }
}

/// The registration of a strategy, used by the configuration, `--help`, tests and benchmarks.
pub struct ForwardingStrategy {
    pub name: &'static str,
    pub make: fn() -> Box<dyn Forwarding>,
    pub help: &'static str,
}

/// All forwarding strategies. The first is the default.
pub const STRATEGIES: &[ForwardingStrategy] = &[
    ForwardingStrategy {
        name: "round_robin",
        make: || Box::new(round_robin::RoundRobin),
        help: "rotate the first hop and the replica from query to query",
    },
    ForwardingStrategy {
        name: "parallel",
        make: || Box::new(parallel::Parallel),
        help: "contact all hops concurrently and scan each partition on its nearest replica",
    },
    ForwardingStrategy {
        name: "capacity",
        make: || Box::new(capacity::Capacity),
        help: "prefer the hop and the replica with the shortest expected wait, based on current load",
    },
];

/// Creates the strategy with this name, if there is one.
pub fn by_name(name: &str) -> Option<Box<dyn Forwarding>> {
    STRATEGIES.iter().find(|entry| entry.name == name).map(|entry| (entry.make)())
}

#[cfg(test)]
mod tests {
    use super::contract::candidate;
    use super::*;

    /// The externally observable behavior of a strategy.
    #[derive(Debug, PartialEq)]
    struct ObservedForwarding {
        order_of_four_queries: Vec<String>,
        in_flight_max: [usize; 2],
        replicas_when_b_is_busy: Vec<String>,
    }

    fn observe(strategy: &dyn Forwarding) -> ObservedForwarding {
        let hops = [candidate("B", 4, 1), candidate("C", 0, 1), candidate("E", 1, 1)];
        let replicas = [candidate("B", 4, 1), candidate("C", 0, 2), candidate("E", 1, 3)];
        let order = |query_number| {
            let mut ordered = hops.to_vec();
            strategy.order(query_number, &mut ordered);
            ordered.iter().map(|hop| hop.node.as_str()).collect::<String>()
        };
        let replica = |query_number| strategy.choose_replica(query_number, &replicas).node.to_string();
        ObservedForwarding {
            order_of_four_queries: (0..4).map(order).collect(),
            in_flight_max: [strategy.in_flight(false), strategy.in_flight(true)],
            replicas_when_b_is_busy: (0..4).map(replica).collect(),
        }
    }

    #[test]
    fn every_strategy_satisfies_the_contract() {
        for entry in STRATEGIES {
            let strategy = (entry.make)();
            assert_eq!(strategy.name(), entry.name);
            assert!(!entry.help.is_empty());
            assert_eq!(by_name(entry.name).expect("the strategy is registered").name(), entry.name);
            assert_eq!(contract::check(entry.make), Ok(()), "{}", entry.name);
        }
        assert!(by_name("round-robin").is_none());
    }

    #[test]
    fn any_two_strategies_differ() {
        for (i, a) in STRATEGIES.iter().enumerate() {
            for b in &STRATEGIES[i + 1..] {
                assert_ne!(observe(&*(a.make)()), observe(&*(b.make)()), "{} and {}", a.name, b.name);
            }
        }
    }

    #[test]
    fn each_strategy_has_its_documented_behavior() {
        let observed = |name| observe(&*by_name(name).expect("the strategy is registered"));
        assert_eq!(
            observed("round_robin"),
            ObservedForwarding {
                order_of_four_queries: ["BCE", "CEB", "EBC", "BCE"].map(String::from).into(),
                in_flight_max: [1, usize::MAX],
                replicas_when_b_is_busy: ["B", "C", "E", "B"].map(String::from).into(),
            }
        );
        assert_eq!(
            observed("parallel"),
            ObservedForwarding {
                order_of_four_queries: ["BCE", "BCE", "BCE", "BCE"].map(String::from).into(),
                in_flight_max: [usize::MAX, usize::MAX],
                replicas_when_b_is_busy: ["B", "B", "B", "B"].map(String::from).into(),
            }
        );
        assert_eq!(
            observed("capacity"),
            ObservedForwarding {
                order_of_four_queries: ["CEB", "CEB", "CEB", "CEB"].map(String::from).into(),
                in_flight_max: [1, usize::MAX],
                replicas_when_b_is_busy: ["C", "C", "C", "C"].map(String::from).into(),
            }
        );
    }
}
