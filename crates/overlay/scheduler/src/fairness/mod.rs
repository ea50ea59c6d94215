//! Fairness strategies, which choose the next query to start when teams compete for a node.
//!
//! Using the [`Account`] of running queries and their [`Cost`], a strategy decides whether a query may start and which
//! of several goes first. [`crate::admission`] calls the strategy and manages the queue.
//!
//! - `fifo`: first come, first served.
//! - `strict`: a fixed concurrency limit per team.
//! - `weighted`: a per-team limit that may be exceeded while other teams are mostly idle.
//! - `hybrid`: `weighted` under light load and `strict` under heavy load.
//! - `fair_queue`: hierarchical weighted fair queueing by measured cost.
//!
//! To add a strategy, create a submodule and register it in [`STRATEGIES`]. Configuration validation, `--help`, the
//! contract tests and the benchmarks all use that table.

mod account;
pub mod contract;
mod cost;
mod fair_queue;
mod fifo;
mod hybrid;
pub mod simulator;
mod strict;
mod weighted;

use overlay_core::moment::Moment;

pub use account::{Account, QueryBill};
pub use cost::Cost;

pub use crate::share::{Flow, Share};

/// The capacity that a strategy divides among flows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FairnessLimits {
    /// The maximum number of running queries.
    pub concurrent_max: usize,
    /// The maximum number of running queries per flow. A flow at this limit waits even if other flows run fewer. It
    /// should not exceed `concurrent_max`.
    pub team_concurrent_max: usize,
    /// The number of cores that a query can use concurrently.
    pub cores: usize,
    /// Whether a core is idle, so that starting a query would not slow down any other.
    pub is_core_idle: bool,
}

/// A queued query, as presented to a strategy.
#[derive(Debug, Clone, Copy)]
pub struct WaitingQuery<'a> {
    /// The query's index in the queue, which is in arrival order.
    pub position: usize,
    pub share: &'a Share,
    pub arrived_at: Moment,
    /// The deadline, on the same clock as the arrival time.
    pub deadline: Moment,
}

/// The number of queue slots that each flow occupies.
#[derive(Debug, Clone, Copy)]
pub struct QueueOccupancy<'a> {
    /// The total number of slots (`queue_capacity`).
    pub capacity: usize,
    /// The (flow, weight, occupied slots) of each flow with queued queries, and of the arriving flow.
    pub flows: &'a [(&'a Flow, u32, usize)],
}

/// The order in which nodes execute the CPU work of running queries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CpuOrder {
    /// Arrival order. A flow with more running queries receives more CPU time.
    Arrival,
    /// Fair queueing: flows by weight, then their clients, then their queries.
    ByShare,
}

/// A fairness strategy.
///
/// Implementations must satisfy this contract:
/// - No query starts while `concurrent_max` queries are running.
/// - On an idle node, every flow may start a query (all limits are at least 1).
/// - Decisions are deterministic for a given account.
/// - All else being equal, having fewer running queries never prevents a flow from starting one.
/// - `pick` returns a query that may start, and returns one whenever any may start.
/// - A displaced query belongs to another flow, or to another client with more queue slots.
pub trait Fairness: Send + Sync {
    /// Returns the name used in the configuration.
    fn name(&self) -> &'static str;

    /// Returns whether this client of `flow` may start a query now.
    fn may_start(&self, flow: &Flow, client: u64, account: &Account, limits: &FairnessLimits) -> bool;

    /// Returns false if no client of `flow` may start a query, so that the caller can skip checking each client.
    fn may_any_start(&self, _flow: &Flow, _account: &Account, _limits: &FairnessLimits) -> bool {
        true
    }

    /// Returns the position of the next query to start, or `None` if none may start. `waiting` is in arrival order.
    fn pick(
        &self,
        waiting: &mut dyn Iterator<Item = WaitingQuery<'_>>,
        account: &Account,
        limits: &FairnessLimits,
    ) -> Option<usize> {
        let mut eligible =
            waiting.filter(|waiting| self.may_start(&waiting.share.flow, waiting.share.client, account, limits));
        eligible.next().map(|waiting| waiting.position)
    }

    /// Chooses the flow that loses a slot to an arriving query when the queue is full. The newest query of that flow's
    /// busiest client is evicted.
    fn flow_to_displace(&self, _arriving: &Share, _occupancy: &QueueOccupancy<'_>) -> Option<Flow> {
        None
    }

    /// Returns whether the arriving client may evict a query of the busiest client in the same flow, given the number
    /// of queue slots that each occupies. Called when the queue is full and no other flow loses a slot. If it returns
    /// false, the arriving query is rejected.
    fn displaces_client(&self, _arriving_slots: usize, _busiest_slots: usize) -> bool {
        false
    }

    /// Returns how many of a flow's queued queries would start before a new arrival. `own_queued` is the number queued
    /// by the arriving client, and `other_clients` yields the number queued by each other client.
    fn ahead_in_flow(&self, own_queued: usize, other_clients: &mut dyn Iterator<Item = usize>) -> usize {
        own_queued + other_clients.sum::<usize>()
    }

    /// Returns how many queued queries would start before a new arrival. For the arriving flow, `occupancy` counts only
    /// the queries that are ahead of it.
    fn queries_ahead(&self, _arriving: &Share, occupancy: &QueueOccupancy<'_>) -> usize {
        occupancy.flows.iter().map(|(_, _, count)| *count).sum()
    }

    /// Returns the order in which nodes execute the work of running queries.
    fn cpu_order(&self) -> CpuOrder {
        CpuOrder::Arrival
    }
}

/// The registration of a fairness strategy.
pub struct FairnessStrategy {
    /// The name used in the configuration.
    pub name: &'static str,
    /// Creates the strategy.
    pub make: fn() -> Box<dyn Fairness>,
    /// A one-line description for `--help`.
    pub help: &'static str,
}

/// All fairness strategies.
pub const STRATEGIES: &[FairnessStrategy] = &[
    FairnessStrategy {
        name: "strict",
        make: || Box::new(strict::Strict),
        help: "enforce both the per-team and the global concurrency limit",
    },
    FairnessStrategy {
        name: "weighted",
        make: || Box::new(weighted::WeightedStrategy),
        help: "let a team exceed its limit while the other teams are mostly idle",
    },
    FairnessStrategy {
        name: "hybrid",
        make: || Box::new(hybrid::Hybrid),
        help: "use weighted below 80% of the global limit, and strict from there on",
    },
    FairnessStrategy {
        name: "fair_queue",
        make: || Box::new(fair_queue::FairQueue),
        help: "divide CPU time by measured query cost: among teams by weight, then equally among clients",
    },
    FairnessStrategy {
        name: "fifo",
        make: || Box::new(fifo::Fifo),
        help: "first come, first served; an unfair baseline for comparisons",
    },
];

/// Creates the strategy with this name, if there is one.
pub fn by_name(name: &str) -> Option<Box<dyn Fairness>> {
    STRATEGIES.iter().find(|strategy| strategy.name == name).map(|strategy| (strategy.make)())
}

#[cfg(test)]
pub(crate) mod tests;
