//! Checks [`Consensus`] on three nodes with stateright, in every order of events up to some bounds.
//!
//! Any node may begin a ballot at any time, and any node may ignore any other, which covers crashes, splits and wrong
//! failure detection. A Leader collects support one vote at a time, so it acts on votes that are no longer current.

use stateright::{Checker, Model, Property};

use super::*;

const NODES: usize = 3;

/// The initial voters, and the bounds of the search.
struct Cluster {
    ids: [NodeId; NODES],
    mode: WriteMode,
    /// The number of nodes that vote at first. The others are joining.
    voters: usize,
    voters_max: usize,
    /// The sets of nodes that a Leader may regard as leaving.
    leaving: &'static [&'static [usize]],
    /// The orders in which a Leader may prefer the nodes as voters, depending on which it regards as down.
    rankings: Vec<Ranking>,
    changes: u64,
    /// Whether Leaders give the cluster an id.
    identifies: bool,
    budget: Budget,
}

/// The number of times that each event may still occur.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Budget {
    ballots: u8,
    lost_disks: u8,
    delayed_votes: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    nodes: [Consensus; NODES],
    /// For each Leader, the votes that it has received for its present ledger.
    support: [[Option<Vote>; NODES]; NODES],
    /// A vote that any node may receive at any later time, and its sender.
    delayed: Option<(usize, Vote)>,
    /// Every commit by any node, with its index.
    committed: BTreeSet<(u64, Change)>,
    budget: Budget,
}

#[derive(Debug, Clone, PartialEq)]
enum Event {
    Lead,
    /// Receives the present vote of a node, or the delayed vote.
    Receive {
        from: Option<usize>,
        follows: bool,
    },
    Advance {
        leaving: &'static [usize],
        ranking: usize,
    },
    Propose,
    Identify,
    Delay,
    LoseDisk,
}

impl Cluster {
    fn view<'a>(&'a self, votes: &'a [Option<Vote>], leaving: &[usize], ranking: usize) -> View<'a> {
        View {
            ranking: &self.rankings[ranking],
            members: self.ids.iter().collect(),
            leaving: leaving.iter().map(|node| &self.ids[*node]).collect(),
            votes: self.ids.iter().zip(votes).filter_map(|(id, vote)| Some((id, vote.as_ref()?))).collect(),
        }
    }
}

impl Model for Cluster {
    type State = State;
    type Action = (usize, Event);

