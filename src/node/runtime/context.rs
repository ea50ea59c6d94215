//! What a node is, for all parts of it: its place in the overlay, its clock, and what it counts of itself.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::moment::Moment;
use overlay_scheduler::executor::Clock;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::environment::Entropy;
use super::traffic::Traffic;
use crate::config::fingerprint::Fingerprint;
use crate::node::membership::{AGREEMENT_TIMEOUT, Membership};

/// Shared by everything that a node does.
pub struct NodeContext {
    pub membership: Arc<Membership>,
    pub clock: Clock,
    /// Of which ids are made that nobody can guess.
    pub entropy: Entropy,
    /// Where it listens.
    pub address: String,
    pub fingerprint: Fingerprint,
    /// Scans for neighbours that are under way.
    pub scans: AtomicUsize,
    /// What leaves this node.
    pub traffic: Mutex<Traffic>,
    /// Set to `Some(graceful)` when somebody asks the node to end.
    pub shutdown: watch::Sender<Option<bool>>,
}

impl NodeContext {
    pub fn me(&self) -> &NodeId {
        self.membership.me()
    }

    pub fn now(&self) -> Moment {
        (self.clock)()
    }

    /// A failure that happened here.
    pub fn fail(&self, reason: Reason, message: impl Into<String>) -> Failure {
        Failure::new(reason, message).at(self.me())
    }

    /// Fails where another node leads, and names it. `what` is the Leader's to do, such as `data sets are changed`.
    pub fn check_leads(&self, what: &str) -> Result<(), Failure> {
        if self.membership.is_leader() {
            return Ok(());
        }
        let leader = self.membership.leader().id;
        let message = format!("{what} by the Leader, {leader} at {}", self.address_of(&leader));
        Err(self.fail(Reason::NotTheLeader, message))
    }

    /// Like [`NodeContext::check_leads`], but also waits until this node has synchronised with the cluster.
    pub async fn until_leading(&self, what: &str) -> Result<(), Failure> {
        self.check_leads(what)?;
        self.membership.until_synchronized(AGREEMENT_TIMEOUT).await?;
        self.check_leads(what)
    }

    /// Whether it was asked to end.
    pub fn is_ending(&self) -> bool {
        self.shutdown.borrow().is_some()
    }

    pub fn traffic(&self) -> MutexGuard<'_, Traffic> {
        self.traffic.lock()
    }

    /// An id that nobody can guess.
    pub fn new_query_id(&self) -> Result<QueryId, Failure> {
        let mut bytes = [0; 16];
        let filled = (self.entropy)(&mut bytes);
        filled.map_err(|error| self.fail(Reason::Random, format!("no random bytes: {error}")))?;
        Ok(QueryId(u128::from_be_bytes(bytes)))
    }

    /// Where a process listens, as far as this host knows: with port 0, only local ones have told.
    pub fn address_of(&self, id: &NodeId) -> String {
        self.membership.dial_address(id).unwrap_or_else(|| "unknown".to_owned())
    }
}
