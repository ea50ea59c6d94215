//! Derives the state of a member from two independent sources: SWIM probes and the link graph.
//!
//! Invariant: a member is suspect or down only if both sources indicate a failure. A member that is too busy to serve
//! requests, or whose datagrams are blocked by a firewall, is therefore alive.

use super::ProbeVerdict;

/// The liveness state of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberState {
    Joining,
    Alive,
    Suspect,
    Down,
    Left,
}

impl MemberState {
    /// Returns the name used in status output.
    pub fn name(self) -> &'static str {
        match self {
            MemberState::Joining => "joining",
            MemberState::Alive => "alive",
            MemberState::Suspect => "suspect",
            MemberState::Down => "down",
            MemberState::Left => "left",
        }
    }

    /// Returns whether the member's process is considered to have stopped.
    pub fn has_stopped(self) -> bool {
        matches!(self, MemberState::Down | MemberState::Left)
    }
}

/// The observations from which a member's state is derived.
#[derive(Debug, Clone, Copy)]
pub struct Evidence {
    /// The verdict of the failure detector, or `None` if the member is not being probed.
    pub probe_verdict: Option<ProbeVerdict>,
    /// Whether a path of links, each reported by both ends, leads to the member.
    pub is_reachable: bool,
    /// Whether the member's last announcement reported that it is shutting down.
    pub is_draining: bool,
    /// Whether this process learned of the member too recently to expect a message from it.
    pub is_new: bool,
}

/// A member's state with a human-readable explanation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Liveness {
    pub state: MemberState,
    pub reason: &'static str,
}

impl Liveness {
    /// The liveness that a node reports for itself.
    pub const OWN: Liveness = Liveness { state: MemberState::Alive, reason: "this is the reporting node" };
    /// The liveness of a new member from which no message has been received.
    pub const NO_CONTACT: Liveness = Liveness { state: MemberState::Joining, reason: "no message received yet" };

    /// Derives the liveness of a member from the evidence.
    pub fn from_evidence(evidence: Evidence) -> Liveness {
        use MemberState::{Alive, Down, Joining, Left, Suspect};
        let (state, reason) = match (evidence.probe_verdict, evidence.is_reachable) {
            (Some(ProbeVerdict::Alive), true) => (Alive, "responds to probes"),
            (Some(ProbeVerdict::Alive), false) if evidence.is_new => (Joining, "not reachable over links yet"),
            (Some(ProbeVerdict::Alive), false) => (Alive, "responds to probes but is not reachable over links"),
            (Some(ProbeVerdict::Suspect), false) => (Suspect, "missed a probe"),
            (Some(ProbeVerdict::Down), _) | (None, false) if evidence.is_draining => (Left, "announced its shutdown"),
            (Some(_), true) => (Alive, "reachable over links but does not respond to UDP probes"),
            (Some(ProbeVerdict::Down), false) => (Down, "does not respond to probes and is not reachable over links"),
            (None, true) => (Joining, "announced itself but has not been probed yet"),
            (None, false) if evidence.is_new => return Liveness::NO_CONTACT,
            (None, false) => (Down, "no messages received"),
        };
        Liveness { state, reason }
    }
}
