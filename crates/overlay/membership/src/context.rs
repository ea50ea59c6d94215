//! The state that all components of a node share: membership, the clock and counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use overlay_cluster::consensus::WriteMode;
use overlay_cluster::routing::path::Path;
use overlay_config::fingerprint::Fingerprint;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::moment::Moment;
use overlay_runtime::environment::Entropy;
use overlay_runtime::log_budget::LogBudget;
use overlay_runtime::problems::Problems;
use overlay_runtime::traffic::Traffic;
use overlay_scheduler::admission::RecentDurations;
use overlay_scheduler::executor::Clock;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::{AGREEMENT_TIMEOUT, Membership};

/// The maximum number of concurrent scans on a node: the Leader's 100 running queries with ten leaves each.
const SCANS_MAX: usize = 1000;

/// How long a read waits for a majority before it counts as possibly stale: the timeout of one call between nodes.
pub const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The context shared by all of a node's tasks.
pub struct NodeContext {
    pub membership: Arc<Membership>,
    pub clock: Clock,
    /// The source of randomness for unguessable ids.
    pub entropy: Entropy,
    /// The node's address.
    pub address: String,
    pub fingerprint: Fingerprint,
    /// The number of scans for neighbours, mesh sessions and direct reads.
    pub running_scans: AtomicUsize,
    /// Notified when one of those or a query starts.
    pub has_started: Notify,
    /// The durations of the scans that have ended.
    pub scan_times: Mutex<RecentDurations>,
    /// Limits the log lines about them.
    pub scan_log_budget: Mutex<LogBudget>,
    /// Limits the queries that this node, as the Leader, marks for logging.
    pub query_log_budget: Mutex<LogBudget>,
    /// Cloned by each call that relays a result from the Leader, so that draining can wait for them.
    pub forwarded_calls: Arc<()>,
    /// The rate of outgoing rows and bytes.
    pub traffic: Mutex<Traffic>,
    /// Set to `Some(graceful)` when shutdown is requested.
    pub shutdown: watch::Sender<Option<bool>>,
}

impl NodeContext {
    /// Returns this node's id.
    pub fn me(&self) -> &NodeId {
        self.membership.me()
    }

    pub fn now(&self) -> Moment {
        (self.clock)()
    }

    /// Returns the registry of this node's current problems.
    pub fn problems(&self) -> &Arc<Problems> {
        self.membership.state_dir().disk().problems()
    }

    /// Creates a failure attributed to this node.
    pub fn fail(&self, reason: Reason, message: impl Into<String>) -> Failure {
        Failure::new(reason, message).with_node(self.me())
    }

    /// Fails with the Leader's id and address unless this node is the Leader. `action` describes the operation in the
    /// passive voice, such as `tables are changed`.
    pub fn ensure_leader(&self, action: &str) -> Result<(), Failure> {
        if self.membership.is_leader() {
            return Ok(());
        }
        let leader = self.membership.leader().id;
        let address = self.address_of(&leader);
        let message = format!("{action} only by the Leader, which is {leader} at {address}");
        Err(Failure { leader_address: Some(address), ..self.fail(Reason::NotTheLeader, message) })
    }

    /// Like [`NodeContext::ensure_leader`], but also waits until this node has synchronised with the cluster.
    pub async fn ensure_synchronized_leader(&self, action: &str) -> Result<(), Failure> {
        self.ensure_leader(action)?;
        self.membership.wait_until_synchronized(AGREEMENT_TIMEOUT).await?;
        self.ensure_leader(action)
    }

    /// Like [`NodeContext::ensure_supported`], but also fails with `NOT_SYNCHRONIZED` while this node is leaving.
    ///
    /// A leaving node leads if it is cut off. It must cancel its handover first, or its removal could lose the change.
    pub async fn ensure_writable(&self, action: &str) -> Result<(), Failure> {
        self.ensure_supported(action).await?;
        if self.membership.is_leaving() {
            let message = format!("{action} only by a member that stays, but {} is leaving the cluster", self.me());
            return Err(self.fail(Reason::NotSynchronized, message));
        }
        Ok(())
    }

    /// Like [`NodeContext::ensure_leader`], but also waits until enough members support this node for a change.
    pub async fn ensure_supported(&self, action: &str) -> Result<(), Failure> {
        let outcome = self.membership.wait_until_writable().await;
        self.ensure_leader(action)?;
        outcome.map_err(|failure| match failure.reason {
            Some(Reason::NoMajority) => {
                self.fail(Reason::NoMajority, format!("{action} only with a majority, but {}", failure.message))
            }
            _ => failure,
        })
    }

