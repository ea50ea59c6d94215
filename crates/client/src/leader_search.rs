//! Finds the Leader among several nodes: the first that takes queries.
//!
//! A node that is not there, does not lead, or is about to end sends the client on to the next. After a round without
//! success it waits a moment: when a Leader is gone, the others know after some seconds. If nobody is there at all it
//! gives up at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::node_connection::NodeConnection;
use tokio::time::Instant;

use crate::activity_monitor::ActivityMonitor;

/// How long another Leader is waited for: 5 s until the silent one is given up, twice as long for busy machines.
const SEARCH_MAX: Duration = Duration::from_secs(15);
/// The pause after all were asked.
const ROUND_PAUSE: Duration = Duration::from_millis(250);

/// Where the Leader may be. Never empty.
pub(super) struct Candidates {
    nodes: Vec<Candidate>,
    current: AtomicUsize,
}

struct Candidate {
    address: String,
    node: NodeConnection,
    /// Whether it is silent.
    monitor: Arc<ActivityMonitor>,
}

/// One search, for one query.
pub(super) struct LeaderSearch {
    begun: Instant,
    time: Duration,
    asked: usize,
    is_anyone_there: bool,
    first: Option<Failure>,
}

impl LeaderSearch {
    pub(super) fn new(time_left: Option<Duration>) -> LeaderSearch {
        let time = time_left.map_or(SEARCH_MAX, |left| left.min(SEARCH_MAX));
        LeaderSearch { begun: Instant::now(), time, asked: 0, is_anyone_there: false, first: None }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }
}

/// Whether another node may do what this one did not: there is nobody, or not the Leader.
pub(super) fn is_elsewhere(failure: &Failure) -> bool {
    match failure.reason {
        None => failure.kind == FailureKind::Unavailable,
        Some(reason) => {
            matches!(reason, Reason::NotTheLeader | Reason::LeaderSilent | Reason::Draining | Reason::Ending)
        }
    }
}

impl Candidates {
    /// Dials each when it is first asked.
    pub(super) fn new(connector: &SharedConnector, addresses: Vec<String>, key: &ClusterKey) -> Candidates {
        let node = |address: String| {
            let monitor = Arc::new(ActivityMonitor::new(Arc::clone(connector)));
            let node = NodeConnection::new(Arc::clone(&monitor) as _, address.clone(), key.clone());
            Candidate { address, node, monitor }
        };
        Candidates { nodes: addresses.into_iter().map(node).collect(), current: AtomicUsize::new(0) }
    }

    fn current(&self) -> &Candidate {
        &self.nodes[self.index()]
    }

    /// Which one is asked now.
    pub(super) fn index(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    pub(super) fn at(&self, index: usize) -> &NodeConnection {
        &self.nodes[index].node
    }

    pub(super) fn monitor(&self, index: usize) -> &ActivityMonitor {
        &self.nodes[index].monitor
    }

    /// On to the next one, unless another query has found out before that this one is of no use.
    pub(super) fn turn_from(&self, index: usize) {
        let next = (index + 1) % self.nodes.len();
        let _ = self.current.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    pub(super) fn address(&self) -> &str {
        &self.current().address
    }

    pub(super) fn node(&self) -> &NodeConnection {
        &self.current().node
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|candidate| candidate.address.clone()).collect()
    }

    /// After this failure of the one at this index; gives the first one back if it is not for another node to do
    /// better, or the search is over.
    pub(super) async fn turn_to_next(
        &self,
        index: usize,
        failure: Failure,
        search: &mut LeaderSearch,
    ) -> Result<(), Failure> {
        if self.nodes.len() == 1 || !is_elsewhere(&failure) {
            return Err(failure);
        }
        search.is_anyone_there |= failure.reason.is_some();
        search.first.get_or_insert(failure);
        search.asked += 1;
        self.turn_from(index);
        if search.asked.is_multiple_of(self.nodes.len()) {
            let is_over = !search.is_anyone_there || search.begun.elapsed() >= search.time;
            if let Some(first) = search.first.take_if(|_| is_over) {
                return Err(first);
            }
            search.is_anyone_there = false;
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        Ok(())
    }

    /// What any of them can answer; the first failure if nobody is there.
    pub(super) async fn at_any<T>(
        &self,
        call: impl AsyncFn(&NodeConnection) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut first = None;
        for _ in &self.nodes {
            let index = self.index();
            match call(self.at(index)).await {
                // One that is silent may stand still; another one knows as much.
                Err(failure) if is_elsewhere(&failure) || failure.kind == FailureKind::DeadlineExceeded => {
                    first.get_or_insert(failure);
                    self.turn_from(index);
                }
                answered => return answered,
            }
        }
        Err(first.expect("there is a node, and it failed"))
    }
}
