//! The interface through which a frontend reads logs, injects faults and generates load. Callers must have the admin
//! permission.

use futures::future::BoxFuture;
use overlay_core::api::failure::Failure;
use overlay_core::{NodeId, Team};

/// Performs an operator's requests.
pub trait OperatorService: Send + Sync + 'static {
    /// Returns the last lines of a member's log.
    fn log<'a>(&'a self, node: &'a NodeId) -> BoxFuture<'a, Result<Vec<String>, Failure>>;

    /// Injects or removes a fault, and describes the effect. Fails unless the configuration enables `faults`.
    fn inject(&self, fault: Fault) -> BoxFuture<'_, Result<String, Failure>>;

    /// Runs a load to its end, and returns the JSON report of `overlay bench`. Dropping the future stops the
    /// load.
    fn generate_load(&self, load: Load) -> BoxFuture<'_, Result<String, Failure>>;
}

/// The equivalent of the command of the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    Kill(NodeId),
    Pause(NodeId),
    Resume(NodeId),
    Restart(NodeId),
    Slow {
        node: NodeId,
        delay_ms: u64,
    },
    /// Cuts a link that is named like `A-B`.
    Cut(String),
    Heal,
}

/// Repetitions of one statement at random times.
#[derive(Debug, Clone, PartialEq)]
pub struct Load {
    pub sql: String,
    /// The queries per second of each team. Every rate is positive.
    pub rates: Vec<(Team, f64)>,
    pub duration_s: u64,
}
