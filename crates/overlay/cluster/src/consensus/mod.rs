//! Decides the order of changes by majority.
//!
//! Each change is one instance of Paxos (Lamport, "Paxos Made Simple", 2001), whose acceptors are the voters that the
//! previous change left. There are no requests or responses: every node announces its [`Ledger`], and copies any later
//! position or proposal that it sees. A node *supports* the Leader while it has stored the same ledger, and the Leader
//! takes a step whenever a majority supports it:
//!
//! | The ledger has | In Paxos | The Leader |
//! |---|---|---|
//! | no proposal | phase 1 found no value | may propose any change |
//! | a proposal of an earlier ballot | phase 1 found a value | proposes it again in its own ballot |
//! | a proposal of the Leader's ballot | phase 2 is complete | commits it |
//!
//! There is no log either. Committed state is merged between neighbours, and the caller passes in only the votes of
//! nodes whose committed state equals its own. Safety does not depend on who leads, or on how many nodes do.
//!
//! Only a few members vote. The Leader replaces them like any other change, with those that a [`Ranking`] prefers.
//!
//! A node that has lost its ledger votes again only after a majority of the others has supported a ballot that began
//! after the loss (Liskov and Cowling, "Viewstamped Replication Revisited", 2012, section 4.3).

mod attempt;
#[cfg(test)]
mod forwarding_model;
mod ledger;
#[cfg(test)]
mod model;
mod ranking;

use std::collections::{BTreeMap, BTreeSet};

use overlay_core::NodeId;

use crate::identity::ClusterId;
use crate::tables::Stamp;
pub use attempt::Attempt;
pub use ledger::{Accepted, Ballot, Change, Ledger, Position, Standing, Vote};
pub use ranking::Ranking;

/// The default number of voters. Seven survive three simultaneous failures, and each further one costs a call per lease.
pub const VOTERS_DEFAULT: usize = 7;
/// The fewest voters that survive a failure.
const VOTERS_MIN: usize = 3;

/// The sides of a network split that accept changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WriteMode {
    /// Only a side with more than half of the voters.
    Majority,
    /// Every side. Version vectors detect concurrent changes when the split ends.
    Available,
}

impl WriteMode {
    /// Returns the name in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            WriteMode::Majority => "majority",
            WriteMode::Available => "available",
        }
    }
}

/// The members of the cluster and their votes, as one node sees them.
#[derive(Debug)]
pub struct View<'a> {
    pub members: BTreeSet<&'a NodeId>,
    /// The members that should stop voting.
    pub leaving: BTreeSet<&'a NodeId>,
    /// The members in the order in which they should vote. Only a Leader needs it.
    pub ranking: &'a Ranking,
    /// The votes to consider, including the node's own. They may be arbitrarily old.
    pub votes: BTreeMap<&'a NodeId, &'a Vote>,
}

/// One node's part in the protocol. The caller stores [`Consensus::ledger`] after each change.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Consensus {
    process: u64,
    configured_mode: Option<WriteMode>,
    voters_max: usize,
    ledger: Ledger,
    /// Set while `ledger.promised` is a ballot that this node leads.
    leadership: Option<Leadership>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Leadership {
    /// The processes that should vote, and were known not to be intact when the ballot began.
    recovering: BTreeSet<u64>,
    /// Whether a quorum has shown that this node has every change of earlier ballots.
    is_established: bool,
}

impl Consensus {
    /// Resumes from a stored ledger. `process` must differ from that of every other process, past or present.
    ///
    /// As the Leader, this node chooses up to `voters_max` voters. In the mode `available` any member may write, so all vote.
    pub fn new(process: u64, configured_mode: Option<WriteMode>, voters_max: usize, ledger: Ledger) -> Consensus {
        let voters_max = if configured_mode == Some(WriteMode::Available) { usize::MAX } else { voters_max };
        Consensus { process, configured_mode, voters_max, ledger, leadership: None }
    }

    /// Returns the state to store.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Returns the vote to announce.
    pub fn vote(&self, is_stored: bool) -> Vote {
        let established = self.leadership.as_ref().filter(|leadership| leadership.is_established);
        let admitted = established.map(|leadership| leadership.recovering.clone()).unwrap_or_default();
        Vote { process: self.process, ledger: self.ledger.clone(), is_stored, admitted }
    }

