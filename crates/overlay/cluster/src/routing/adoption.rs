//! Link adoption: opens a temporary link when a node is cut off from the Leader, and closes it when it is no longer
//! needed.
//!
//! "The Leader" here is the first available node in the [succession](super::succession), the *root*. Another node may
//! lead, but the sides of a cluster need a fixed order to decide which of them looks for the other.
//!
//! A node *adopts* a link after [`LEADER_TIMEOUT`] without contact to the Leader, or after [`ISOLATION_TIMEOUT`]
//! without any link. It tries the Leader first and then the other candidates in order, but leaves those that do not
//! respond to probes until last. In a network split, each of those costs a connection timeout, and queries wait only a
//! few seconds for a node that is cut off.
//!
//! A candidate accepts the link if it can connect the requester to the Leader or to a node that is about to take over.
//! Specifically, the candidate must be, or have a route to, a node that precedes the requester in the
//! [succession](super::succession). That route must not pass through the requester. The first node in the succession
//! has no predecessor, so every candidate accepts its requests.
//!
//! If an adopted link does not restore contact to the Leader, the node closes it and tries the next candidate. After an
//! unsuccessful round, it backs off exponentially. It also closes the adopted link once a path of configured links to
//! the Leader has existed for [`RELEASE_AFTER`].
//!
//! This module is a state machine. The caller opens connections, runs timers and handles responses.
//!
//! Invariant: each node has at most one adopted link, so the cluster has at most one per configured node.
//!
//! Adoption does not oscillate, because a link is closed in only two cases. Either it does not lead to the Leader, so
//! no node depends on it, or a path of configured links exists. The check for such a path ignores adopted links, so
//! closing one cannot change the result of that check on any node.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_core::NodeId;
use overlay_core::moment::Moment;

/// The time without contact after which the Leader counts as unreachable: three heartbeat intervals of a link. A
/// shorter timeout would mistake a busy Leader for a failed one.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// The time without any link after which a node adopts one. It is long enough for a neighbor to restart.
pub const ISOLATION_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which configured links must reach the Leader before the adopted link is closed. The delay prevents a
/// flapping link from repeatedly changing all routes.
pub const RELEASE_AFTER: Duration = Duration::from_secs(5);
/// The initial and the maximum delay after a round in which no candidate restored contact.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(8);

/// A node's current connectivity to the Leader.
#[derive(Debug, Clone, Copy)]
pub struct LeaderContact {
    /// The time of the last response from a neighbor that has a route to the Leader, or `None` if there is no such
    /// neighbor.
    pub last_contact_at: Option<Moment>,
    /// Whether configured links, each reported by both ends, lead to the Leader.
    pub has_configured_path: bool,
    /// Whether no neighbor is responding.
    pub is_isolated: bool,
}

/// The action that the caller should take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdoptionStep {
    /// Do nothing.
    Wait,
    /// Open a link to this node. Call [`Adoption::on_link_closed`] if the attempt fails or the link closes.
    Adopt(NodeId),
    /// Close the adopted link to this node.
    Release { node: NodeId, reason: &'static str },
}

/// The link adoption state of one node.
#[derive(Debug)]
pub struct Adoption {
    /// The nodes to try, in order, starting with the Leader.
    candidates: Vec<NodeId>,
    /// The candidates that have been tried in the current round.
    tried: BTreeSet<NodeId>,
    /// The members that do not respond to probes.
    suspected: BTreeSet<NodeId>,
    /// The earliest time of the next attempt.
    not_before: Moment,
    backoff: Duration,
    last_contact_at: Moment,
    configured_path_since: Option<Moment>,
    isolated_since: Option<Moment>,
    /// The peer of the adopted link, and the time of the adoption.
    adopted_link: Option<(NodeId, Moment)>,
}

impl Adoption {
    /// Creates the state of a node that has no adopted link.
    ///
    /// `candidates` are all configured nodes except this node and its configured neighbors, starting with the Leader.
    /// The node never adopts a link if there are no candidates or `adopt_links` is false.
    pub fn new(candidates: Vec<NodeId>, now: Moment) -> Adoption {
        Adoption {
            candidates,
            tried: BTreeSet::new(),
            suspected: BTreeSet::new(),
            not_before: now,
            backoff: BACKOFF_MIN,
            last_contact_at: now,
            configured_path_since: None,
            isolated_since: None,
            adopted_link: None,
        }
    }

