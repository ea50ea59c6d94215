//! Tracks which members are alive, according to [`overlay_cluster::liveness`], and therefore whose announcements are
//! valid.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_cluster::consensus::Ranking;
use overlay_cluster::liveness::member_state::Evidence;
use overlay_cluster::liveness::{Liveness, MemberState, ProbeVerdict};
use overlay_cluster::routing::succession::UnlinkedNodes;
use overlay_cluster::routing::{Announcements, NodeState, Topology};
use overlay_core::NodeId;
use overlay_core::moment::Moment;

use super::{Membership, MembershipState, STARTUP_GRACE};

/// The information that the failure detector needs about a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeTarget {
    pub incarnation: u64,
    /// `HOST:PORT`.
    pub address: String,
    /// Whether the member is reachable over live links.
    pub is_reachable: bool,
}

/// The liveness of every member, derived from probes and announcements.
///
/// Invariant: it has an entry for exactly the members of the topology that was last passed to
/// [`LivenessTable::update`].
pub(crate) struct LivenessTable {
    /// The failure detector's latest verdicts.
    verdicts: BTreeMap<NodeId, ProbeVerdict>,
    /// When probes began to report each member as suspect or down.
    suspected_since: BTreeMap<NodeId, Moment>,
    /// Each member's liveness, and the time at which it entered its current state.
    members: BTreeMap<NodeId, (Liveness, Moment)>,
    unlinked: UnlinkedNodes,
    /// The presence version for which `members` was evaluated, or `None` if time or a verdict may have changed it since.
    pub(crate) presence_version: Option<u64>,
    started_at: Moment,
}

impl LivenessTable {
    pub(crate) fn new(started_at: Moment) -> LivenessTable {
        LivenessTable {
            verdicts: BTreeMap::new(),
            suspected_since: BTreeMap::new(),
            members: BTreeMap::new(),
            unlinked: Default::default(),
            presence_version: None,
            started_at,
        }
    }

    /// Returns the time before which a silent member may be alive but not linked yet.
    pub(crate) fn grace_end(&self) -> Moment {
        self.started_at + STARTUP_GRACE
    }

    fn get(&self, id: &NodeId) -> Option<(Liveness, Moment)> {
        self.members.get(id).copied()
    }

    /// Returns whether a member's process has ended, or `None` if it is not in the table.
    pub(crate) fn has_ended(&self, id: &NodeId) -> Option<bool> {
        self.get(id).map(|(liveness, _)| liveness.state.has_stopped())
    }

    /// Returns the members whose processes have ended.
    pub(crate) fn ended_members(&self) -> impl Iterator<Item = &NodeId> {
        self.members.iter().filter(|(_, (liveness, _))| liveness.state.has_stopped()).map(|(id, _)| id)
    }

    /// Returns the members that count as gone because their neighbours have lost their links to them.
    pub(crate) fn unlinked_members(&self, now: Moment) -> BTreeSet<NodeId> {
        self.unlinked.failed_nodes(&self.suspected_since, now)
    }

    /// Returns whether probes report a member as suspect or down.
    pub(crate) fn is_suspected(&self, id: &NodeId) -> bool {
        self.suspected_since.contains_key(id)
    }

    pub(crate) fn is_down_by_probes(&self, id: &NodeId) -> bool {
        self.verdicts.get(id) == Some(&ProbeVerdict::Down)
    }

    fn set_verdicts(&mut self, verdicts: BTreeMap<NodeId, ProbeVerdict>, now: Moment) {
        let suspected = verdicts.iter().filter(|(_, verdict)| **verdict != ProbeVerdict::Alive);
        let since = |id: &NodeId| self.suspected_since.get(id).copied().unwrap_or(now);
        self.suspected_since = suspected.map(|(id, _)| (id.clone(), since(id))).collect();
        self.verdicts = verdicts;
        self.presence_version = None;
    }

    pub(crate) fn update_unlinked(&mut self, topology: &Topology, announcements: &Announcements, now: Moment) {
        self.unlinked.update(topology, announcements, now);
    }

    /// Re-evaluates every member and logs changes of state.
    fn update(&mut self, topology: &Topology, me: &NodeId, announcements: &Announcements, now: Moment) {
        self.members.retain(|id, _| topology.members.contains_key(id));
        for id in topology.members.keys() {
            let liveness =
                if id == me { Liveness::OWN } else { Liveness::from_evidence(self.evidence(id, announcements, now)) };
            let (previous, since) = self.members.entry(id.clone()).or_insert((liveness, now));
            if previous.state != liveness.state {
                *since = now;
                log_change(id, previous.state, liveness);
            }
            *previous = liveness;
        }
    }

