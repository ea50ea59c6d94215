//! The state that a node stores and announces for [`super::Consensus`].

use std::collections::BTreeSet;

use overlay_core::NodeId;
use serde::{Deserialize, Serialize};

use crate::identity::ClusterId;
use crate::tables::Stamp;

/// The durable state of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ledger {
    /// The highest ballot that the node has followed. It supports no Leader with a lower one.
    pub promised: Ballot,
    pub position: Position,
    /// The proposal with the highest ballot that the node has seen for the change after `position`.
    pub accepted: Option<Accepted>,
    pub standing: Standing,
    /// The cluster to which the node belongs. It never changes once it is set.
    #[serde(default)]
    pub cluster: Option<ClusterId>,
}

/// Identifies one attempt to lead. A later round supersedes an earlier one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    pub round: u64,
    /// The random number of the Leader's process, which makes the ballot unique even after a loss of state.
    pub process: u64,
}

/// A point in the sequence of committed changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The number of times that an operator has forced a minority to continue.
    pub epoch: u64,
    /// The number of committed changes.
    pub index: u64,
    /// The nodes that decide the next change. Empty before the first change, which all members decide.
    pub voters: BTreeSet<NodeId>,
}

/// A change, and the ballot in which it was proposed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Accepted {
    pub ballot: Ballot,
    pub change: Change,
}

/// The subject of one decision.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// The [`crate::tables::Proposal`] with this stamp.
    Catalog(Stamp),
    /// A new set of voters.
    Voters(BTreeSet<NodeId>),
}

/// Whether a node remembers all of its votes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// The node has no stored ledger. Its disk may have been replaced, so it votes only on the first change.
    #[default]
    Blank,
    /// The node has lost state or has just joined. It does not vote until a Leader admits it.
    Recovering,
    Intact,
}

/// A node's ledger, as it announces it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Vote {
    /// The random number of the node's process.
    pub process: u64,
    pub ledger: Ledger,
    /// Whether the ledger, the catalog, the member table and the tokens are on the node's disk.
    pub is_stored: bool,
    /// From a Leader, the processes that are intact once they have caught up with `ledger`.
    pub admitted: BTreeSet<u64>,
}

impl Ledger {
    /// Returns the stamp of the accepted change of the catalog, if there is one.
    pub fn proposal(&self) -> Option<&Stamp> {
        match &self.accepted.as_ref()?.change {
            Change::Catalog(stamp) => Some(stamp),
            Change::Voters(_) => None,
        }
    }

    /// Returns whether both ledgers have the same ballot, position and proposal.
    pub fn matches(&self, other: &Ledger) -> bool {
        self.promised == other.promised && self.progress() == other.progress()
    }

    /// Returns a value that increases with every proposal and every commit.
    pub fn progress(&self) -> (&Position, &Option<Accepted>) {
        (&self.position, &self.accepted)
    }

    /// Returns whether the node counts towards a majority.
    pub fn can_vote(&self) -> bool {
        self.standing == Standing::Intact || (self.standing == Standing::Blank && self.position.index == 0)
    }

    pub(super) fn accept(&mut self, accepted: Accepted) {
        self.promised = self.promised.max(accepted.ballot);
        self.accepted = Some(accepted);
        // The nodes that decide the first change must be able to decide the second.
        if self.can_vote() {
            self.standing = Standing::Intact;
        }
    }
}