    /// Starts with the first node as an established Leader.
    fn init_states(&self) -> Vec<State> {
        let position = Position { epoch: 0, index: 1, voters: self.ids[..self.voters].iter().cloned().collect() };
        let ledger = Ledger { position, standing: Standing::Intact, ..Ledger::default() };
        let mut nodes =
            [0, 1, 2].map(|process| Consensus::new(process, Some(self.mode), self.voters_max, ledger.clone()));
        nodes[0].leadership = Some(Leadership { recovering: BTreeSet::new(), is_established: true });
        vec![State {
            nodes,
            support: Default::default(),
            delayed: None,
            committed: BTreeSet::new(),
            budget: self.budget,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<(usize, Event)>) {
        for (me, node) in state.nodes.iter().enumerate() {
            let mut allow = |event, is_possible: bool| actions.extend(is_possible.then_some((me, event)));
            let may_decide = node.leadership.is_some() && node.ledger.position.index <= self.changes;
            allow(Event::Lead, state.budget.ballots > 0);
            allow(Event::LoseDisk, state.budget.lost_disks > 0);
            allow(Event::Delay, state.budget.delayed_votes > 0);
            allow(Event::Propose, may_decide);
            allow(Event::Identify, self.identifies);
            for leaving in self.leaving {
                (0..self.rankings.len()).for_each(|ranking| allow(Event::Advance { leaving, ranking }, may_decide));
            }
            for follows in [false, true] {
                allow(Event::Receive { from: None, follows }, state.delayed.is_some());
                (0..NODES).for_each(|from| allow(Event::Receive { from: Some(from), follows }, from != me));
            }
        }
    }

    fn next_state(&self, before: &State, (me, event): (usize, Event)) -> Option<State> {
        let mut state = before.clone();
        let node = &mut state.nodes[me];
        let support = &mut state.support[me];
        support[me] = Some(node.vote(true));
        match event {
            Event::Lead => {
                state.budget.ballots -= 1;
                let recovering =
                    before.nodes.each_ref().map(|other| (!other.ledger.can_vote()).then(|| other.vote(true)));
                node.resign();
                node.lead(&self.view(&recovering, &[], self.rankings.len() - 1));
            }
            Event::Receive { from, follows } => {
                let (from, vote) = from.map(|from| (from, before.nodes[from].vote(true))).or(before.delayed.clone())?;
                node.adopt_cluster(vote.ledger.cluster);
                node.learn(&vote.ledger, vote.ledger.proposal());
                if follows {
                    node.follow(&vote);
                }
                support[from] = Some(vote);
            }
            Event::Advance { leaving, ranking } => {
                let change = node.advance(&self.view(support, leaving, ranking));
                state.committed.extend(change.map(|change| (node.ledger.position.index, change)));
            }
            Event::Propose => {
                let stamp =
                    Stamp { counter: node.ledger.promised.round, writer: node.process.to_string().as_str().into() };
                node.propose(stamp, &self.view(support, &[], 0));
            }
            Event::Identify => node.identify_cluster(&self.view(support, &[], 0)),
            Event::Delay => {
                state.budget.delayed_votes -= 1;
                state.delayed = Some((me, node.vote(true)));
            }
            Event::LoseDisk => {
                state.budget.lost_disks -= 1;
                let ledger = Ledger { standing: Standing::Recovering, ..Ledger::default() };
                *node = Consensus::new(node.process + NODES as u64, Some(self.mode), self.voters_max, ledger);
            }
        }
        // Forgetting the votes that cannot count keeps the number of states small.
        support[me] = None;
        for vote in support {
            vote.take_if(|vote| node.leadership.is_none() || !vote.ledger.matches(&node.ledger));
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Cluster>> {
        vec![
            Property::always("one change per index", |_, state: &State| {
                state.committed.iter().is_sorted_by(|a, b| a.0 < b.0)
            }),
            Property::always("one cluster id", |_, state: &State| {
                BTreeSet::from_iter(state.nodes.iter().filter_map(|node| node.ledger.cluster)).len() <= 1
            }),
            Property::sometimes("all nodes get the id, if they may", |cluster: &Cluster, state: &State| {
                !cluster.identifies || state.nodes.iter().all(|node| node.ledger.cluster.is_some())
            }),
            Property::sometimes("a successor commits a write", |cluster: &Cluster, state: &State| {
                cluster.changes == 0
                    || state
                        .committed
                        .iter()
                        .any(|(_, change)| matches!(change, Change::Catalog(stamp) if stamp.counter > 0))
            }),
            Property::sometimes("the voters change, if they may", |cluster: &Cluster, state: &State| {
                let initial = &cluster.ids[..cluster.voters];
                cluster.leaving.len() * cluster.rankings.len() == 1
                    || state.nodes[2].ledger.position.voters.iter().ne(initial)
            }),
            Property::sometimes("every node recovers", |_, state: &State| {
                state.budget.lost_disks == 0 && state.nodes.iter().all(|node| node.ledger.can_vote())
            }),
        ]
    }
}

const TAKEOVER: Budget = Budget { ballots: 1, lost_disks: 0, delayed_votes: 0 };

fn ranking(ids: &[NodeId]) -> Ranking {
    Ranking::new(ids, &BTreeMap::new(), |_| false)
}

fn three_voters(budget: Budget) -> Cluster {
    let ids = ["A", "B", "C"].map(NodeId::from);
    let rankings = vec![ranking(&ids)];
    let mode = WriteMode::Majority;
    Cluster {
        ids,
        mode,
        voters: NODES,
        voters_max: NODES,
        leaving: &[&[]],
        rankings,
        changes: 2,
        identifies: false,
        budget,
    }
}

/// Returns a cluster in which only `voters` nodes vote, and each Leader may replace any of them at any time.
fn replaced_voters(voters: usize, budget: Budget) -> Cluster {
    let rankings =
        [["A", "B", "C"], ["B", "C", "A"], ["C", "A", "B"]].map(|ids| ranking(&ids.map(NodeId::from))).into();
    Cluster { voters, voters_max: voters, rankings, ..three_voters(budget) }
}

/// Checks stable voters, voters that leave, join or are replaced, a lost disk, and the choice of the cluster's id.
fn check_scenarios(budget: Budget) {
    for cluster in [
        Cluster { changes: 3, ..three_voters(budget) },
        Cluster { leaving: &[&[], &[0], &[1, 2]], ..three_voters(budget) },
        Cluster { voters: 1, leaving: &[&[], &[0]], ..three_voters(budget) },
        three_voters(Budget { lost_disks: 1, ..budget }),
        Cluster { changes: 0, identifies: true, ..three_voters(budget) },
        replaced_voters(1, budget),
        replaced_voters(2, budget),
        replaced_voters(2, Budget { lost_disks: 1, ..budget }),
    ] {
        let checker = cluster.checker().spawn_bfs().join();
        println!("{budget:?}: {} states", checker.unique_state_count());
        checker.assert_properties();
    }
}

#[test]
fn two_leaders_commit_the_same_changes() {
    check_scenarios(TAKEOVER);
}

#[test]
#[ignore = "takes minutes; see CONTRIBUTING.md"]
fn three_leaders_and_delayed_votes_commit_the_same_changes() {
    check_scenarios(Budget { ballots: 2, ..TAKEOVER });
    check_scenarios(Budget { delayed_votes: 1, ..TAKEOVER });
}

#[test]
fn model_finds_concurrent_commits_without_majorities() {
    let cluster = Cluster { mode: WriteMode::Available, ..three_voters(TAKEOVER) };
    cluster.checker().spawn_bfs().join().assert_any_discovery("one change per index");
}
