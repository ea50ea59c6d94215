//! Proves that a Leader's state is current, without a round trip for each query.
//!
//! The Leader announces a numbered *poll*, and the voters repeat the number. Once enough of them have, no other
//! Leader was established when the poll was sent. A new Leader acknowledges nothing until [`LEASE`] has passed since
//! then, so the proof holds for that long (Gray and Cheriton, "Leases", 1989). Only the rates of the clocks matter.
//!
//! The new Leader's quorum includes a node that responded to that poll. Each promise therefore includes the remaining
//! duration of the sender's most recent lease grant. That duration is zero if the old Leader timed out.
//!
//! Polls are sent on demand, so an idle cluster sends none. They are [routed](super::routes), and flooded only if that
//! fails. Each response also carries a clock reading.

use std::time::Duration;

use overlay_cluster::consensus::{Ballot, Ledger, View, Vote, WriteMode};
use overlay_cluster::routing::announcements::Poll;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::moment::Moment;

use super::{Membership, MembershipState};

/// A longer lease delays the first write after a crash of the Leader, and a shorter one needs more polls.
const LEASE: Duration = Duration::from_secs(2);
/// The age at which a query renews the lease, so that later queries need not wait.
const RENEW_AFTER: Duration = Duration::from_secs(1);
/// The lease plus 10% for clocks that run at different rates.
const TAKEOVER_DELAY: Duration = Duration::from_millis(2_200);
/// How long a poll waits for its responses before it is flooded. A link on its route may have failed unnoticed.
const FLOOD_AFTER: Duration = Duration::from_secs(1);
/// How long to wait for the clocks of all reachable voters before using those of a majority.
const CLOCKS_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of polling in the current ballot.
#[derive(Default)]
pub(crate) struct Lease {
    ballot: Ballot,
    /// The last poll that this node has sent or answered.
    poll: Poll,
    /// When the poll that awaits its responses was sent.
    pending_since: Option<Moment>,
    /// When the last successful poll was sent.
    confirmed_at: Option<Moment>,
    /// When the leases of all earlier ballots have ended.
    exclusive_from: Option<Moment>,
    /// When this node may last have contributed to a lease, in any ballot.
    contributed_at: Moment,
    /// The epoch and the index of the ledger's position at that time.
    position: (u64, u64),
    /// The longest time that an earlier lease had left when this node, or a follower of it, promised the ballot.
    earlier_lease: Duration,
    /// Whether this node has dropped changes of another node since the last successful poll.
    has_dropped_changes: bool,
}

impl Lease {
    /// Creates the state of a process that starts `now`. Its predecessor may just have answered a poll.
    pub(crate) fn new(now: Moment) -> Lease {
        Lease { contributed_at: now, earlier_lease: TAKEOVER_DELAY, ..Lease::default() }
    }

    pub(crate) fn earlier_lease_ms(&self) -> u64 {
        u64::try_from(self.earlier_lease.as_millis()).unwrap_or(u64::MAX)
    }

    /// Notes a new position or ballot of this node's ledger.
    fn follow_ledger(&mut self, ledger: &Ledger, now: Moment) {
        let position = (ledger.position.epoch, ledger.position.index);
        if self.position != position {
            // The voters may have changed, so the next quorum may lack every node that has answered.
            self.position = position;
            self.contributed_at = now;
        }
        if self.ballot != ledger.promised {
            let Lease { contributed_at, has_dropped_changes, .. } = *self;
            let earlier_lease = (contributed_at + TAKEOVER_DELAY).since(now);
            *self = Lease {
                ballot: ledger.promised,
                contributed_at,
                position,
                earlier_lease,
                has_dropped_changes,
                ..Lease::default()
            };
        }
    }

    fn answer_poll(&mut self, poll: Poll, now: Moment) {
        self.poll = poll;
        self.contributed_at = now;
    }

    pub(crate) fn poll(&self) -> Poll {
        self.poll
    }

    /// Ends the lease, because the monotonic clock may have stopped.
    pub(crate) fn revoke(&mut self) {
        self.pending_since = None;
        self.confirmed_at = None;
    }

    /// Ends the lease, because this node no longer has all the changes that it has confirmed.
    pub(crate) fn withdraw(&mut self) {
        self.revoke();
        self.has_dropped_changes = true;
    }

    fn send_poll(&mut self, now: Moment, unix_ms: u64) {
        self.answer_poll(Poll { number: self.poll.number + 1, unix_ms, is_flooded: false }, now);
        self.pending_since = Some(now);
    }
}