    fn evidence(&self, id: &NodeId, announcements: &Announcements, now: Moment) -> Evidence {
        let has_just_joined = |(liveness, since): &(Liveness, Moment)| {
            liveness.state == MemberState::Joining && now.since(*since) < STARTUP_GRACE
        };
        Evidence {
            probe_verdict: self.verdicts.get(id).copied(),
            is_reachable: announcements.is_reachable(id),
            is_draining: announcements
                .get_including_expired(id)
                .is_some_and(|announcement| announcement.state == NodeState::Draining),
            is_new: self.members.get(id).is_none_or(has_just_joined),
        }
    }
}

impl Membership {
    /// Returns every member that has ever announced itself, including this node.
    pub fn probe_targets(&self) -> Vec<(NodeId, ProbeTarget)> {
        let target = |id: &NodeId| {
            let (incarnation, port, is_reachable) = self.with_announcements(|announcements| {
                announcements.get_including_expired(id).map(|announcement| {
                    (announcement.incarnation, announcement.gossip_port, announcements.is_reachable(id))
                })
            })?;
            Some((id.clone(), ProbeTarget { incarnation, address: self.gossip_address(id, port)?, is_reachable }))
        };
        self.topology().members.keys().filter_map(target).collect()
    }

    /// Returns a member's probe address: its dial address, with the announced gossip port if there is one.
    fn gossip_address(&self, id: &NodeId, port: Option<u16>) -> Option<String> {
        let address = self.dial_address(id)?;
        let Some(port) = port else { return Some(address) };
        address.rsplit_once(':').map(|(host, _)| format!("{host}:{port}"))
    }

    /// Records the failure detector's latest verdicts.
    pub fn set_verdicts(&self, verdicts: BTreeMap<NodeId, ProbeVerdict>) {
        let now = (self.clock)();
        let state = &mut *self.lock();
        state.liveness.set_verdicts(verdicts, now);
        // The next heartbeat may be seconds away.
        for (id, _) in state.liveness.suspected_since.iter().filter(|(_, since)| **since == now) {
            state.neighbors.notifier(id).notify_one();
        }
        self.announce_locked(state, now);
    }

    /// Returns the members that succession skips because they have lost their links. They may not be declared down yet.
    pub fn failed_members(&self) -> BTreeSet<NodeId> {
        self.lock().liveness.unlinked_members((self.clock)())
    }

    /// Returns the members that probes report as suspect or down.
    pub fn suspected_members(&self) -> BTreeSet<NodeId> {
        self.lock().liveness.suspected_since.keys().cloned().collect()
    }

    /// Returns a member's liveness and the time it has spent in that state.
    pub fn liveness(&self, id: &NodeId) -> Option<(Liveness, Duration)> {
        let now = (self.clock)();
        self.lock().liveness.get(id).map(|(liveness, since)| (liveness, now.since(since)))
    }

    /// Re-evaluates the liveness of every member. Must be called after each new announcement and every second.
    pub(crate) fn update_liveness(&self, state: &mut MembershipState, now: Moment) {
        for reconnected_node in state.announcements.update_reachability(now) {
            // Other nodes may have started while this announcement was expired here.
            state.propagate(&reconnected_node, None);
        }
        let topology = self.topology();
        let presence_version = Some(state.announcements.presence_version());
        let is_outdated = std::mem::replace(&mut state.liveness.presence_version, presence_version) != presence_version;
        if is_outdated {
            state.liveness.update(&topology, &self.me, &state.announcements, now);
        }
        let expired = state.announcements.expire(now, |id| state.liveness.has_ended(id) == Some(true));
        if !expired.is_empty() {
            tracing::warn!(nodes = ?expired, "lost contact with members");
        }
        if is_outdated || !expired.is_empty() {
            self.update_absent_members(state, now);
        }
        self.follow_succession(state, now);
        if !self.is_leader() {
            state.voter_ranking = Ranking::default();
        } else if is_outdated || state.voter_ranking.is_empty() {
            state.voter_ranking = self.rank_voters(state);
        }
    }
}

fn log_change(member: &NodeId, previous_state: MemberState, Liveness { state, reason }: Liveness) {
    match state {
        MemberState::Down => tracing::warn!(was = previous_state.name(), reason, "{member}: {}", state.name()),
        _ => tracing::info!(was = previous_state.name(), reason, "{member}: {}", state.name()),
    }
}
