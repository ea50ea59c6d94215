//! Decides when this node knows the cluster's state well enough to serve queries and commit writes.
//!
//! The members *agree* with this node when every reachable member announces the same catalog, member table and
//! partition lists. If this node is the Leader, every member must also echo its current term. A member echoes the term
//! only after it has accepted this node as Leader, which proves that its announcement is recent and that it has stopped
//! committing changes of its own.
//!
//! A new term begins when the process starts, takes over as Leader, or resumes after a pause. The node is
//! *synchronised* from the first agreement in a term. A Leader commits a proposal only on agreement, so any successor
//! has the proposal and commits the same change. `docs/design/consistency.md` states the resulting guarantees.

use std::time::Duration;

use overlay_cluster::routing::announcements::SyncReport;
use overlay_cluster::routing::{Announcement, NodeState};
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::moment::Moment;
use tokio::time::Instant;

use super::{Membership, MembershipState, STARTUP_GRACE};
use crate::node::runtime::environment::WallClock;

/// The shortest gap between two ticks that counts as a pause; ticks are normally 1 s apart. It must be less than the
/// time after which the other nodes replace a silent Leader: 3 s for an exchange to time out, plus 1 s without links.
const PAUSE_MIN: Duration = Duration::from_millis(2_500);
/// How long a request waits for agreement. An unreachable member stops counting within about 10 s.
pub const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(20);

/// This node's progress towards agreement.
///
/// Invariant: `is_synchronized` is set only by an agreement in the current term.
pub(super) struct Synchronization {
    /// Starts at a random number, so that it differs from the terms of other processes.
    term: u64,
    is_synchronized: bool,
    /// When the process started or last resumed.
    awake_since: Moment,
    /// The last tick, also in Unix time: the monotonic clock stops while a machine is suspended.
    last_tick: (Moment, Duration),
    wall_clock: WallClock,
}

impl Synchronization {
    pub(super) fn new(initial_term: u64, now: Moment, wall_clock: WallClock) -> Synchronization {
        Synchronization {
            term: initial_term,
            is_synchronized: false,
            awake_since: now,
            last_tick: (now, wall_clock()),
            wall_clock,
        }
    }

    pub(super) fn begin_term(&mut self) {
        self.term = self.term.wrapping_add(1);
        self.is_synchronized = false;
    }

    /// Records a tick, and begins a new term if it follows a pause.
    fn tick(&mut self, now: Moment) {
        if self.was_paused(now) {
            tracing::warn!("this node was paused; it synchronises with the cluster before it serves requests");
            self.begin_term();
            self.awake_since = now;
        }
        self.last_tick = (now, (self.wall_clock)());
    }

    fn was_paused(&self, now: Moment) -> bool {
        let (tick_at, tick_unix_time) = self.last_tick;
        now.since(tick_at).max((self.wall_clock)().saturating_sub(tick_unix_time)) >= PAUSE_MIN
    }

    pub(super) fn is_synchronized(&self, now: Moment) -> bool {
        self.is_synchronized && !self.was_paused(now)
    }
}

impl Membership {
    /// Performs the periodic work. Call it every second from the runtime that serves the links, so that a stall of that
    /// runtime is detected as a pause.
    pub fn tick(&self) {
        let now = (self.clock)();
        {
            let mut state = self.lock();
            state.sync.tick(now);
            state.datasets.retry_save();
            if state.tokens.has_unsaved_changes() {
                state.tokens.save();
            }
        }
        self.announce_self();
    }

    /// Returns whether this node has caught up with the members that it could reach in its current term.
    pub fn is_synchronized(&self) -> bool {
        self.lock().sync.is_synchronized((self.clock)())
    }

    /// Waits until [`Membership::is_synchronized`].
    ///
    /// # Errors
    /// `NOT_SYNCHRONIZED` after `timeout`, naming the members that do not agree.
    pub async fn wait_until_synchronized(&self, timeout: Duration) -> Result<(), Failure> {
        self.wait_until(timeout, |state, now| state.sync.is_synchronized(now)).await
    }

    /// Waits until the members agree and no proposal is pending, or until this node no longer leads.
    ///
    /// # Errors
    /// `NOT_SYNCHRONIZED` after [`AGREEMENT_TIMEOUT`].
    pub async fn wait_until_agreed(&self) -> Result<(), Failure> {
        self.wait_until(AGREEMENT_TIMEOUT, |state, now| {
            let is_idle = state.sync.is_synchronized(now) && state.datasets.catalog().proposal().is_none();
            !self.is_leader() || (is_idle && self.disagreeing_members(state, now).is_empty())
        })
        .await
    }

    async fn wait_until(
        &self,
        timeout: Duration,
        is_met: impl Fn(&MembershipState, Moment) -> bool,
    ) -> Result<(), Failure> {
        let (mut changes, deadline) = (self.changes(), Instant::now() + timeout);
        while !is_met(&self.lock(), (self.clock)()) {
            if tokio::time::timeout_at(deadline, changes.changed()).await.is_err() {
                let members =
                    overlay_core::ids::join_ids(&self.disagreeing_members(&self.lock(), (self.clock)()), ", ");
                let (me, seconds) = (&self.me, timeout.as_secs_f64());
                let message = format!("{me} could not synchronise within {seconds:.1} s; it is waiting for {members}");
                return Err(Failure::new(Reason::NotSynchronized, message).with_node(me));
            }
        }
        Ok(())
    }

