//! Finds the Leader by trying candidate nodes in order until one accepts the request.
//!
//! The client skips a node that is unreachable, is not the Leader or is shutting down. It pauses after each
//! unsuccessful round, because the other nodes need a few seconds to detect a failed Leader. If no node is reachable at
//! all, it fails immediately.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_transport::connector::SharedConnector;
use overlay_transport::credential::Credential;
use overlay_transport::node_connection::NodeConnection;
use tokio::time::Instant;

use crate::activity_monitor::ActivityMonitor;

/// How long to wait for a new Leader: 5 s to detect the failure, plus a margin of 10 s for busy machines.
const SEARCH_TIMEOUT_MAX: Duration = Duration::from_secs(15);
/// The pause after each round through all candidates.
const ROUND_PAUSE: Duration = Duration::from_millis(250);

/// The nodes that may be the Leader. Never empty.
pub(super) struct Candidates {
    nodes: Vec<Candidate>,
    current: AtomicUsize,
}

struct Candidate {
    address: String,
    connection: NodeConnection,
    /// Detects when the node is silent.
    monitor: Arc<ActivityMonitor>,
}

/// The state of one request's search for the Leader.
pub(super) struct LeaderSearch {
    started: Instant,
    timeout: Duration,
    attempts: usize,
    any_responded: bool,
    first_failure: Option<Failure>,
}

impl LeaderSearch {
    pub(super) fn new(time_left: Option<Duration>) -> LeaderSearch {
        let timeout = time_left.map_or(SEARCH_TIMEOUT_MAX, |left| left.min(SEARCH_TIMEOUT_MAX));
        LeaderSearch { started: Instant::now(), timeout, attempts: 0, any_responded: false, first_failure: None }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }
}

/// Returns whether another node may succeed, because this one is unreachable, shutting down, not the Leader, or
/// in a minority.
pub(super) fn should_try_other_node(failure: &Failure) -> bool {
    match failure.reason {
        None => failure.kind == FailureKind::Unavailable,
        Some(reason) => {
            matches!(
                reason,
                Reason::NotTheLeader
                    | Reason::LeaderSilent
                    | Reason::Draining
                    | Reason::ShuttingDown
                    | Reason::NoMajority
            )
        }
    }
}

impl Candidates {
    /// Creates the candidates. Each connects on first use.
    pub(super) fn new(connector: &SharedConnector, addresses: Vec<String>, credential: &Credential) -> Candidates {
        let new_candidate = |address: String| {
            let monitor = Arc::new(ActivityMonitor::new(Arc::clone(connector)));
            let connection = NodeConnection::new(Arc::clone(&monitor) as _, address.clone(), credential.clone());
            Candidate { address, connection, monitor }
        };
        Candidates { nodes: addresses.into_iter().map(new_candidate).collect(), current: AtomicUsize::new(0) }
    }

    /// Returns the index of the current candidate.
    pub(super) fn current_index(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    pub(super) fn connection(&self, index: usize) -> &NodeConnection {
        &self.nodes[index].connection
    }

    pub(super) fn monitor(&self, index: usize) -> &ActivityMonitor {
        &self.nodes[index].monitor
    }

    /// Advances past the candidate at `index`, unless a concurrent request has already done so.
    pub(super) fn advance_from(&self, index: usize) {
        let next = (index + 1) % self.nodes.len();
        let _ = self.current.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    pub(super) fn address(&self, index: usize) -> &str {
        &self.nodes[index].address
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|candidate| candidate.address.clone()).collect()
    }

    /// Handles a failure of the candidate at `index` by advancing to the next one.
    ///
    /// # Errors
    /// Returns `failure` if no other node can succeed, or the search's first failure if the search is over.
    pub(super) async fn fail_over(
        &self,
        index: usize,
        failure: Failure,
        search: &mut LeaderSearch,
    ) -> Result<(), Failure> {
        if self.nodes.len() == 1 || !should_try_other_node(&failure) {
            return Err(failure);
        }
        search.any_responded |= failure.reason.is_some();
        // A Leader without a majority explains the failures of the other nodes, and has already waited for them.
        let lacks_majority = |failure: &Failure| failure.reason == Some(Reason::NoMajority);
        if search.first_failure.is_none() || lacks_majority(&failure) {
            search.first_failure = Some(failure);
        }
        search.attempts += 1;
        self.advance_from(index);
        if search.attempts.is_multiple_of(self.nodes.len()) {
            let is_over = !search.any_responded || search.started.elapsed() >= search.timeout;
            if let Some(first_failure) = search.first_failure.take_if(|first| is_over || lacks_majority(first)) {
                return Err(self.explain(first_failure));
            }
            search.any_responded = false;
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        Ok(())
    }

    /// Corrects the failure of a search if it refers to a Leader that the search has tried in vain.
    fn explain(&self, failure: Failure) -> Failure {
        let names_candidate = self.nodes.iter().any(|node| failure.leader_address.as_deref() == Some(&*node.address));
        if failure.reason != Some(Reason::NotTheLeader) || !names_candidate {
            return failure;
        }
        let message = format!("{}, but that node did not accept the request either; try again", failure.message);
        Failure { kind: FailureKind::Unavailable, message, ..failure }
    }

    /// Makes a call that any node can serve. Returns the first failure if no candidate responds.
    pub(super) async fn call_any<'a, T, F: Future<Output = Result<T, Failure>>>(
        &'a self,
        call: impl Fn(&'a NodeConnection) -> F,
    ) -> Result<T, Failure> {
        let mut first_failure = None;
        for _ in &self.nodes {
            let index = self.current_index();
            match call(self.connection(index)).await {
                // A node that times out may be stalled, and any other node can serve the call.
                Err(failure) if should_try_other_node(&failure) || failure.kind == FailureKind::DeadlineExceeded => {
                    first_failure.get_or_insert(failure);
                    self.advance_from(index);
                }
                result => return result,
            }
        }
        Err(first_failure.expect("there is at least one candidate, and all have failed"))
    }
}
