//! Removes the nodes that this node admitted as the Leader, but that never started.
//!
//! Invariant: a node that has announced itself is never removed here.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::consensus::WriteMode;
use overlay_cluster::routing::{JoinState, JoinedNode};
use overlay_core::NodeId;
use overlay_membership::context::NodeContext;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long an admitted node may take to announce itself, even on an overloaded machine.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The admitted nodes that have not announced themselves.
pub struct Applicants {
    node: Arc<NodeContext>,
    /// The entry of each node, and the time of its admission.
    pending: Mutex<BTreeMap<NodeId, (JoinedNode, Instant)>>,
}

/// An admission whose acceptance has not been returned. Dropping it removes the node.
pub struct Admission<'a> {
    applicants: &'a Applicants,
    id: NodeId,
    admitted_ms: u64,
    pub is_accepted: bool,
}

impl Applicants {
    pub fn new(node: Arc<NodeContext>) -> Applicants {
        Applicants { node, pending: Mutex::default() }
    }

    /// Records the admission of a new node.
    pub fn admit(&self, id: &NodeId, entry: JoinedNode) -> Admission<'_> {
        let admitted_ms = entry.admitted_ms;
        self.pending.lock().insert(id.clone(), (entry, Instant::now()));
        Admission { applicants: self, id: id.clone(), admitted_ms, is_accepted: false }
    }

    /// Removes the applicant at an address from which another request has come, and returns its id.
    pub fn withdraw_at(&self, host: &str, port: u16) -> Option<NodeId> {
        let pending = self.pending.lock().clone();
        let (id, (entry, _)) = pending.into_iter().find(|(_, (entry, _))| entry.host == host && entry.port == port)?;
        self.withdraw(&id, entry.admitted_ms).then_some(id)
    }

    /// Forgets the applicants that have arrived, and removes those that are overdue.
    pub async fn expire(self: Arc<Self>) -> Infallible {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.pending.lock().retain(|id, _| self.node.membership.newest_incarnation(id) == 0);
            let mut overdue = self.pending.lock().clone();
            overdue.retain(|_, (_, admitted_at)| admitted_at.elapsed() >= ARRIVAL_TIMEOUT);
            // A node may have announced itself on the other side of a split, and in the mode `available` have written there.
            if overdue.is_empty() || self.node.ensure_writable("members are added and removed").await.is_err() {
                continue;
            }
            let membership = &self.node.membership;
            let is_split = membership.with_announcements(|all| all.absent().any(|id| !overdue.contains_key(id)));
            if is_split && membership.write_mode() == WriteMode::Available {
                continue;
            }
            for (id, (entry, _)) in overdue {
                if self.withdraw(&id, entry.admitted_ms) {
                    self.pending.lock().remove(&id);
                }
            }
        }
    }

    /// Removes a node unless it has arrived or was admitted again. Returns whether that admission has ended.
    fn withdraw(&self, id: &NodeId, admitted_ms: u64) -> bool {
        let membership = &self.node.membership;
        let Some(entry) = membership.joined_nodes().get(id).cloned() else { return false };
        if entry.admitted_ms != admitted_ms || membership.newest_incarnation(id) > 0 {
            return false;
        }
        if entry.state == JoinState::Left {
            return true;
        }
        tracing::info!(%id, "removing a node that was admitted but has not started");
        membership.update_member(id.clone(), JoinedNode { state: JoinState::Left, ..entry }).is_ok()
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        if !self.is_accepted {
            self.applicants.withdraw(&self.id, self.admitted_ms);
        }
    }
}