    /// Returns the reason why this node's side of the cluster has no majority, if it has none.
    pub fn no_majority(&self) -> Option<String> {
        let failure = self.membership.check_majority().err()?;
        (failure.reason == Some(Reason::NoMajority)).then_some(failure.message)
    }

    /// Fails with `NO_MAJORITY` if this node may write alone only because the cluster has two members.
    pub async fn ensure_pair_is_complete(&self, action: &str) -> Result<(), Failure> {
        if self.membership.config().write_mode.is_some() || self.membership.write_mode() == WriteMode::Majority {
            return Ok(());
        }
        self.membership.confirm_current(AGREEMENT_TIMEOUT).await.map_err(|failure| {
            let remedy =
                "start it, or remove it with `overlay cluster leave ID` and the cluster key if it is gone for good";
            self.fail(Reason::NoMajority, format!("{action} only by both members, but {}; {remedy}", failure.message))
        })
    }

    /// Waits until a link of `path` is down, and returns the failure for a call over it.
    ///
    /// The connection to a paused or cut-off node takes about 15 s to fail, and a link about 3 s.
    pub async fn wait_until_broken(&self, path: &Path) -> Failure {
        let mut changes = self.membership.changes();
        // The membership signals a change at least once per second, so most calls end before the first check.
        while changes.changed().await.is_ok() {
            let graph = self.membership.with_announcements(|announcements| announcements.graph());
            if path.links().any(|link| !graph.contains(&link)) {
                break;
            }
        }
        self.fail(Reason::OutcomeUnknown, format!("the path {path} stopped responding"))
    }

    /// Returns whether shutdown has been requested.
    pub fn is_shutting_down(&self) -> bool {
        self.shutdown.borrow().is_some()
    }

    /// Generates an unguessable id.
    pub fn new_query_id(&self) -> Result<QueryId, Failure> {
        let mut bytes = [0; 16];
        let fill_result = (self.entropy)(&mut bytes);
        fill_result.map_err(|error| self.fail(Reason::Random, format!("cannot obtain random bytes: {error}")))?;
        Ok(QueryId(u128::from_be_bytes(bytes)))
    }

    /// Logs how many queries and scans were not logged, if that is due or the node is stopping.
    pub fn report_omitted_lines(&self, is_stopping: bool) {
        for (kind, budget) in [("queries", &self.query_log_budget), ("scans", &self.scan_log_budget)] {
            if !is_stopping && !budget.lock().is_report_due(self.now()) {
                continue;
            }
            let omitted = budget.lock().take_omitted();
            if omitted > 0 {
                tracing::info!(omitted, "too many {kind} to log them all");
            }
        }
    }

    /// Returns a node's address, or `unknown`. With port 0, only the addresses of local nodes are known.
    pub fn address_of(&self, id: &NodeId) -> String {
        self.membership.dial_address(id).unwrap_or_else(|| "unknown".to_owned())
    }
}

/// Counts work in [`NodeContext::running_scans`] until it is dropped. A draining node waits for that work.
///
/// Dropping it also records the duration, and logs the work if the query [is logged](QueryId::is_logged).
pub struct ScanGuard {
    node: Arc<NodeContext>,
    query: QueryId,
    started_at: Moment,
    /// `None` if the work is not logged.
    description: Option<String>,
}

impl ScanGuard {
    /// Begins work for `query`, which `describe` names for the log. Fails with `SCANS` if the node is at its limit.
    pub fn begin(
        node: &Arc<NodeContext>,
        query: QueryId,
        describe: impl FnOnce() -> String,
    ) -> Result<ScanGuard, Failure> {
        let increment = |count: usize| (count < SCANS_MAX).then_some(count + 1);
        if node.running_scans.try_update(Ordering::AcqRel, Ordering::Acquire, increment).is_err() {
            return Err(
                node.fail(Reason::TooManyScans, format!("the limit of {SCANS_MAX} concurrent scans is reached"))
            );
        }
        node.has_started.notify_one();
        let started_at = node.now();
        let is_logged = query.is_logged() && node.scan_log_budget.lock().admit(started_at);
        Ok(ScanGuard { node: Arc::clone(node), query, started_at, description: is_logged.then(describe) })
    }
}

impl Drop for ScanGuard {
    fn drop(&mut self) {
        let elapsed = self.node.now().since(self.started_at);
        self.node.scan_times.lock().add(elapsed);
        if let Some(description) = &self.description {
            tracing::info!(query = %self.query, "{description} ended after {elapsed:.1?}");
        }
        self.node.running_scans.fetch_sub(1, Ordering::AcqRel);
    }
}
