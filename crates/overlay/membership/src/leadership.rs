//! Determines the Leader by the rules of [`overlay_cluster::routing::succession`], and this node's own fitness to lead.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_cluster::consensus::Ranking;
use overlay_cluster::routing::succession::{self, Candidacy};
use overlay_cluster::routing::{NodeState, promptness};
use overlay_core::moment::Moment;
use overlay_core::{NodeId, NodeInstance};

use super::member_table::leaving_members;
use super::{Membership, MembershipState};

/// The delay of a tick from which this process counts as busy.
const BUSY_LAG_MIN: Duration = Duration::from_millis(100);

impl MembershipState {
    /// Returns whether a member has announced that it is slow to reach the others.
    pub(crate) fn is_slow(&self, id: &NodeId) -> bool {
        self.announcements.get(id).is_some_and(|peer| peer.candidacy.is_slow)
    }

    /// Forgets the stalls of this node's links if its tick is `lag` late. A lack of CPU time may have caused them, and would
    /// follow the role of Leader to the next node.
    pub(crate) fn excuse_stalls(&mut self, lag: Duration) {
        if lag >= BUSY_LAG_MIN && !self.candidacy.is_slow {
            self.neighbors.forget_stalls();
        }
    }
}

impl Membership {
    /// Determines the current Leader and adopts its placement.
    pub(crate) fn follow_succession(&self, state: &mut MembershipState, now: Moment) {
        let is_starting = now < state.liveness.grace_end();
        let topology = self.topology();
        state.liveness.update_unlinked(&topology, &state.announcements, now);
        // Links come up one at a time during startup.
        let mut excluded_nodes = if is_starting { BTreeSet::new() } else { state.liveness.unlinked_members(now) };
        // A leaving node accepts no more writes, and another node completes its removal.
        excluded_nodes.extend(leaving_members(state.members.nodes()).cloned());
        let is_eligible = state.own.node_state() != NodeState::Draining && !excluded_nodes.contains(&self.me);
        let own_incarnation = is_eligible.then_some(state.own.incarnation());
        let announcements = &state.announcements;
        let available =
            || succession::available(&topology, &self.me, own_incarnation, announcements, &excluded_nodes, is_starting);
        let root = available().next().map_or(&self.me, |(id, _)| id).clone();
        let successor = succession::leader(&topology, announcements, available());
        state.root = root;
        // A stopping node continues to lead if there is no other candidate.
        let (id, incarnation) = successor.unwrap_or_else(|| (self.me.clone(), state.own.incarnation()));
        let leader_announcement = state.announcements.get(&id).filter(|_| id != self.me);
        if let Some(placement) = leader_announcement.and_then(|announcement| announcement.placement.clone()) {
            self.adopt_placement(state, placement);
        }
        if id == self.me && !self.is_leader() {
            state.sync.begin_term();
            state.consensus.resign();
        }
        let leader = NodeInstance { id, incarnation };
        self.leadership.send_if_modified(|current| {
            if current.id != leader.id {
                tracing::warn!(leader = %leader.id, before = %current.id, "the Leader changed");
            }
            let is_new = *current != leader;
            *current = leader;
            is_new
        });
    }

    /// Ranks the members as voters for this Leader: itself first, and slow ones last.
    pub(crate) fn rank_voters(&self, state: &MembershipState) -> Ranking {
        let mut preferred = self.topology().succession.clone();
        preferred.sort_by_cached_key(|id| (*id != self.me, state.is_slow(id)));
        // A member whose probes arrive, but to which no links lead, cannot vote either.
        let is_down = |id: &NodeId| *id != self.me && state.announcements.get(id).is_none();
        Ranking::new(&preferred, &self.failure_domains(state), is_down)
    }

    /// Assesses this node, and returns the result to announce.
    pub(crate) fn update_candidacy(&self, state: &mut MembershipState, now: Moment) -> Candidacy {
        let previous = state.candidacy;
        let stalls = state.neighbors.stalls(&state.announcements);
        let is_slow = promptness::is_slow(&stalls, previous.is_slow, now);
        match (previous.is_slow, is_slow) {
            (false, true) => tracing::warn!("calls keep stalling on most links; this node leads only if no other can"),
            (true, false) => tracing::info!("calls no longer stall"),
            _ => {}
        }
        let has_router = state.members.nodes().get(&self.me).is_some_and(|entry| entry.router.is_some());
        let is_undialable = has_router || state.neighbors.are_most_reversed(&state.announcements);
        let established = state.consensus.is_established().then(|| state.consensus.ledger().promised);
        let tenure = if self.is_leader() { established.or(previous.tenure) } else { None };
        state.candidacy = Candidacy { is_slow, is_undialable, tenure };
        state.candidacy
    }
}