    /// Replaces the candidates after a topology change. If they differ, a new round starts without delay.
    pub fn set_candidates(&mut self, candidates: Vec<NodeId>, now: Moment) {
        if self.candidates != candidates {
            self.candidates = candidates;
            self.restart_search(now);
        }
    }

    /// Sets the members that do not respond to probes.
    pub fn set_suspected(&mut self, suspected: BTreeSet<NodeId>) {
        self.suspected = suspected;
    }

    /// Returns the next action. Call this several times per second.
    pub fn step(&mut self, now: Moment, contact: LeaderContact) -> AdoptionStep {
        self.last_contact_at = contact.last_contact_at.map_or(self.last_contact_at, |at| at.max(self.last_contact_at));
        self.isolated_since = if contact.is_isolated { self.isolated_since.or(Some(now)) } else { None };
        let is_isolated = self.isolated_since.is_some_and(|since| now.since(since) >= ISOLATION_TIMEOUT);
        let is_cut_off = is_isolated || now.since(self.last_contact_at) >= LEADER_TIMEOUT;
        // A path that drops packets is still announced until the calls on it time out.
        let is_path_silent = is_cut_off && contact.last_contact_at.is_some();
        let has_path = contact.has_configured_path && !is_path_silent;
        self.configured_path_since = if has_path { self.configured_path_since.or(Some(now)) } else { None };
        let Some((node, since)) = self.adopted_link.clone() else {
            if !is_cut_off {
                self.restart_search(now);
                return AdoptionStep::Wait;
            }
            return if now >= self.not_before { self.adopt_next(now) } else { AdoptionStep::Wait };
        };
        if !is_cut_off {
            self.backoff = BACKOFF_MIN;
        }
        let reason = if is_cut_off && now.since(since) >= LEADER_TIMEOUT {
            "the link does not reach the Leader"
        } else if self.configured_path_since.is_some_and(|since| now.since(since) >= RELEASE_AFTER) {
            "configured links reach the Leader again"
        } else {
            return AdoptionStep::Wait;
        };
        if is_cut_off {
            self.skip_candidate(&node, now);
        } else {
            self.restart_search(now);
        }
        self.adopted_link = None;
        AdoptionStep::Release { node, reason }
    }

    /// Records that the adopted link to `node` could not be opened or has closed.
    pub fn on_link_closed(&mut self, node: &NodeId, now: Moment) {
        if self.adopted_link.as_ref().is_some_and(|(adopted, _)| adopted == node) {
            self.adopted_link = None;
            self.skip_candidate(node, now);
        }
    }

    /// Returns the peer of the adopted link, which may still be connecting.
    pub fn adopted(&self) -> Option<&NodeId> {
        self.adopted_link.as_ref().map(|(node, _)| node)
    }

    fn adopt_next(&mut self, now: Moment) -> AdoptionStep {
        let next = self.untried().min_by_key(|node| self.suspected.contains(*node));
        let Some(node) = next.cloned() else { return AdoptionStep::Wait };
        self.adopted_link = Some((node.clone(), now));
        AdoptionStep::Adopt(node)
    }

    /// Forgets earlier attempts, so that the next search starts with the best candidate and without delay.
    fn restart_search(&mut self, now: Moment) {
        self.tried.clear();
        self.not_before = now;
        self.backoff = BACKOFF_MIN;
    }

    fn untried(&self) -> impl Iterator<Item = &NodeId> {
        self.candidates.iter().filter(|node| !self.tried.contains(*node))
    }

    /// Excludes `node` from the rest of the round, and backs off if it was the last candidate.
    fn skip_candidate(&mut self, node: &NodeId, now: Moment) {
        self.tried.insert(node.clone());
        if self.untried().next().is_none() {
            self.tried.clear();
            self.not_before = now + self.backoff;
            self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        }
    }
}

#[cfg(test)]
#[path = "adoption_tests.rs"]
mod tests;