impl MembershipState {
    /// Returns the votes of the members that have answered this poll of the current ballot, or a later one.
    fn respondents(&self, number: u64) -> View<'_> {
        self.view(|peer| peer.sync.vote.ledger.promised == self.lease.ballot && peer.sync.poll.number >= number)
    }

    fn is_poll_successful(&self) -> bool {
        let respondents = self.respondents(self.lease.poll.number);
        let consensus = &self.consensus;
        // If all members respond, they need not have stored anything, so full disks do not affect queries. They must
        // have the same commits, because each side of an earlier split may have made its own.
        let is_unanimous =
            consensus.is_unanimous(&respondents, |_| true) && self.reachable().all(|peer| self.has_same_commits(peer));
        let is_majority = consensus.mode(&respondents) == WriteMode::Majority
            && consensus.is_established()
            && consensus.is_majority(&respondents, |_| true);
        is_unanimous || is_majority
    }
}

impl Membership {
    /// Answers the Leader's poll or, on the Leader, counts the responses.
    pub(crate) fn update_lease(&self, state: &mut MembershipState, now: Moment) {
        let ballot = state.consensus.ledger().promised;
        let has_promised = |vote: &Vote| vote.ledger.promised == ballot;
        state.lease.follow_ledger(state.consensus.ledger(), now);
        if !self.is_leader() {
            let leader = state.announcements.get(&self.leader().id).filter(|leader| has_promised(&leader.sync.vote));
            let poll = leader.map(|leader| leader.sync.poll).unwrap_or_default();
            let answered = state.lease.poll;
            let is_new = poll.number > answered.number
                || (poll.number == answered.number && poll.is_flooded != answered.is_flooded);
            if is_new && state.takes_part(&self.me) {
                state.lease.answer_poll(Poll { unix_ms: self.unix_ms(), ..poll }, now);
            }
            return;
        }
        if let Some(sent_at) = state.lease.pending_since {
            if state.is_poll_successful() {
                state.lease.confirmed_at = state.lease.pending_since.take();
                state.lease.poll.is_flooded = false;
                state.lease.has_dropped_changes = false;
            } else if now.since(sent_at) >= FLOOD_AFTER {
                state.lease.poll.is_flooded = true;
            }
        }
        if state.lease.exclusive_from.is_some_and(|from| from <= now) {
            return;
        }
        let followers = state.reachable().filter(|peer| has_promised(&peer.sync.vote));
        let longest_ms = followers.map(|peer| peer.sync.earlier_lease_ms).max().unwrap_or(0);
        if state.lease.exclusive_from.is_none() {
            state.lease.earlier_lease =
                Duration::from_millis(longest_ms).min(TAKEOVER_DELAY).max(state.lease.earlier_lease);
        }
        if state.consensus.is_established() {
            state.lease.exclusive_from.get_or_insert(now + state.lease.earlier_lease);
            // A node gives up its own lease when it promises another ballot.
            if state.consensus.is_unanimous(&state.view(|_| true), has_promised) {
                state.lease.exclusive_from = Some(now);
            }
        }
    }

    /// Waits until no earlier Leader can regard its state as current. Call it after this node was established.
    pub(crate) async fn wait_for_earlier_leases(&self) {
        let exclusive_from = self.lock().lease.exclusive_from;
        let remaining = exclusive_from.map_or(TAKEOVER_DELAY, |from| from.since((self.clock)()));
        let has_ended = |state: &mut MembershipState, now| state.lease.exclusive_from.filter(|from| *from <= now);
        // The timeout is the end of the leases.
        let _ = self.wait_for(remaining, has_ended).await;
    }

    /// Returns whether [`Membership::confirm_current`] would succeed at once. Sends no poll.
    pub fn holds_lease(&self) -> bool {
        let state = self.lock();
        let now = (self.clock)();
        state.sync.is_synchronized(now) && state.lease.confirmed_at.is_some_and(|at| now < at + LEASE)
    }

    /// Returns why an earlier [`Membership::confirm_current`] no longer holds, if it does not.
    pub fn withdrawn_confirmation(&self) -> Option<String> {
        let has_dropped_changes = self.lock().lease.has_dropped_changes;
        has_dropped_changes.then(|| format!("{} lost the other side of a split before merging its changes", self.me))
    }

