//! Checks forwarding, the lease and the log together with stateright, in every order of events up to some bounds.
//!
//! A follower writes one row through either of two Leaders, and a user deletes it once that is acknowledged. An attempt
//! may be delayed for any time, and a Leader may pause between any two steps. `model` shows that ballots decide one
//! change at a time, so a takeover and a transaction are single steps here.

use stateright::{Checker, HasDiscoveries, Model, Property};

use super::*;
use crate::routing::announcements::SyncReport;

const ATTEMPTS_MAX: u64 = 2;
const TAKEOVERS_MAX: u64 = 2;
const STAYS_DELETED: &str = "a deleted row does not return";
const READS_ARE_CURRENT: &str = "a Leader with a lease has every change";

/// The protocol, optionally without one of its parts.
struct Protocol {
    without: Option<Safeguard>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Safeguard {
    /// A Leader checks an attempt when it takes it from its queue.
    CheckInQueue,
    /// It checks the attempt again in the transaction that opens a log.
    CheckInTransaction,
    /// A new Leader seals the log.
    Seal,
    /// A Leader changes nothing while another one has a lease.
    WaitForLeases,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct State {
    /// The latest ballot, which the sender has promised.
    round: u64,
    leaders: [Leader; 2],
    /// The sender's term, which counts its abandoned attempts.
    term: u64,
    /// The Leader for whose response the sender waits.
    awaited: Option<usize>,
    /// The attempts in sockets, relays and queues: the Leader and the term of each.
    delayed: BTreeSet<(usize, u64)>,
    is_stored: bool,
    is_acknowledged: bool,
    is_deleted: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Leader {
    /// The last ballot that the node has led.
    round: Option<u64>,
    has_lease: bool,
    has_open_log: bool,
    /// Whether its queries return the row.
    has_row: bool,
    /// The term and the round in the last announcement that it has from the sender.
    announced: (u64, u64),
    /// The term of the attempt that it has taken from its queue.
    writing: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    Send,
    Abandon,
    /// Opens a log for another writer, while the sender is unreachable.
    OpenLog,
    ReceiveAnnouncement,
    TakeOver,
    RenewLease,
    LoseLease,
    Dequeue {
        term: u64,
    },
    Append {
        responds: bool,
    },
    Delete,
}

impl Protocol {
    fn has(&self, safeguard: Safeguard) -> bool {
        self.without != Some(safeguard)
    }

    fn can_commit(&self, state: &State, me: usize) -> bool {
        let must_wait = self.has(Safeguard::WaitForLeases) && state.leaders[1 - me].has_lease;
        state.is_latest(me) && !must_wait
    }
}

impl State {
    fn is_latest(&self, me: usize) -> bool {
        self.leaders[me].round == Some(self.round)
    }

    fn announce_to(&mut self, me: usize) {
        self.leaders[me].announced = (self.term, self.round);
    }
}

impl Leader {
    fn accepts(&self, term: u64) -> bool {
        let mut report = SyncReport { term: self.announced.0, ..SyncReport::default() };
        report.vote.ledger.promised.round = self.announced.1;
        let ballot = Ballot { round: self.round.unwrap_or_default(), process: 0 };
        Attempt { sender: "C".into(), term }.is_current(ballot, Some(&report))
    }
}

impl Model for Protocol {
    type State = State;
    type Action = (usize, Event);

    fn init_states(&self) -> Vec<State> {
        let first = Leader { round: Some(0), has_open_log: true, ..Leader::default() };
        vec![State { leaders: [first, Leader::default()], ..State::default() }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<(usize, Event)>) {
        for (me, leader) in state.leaders.iter().enumerate() {
            let mut allow = |event, is_possible: bool| actions.extend(is_possible.then_some((me, event)));
            let is_idle = leader.writing.is_none();
            allow(Event::Send, state.awaited.is_none() && !state.is_acknowledged && state.term < ATTEMPTS_MAX);
            allow(Event::Abandon, state.awaited == Some(me));
            allow(Event::OpenLog, is_idle && self.can_commit(state, me));
            allow(Event::ReceiveAnnouncement, true);
            allow(Event::TakeOver, state.round < TAKEOVERS_MAX);
            allow(Event::RenewLease, state.is_latest(me));
            allow(Event::LoseLease, true);
            for &(to, term) in &state.delayed {
                allow(Event::Dequeue { term }, to == me && is_idle && leader.has_lease);
            }
            allow(Event::Append { responds: false }, !is_idle);
            allow(Event::Append { responds: true }, !is_idle);
            // The statement pauses the queue.
            allow(Event::Delete, state.is_acknowledged && !state.is_deleted && is_idle && self.can_commit(state, me));
        }
    }

    fn next_state(&self, before: &State, (me, event): (usize, Event)) -> Option<State> {
        let mut state = before.clone();
        match event {
            Event::Send => {
                state.awaited = Some(me);
                state.delayed.insert((me, state.term));
            }
            Event::Abandon => {
                state.awaited = None;
                state.term += 1;
            }
            Event::OpenLog => state.leaders[me].has_open_log = true,
            Event::ReceiveAnnouncement => state.announce_to(me),
            Event::TakeOver => {
                state.round += 1;
                state.leaders[1 - me].has_open_log &= !self.has(Safeguard::Seal);
                let leader = &mut state.leaders[me];
                leader.round = Some(state.round);
                leader.has_lease = false;
                leader.has_open_log = false;
                leader.has_row = state.is_stored;
            }
            Event::RenewLease => state.leaders[me].has_lease = true,
            Event::LoseLease => state.leaders[me].has_lease = false,
            Event::Dequeue { term } => {
                state.delayed.remove(&(me, term));
                if !self.has(Safeguard::CheckInQueue) || state.leaders[me].accepts(term) {
                    state.leaders[me].writing = Some(term);
                }
            }
            Event::Append { responds } => {
                let term = state.leaders[me].writing.take()?;
                if !state.leaders[me].has_open_log {
                    // The sender takes part in the agreement. If it were unreachable, the attempt would be rejected.
                    state.announce_to(me);
                    let can_open = self.can_commit(&state, me)
                        && (!self.has(Safeguard::CheckInTransaction) || state.leaders[me].accepts(term));
                    if !can_open {
                        return Some(state);
                    }
                }
                state.leaders[me].has_open_log = true;
                state.leaders[me].has_row = true;
                state.is_stored = true;
                if responds && state.awaited == Some(me) && state.term == term {
                    state.awaited = None;
                    state.is_acknowledged = true;
                }
            }
            Event::Delete => {
                state.leaders[me].has_row = false;
                state.is_stored = false;
                state.is_deleted = true;
            }
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Protocol>> {
        vec![
            Property::always(STAYS_DELETED, |_, state: &State| !(state.is_deleted && state.is_stored)),
            Property::always(READS_ARE_CURRENT, |_, state: &State| {
                state.leaders.iter().all(|leader| !leader.has_lease || leader.has_row == state.is_stored)
            }),
            Property::sometimes("the first Leader returns with an abandoned attempt", |_, state: &State| {
                state.is_deleted && state.leaders[0].round == Some(2) && state.delayed.contains(&(0, 0))
            }),
        ]
    }
}

#[test]
fn abandoned_attempt_never_follows_a_later_write() {
    let checker = Protocol { without: None }.checker().spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn model_finds_a_fault_without_each_safeguard() {
    for (safeguard, property) in [
        (Safeguard::CheckInQueue, STAYS_DELETED),
        (Safeguard::CheckInTransaction, STAYS_DELETED),
        (Safeguard::Seal, READS_ARE_CURRENT),
        (Safeguard::WaitForLeases, READS_ARE_CURRENT),
    ] {
        println!("without {safeguard:?}");
        let checker = Protocol { without: Some(safeguard) }.checker();
        let checker = checker.finish_when(HasDiscoveries::AnyOf(BTreeSet::from([property])));
        checker.spawn_bfs().join().assert_any_discovery(property);
    }
}