    /// Returns how many nodes, this one included, have this node's catalog on disk, and how many are reachable.
    pub fn count_catalog_replicas(&self) -> (usize, usize) {
        let state = self.lock();
        let reachable = || state.announcements.iter().filter(|peer| state.announcements.is_reachable(&peer.origin));
        (reachable().filter(|peer| has_stored_catalog(peer, &state)).count(), reachable().count())
    }

    /// Returns whether every member, alive or not, is known to have this node's catalog on disk. Until then, a member
    /// with an older catalog may still refer to partitions that this catalog has dropped.
    pub fn is_catalog_stored_by_all(&self) -> bool {
        let (topology, state) = (self.topology(), self.lock());
        let has_catalog = |member| {
            let announcement = state.announcements.get(member);
            state.announcements.is_reachable(member)
                && announcement.is_some_and(|announcement| has_stored_catalog(announcement, &state))
        };
        state.sync.is_synchronized((self.clock)()) && topology.members.keys().all(has_catalog)
    }

    /// Marks this node as synchronised if the members agree. A Leader then commits the pending proposal, whether it is
    /// its own or a predecessor's.
    pub(super) fn act_on_agreement(&self, state: &mut MembershipState, now: Moment) {
        let must_commit = state.datasets.catalog().proposal().is_some() && self.is_leader();
        let has_work = must_commit || !state.sync.is_synchronized;
        if !has_work || state.sync.was_paused(now) || !self.disagreeing_members(state, now).is_empty() {
            return;
        }
        if must_commit {
            state.datasets.commit();
        }
        state.sync.is_synchronized = true;
    }

    /// Returns what this node announces about its synchronisation.
    pub(super) fn sync_report(&self, state: &MembershipState) -> SyncReport {
        let leader_term = match self.is_leader() {
            true => Some(state.sync.term),
            false => state.announcements.get(&self.leader().id).map(|leader| leader.sync.term),
        };
        SyncReport {
            term: state.sync.term,
            leader_term: leader_term.unwrap_or_default(),
            lists_digest: self.lists_digest(state),
            down: state.liveness.ended_members().cloned().collect(),
            is_catalog_unstored: state.datasets.has_unsaved_changes(),
        }
    }

    pub(super) fn lists_digest(&self, state: &MembershipState) -> u64 {
        state.inventories.manifest().lists_digest(self.topology().members.keys())
    }

    /// Returns the members that must agree and do not.
    fn disagreeing_members(&self, state: &MembershipState, now: Moment) -> Vec<NodeId> {
        let (announcements, sync) = (&state.announcements, &state.sync);
        let (lists_digest, is_leader) = (self.lists_digest(state), self.is_leader());
        let disagrees = |peer: &Announcement| {
            let is_equal = peer.shared_digest == state.shared_digest() && peer.sync.lists_digest == lists_digest;
            match peer.state {
                // A draining peer commits nothing more and synchronises when it restarts, but this node may lack its
                // last commits.
                NodeState::Draining => !is_equal && !sync.is_synchronized && announcements.is_reachable(&peer.origin),
                _ => !is_equal || (is_leader && peer.sync.leader_term != sync.term),
            }
        };
        // After a start or a pause the links come up one by one, so a member's absence proves nothing yet.
        let is_connecting = !sync.is_synchronized && now < sync.awake_since + STARTUP_GRACE;
        let unlinked = state.liveness.unlinked_members(now);
        let is_awaited = |member: &&NodeId| match announcements.get(member) {
            _ if **member == self.me => false,
            Some(peer) if announcements.is_reachable(member) => disagrees(peer),
            _ if is_connecting => !self.is_known_down(state, member),
            // The member is cut off behind a failed node and will adopt a link.
            Some(peer) => !unlinked.contains(*member) && disagrees(peer),
            None => false,
        };
        self.topology().members.keys().filter(is_awaited).cloned().collect()
    }

    /// Returns whether all reachable members report `member` as down and, if this node has a link to `member`, a call
    /// over it has failed. This spares a restarted node the grace period when a member has been down for a while.
    fn is_known_down(&self, state: &MembershipState, member: &NodeId) -> bool {
        let is_reachable_peer =
            |peer: &&Announcement| peer.origin != self.me && state.announcements.is_reachable(&peer.origin);
        let mut peers = state.announcements.iter().filter(is_reachable_peer).peekable();
        peers.peek().is_some()
            && peers.all(|peer| peer.sync.down.contains(member))
            && state.neighbors.has_failed_since(member, state.sync.awake_since).unwrap_or(true)
    }
}

/// Returns whether the node that made `announcement` has this node's catalog on disk.
fn has_stored_catalog(announcement: &Announcement, state: &MembershipState) -> bool {
    announcement.shared_digest == state.shared_digest() && !announcement.sync.is_catalog_unstored
}
