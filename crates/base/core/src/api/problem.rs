//! The faults that need a person, each with its remedy.
//!
//! A node has one list of them. Its health check, metrics, console, messages and heartbeat, and `overlay doctor`, read
//! that list, and treat each problem as its kind declares here.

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

impl Problem {
    pub fn new(kind: ProblemKind, subject: &str, message: impl Into<String>, remedy: impl Into<String>) -> Problem {
        Problem { kind, subject: subject.to_owned(), message: message.into(), remedy: remedy.into() }
    }
}

/// The kinds of problem, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
    /// The node cannot store readings.
    Storage,
    /// A scheduled backup has failed.
    Backup,
    /// The node reaches no Leader, or no majority.
    Leader,
    /// The sides of a network split are not merged, or nodes have different files for a configured table.
    Conflict,
    /// Partitions are unreachable, or a member has never listed its own.
    Missing,
    /// The cluster is a restored copy, and holds back what would stand in for the original.
    Restored,
    /// A table keeps refusing the readings that this node receives.
    Write,
    /// A subscription that an administrator has added is not connected to its broker.
    Broker,
    /// Stored rows are damaged or lost.
    Damage,
    /// A certificate cannot be renewed or used.
    Certificate,
    /// The clock of the node or of a device is wrong.
    Clock,
    /// The table that is the subject keeps its old rows, because the clock has jumped ahead.
    RetentionPaused,
    /// A device exceeds its budget.
    DeviceBudget,
    /// Another member of the cluster does not respond, or cannot store readings.
    Member,
    /// An alert has an error, no data, or no recent evaluation.
    Alert,
    /// Messages cannot be delivered to a recipient.
    Delivery,
    /// A scheduled import, poll or calibration keeps failing.
    Job,
    /// The merge after a network split has overruled a change, or set a table aside.
    Merge,
    /// Partitions have fewer replicas than configured.
    Replicas,
    /// A kind that only a newer release knows.
    #[serde(other)]
    Other,
}

/// The outcome of the health check, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    Ok,
    Degraded,
    Unavailable,
    Failing,
}

impl ProblemKind {
    /// The kinds whose gauges exist even while they are 0.
    pub const ALL: &[ProblemKind] = &[
        Self::Storage,
        Self::Backup,
        Self::Leader,
        Self::Conflict,
        Self::Missing,
        Self::Restored,
        Self::Write,
        Self::Broker,
        Self::Damage,
        Self::Certificate,
        Self::Clock,
        Self::RetentionPaused,
        Self::DeviceBudget,
        Self::Member,
        Self::Alert,
        Self::Delivery,
        Self::Job,
        Self::Merge,
        Self::Replicas,
    ];

    /// Returns the name that the kind has in JSON.
    pub fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }

    /// Returns the health of a node during a problem of this kind.
    pub fn health(self) -> Health {
        match self {
            Self::Storage | Self::Backup => Health::Failing,
            Self::Leader | Self::Conflict | Self::Missing => Health::Unavailable,
            _ => Health::Degraded,
        }
    }

    /// Returns whether every node sees such a problem, so that only the Leader reports it.
    pub fn is_about_cluster(self) -> bool {
        matches!(self, Self::Leader | Self::Conflict | Self::Missing | Self::Member | Self::Replicas)
    }

    /// Returns whether the heartbeat stops: the health check fails, or smoke might not be announced.
    pub fn stops_heartbeat(self) -> bool {
        // The readings of the sensors that write to a lost member arrive nowhere, or only on its side of a split.
        !self.health().passes()
            || matches!(self, Self::Restored | Self::Write | Self::Broker | Self::Member | Self::Alert | Self::Delivery)
    }
}

impl Health {
    /// Returns the health of a node that has `problems`.
    pub fn of(problems: &[Problem]) -> Health {
        problems.iter().map(|problem| problem.kind.health()).max().unwrap_or(Health::Ok)
    }

    /// Returns whether the health check succeeds.
    pub fn passes(self) -> bool {
        self <= Health::Degraded
    }
}
