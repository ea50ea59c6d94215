//! Who is alive, as [`crate::cluster`] judges it, and so whose announcements count.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Membership, MembershipState, STARTUP_GRACE};
use crate::cluster::member_state::Evidence;
use crate::cluster::{Liveness, MemberState, ProbeVerdict};
use crate::moment::Moment;
use crate::routing::{NodeId, NodeState};

/// What the failure detector needs to know of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeTarget {
    pub incarnation: u64,
    /// `HOST:PORT`.
    pub address: String,
    pub is_reachable: bool,
}

impl Membership {
    /// All who have ever announced themselves, this node too.
    pub fn probe_targets(&self) -> Vec<(NodeId, ProbeTarget)> {
        let target = |id: &NodeId| {
            let (incarnation, port, is_reachable) = self.with_announcements(|all| {
                all.last_of(id).map(|said| (said.incarnation, said.gossip_port, all.is_reachable(id)))
            })?;
            Some((id.clone(), ProbeTarget { incarnation, address: self.gossip_address(id, port)?, is_reachable }))
        };
        self.topology().members.keys().filter_map(target).collect()
    }

    /// Where a member is probed: where it is dialled, at the port that it has announced for that.
    fn gossip_address(&self, id: &NodeId, port: Option<u16>) -> Option<String> {
        let dialled = self.dial_address(id)?;
        let Some(port) = port else { return Some(dialled) };
        dialled.rsplit_once(':').map(|(host, _)| format!("{host}:{port}"))
    }

    /// What the failure detector says from now on.
    pub fn set_verdicts(&self, verdicts: BTreeMap<NodeId, ProbeVerdict>) {
        self.lock().verdicts = verdicts;
        self.announce_self();
    }

    /// How a member stands, and for how long that has been its state.
    pub fn liveness(&self, id: &NodeId) -> Option<(Liveness, Duration)> {
        let now = (self.clock)();
        self.lock().liveness.get(id).map(|(liveness, since)| (*liveness, now.since(*since)))
    }

    /// Judges every member anew; to be called after news, and every second.
    pub(super) fn review(&self, state: &mut MembershipState, now: Moment) {
        for returned in state.announcements.find_reachable(now) {
            // Others may have started while it was forgotten here.
            state.tell_all_but(&returned, None);
            state.remember(&returned);
        }
        let topology = self.topology();
        state.liveness.retain(|id, _| topology.members.contains_key(id));
        for id in topology.members.keys() {
            let liveness = if *id == self.me { Liveness::OWN } else { Liveness::of(state.evidence(id, now)) };
            let (before, since) = state.liveness.entry(id.clone()).or_insert((liveness, now));
            if before.state != liveness.state {
                *since = now;
                log_change(id, before.state, liveness);
            }
            *before = liveness;
        }
        let MembershipState { announcements, liveness, .. } = state;
        let has_ended = |id: &NodeId| liveness.get(id).is_some_and(|(liveness, _)| liveness.state.has_ended());
        let forgotten = announcements.expire(now, has_ended);
        if !forgotten.is_empty() {
            tracing::warn!(nodes = ?forgotten, "not heard any more");
        }
        self.follow_succession(state, now);
    }
}

impl MembershipState {
    fn evidence(&self, id: &NodeId, now: Moment) -> Evidence {
        let said = self.announcements.last_of(id);
        let has_just_come = |(liveness, since): &(Liveness, Moment)| {
            liveness.state == MemberState::Joining && now.since(*since) < STARTUP_GRACE
        };
        Evidence {
            probes: self.verdicts.get(id).copied(),
            is_reachable: self.announcements.is_reachable(id),
            is_draining: said.is_some_and(|said| said.state == NodeState::Draining),
            is_new: self.liveness.get(id).is_none_or(has_just_come),
        }
    }
}

fn log_change(member: &NodeId, before: MemberState, Liveness { state, reason }: Liveness) {
    match state {
        MemberState::Down => tracing::warn!(was = before.name(), reason, "{member}: {}", state.name()),
        _ => tracing::info!(was = before.name(), reason, "{member}: {}", state.name()),
    }
}
