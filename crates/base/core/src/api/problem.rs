//! The faults of a node that need a person, each with its remedy.

use serde::{Deserialize, Serialize};

/// A fault that lasts until the node clears it. Its kind and subject identify it on its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub kind: ProblemKind,
    /// What is affected, such as a table or a device. It is empty for the whole node.
    pub subject: String,
    /// What is wrong, in complete sentences and without secrets.
    pub message: String,
    /// What to do about it, in complete sentences.
    pub remedy: String,
}

/// The kinds of problem, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
    /// The node cannot store readings.
    Storage,
    /// A scheduled backup has failed.
    Backup,
    /// Stored rows are damaged or lost.
    Damage,
    /// A certificate cannot be renewed or used.
    Certificate,
    /// The clock of the node or of a device is wrong.
    Clock,
    /// A device exceeds its budget.
    DeviceBudget,
    /// Another member of the cluster does not respond.
    Member,
    /// The messages of an alert cannot be delivered.
    Delivery,
    /// A scheduled import, poll or calibration keeps failing.
    Job,
    /// The merge after a network split has overruled a change, or set a table aside.
    Merge,
}

impl ProblemKind {
    /// Returns whether the health check fails during a problem of this kind. Other kinds only degrade it.
    pub fn fails_health_check(self) -> bool {
        matches!(self, ProblemKind::Storage | ProblemKind::Backup)
    }
}
