//! Join tokens: single-use secrets that admit one node.
//!
//! Tokens exist only in the memory of the Leader that issued them, and a revocation reaches only the current Leader. A
//! node therefore discards its tokens whenever it may have missed a revocation:
//!
//! - the Leader changes;
//! - the cluster key changes;
//! - the process was paused for so long that another node may have led;
//! - a member that was unreachable returns, because it may have followed another Leader.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::moment::Moment;
use overlay_core::{NodeId, NodeInstance};
use overlay_runtime::periodic;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::context::NodeContext;

const TOKEN_LIFETIME: Duration = Duration::from_secs(3600);
/// The maximum number of unused tokens. Issuing another one evicts the oldest.
const TOKENS_MAX: usize = 100;
const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between checks while no join token exists.
const IDLE_WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The longest gap between two checks that does not count as a pause. Neighbours drop a silent link after 4 s.
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The tokens that this node has issued.
pub struct JoinTokens {
    node: Arc<NodeContext>,
    state: Mutex<TokenState>,
}

struct TokenState {
    expiries: BTreeMap<String, Moment>,
    leader_changes: watch::Receiver<NodeInstance>,
    checked_at: Moment,
    /// Members that have announced themselves before and were unreachable at the last check.
    unreachable: BTreeSet<NodeId>,
}

impl JoinTokens {
    /// Creates an empty set. [`JoinTokens::watch`] must run for as long as it is used.
    pub fn new(node: Arc<NodeContext>) -> JoinTokens {
        let state = TokenState {
            expiries: BTreeMap::new(),
            leader_changes: node.membership.leader_changes(),
            checked_at: node.now(),
            unreachable: BTreeSet::new(),
        };
        JoinTokens { node, state: Mutex::new(state) }
    }

    /// Issues a token.
    pub fn issue(&self) -> Result<String, Failure> {
        let token = self.node.new_query_id()?.to_string();
        let mut state = self.lock_and_prune();
        // Checked after `lock_and_prune`, so that any later change of Leader discards the token.
        self.node.ensure_leader("join tokens are issued")?;
        if state.expiries.len() >= TOKENS_MAX {
            let oldest = state.expiries.iter().min_by_key(|(_, expiry)| **expiry).map(|(token, _)| token.clone());
            oldest.and_then(|oldest| state.expiries.remove(&oldest));
        }
        state.expiries.insert(token.clone(), self.node.now() + TOKEN_LIFETIME);
        Ok(token)
    }

    /// Fails unless the token is valid.
    pub fn verify(&self, token: &str) -> Result<(), Failure> {
        self.lock_and_prune().expiries.get(token).map(drop).ok_or_else(|| self.invalid_token_failure())
    }

    /// Consumes the token. Fails unless it is valid.
    pub fn redeem(&self, token: &str) -> Result<(), Failure> {
        self.lock_and_prune().expiries.remove(token).map(drop).ok_or_else(|| self.invalid_token_failure())
    }

    /// Discards all tokens and returns how many were valid.
    pub fn revoke(&self) -> usize {
        std::mem::take(&mut self.lock_and_prune().expiries).len()
    }

    /// Checks for pauses and returning members until the node stops.
    pub async fn watch(self: Arc<Self>) -> Infallible {
        let mut ticks = periodic(WATCH_INTERVAL);
        let mut idle_ticks = periodic(IDLE_WATCH_INTERVAL);
        loop {
            let timer = if self.state.lock().expiries.is_empty() { &mut idle_ticks } else { &mut ticks };
            timer.tick().await;
            drop(self.lock_and_prune());
        }
    }

    /// Locks the state and discards the tokens that are no longer valid.
    fn lock_and_prune(&self) -> MutexGuard<'_, TokenState> {
        let mut state = self.state.lock();
        let membership = &self.node.membership;
        let now = self.node.now();
        let topology = membership.topology();
        let unreachable: BTreeSet<NodeId> = membership.with_announcements(|announcements| {
            let members = topology.members.keys();
            members
                .filter(|id| announcements.highest_number(id).is_some() && !announcements.is_reachable(id))
                .cloned()
                .collect()
        });
        let has_reconnected_member =
            state.unreachable.difference(&unreachable).any(|id| topology.members.contains_key(id));
        let has_new_leader = state.leader_changes.borrow_and_update().has_changed();
        if has_new_leader || has_reconnected_member || now.since(state.checked_at) > PAUSE_MAX {
            state.expiries.clear();
        }
        state.expiries.retain(|_, expiry| *expiry > now);
        (state.checked_at, state.unreachable) = (now, unreachable);
        state
    }

    fn invalid_token_failure(&self) -> Failure {
        self.node.fail(Reason::JoinToken, "the join token is missing, already used, expired or revoked")
    }
}
