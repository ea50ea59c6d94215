//! Decides when this node knows the cluster's state well enough to serve queries and commit writes.
//!
//! The members *agree* with this node when every reachable member announces the same catalog, member table and
//! partition lists. If this node is the Leader, every member must also echo its ledger and term. It echoes the term
//! only after it has accepted this node as Leader, which proves that its announcement is recent and that it has stopped
//! committing changes of its own.
//!
//! A new term begins when the process starts, takes over as Leader, or resumes after a pause. The node is
//! *synchronised* from the first agreement in a term; a follower needs only that of the Leader and most voters. From then
//! on, [`super::majority`] decides each change, and only the write mode `available` still waits for agreement. A follower also ends its term when it
//! abandons a write; see [`super::fence`].

use std::time::Duration;

use overlay_cluster::consensus::WriteMode;
use overlay_cluster::routing::announcements::SyncReport;
use overlay_cluster::routing::{Announcement, NodeState};
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::moment::Moment;
use overlay_runtime::environment::WallClock;
use tokio::time::Instant;

use super::routes::{HEARTBEAT_INTERVAL, Urgency};
use super::{Membership, MembershipState, STARTUP_GRACE};

/// The shortest gap between two ticks that counts as a pause; ticks are normally 1 s apart. It must be less than the
/// time after which the other nodes replace a silent Leader: at least the 3 s in which a call times out.
const PAUSE_MIN: Duration = Duration::from_millis(2_500);
/// How long a request waits for agreement. An unreachable member stops counting within about 10 s.
pub const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a restarting member waits for its address to reach the others.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);

/// This node's progress towards agreement.
///
/// Invariant: `is_synchronized` is set only by an agreement since the last start, takeover or pause.
pub(crate) struct Synchronization {
    /// Starts at a random number, so that it differs from the terms of other processes.
    term: u64,
    is_synchronized: bool,
    /// Whether the process was synchronised at any time.
    was_synchronized: bool,
    /// The number of pauses that a tick has noticed.
    pauses: u64,
    /// When this node last learned of a change that another one has committed.
    foreign_commit_at: Option<Moment>,
    /// When this node last committed a change of the catalog.
    pub(crate) committed_at: Moment,
    /// When the process started or last resumed.
    awake_since: Moment,
    /// The last tick, also in Unix time: the monotonic clock stops while a machine is suspended.
    last_tick: (Moment, Duration),
    wall_clock: WallClock,
}

impl Synchronization {
    pub(crate) fn new(initial_term: u64, now: Moment, wall_clock: WallClock) -> Synchronization {
        Synchronization {
            term: initial_term,
            is_synchronized: false,
            was_synchronized: false,
            pauses: 0,
            foreign_commit_at: None,
            committed_at: Moment::START,
            awake_since: now,
            last_tick: (now, wall_clock()),
            wall_clock,
        }
    }

    pub(crate) fn begin_term(&mut self) {
        self.term = self.term.wrapping_add(1);
        self.is_synchronized = false;
    }

    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Ends a follower's `term` unless it has ended already. The node stays synchronised, because it has missed nothing.
    pub(crate) fn end_term(&mut self, term: u64) {
        if self.term == term {
            self.term = term.wrapping_add(1);
        }
    }

    /// Returns the number of pauses, including one that no tick has noticed yet.
    pub(crate) fn pauses(&self, now: Moment) -> u64 {
        self.pauses + u64::from(self.was_paused(now))
    }

    /// Records that another node has committed a change. What a process learns while it starts precedes its requests.
    pub(crate) fn record_foreign_commit(&mut self, now: Moment) {
        if self.was_synchronized {
            self.foreign_commit_at = Some(now);
        }
    }

    pub(crate) fn has_foreign_commit_since(&self, since: Moment) -> bool {
        self.foreign_commit_at >= Some(since)
    }

    /// Records a tick, and begins a new term if it follows a pause. Returns whether it does.
    fn tick(&mut self, now: Moment) -> bool {
        let was_paused = self.was_paused(now);
        if was_paused {
            tracing::warn!("this node was paused; it synchronises with the cluster before it serves requests");
            self.begin_term();
            self.pauses += 1;
            self.awake_since = now;
        }
        self.last_tick = (now, (self.wall_clock)());
        was_paused
    }

