//! What a client gets to see of its query besides rows: state, totals, coverage, the footer.

use std::fmt;
use std::time::Duration;

use arrow_schema::SchemaRef;
use serde::{Deserialize, Serialize};

use super::query_id::QueryId;
use crate::{Date, DateRange, Link, NodeId, Team};

/// Where a query stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum QueryState {
    /// In the queue.
    Accepted,
    Running,
    /// Ended, every row is there.
    Ready,
    /// Ended, with gaps that the client allowed.
    Partial,
    Cancelled,
    /// Its time was over before it ended.
    Expired,
    Failed,
}

impl QueryState {
    /// Whether nothing more will happen.
    pub fn has_ended(self) -> bool {
        !matches!(self, QueryState::Accepted | QueryState::Running)
    }

    /// The name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            QueryState::Accepted => "accepted",
            QueryState::Running => "running",
            QueryState::Ready => "ready",
            QueryState::Partial => "partial",
            QueryState::Cancelled => "cancelled",
            QueryState::Expired => "expired",
            QueryState::Failed => "failed",
        }
    }

    /// The state of that name.
    pub fn by_name(name: &str) -> Option<QueryState> {
        [
            QueryState::Accepted,
            QueryState::Running,
            QueryState::Ready,
            QueryState::Partial,
            QueryState::Cancelled,
            QueryState::Expired,
            QueryState::Failed,
        ]
        .into_iter()
        .find(|state| state.name() == name)
    }
}

impl fmt::Display for QueryState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The reply to a query that was let in.
#[derive(Debug, Clone, PartialEq)]
pub struct QueryHandle {
    pub id: QueryId,
    pub state: QueryState,
    pub total_chunks: Option<u64>,
    pub total_records: Option<u64>,
    /// The nodes on the routes so far, the Leader first.
    pub hops: Vec<NodeId>,
    pub partial_allowed: bool,
}

/// One partition that is missing from an answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingPartition {
    pub date: String,
    pub partition: String,
    pub node: Option<NodeId>,
    pub route: Vec<NodeId>,
    pub code: String,
    pub message: String,
}

/// What became of the partitions of the manifest, over all leaves: a partition counts where it fared worst.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageSummary {
    /// The digest of the pinned manifest, 32 hexadecimal digits.
    pub manifest_version: String,
    pub partitions: u64,
    /// Partitions that were read completely, or that contributed rows before a limit was reached.
    pub answered: u64,
    pub pruned: u64,
    pub not_needed: u64,
    pub gaps: Vec<MissingPartition>,
    /// Configured members whose partitions nobody knows.
    pub unheard: Vec<NodeId>,
    /// Days that were asked for and that the data set has, but no node can be given: there is no partition of them.
    pub left_out: Vec<LeftOutDays>,
}

impl CoverageSummary {
    /// Whether the answer holds every row of the cluster that it should. Those of days that are left out are not the
    /// cluster's.
    pub fn is_complete(&self) -> bool {
        self.gaps.is_empty() && self.unheard.is_empty()
    }
}

/// The end of an answer.
#[derive(Debug, Clone, PartialEq)]
pub struct Footer {
    pub id: QueryId,
    pub state: QueryState,
    pub rows: u64,
    /// From admission to the last zone.
    pub elapsed: Duration,
    /// Of that, in the queue.
    pub queued: Duration,
    /// Of that, for the plan.
    pub planned: Duration,
    pub work: Vec<NodeWork>,
    /// Links on the routes that are not in the configuration.
    pub adopted: Vec<Link>,
    pub coverage: CoverageSummary,
    /// The rows come from the host's cache, and the coverage is that of the query which put them there.
    pub is_cached: bool,
}

impl Footer {
    /// Of an answer from the host's cache, without its rows and times.
    pub fn cached(id: QueryId, coverage: CoverageSummary) -> Footer {
        let (elapsed, queued, planned, work, adopted) = Default::default();
        Footer {
            id,
            state: QueryState::Ready,
            rows: 0,
            elapsed,
            queued,
            planned,
            work,
            adopted,
            coverage,
            is_cached: true,
        }
    }

    /// Rows that were looked at, on all nodes.
    pub fn rows_scanned(&self) -> u64 {
        self.work.iter().fold(0, |sum, work| sum.saturating_add(work.rows_scanned))
    }

    /// Bytes of columns that were looked at, on all nodes.
    pub fn bytes_scanned(&self) -> u64 {
        self.work.iter().fold(0, |sum, work| sum.saturating_add(work.bytes_scanned))
    }
}

/// What is known of an answer before it is read.
#[derive(Debug, Clone, PartialEq)]
pub struct AnswerHead {
    pub schema: SchemaRef,
    /// Of one that is there to its end, and can be read in parts.
    pub total_chunks: Option<u64>,
    pub total_records: Option<u64>,
}

/// A query's progress.
#[derive(Debug, Clone, PartialEq)]
pub struct QueryStatus {
    pub id: QueryId,
    pub state: QueryState,
    pub total_chunks: Option<u64>,
    pub total_records: Option<u64>,
    pub records_so_far: u64,
    pub partial: bool,
    /// Once it has ended.
    pub footer: Option<Footer>,
}

/// What one node spent on a `Scan`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeWork {
    pub node: NodeId,
    /// From the reader to the node.
    pub route: Vec<NodeId>,
    pub cpu: Duration,
    pub rows_scanned: u64,
    pub bytes_scanned: u64,
    /// Bytes of rows handed to the next node of the route; 0 where the reader is on this node.
    pub bytes_sent: u64,
}

/// Days in a row that the data set has and no answer, for the same reason; see [`overlay::leader::unassigned_days`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftOutDays {
    /// What their data set is called where it is asked; `None`: it is the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    pub from: Date,
    /// The last of them.
    pub to: Date,
    /// Whose they are; `None` if they are in no team's dates.
    pub team: Option<Team>,
    /// Of all of them; `None` where nobody has counted.
    pub rows: Option<u64>,
}

impl LeftOutDays {
    /// From the first to the last.
    pub fn range(&self) -> DateRange {
        DateRange { from: self.from, to: self.to }
    }
}