    /// Copies a later position or proposal from any node. A change of the catalog is accepted only if its stamp is
    /// `available`, which means that the caller has its content.
    pub fn learn(&mut self, other: &Ledger, available: Option<&Stamp>) {
        if other.position > self.ledger.position {
            self.ledger.position = other.position.clone();
            self.ledger.accepted = None;
        }
        if let Some(accepted) = &other.accepted
            && other.progress() > self.ledger.progress()
            && other.proposal().is_none_or(|stamp| Some(stamp) == available)
        {
            if accepted.ballot > self.ledger.promised {
                self.resign();
            }
            self.ledger.accept(accepted.clone());
        }
    }

    /// Takes the cluster id of a node whose state this one is about to merge, unless it has one.
    pub fn adopt_cluster(&mut self, cluster: Option<ClusterId>) {
        self.ledger.cluster = self.ledger.cluster.or(cluster);
    }

    /// Gives the cluster its id if this node leads, and all members have promised its ballot without having one.
    ///
    /// No other Leader can do so too. It would need this node's promise, which ends this ballot or shows this id. The
    /// exception is a node that loses its disk and returns while its id is still on the way; the members then refuse each
    /// other, as any two clusters do.
    pub fn identify_cluster(&mut self, view: &View) {
        let lacks_id = |vote: &Vote| vote.ledger.promised == self.ledger.promised && vote.ledger.cluster.is_none();
        if self.leadership.is_some() && self.ledger.cluster.is_none() && self.is_unanimous(view, lacks_id) {
            self.ledger.cluster = Some(ClusterId(self.process));
        }
    }

    /// Promises the ballot of the node that this one regards as the Leader.
    pub fn follow(&mut self, leader: &Vote) {
        self.resign();
        self.ledger.promised = self.ledger.promised.max(leader.ledger.promised);
        if leader.admitted.contains(&self.process) && self.ledger.progress() >= leader.ledger.progress() {
            self.ledger.standing = Standing::Intact;
        }
    }

    /// Ends this node's ballot, if it leads one.
    pub fn resign(&mut self) {
        self.leadership = None;
    }

    /// Begins a ballot unless this node leads one that all `followers` can support, and that admits those which should
    /// vote and as many spares. Other nodes join without a new ballot.
    ///
    /// While a member is dead, a new ballot must wait out the leases of the old one. A spare replaces it without that.
    pub fn lead(&mut self, followers: &View) {
        let highest = followers.votes.values().map(|vote| vote.ledger.promised).fold(self.ledger.promised, Ballot::max);
        let wanted = self.best_voters(followers, self.voters_max.saturating_mul(2), |vote| vote.is_stored);
        let mut recovering = BTreeSet::new();
        for (id, vote) in &followers.votes {
            let should_vote = wanted.contains(id) || self.takes_part(id, followers.members.len());
            if should_vote && vote.ledger.standing != Standing::Intact {
                recovering.insert(vote.process);
            }
        }
        let covers_all = self.leadership.as_ref().is_some_and(|current| recovering.is_subset(&current.recovering));
        if highest > self.ledger.promised || !covers_all {
            self.ledger.promised = Ballot { round: highest.round + 1, process: self.process };
            self.leadership = Some(Leadership { recovering, is_established: false });
        }
    }

    /// Promises the highest ballot of `followers` that are too few for one of this node's, so that they can all agree.
    ///
    /// This is Raft's pre-vote (Ongaro, 2014, section 9.6). A node that began a ballot whenever it is cut off would force
    /// the Leader to begin one at each return, and to wait out the leases.
    pub fn stand_by(&mut self, followers: &View) {
        let highest = followers.votes.values().map(|vote| vote.ledger.promised).max().unwrap_or_default();
        if highest > self.ledger.promised {
            self.resign();
            self.ledger.promised = highest;
        }
    }

    /// Takes the Leader's next step if a quorum supports it. Returns the change that it has committed, if any.
    pub fn advance(&mut self, view: &View) -> Option<Change> {
        if !self.is_supported(view) {
            return None;
        }
        let leadership = self.leadership.as_mut()?;
        let ballot = self.ledger.promised;
        match self.ledger.accepted.take() {
            Some(accepted) if accepted.ballot == ballot => {
                self.ledger.position.index += 1;
                if let Change::Voters(voters) = &accepted.change {
                    self.ledger.position.voters = voters.clone();
                }
                return Some(accepted.change);
            }
            Some(earlier) => self.ledger.accept(Accepted { ballot, ..earlier }),
            None => {
                let was_established = std::mem::replace(&mut leadership.is_established, true);
                self.ledger.standing = Standing::Intact;
                let voters = self.next_voters(view);
                // Every ballot commits once. Otherwise a proposal that only an absent node has could still be
                // committed after its files have been deleted.
                if !was_established || voters != self.ledger.position.voters {
                    self.ledger.accept(Accepted { ballot, change: Change::Voters(voters) });
                }
            }
        }
        None
    }

