//! Runs [`overlay_cluster::consensus`] on the announced votes, and tells a Leader when it may make and acknowledge a
//! change.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_cluster::consensus::{Change, Ledger, View, Vote, WriteMode};
use overlay_cluster::routing::Announcement;
use overlay_cluster::tables::{Proposal, Stamp};
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::ids::join_ids;
use overlay_core::moment::Moment;
use overlay_core::plural::{agree, plural};
use overlay_transport::services::ForceOutcome;

use super::member_table::leaving_members;
use super::{AGREEMENT_TIMEOUT, Membership, MembershipState};

/// How long a change waits for a missing majority, so that it survives a link that is being reopened.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest time after a commit for which its acknowledgement waits for a voter that the majority does not need.
const LINGER_MAX: Duration = Duration::from_millis(100);

impl MembershipState {
    /// Returns the announcements of the reachable members, including this node's.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = &Announcement> {
        self.announcements.iter_reachable()
    }

    pub(crate) fn has_same_commits(&self, peer: &Announcement) -> bool {
        peer.shared_digest == self.shared_digest()
    }

    /// Returns the votes of the reachable members that `includes` selects.
    pub(crate) fn view(&self, includes: impl Fn(&Announcement) -> bool) -> View<'_> {
        View {
            members: self.announcements.members().collect(),
            leaving: leaving_members(self.members.nodes()).collect(),
            ranking: &self.voter_ranking,
            votes: self.reachable().filter(|peer| includes(peer)).map(|peer| (&peer.origin, &peer.sync.vote)).collect(),
        }
    }

    /// Returns the votes that a decision may rest on.
    pub(crate) fn deciding_view(&self) -> View<'_> {
        let digest = self.shared_digest();
        self.view(|peer| peer.shared_digest == digest)
    }

    /// Returns the ledgers of the reachable members that have the same commits.
    fn comparable_ledgers(&self) -> impl Iterator<Item = &Ledger> {
        let digest = self.shared_digest();
        self.reachable().filter(move |peer| peer.shared_digest == digest).map(|peer| &peer.sync.vote.ledger)
    }

    pub(crate) fn write_mode(&self) -> WriteMode {
        self.consensus.mode(&self.view(|_| false))
    }

    /// Returns the proposal that this node would accept if it had its content.
    pub(crate) fn wanted_proposal(&self) -> Option<&Stamp> {
        let own = self.consensus.ledger();
        self.comparable_ledgers()
            .max_by_key(|ledger| ledger.progress())
            .filter(|latest| latest.progress() > own.progress())?
            .proposal()
    }

    /// Copies later positions and proposals from the other members. `received` is the content of a proposal.
    pub(crate) fn learn_votes(&mut self, received: Option<Proposal>, now: Moment) {
        let held = self.tables.catalog().proposal().cloned();
        let available = received.as_ref().or(held.as_ref()).map(Proposal::stamp);
        let mut consensus = self.consensus.clone();
        for ledger in self.comparable_ledgers() {
            consensus.learn(ledger, available);
        }
        if consensus.ledger().position != self.consensus.ledger().position {
            self.sync.record_foreign_commit(now);
        }
        let is_accepted = |proposal: &Proposal| Some(proposal.stamp()) == consensus.ledger().proposal();
        self.tables.set_proposal(received.into_iter().chain(held).find(is_accepted));
        self.consensus = consensus;
    }

    /// Stores the catalog and the ledger. A position vouches for the tokens and the member table, so it waits for them.
    pub(crate) fn store_vote(&mut self) {
        if !self.tokens.has_unsaved_changes() && !self.members.has_unsaved_changes() {
            self.tables.save(self.consensus.ledger());
        }
    }

    pub(crate) fn vote(&self) -> Vote {
        let has_unsaved_tables = self.tokens.has_unsaved_changes() || self.members.has_unsaved_changes();
        self.consensus.vote(!has_unsaved_tables && self.tables.is_saved(self.consensus.ledger()))
    }
}

impl Membership {
    /// Updates the ledger from the announcements: a follower promises its Leader's ballot, and a Leader begins one
    /// once a quorum follows it.
    pub(crate) fn update_ledger(&self, state: &mut MembershipState, now: Moment) {
        state.learn_votes(None, now);
        let mut consensus = state.consensus.clone();
        if self.is_leader() {
            let mut followers = state.view(|peer| peer.origin == self.me || state.sync.is_followed_by(peer));
            let is_quorum = consensus.is_quorum(&followers, |_| true);
            followers.votes.remove(&self.me);
            if is_quorum { consensus.lead(&followers) } else { consensus.stand_by(&followers) }
        } else {
            match state.announcements.get(&self.leader().id).filter(|leader| state.has_same_commits(leader)) {
                Some(leader) => consensus.follow(&leader.sync.vote),
                None => consensus.resign(),
            }
        }
        state.consensus = consensus;
    }

