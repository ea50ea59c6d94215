//! Fences the writes that are repeated by key, and therefore have no receipt.
//!
//! An *attempt* names the term of the node that sends it. That node ends its term before it repeats or gives up an
//! attempt whose outcome it does not know, and the Leader executes an attempt only while the sender announces that term.
//! An abandoned attempt therefore cannot follow a later write, wherever it was delayed:
//!
//! - The Leader that acknowledges the repetition has seen the next term, and announcements never go back.
//! - A Leader that is not that one needs a new ballot before it can write again, and ignores the announcements of
//!   earlier ballots.

use overlay_core::NodeId;

use super::Ballot;
use crate::routing::announcements::SyncReport;

/// Identifies the attempts to write that one node makes in one of its terms.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Attempt {
    pub sender: NodeId,
    pub term: u64,
}

impl Attempt {
    /// Returns whether the Leader of `ballot` may execute the attempt. `report` is the latest one of the sender, or
    /// `None` if that is unreachable.
    pub fn is_current(&self, ballot: Ballot, report: Option<&SyncReport>) -> bool {
        report.is_some_and(|report| report.term == self.term && report.vote.ledger.promised == ballot)
    }
}
