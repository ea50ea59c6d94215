//! When a node that is cut off from the Leader makes a link of its own, to whom, and when it gives that link up.
//!
//! A node that has heard nothing new of the Leader for [`SILENCE`], or has no link at all for [`ISOLATED_FOR`],
//! *adopts* a link: to the Leader, else to the first other node that takes it. One does if without the asker it reaches
//! somebody, itself included, who comes before the asker in succession ([`super::succession`]): the Leader, or who is
//! about to take its place. The first in succession is taken by anybody: it asks when it is alone. An adopted link that brings no news of the Leader is given up for the next candidate; after
//! a round without success there is a pause, which doubles. Once configured links have led to the Leader for
//! [`GIVE_UP_AFTER`], the adopted link goes.
//!
//! Plain state: dialling, timers and the neighbours' answers are the node's.
//!
//! Invariant: at most one adopted link per node at any time, so at most one per configured node in the whole overlay.
//! Argument that it comes to rest: links are given up only when the Leader is silent (then they are of no use) or when
//! configured links have reached it for a while. Those are judged by the links that both ends announce, adopted ones
//! left out; so giving an adopted link up never takes away what the judgement rests on, neither here nor elsewhere.

use std::time::Duration;

use overlay_core::NodeId;
use overlay_core::moment::Moment;

/// How long the Leader may be silent: three exchanges over a link. Less takes a busy Leader for a lost one.
pub const SILENCE: Duration = Duration::from_secs(3);
/// How long a node is without any link before it looks for one: long enough for a neighbour that is only started again.
pub const ISOLATED_FOR: Duration = Duration::from_secs(1);
/// How long configured links must have led to the Leader before the adopted one goes: a link that flaps is not worth a
/// change of every path.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(5);
/// The first pause after a round of candidates none of which helped, and the longest.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(8);

/// What a node knows when it decides.
#[derive(Debug, Clone, Copy)]
pub struct LeaderContact {
    /// When a neighbour answered last from which links lead on to the Leader; `None` if there is none.
    pub leader_at: Option<Moment>,
    /// Whether links of the configuration that both ends report lead to the Leader.
    pub configured_path: bool,
    /// Whether no neighbour answers.
    pub is_isolated: bool,
}

/// What to do now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdoptionStep {
    /// Nothing.
    Rest,
    /// Make a link to this node; call [`Adoption::ended`] if that fails or the link ends.
    Adopt(NodeId),
    /// End the adopted link to this node.
    GiveUp { node: NodeId, why: &'static str },
}

/// The state of one node's adoption.
#[derive(Debug)]
pub struct Adoption {
    /// The Leader first, then in the order in which they are tried.
    candidates: Vec<NodeId>,
    /// Which candidate is next.
    next: usize,
    /// No attempt before this.
    not_before: Moment,
    backoff: Duration,
    leader_at: Moment,
    configured_since: Option<Moment>,
    isolated_since: Option<Moment>,
    adopted: Option<(NodeId, Moment)>,
}

impl Adoption {
    /// A node that has adopted nothing, at its start. `candidates` are all configured nodes but itself and those it has
    /// links to anyway, the Leader first. Without candidates (or with `adopt_links` false) it never adopts.
    pub fn new(candidates: Vec<NodeId>, now: Moment) -> Adoption {
        Adoption {
            candidates,
            next: 0,
            not_before: now,
            backoff: BACKOFF_MIN,
            leader_at: now,
            configured_since: None,
            isolated_since: None,
            adopted: None,
        }
    }

    /// Replaces the candidates after the topology has changed, and starts a new round without a pause.
    pub fn set_candidates(&mut self, candidates: Vec<NodeId>, now: Moment) {
        if self.candidates != candidates {
            (self.candidates, self.next, self.not_before, self.backoff) = (candidates, 0, now, BACKOFF_MIN);
        }
    }

    /// What to do now; to be asked a few times a second.
    pub fn step(&mut self, now: Moment, heard: LeaderContact) -> AdoptionStep {
        self.leader_at = heard.leader_at.map_or(self.leader_at, |at| at.max(self.leader_at));
        self.isolated_since = if heard.is_isolated { self.isolated_since.or(Some(now)) } else { None };
        let is_isolated = self.isolated_since.is_some_and(|since| now.since(since) >= ISOLATED_FOR);
        let is_silent = is_isolated || now.since(self.leader_at) >= SILENCE;
        self.configured_since = if heard.configured_path { self.configured_since.or(Some(now)) } else { None };
        let Some((node, since)) = self.adopted.clone() else {
            return if is_silent && now >= self.not_before { self.adopt_next(now) } else { AdoptionStep::Rest };
        };
        if !is_silent {
            self.backoff = BACKOFF_MIN;
        }
        let why = if is_silent && now.since(since) >= SILENCE {
            "it brings no news of the leader"
        } else if self.configured_since.is_some_and(|since| now.since(since) >= GIVE_UP_AFTER) {
            "configured links lead to the leader again"
        } else {
            return AdoptionStep::Rest;
        };
        if is_silent {
            self.failed(now);
        } else {
            self.next = 0;
        }
        self.adopted = None;
        AdoptionStep::GiveUp { node, why }
    }

    /// The adopted link to this node could not be made, or has ended.
    pub fn ended(&mut self, node: &NodeId, now: Moment) {
        if self.adopted.as_ref().is_some_and(|(adopted, _)| adopted == node) {
            self.adopted = None;
            self.failed(now);
        }
    }

    /// The node that the adopted link leads to, made or in the making.
    pub fn adopted(&self) -> Option<&NodeId> {
        self.adopted.as_ref().map(|(node, _)| node)
    }

    fn adopt_next(&mut self, now: Moment) -> AdoptionStep {
        let Some(node) = self.candidates.get(self.next).cloned() else { return AdoptionStep::Rest };
        self.adopted = Some((node.clone(), now));
        AdoptionStep::Adopt(node)
    }

    /// On to the next candidate, after the last one with a pause.
    fn failed(&mut self, now: Moment) {
        self.next += 1;
        if self.next >= self.candidates.len() {
            self.next = 0;
            self.not_before = now + self.backoff;
            self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        }
    }
}

#[cfg(test)]
#[path = "adoption_tests.rs"]
mod tests;
