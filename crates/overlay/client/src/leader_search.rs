//! Finds the Leader by trying candidate nodes in order until one accepts the request.
//!
//! The client skips a node that is unreachable, is not the Leader or is shutting down. It pauses after each
//! unsuccessful round, because the other nodes need a few seconds to detect a failed Leader. If no node is reachable at
//! all, it fails immediately.
//!
//! A client that knows only some members can accept one *referral*: the Leader that a node names becomes a candidate too.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_transport::connector::SharedConnector;
use overlay_transport::credential::Credential;
use overlay_transport::detour::DirectFirst;
use overlay_transport::member_address;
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
    /// The Leader to which one of `nodes` has referred. It is the last candidate.
    referred: OnceLock<Candidate>,
    /// The means to connect to such a Leader, or `None` if referrals are not accepted.
    referral_access: Option<(SharedConnector, Credential)>,
    current: AtomicUsize,
}

struct Candidate {
    address: String,
    connection: NodeConnection,
    /// Detects when the node is silent.
    monitor: Arc<ActivityMonitor>,
}

impl Candidate {
    fn new(connector: SharedConnector, address: String, credential: &Credential) -> Candidate {
        let monitor = Arc::new(ActivityMonitor::new(connector));
        let connection = NodeConnection::new(Arc::clone(&monitor) as _, address.clone(), credential.clone());
        Candidate { address, connection, monitor }
    }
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
    pub(super) fn new(
        connector: &SharedConnector,
        addresses: Vec<String>,
        credential: &Credential,
        accepts_referral: bool,
    ) -> Candidates {
        Candidates {
            nodes: addresses
                .into_iter()
                .map(|address| Candidate::new(Arc::clone(connector), address, credential))
                .collect(),
            referred: OnceLock::new(),
            referral_access: accepts_referral.then(|| (Arc::clone(connector), credential.clone())),
            current: AtomicUsize::new(0),
        }
    }

    fn iter(&self) -> impl Iterator<Item = &Candidate> {
        self.nodes.iter().chain(self.referred.get())
    }

    fn len(&self) -> usize {
        self.nodes.len() + usize::from(self.referred.get().is_some())
    }

    fn get(&self, index: usize) -> &Candidate {
        self.iter().nth(index).expect("no candidate is ever removed")
    }

    /// Adds the Leader that the candidate at `index` has named, unless it is known. That candidate relays the connections if
    /// this host cannot dial it.
    fn accept_referral(&self, index: usize, failure: &Failure) {
        if let Some((connector, credential)) = &self.referral_access
            && let Some(address) = &failure.leader_address
            && self.iter().all(|node| node.address != *address)
        {
            self.referred.get_or_init(|| {
                let relay = self.get(index).address.clone();
                let connector = DirectFirst::through(Arc::clone(connector), relay, credential.clone());
                Candidate::new(Arc::new(connector), address.clone(), credential)
            });
        }
    }

    /// Returns the index of the current candidate.
    pub(super) fn current_index(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    pub(super) fn connection(&self, index: usize) -> &NodeConnection {
        &self.get(index).connection
    }

    pub(super) fn monitor(&self, index: usize) -> &ActivityMonitor {
        &self.get(index).monitor
    }

    /// Advances past the candidate at `index`, unless a concurrent request has already done so.
    pub(super) fn advance_from(&self, index: usize) {
        let next = (index + 1) % self.len();
        let _ = self.current.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    pub(super) fn current_address(&self) -> &str {
        &self.get(self.current_index()).address
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.iter().map(|candidate| candidate.address.clone()).collect()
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
        self.accept_referral(index, &failure);
        if self.len() == 1 || !should_try_other_node(&failure) {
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
        if search.attempts.is_multiple_of(self.len()) {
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
        let names_candidate =
            self.iter().any(|node| failure.leader_address.as_deref() == Some(member_address::split(&node.address).1));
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
        for _ in 0..self.len() {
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