    /// Confirms that this Leader has every change that was acknowledged before the call.
    ///
    /// # Errors
    /// `NO_MAJORITY` at once if too few members are reachable, and after `timeout` if too few respond.
    pub async fn confirm_current(&self, timeout: Duration) -> Result<(), Failure> {
        let called_at = (self.clock)();
        let outcome = |state: &mut MembershipState, now: Moment| {
            let is_younger = |state: &MembershipState, age: Duration| {
                state.sync.is_synchronized(now) && state.lease.confirmed_at.is_some_and(|at| called_at < at + age)
            };
            if !is_younger(state, RENEW_AFTER) && state.lease.pending_since.is_none() && state.sync.is_synchronized(now)
            {
                self.send_poll(state, now);
            }
            if is_younger(state, LEASE) {
                return Some(Ok(()));
            }
            if !self.is_leader() {
                let message = format!("{} has replaced {} as the Leader", self.leader().id, self.me);
                return Some(Err(Failure::new(Reason::NoMajority, message).with_node(&self.me)));
            }
            let reachable = state.view(|_| true);
            let can_succeed = state.consensus.intersects_every_quorum(&reachable, |_| true);
            (!can_succeed).then(|| Err(self.no_majority(state, &reachable)))
        };
        self.wait_for(timeout, outcome).await.unwrap_or_else(|_| {
            let state = self.lock();
            Err(self.no_majority(&state, &state.respondents(state.lease.poll.number)))
        })
    }

    /// Returns the lower median of the reachable voters' clocks, in Unix milliseconds. One clock that is ahead cannot
    /// advance it, except on a single node.
    ///
    /// # Errors
    /// `NO_MAJORITY` or `NOT_SYNCHRONIZED` unless this node leads and a majority responds.
    pub async fn confirmed_unix_ms(&self) -> Result<u64, Failure> {
        let deadline = (self.clock)() + CLOCKS_TIMEOUT;
        let mut sent: Option<(Ballot, u64)> = None;
        let outcome = |state: &mut MembershipState, now: Moment| {
            let reachable = state.view(|_| true);
            let is_enough = |state: &MembershipState, view: &View| {
                state.consensus.is_majority(view, |_| true) || state.consensus.is_unanimous(view, |_| true)
            };
            if !self.is_leader() || !is_enough(state, &reachable) {
                return Some(Err(self.no_majority(state, &reachable)));
            }
            let reachable_count = reachable.votes.keys().filter(|id| state.takes_part(id)).count();
            if sent.is_none_or(|(ballot, _)| ballot != state.lease.ballot) {
                self.send_poll(state, now);
                sent = Some((state.lease.ballot, state.lease.poll.number));
            }
            let respondents = state.respondents(sent?.1.max(1));
            let responses = state.reachable().filter(|peer| respondents.votes.contains_key(&peer.origin));
            let mut clocks: Vec<u64> = responses.map(|peer| peer.sync.poll.unix_ms).collect();
            clocks.sort_unstable();
            let is_complete = is_enough(state, &respondents) && (clocks.len() >= reachable_count || now >= deadline);
            is_complete.then(|| Ok(clocks[(clocks.len() - 1) / 2]))
        };
        self.wait_for(super::AGREEMENT_TIMEOUT, outcome).await?
    }

    fn send_poll(&self, state: &mut MembershipState, now: Moment) {
        // Poll numbers are unique only if the owner of the ballot issues them.
        if self.is_leader() && state.lease.ballot.process == self.nonce {
            state.lease.send_poll(now, self.unix_ms());
            self.announce_locked(state, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promise_reports_the_time_left_since_the_last_start_answer_or_commit() {
        let at = |ms| Moment::START + Duration::from_millis(ms);
        let mut lease = Lease::new(at(1_000));
        let mut ledger = Ledger::default();
        let promise_at = |lease: &mut Lease, ledger: &mut Ledger, ms| {
            ledger.promised.round += 1;
            lease.follow_ledger(ledger, at(ms));
            lease.earlier_lease_ms()
        };
        assert_eq!(promise_at(&mut lease, &mut ledger, 1_200), 2_000);
        lease.answer_poll(Poll { number: 1, ..Poll::default() }, at(5_000));
        assert_eq!(promise_at(&mut lease, &mut ledger, 6_000), 1_200);
        assert_eq!(promise_at(&mut lease, &mut ledger, 7_000), 200);
        assert_eq!(promise_at(&mut lease, &mut ledger, 8_000), 0);
        ledger.position.index += 1;
        assert_eq!(promise_at(&mut lease, &mut ledger, 9_000), 2_200);
    }
}