    /// Proposes a change of the catalog if [`Consensus::can_propose`], and returns whether it did.
    pub fn propose(&mut self, stamp: Stamp, view: &View) -> bool {
        let can_propose = self.can_propose(view);
        if can_propose {
            self.ledger.accept(Accepted { ballot: self.ledger.promised, change: Change::Catalog(stamp) });
        }
        can_propose
    }

    /// Returns whether this node leads, nothing is proposed, and a quorum has stored everything that is committed.
    pub fn can_propose(&self, view: &View) -> bool {
        self.is_established() && self.ledger.accepted.is_none() && self.is_supported(view)
    }

    /// Returns whether this node leads a ballot and has every change of earlier ballots.
    pub fn is_established(&self) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| leadership.is_established)
    }

    /// Makes this node, `me`, the only voter without asking the others. It adds them again as they become reachable.
    /// Changes that only unreachable nodes have are concurrent with all later ones.
    pub fn force(&mut self, me: &NodeId) {
        self.resign();
        self.ledger.position.epoch += 1;
        self.ledger.position.voters = BTreeSet::from([me.clone()]);
        self.ledger.accepted.take_if(|accepted| matches!(accepted.change, Change::Voters(_)));
        self.ledger.standing = Standing::Intact;
    }

    /// Returns the mode in force. Two voters default to [`WriteMode::Available`], because their majority would not
    /// survive any failure. They do not while there is a third member, so both must agree to let it vote.
    pub fn mode(&self, view: &View) -> WriteMode {
        let is_pair = self.voters(view).len() == 2 && view.members.len() <= 2;
        self.configured_mode.unwrap_or(if is_pair { WriteMode::Available } else { WriteMode::Majority })
    }

    /// Returns the nodes that decide the next change.
    pub fn voters<'a>(&'a self, view: &View<'a>) -> BTreeSet<&'a NodeId> {
        match &self.ledger.position.voters {
            voters if voters.is_empty() => view.members.clone(),
            voters => voters.iter().collect(),
        }
    }

    /// Returns whether a member votes, or will once it has caught up because the cluster has no others to choose from.
    pub fn takes_part(&self, id: &NodeId, member_count: usize) -> bool {
        let voters = &self.ledger.position.voters;
        member_count <= self.voters_max || voters.is_empty() || voters.contains(id)
    }

    /// Returns whether the votes that `counts` selects are enough for a change.
    pub fn is_quorum(&self, view: &View, counts: impl Fn(&Vote) -> bool) -> bool {
        match self.mode(view) {
            // If most nodes have lost state, all nodes together have everything that is left.
            WriteMode::Majority => self.is_majority(view, &counts) || self.is_unanimous(view, &counts),
            WriteMode::Available => {
                view.votes.values().filter(|vote| counts(vote)).count() >= view.votes.len().clamp(1, 2)
            }
        }
    }

    /// Returns whether the votes that `counts` selects include a node of every possible quorum.
    pub fn intersects_every_quorum(&self, view: &View, counts: impl Fn(&Vote) -> bool) -> bool {
        match self.mode(view) {
            WriteMode::Majority => self.is_quorum(view, counts),
            WriteMode::Available => self.is_unanimous(view, counts),
        }
    }

    /// Returns whether `counts` selects more than half of the voters, ignoring those that have lost state.
    pub fn is_majority(&self, view: &View, counts: impl Fn(&Vote) -> bool) -> bool {
        view.has_majority_of(&self.voters(view), counts)
    }

    /// Returns whether `counts` selects every voter and every other member.
    pub fn is_unanimous(&self, view: &View, counts: impl Fn(&Vote) -> bool) -> bool {
        self.voters(view).union(&view.members).all(|id| view.votes.get(id).is_some_and(|vote| counts(vote)))
    }

    fn is_supported(&self, view: &View) -> bool {
        self.is_quorum(view, |vote| vote.is_stored && vote.ledger.matches(&self.ledger))
    }

    /// Returns the best `count` members that stay, and that vote already or whose votes `is_candidate` selects.
    fn best_voters<'a>(
        &'a self,
        view: &View<'a>,
        count: usize,
        is_candidate: impl Fn(&Vote) -> bool,
    ) -> Vec<&'a NodeId> {
        let current = self.voters(view);
        // A pair stays one until a member has left. One node could commit the change alone, while the other still writes.
        let is_pair = self.configured_mode.is_none() && self.mode(view) == WriteMode::Available;
        let staying = view.ranking.iter().filter(|id| is_pair || !view.leaving.contains(id));
        let able =
            staying.filter(|id| current.contains(id) || view.votes.get(id).is_some_and(|vote| is_candidate(vote)));
        able.take(count).collect()
    }

    /// Returns the best voters among the members that have caught up, unless those could decide nothing.
    ///
    /// A dead voter counts against every majority, so it stays only as one of [`VOTERS_MIN`]. The number is odd: a
    /// further voter would survive no further failure, and a split into halves would stop both.
    fn next_voters(&self, view: &View) -> BTreeSet<NodeId> {
        let current = self.voters(view);
        let mut best = self.best_voters(view, self.voters_max, |vote| vote.is_stored && vote.ledger.can_vote());
        let needs_majority = self.configured_mode != Some(WriteMode::Available);
        if needs_majority {
            let live_count = best.iter().filter(|id| !view.ranking.is_down(id)).count();
            best.truncate(VOTERS_MIN.max(live_count.saturating_sub(1) | 1));
        }
        let next = BTreeSet::from_iter(best);
        let can_decide =
            if needs_majority { view.has_majority_of(&next, |vote| vote.is_stored) } else { !next.is_empty() };
        if can_decide { next } else { current }.into_iter().cloned().collect()
    }
}