    /// Takes the Leader's next step, and applies the change that it commits.
    pub(crate) fn advance_ledger(&self, state: &mut MembershipState, now: Moment) {
        let mut consensus = state.consensus.clone();
        let view = state.deciding_view();
        consensus.identify_cluster(&view);
        match consensus.advance(&view) {
            Some(Change::Catalog(_)) => {
                state.tables.commit();
                state.sync.committed_at = now;
            }
            Some(Change::Voters(voters)) if voters != state.consensus.ledger().position.voters => {
                tracing::info!(voters = join_ids(&voters, " "), "the voting members changed");
            }
            _ => {}
        }
        state.consensus = consensus;
    }

    /// Waits until this Leader has every acknowledged change, and a quorum has stored its state.
    ///
    /// # Errors
    /// `NOT_THE_LEADER`, the errors of [`Membership::check_majority`], or `NOT_SYNCHRONIZED` after [`AGREEMENT_TIMEOUT`].
    pub async fn wait_until_writable(&self) -> Result<(), Failure> {
        self.wait_until_settled().await?;
        // The votes may predate a split that is not detected yet. That is safe for a commit, but not for checking a token
        // or for rejecting a request.
        match self.write_mode() {
            WriteMode::Majority => self.confirm_current(AGREEMENT_TIMEOUT).await,
            WriteMode::Available => Ok(()),
        }
    }

    async fn wait_until_settled(&self) -> Result<(), Failure> {
        let majority_deadline = (self.clock)() + MAJORITY_TIMEOUT;
        let outcome = |state: &mut MembershipState, now: Moment| {
            if !self.is_leader() {
                let message = format!("{} is not the Leader; {} is", self.me, self.leader().id);
                return Some(Err(Failure::new(Reason::NotTheLeader, message).with_node(&self.me)));
            }
            if !state.sync.is_synchronized(now) || self.waits_for_members(state, now) {
                return None;
            }
            if state.consensus.can_propose(&state.deciding_view()) {
                return Some(Ok(()));
            }
            self.check_quorum(state).err().filter(|_| now >= majority_deadline).map(Err)
        };
        self.wait_for(AGREEMENT_TIMEOUT, outcome).await?
    }

    /// Waits until this Leader's changes may be acknowledged, and returns the number of nodes that have stored them.
    ///
    /// # Errors
    /// `OUTCOME_UNKNOWN`.
    pub async fn wait_until_durable(&self) -> Result<usize, Failure> {
        self.wait_until_settled().await.map_err(|failure| self.unknown_outcome(&failure.message))?;
        self.wait_for_earlier_leases().await;
        self.wait_for_near_voters().await;
        Ok(self.lock().deciding_view().votes.values().filter(|vote| vote.is_stored).count())
    }

    /// Gives the near voters that kept up with the previous commit [`LINGER_MAX`] to store the last one. They need about as
    /// long as the majority, so a healthy small cluster has each change on all its disks at almost no cost.
    async fn wait_for_near_voters(&self) {
        let remaining = (self.lock().sync.committed_at + LINGER_MAX).since((self.clock)());
        let have_stored = |state: &mut MembershipState, _| {
            let index = state.consensus.ledger().position.index;
            let is_one_behind = |peer: &Announcement| peer.sync.vote.ledger.position.index + 1 == index;
            let mut behind = state.reachable().filter(|peer| is_one_behind(peer)).map(|peer| &peer.origin);
            behind.all(|id| !state.is_near_voter(id)).then_some(())
        };
        let _ = self.wait_for(remaining, have_stored).await;
    }