    pub(crate) fn is_followed_by(&self, peer: &Announcement) -> bool {
        peer.sync.leader_term == self.term
    }

    pub(crate) fn was_paused(&self, now: Moment) -> bool {
        let (tick_at, tick_unix_time) = self.last_tick;
        now.since(tick_at).max((self.wall_clock)().saturating_sub(tick_unix_time)) >= PAUSE_MIN
    }

    pub(crate) fn is_synchronized(&self, now: Moment) -> bool {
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
            let state_digest = self.state_digest(&state);
            state.neighbors.notify_due(&self.me, &state.routes, state_digest, Urgency::NextTick, now);
            state.liveness.presence_version = None;
            let lag = now.since(state.sync.last_tick.0).saturating_sub(HEARTBEAT_INTERVAL);
            state.excuse_stalls(lag);
            if state.sync.tick(now) {
                state.neighbors.notify_all();
                state.consensus.resign();
                state.lease.revoke();
            }
            state.inventories.save();
            state.tables.allow_retry();
            if state.members.has_unsaved_changes() {
                state.members.save(&self.state_dir);
            }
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
        self.wait_for(timeout, |state, now| state.sync.is_synchronized(now).then_some(())).await
    }

    /// Waits briefly until the live members other than `except` have this node's member table.
    pub async fn wait_until_propagated(&self, except: &NodeId) {
        let has_arrived = |state: &mut MembershipState, _| {
            let mut informed = state.announcements.iter().filter(|peer| self.is_informed_about(state, &peer.origin));
            informed.all(|peer| peer.origin == *except || state.has_same_commits(peer)).then_some(())
        };
        // The remaining members receive it later.
        let _ = self.wait_for(PROPAGATION_TIMEOUT, has_arrived).await;
    }

    /// Calls `outcome` after each change until it returns a value. Fails with `NOT_SYNCHRONIZED` after `timeout`.
    pub(crate) async fn wait_for<T>(
        &self,
        timeout: Duration,
        mut outcome: impl FnMut(&mut MembershipState, Moment) -> Option<T>,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + timeout;
        loop {
            let mut changes = {
                let mut state = self.lock();
                if let Some(value) = outcome(&mut state, (self.clock)()) {
                    return Ok(value);
                }
                // Changes are signalled under the lock, so none is missed.
                self.changes()
            };
            if tokio::time::timeout_at(deadline, changes.changed()).await.is_err() {
                let members = overlay_core::ids::join_ids(self.disagreeing_members(&self.lock(), (self.clock)()), ", ");
                let me = &self.me;
                let seconds = timeout.as_secs_f64();
                let message = format!("{me} could not synchronise within {seconds:.1} s; it is waiting for {members}");
                return Err(Failure::new(Reason::NotSynchronized, message).with_node(me));
            }
        }
    }

    /// Marks this node as synchronised if the members agree. A Leader then takes its next step towards a commit.
    pub(crate) fn act_on_agreement(&self, state: &mut MembershipState, now: Moment) {
        let has_work = self.is_leader() || !state.sync.is_synchronized;
        if !has_work || state.sync.was_paused(now) || self.waits_for_members(state, now) {
            return;
        }
        if self.is_leader() {
            self.advance_ledger(state, now);
        }
        state.sync.is_synchronized = true;
        state.sync.was_synchronized = true;
    }

    /// Returns whether this node needs the agreement of members that it does not have.
    pub(crate) fn waits_for_members(&self, state: &MembershipState, now: Moment) -> bool {
        let is_majority_mode = state.write_mode() == WriteMode::Majority;
        if state.sync.is_synchronized && is_majority_mode {
            return false;
        }
        let mut disagreeing = self.disagreeing_members(state, now);
        if self.is_leader() || !is_majority_mode {
            return disagreeing.next().is_some();
        }
        // After a pause, links and announcements may look current although the others have continued without this node.
        let awake_since = state.sync.awake_since;
        if state.sync.pauses > 0 && state.neighbors.matched_at < Some(awake_since) && now < awake_since + STARTUP_GRACE
        {
            return true;
        }
        let has_majority = state.consensus.is_majority(&state.deciding_view(), |_| true);
        let leader = self.leader().id;
        disagreeing.any(|member| !has_majority || *member == leader)
    }