impl View<'_> {
    fn has_majority_of(&self, voters: &BTreeSet<&NodeId>, counts: impl Fn(&Vote) -> bool) -> bool {
        let votes = voters.iter().filter_map(|id| self.votes.get(id));
        2 * votes.filter(|vote| vote.ledger.can_vote() && counts(vote)).count() > voters.len()
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::ids::join_ids;

    use super::*;

    #[test]
    fn ballot_admits_spares_but_no_further_members() {
        let ids: Vec<NodeId> = (0..10).map(|number| number.to_string().as_str().into()).collect();
        let position = Position { epoch: 0, index: 1, voters: ids[..3].iter().cloned().collect() };
        let ledger = Ledger { position, standing: Standing::Recovering, ..Ledger::default() };
        let vote = |process| Vote { process, ledger: ledger.clone(), is_stored: true, admitted: BTreeSet::new() };
        let votes: Vec<Vote> = (0..10).map(vote).collect();
        let mut leader = Consensus::new(0, None, 3, ledger.clone());
        let ranking = &Ranking::new(&ids, &BTreeMap::new(), |_| false);
        let mut round_with = |count: usize| {
            let votes = ids.iter().zip(&votes).take(count).collect();
            leader.lead(&View { members: ids.iter().collect(), leaving: BTreeSet::new(), ranking, votes });
            leader.ledger.promised.round
        };
        assert_eq!([3, 3, 6, 7, 10].map(&mut round_with), [1, 1, 2, 2, 2]);
    }

    /// Returns the voters that the first of `members` chooses. Each letter is a member.
    fn next_voters(members: &str, voters: &str, down: &str, mode: Option<WriteMode>) -> String {
        let ids = |letters: &str| Vec::from_iter(letters.chars().map(|id| NodeId::from(id.to_string().as_str())));
        let members = ids(members);
        let position = Position { epoch: 0, index: 1, voters: ids(voters).into_iter().collect() };
        let ledger = Ledger { position, standing: Standing::Intact, ..Ledger::default() };
        let vote = Vote { ledger: ledger.clone(), is_stored: true, ..Vote::default() };
        let is_down = |id: &NodeId| down.contains(id.as_str());
        let view = View {
            members: members.iter().collect(),
            leaving: BTreeSet::new(),
            ranking: &Ranking::new(&members, &BTreeMap::new(), is_down),
            votes: members.iter().filter(|id| !is_down(id)).map(|id| (id, &vote)).collect(),
        };
        join_ids(&Consensus::new(0, mode, VOTERS_DEFAULT, ledger).next_voters(&view), "")
    }

    #[test]
    fn dead_voters_give_way_down_to_three() {
        assert_eq!(next_voters("abcd", "abc", "c", None), "abd");
        assert_eq!(next_voters("abcdefg", "abcdefg", "b", None), "acdef");
        assert_eq!(next_voters("abcde", "abcde", "bc", None), "ade");
        assert_eq!(next_voters("abc", "abc", "b", None), "abc");
        assert_eq!(next_voters("ab", "ab", "b", None), "ab");
        assert_eq!(next_voters("abcd", "abcd", "bc", Some(WriteMode::Available)), "abcd");
    }

    #[test]
    fn number_of_voters_is_odd_except_in_a_pair() {
        let counts = (1..=9).map(|size| next_voters(&"abcdefghi"[..size], "a", "", None).len());
        assert_eq!(Vec::from_iter(counts), [1, 2, 3, 3, 5, 5, 7, 7, 7]);
    }
}