    /// Like [`Membership::wait_until_durable`], but also waits until every reachable member has the changes. Members check
    /// tokens and serve public pages from their own state.
    ///
    /// # Errors
    /// `OUTCOME_UNKNOWN`.
    pub async fn wait_until_everywhere(&self) -> Result<(), Failure> {
        let position = self.lock().consensus.ledger().position.clone();
        self.wait_until_durable().await?;
        // Later changes continue meanwhile, and a slow member may never have the latest.
        let have_changes = |state: &mut MembershipState, now| {
            let lacks_changes =
                |peer: &Announcement| !state.has_same_commits(peer) && peer.sync.vote.ledger.position <= position;
            // A follower does not hear from every member.
            let is_leader = self.is_leader();
            (!is_leader || self.awaited_members(state, now, lacks_changes).next().is_none()).then_some(is_leader)
        };
        match self.wait_for(AGREEMENT_TIMEOUT, have_changes).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.unknown_outcome("another node has become the Leader")),
            Err(failure) => Err(self.unknown_outcome(&failure.message)),
        }
    }

    /// Returns the failure for a change that was started and is not confirmed.
    pub fn unknown_outcome(&self, cause: &str) -> Failure {
        let message = format!("the change is not confirmed and may still take effect: {cause}");
        Failure::new(Reason::OutcomeUnknown, message).with_node(&self.me)
    }

    /// Checks that the reachable members are enough for a change.
    ///
    /// # Errors
    /// `NO_MAJORITY`, or `STORAGE` if they are enough but too few of them can write to their disks.
    pub fn check_majority(&self) -> Result<(), Failure> {
        self.check_quorum(&self.lock())
    }

    fn check_quorum(&self, state: &MembershipState) -> Result<(), Failure> {
        let view = state.view(|_| true);
        if state.consensus.is_quorum(&view, |vote| vote.is_stored) {
            return Ok(());
        }
        if !state.consensus.is_quorum(&view, |_| true) {
            return Err(self.no_majority(state, &view));
        }
        let unstored = join_ids(view.votes.iter().filter(|(_, vote)| !vote.is_stored).map(|(id, _)| *id), ", ");
        let message = format!("{unstored} cannot store the catalog; free space in the state directory");
        Err(Failure::new(Reason::Storage, message).with_node(&self.me))
    }

    /// Describes the voters that `view` lacks, and those in it that cannot vote.
    pub(crate) fn no_majority(&self, state: &MembershipState, view: &View) -> Failure {
        let members = state.consensus.voters(view);
        let (present, absent): (Vec<&NodeId>, Vec<&NodeId>) =
            members.iter().partition(|id| view.votes.contains_key(**id));
        let recovering = present.iter().copied().filter(|id| !view.votes[id].ledger.can_vote()).collect();
        let noun = if members.len() < view.members.len() { "voter" } else { "member" };
        let mut message = format!("{} reaches {} of {}", self.me, present.len(), plural(members.len(), noun));
        for (ids, condition) in [(absent, "unreachable"), (recovering, "new or recovering lost state")] {
            if !ids.is_empty() {
                let verb = agree(ids.len(), "is", "are");
                message += &format!("; {} {verb} {condition}", join_ids(ids, ", "));
            }
        }
        Failure::new(Reason::NoMajority, message).with_node(&self.me)
    }

    /// Returns whether the majority depends on members that can store votes but no partitions.
    pub fn is_majority_out_of_space(&self) -> bool {
        let state = self.lock();
        let is_quorum = |view: View| state.consensus.is_quorum(&view, |_| true);
        // A single node needs no second replica, and counts as full for some seconds after space was freed.
        self.topology().members.len() > 1
            && is_quorum(state.view(|_| true))
            && !is_quorum(state.view(|peer| !peer.is_disk_full))
    }

    /// Returns the write mode in force.
    pub fn write_mode(&self) -> WriteMode {
        self.lock().write_mode()
    }

    /// Returns the nodes that decide the next change.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        let state = self.lock();
        state.consensus.voters(&state.view(|_| false)).into_iter().cloned().collect()
    }

    /// Lets the members that this Leader reaches continue without a majority. Only reports the consequences unless
    /// `is_confirmed`.
    ///
    /// # Errors
    /// `INVALID_QUERY` if they can write already.
    pub async fn force_majority(&self, is_confirmed: bool) -> Result<ForceOutcome, Failure> {
        match self.wait_until_writable().await {
            Err(failure) if failure.reason == Some(Reason::NoMajority) => {}
            Err(failure) => return Err(failure),
            Ok(()) => {
                let message = format!("{} reaches enough members to write, so there is nothing to force", self.me);
                return Err(Failure::new(Reason::InvalidQuery, message).with_node(&self.me));
            }
        }
        let outcome = force_outcome(&self.lock());
        if is_confirmed {
            tracing::warn!(excluded = join_ids(&outcome.excluded, " "), "forced to continue without a majority");
            self.lock().consensus.force(&self.me);
            self.announce_self();
            self.wait_until_durable().await?;
        }
        Ok(outcome)
    }
}

fn force_outcome(state: &MembershipState) -> ForceOutcome {
    let view = state.view(|_| true);
    let catalog = state.tables.catalog();
    let files = state.reachable().flat_map(|peer| peer.loaded_partitions.iter().chain(peer.stored_replicas.iter()));
    let available: BTreeSet<_> = files.collect();
    let unavailable_rows = catalog.tables().into_iter().map(|(name, version)| {
        let unavailable = version.partitions.iter().filter(|partition| !available.contains(&partition.metadata.id));
        (name, unavailable.map(|partition| partition.rows()).sum())
    });
    ForceOutcome {
        remaining: view.votes.keys().copied().cloned().collect(),
        excluded: state
            .consensus
            .voters(&view)
            .into_iter()
            .filter(|id| !view.votes.contains_key(id))
            .cloned()
            .collect(),
        last_change_ms: catalog.iter().flat_map(|(_, all)| all).map(|entry| entry.changed_at).max().unwrap_or(0),
        unavailable_rows: unavailable_rows.filter(|(_, rows)| *rows > 0).collect(),
    }
}