    /// Returns what this node announces about its synchronisation.
    pub(crate) fn sync_report(&self, state: &MembershipState) -> SyncReport {
        let leader_term = match self.is_leader() {
            true => Some(state.sync.term),
            false => state.announcements.get(&self.leader().id).map(|leader| leader.sync.term),
        };
        // If every member listed those that are down, each node would store a number of ids that grows with the square of the size.
        let down =
            if state.takes_part(&self.me) { state.liveness.ended_members().cloned().collect() } else { Vec::new() };
        SyncReport {
            revision: state.announcements.get(&self.me).map_or(0, |own| own.sync.revision),
            term: state.sync.term,
            leader_term: leader_term.unwrap_or_default(),
            lists_digest: self.lists_digest(state),
            down,
            vote: state.vote(),
            poll: state.lease.poll(),
            earlier_lease_ms: state.lease.earlier_lease_ms(),
        }
    }

    pub(crate) fn lists_digest(&self, state: &MembershipState) -> u64 {
        state.inventories.lists_digest(&self.topology())
    }

    /// Iterates over the members that must agree and do not.
    fn disagreeing_members<'a>(&'a self, state: &'a MembershipState, now: Moment) -> impl Iterator<Item = &'a NodeId> {
        let sync = &state.sync;
        let digests = (state.shared_digest(), self.lists_digest(state));
        let is_leader = self.is_leader();
        let disagrees = move |peer: &Announcement| {
            let follows = sync.is_followed_by(peer) && peer.sync.vote.ledger.matches(state.consensus.ledger());
            let must_follow = is_leader && peer.state != NodeState::Draining;
            (peer.shared_digest, peer.sync.lists_digest) != digests || (must_follow && !follows)
        };
        self.awaited_members(state, now, disagrees)
    }

    /// Iterates over the members that are behind according to their reports, or have yet to send one, and are worth waiting for.
    pub(crate) fn awaited_members<'a>(
        &'a self,
        state: &'a MembershipState,
        now: Moment,
        is_behind: impl Fn(&Announcement) -> bool,
    ) -> impl Iterator<Item = &'a NodeId> {
        let announcements = &state.announcements;
        let sync = &state.sync;
        let disagrees = move |peer: &Announcement| match peer.state {
            // A draining peer commits nothing more and synchronises when it restarts, but this node may lack its last
            // commits.
            NodeState::Draining => is_behind(peer) && !sync.is_synchronized && announcements.is_reachable(&peer.origin),
            _ => is_behind(peer),
        };
        // After a start or a pause the links come up one by one, so a member's absence proves nothing yet.
        let is_connecting = !sync.is_synchronized && now < sync.awake_since + STARTUP_GRACE;
        let unlinked = state.liveness.unlinked_members(now);
        let is_awaited = move |member: &&NodeId| match announcements.get(member) {
            Some(peer) if announcements.is_reachable(member) => disagrees(peer),
            _ if is_connecting => !self.is_known_down(state, member),
            // The member is cut off behind a failed node and will adopt a link.
            Some(peer) => !unlinked.contains(*member) && disagrees(peer),
            None => false,
        };
        let others = announcements.members().filter(|member| **member != self.me);
        others.filter(|member| self.is_informed_about(state, member)).filter(is_awaited)
    }

    /// Returns whether all reachable voters report `member` as down and, if this node has a link to `member`, a call
    /// over it has failed. This spares a restarted node the grace period when a member has been down for a while.
    fn is_known_down(&self, state: &MembershipState, member: &NodeId) -> bool {
        let mut peers =
            state.reachable().filter(|peer| peer.origin != self.me && state.takes_part(&peer.origin)).peekable();
        peers.peek().is_some()
            && peers.all(|peer| peer.sync.down.contains(member))
            && state.neighbors.has_failed_since(member, state.sync.awake_since).unwrap_or(true)
    }
}
