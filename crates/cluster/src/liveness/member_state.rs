//! What a member is, and why. There are two witnesses: probes, and the links of the overlay.
//!
//! Invariant: a member is down only if both miss it. So one that is too busy to serve is not dead, nor is one behind a
//! firewall that lets no datagram through.

use super::ProbeVerdict;

/// How a member stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberState {
    Joining,
    Alive,
    Suspect,
    Down,
    Left,
}

impl MemberState {
    /// The word for it.
    pub fn name(self) -> &'static str {
        match self {
            MemberState::Joining => "joining",
            MemberState::Alive => "alive",
            MemberState::Suspect => "suspect",
            MemberState::Down => "down",
            MemberState::Left => "left",
        }
    }

    /// Whether its process is taken to have ended.
    pub fn has_ended(self) -> bool {
        matches!(self, MemberState::Down | MemberState::Left)
    }
}

/// What is known of a member.
#[derive(Debug, Clone, Copy)]
pub struct Evidence {
    /// `None`: it is not probed.
    pub probes: Option<ProbeVerdict>,
    /// Whether links lead to it that both their ends report.
    pub is_reachable: bool,
    /// Whether the last that it said is that it ends.
    pub is_draining: bool,
    /// Whether it has been a member, in this node's life, for too short a time to have spoken.
    pub is_new: bool,
}

/// A state, and its reason in words.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Liveness {
    pub state: MemberState,
    pub reason: &'static str,
}

impl Liveness {
    /// What a node thinks of itself.
    pub const OWN: Liveness = Liveness { state: MemberState::Alive, reason: "it is this node" };
    /// And of one that has only just become a member.
    pub const UNHEARD: Liveness = Liveness { state: MemberState::Joining, reason: "it was not heard yet" };

    /// What follows from the evidence.
    pub fn of(evidence: Evidence) -> Liveness {
        use MemberState::{Alive, Down, Joining, Left, Suspect};
        let (state, reason) = match (evidence.probes, evidence.is_reachable) {
            (Some(ProbeVerdict::Alive), true) => (Alive, "it answers probes"),
            (Some(ProbeVerdict::Alive), false) if evidence.is_new => (Joining, "no link leads to it yet"),
            (Some(ProbeVerdict::Alive), false) => (Alive, "it has missed no probe, but no link leads to it"),
            (Some(ProbeVerdict::Suspect), _) => (Suspect, "it has missed a probe"),
            (Some(ProbeVerdict::Down), _) | (None, false) if evidence.is_draining => (Left, "it said that it ends"),
            (Some(ProbeVerdict::Down), true) => (Suspect, "links lead to it, but it answers no probes over UDP"),
            (Some(ProbeVerdict::Down), false) => (Down, "it answers no probes, and no link leads to it"),
            (None, true) => (Joining, "it has announced itself, and was not probed yet"),
            (None, false) if evidence.is_new => return Liveness::UNHEARD,
            (None, false) => (Down, "nothing is heard of it"),
        };
        Liveness { state, reason }
    }
}
