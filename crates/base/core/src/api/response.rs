//! The metadata that accompanies the rows of a result: state, totals, coverage and footer.

use std::fmt;
use std::time::Duration;

use arrow_schema::SchemaRef;
use serde::{Deserialize, Serialize};

use super::query_id::QueryId;
use crate::{Date, DateRange, Link, NodeId, Team};

/// The lifecycle state of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueryState {
    /// Waiting in the admission queue.
    Accepted,
    Running,
    /// Finished with a complete result.
    Ready,
    /// Finished with missing partitions, which the client allowed.
    Partial,
    Cancelled,
    /// Stopped because its deadline passed.
    Expired,
    Failed,
}

impl QueryState {
    /// Returns whether the state is final.
    pub fn has_ended(self) -> bool {
        !matches!(self, QueryState::Accepted | QueryState::Running)
    }

    /// Returns the name used in the wire protocol.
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

    /// Returns the state with this wire name.
    pub fn from_name(name: &str) -> Option<QueryState> {
        use QueryState::{Accepted, Cancelled, Expired, Failed, Partial, Ready, Running};
        [Accepted, Running, Ready, Partial, Cancelled, Expired, Failed].into_iter().find(|state| state.name() == name)
    }
}

impl fmt::Display for QueryState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The response to an admitted query.
#[derive(Debug, Clone, PartialEq)]
pub struct QueryHandle {
    pub id: QueryId,
    pub state: QueryState,
    pub total_chunks: Option<u64>,
    pub total_records: Option<u64>,
    /// The nodes on the routes used so far, starting with the Leader.
    pub hops: Vec<NodeId>,
    pub partial_allowed: bool,
}

/// A partition that is missing from a result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingPartition {
    /// The time range: `YYYY-MM-DD` for a day or an hour of it, `YYYY-MM`, `YYYY`, or `undated`. The rows in a
    /// log are `latest`. A compacted partition has its first and last day, as in `2020-08-01/2020-08-31`.
    pub date: String,
    pub partition: String,
    /// The node that failed to scan the partition, if known.
    pub node: Option<NodeId>,
    /// The route to that node.
    pub route: Vec<NodeId>,
    /// The code of the failure.
    pub code: String,
    pub message: String,
}

/// Reports which of a query's partitions contributed to its result. If the plan scans a partition more than once, as in
/// a self-join, the partition is counted once, under its worst outcome.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageSummary {
    /// The digest of the pinned manifest, 32 hexadecimal digits.
    pub manifest_version: String,
    pub partitions: u64,
    /// Partitions that were read completely, or that contributed rows before a limit was reached.
    pub answered: u64,
    /// Partitions that were skipped because they cannot contain matching rows.
    pub pruned: u64,
    /// Partitions that were not read because the query had already received enough rows.
    pub not_needed: u64,
    /// Partitions that are missing from the result.
    pub gaps: Vec<MissingPartition>,
    /// Configured members that have never reported their partitions.
    pub unannounced_nodes: Vec<NodeId>,
    /// Requested days that exist in the dataset but cannot be assigned to any node, and so have no partition.
    pub unassigned_days: Vec<UnassignedDays>,
}

/// The code of a gap that is one of the [lost](crate::pinned_table::PinnedTable::lost) partitions of its table.
pub const LOST_CODE: &str = "LOST";

impl CoverageSummary {
    /// Returns whether every gap has the [`LOST_CODE`], so that the result lacks no row that describes a site.
    pub fn lacks_only_lost_rows(&self) -> bool {
        self.gaps.iter().all(|gap| gap.code == LOST_CODE)
    }

    /// Returns whether the result covers all relevant partitions of the cluster. Unassigned days are not part of the
    /// cluster's data, so they do not make a result incomplete.
    pub fn is_complete(&self) -> bool {
        self.gaps.is_empty() && self.unannounced_nodes.is_empty()
    }
}

/// The summary that ends a result.
#[derive(Debug, Clone, PartialEq)]
pub struct Footer {
    pub id: QueryId,
    pub state: QueryState,
    pub rows: u64,
    /// The time from admission until the last zone arrived.
    pub elapsed: Duration,
    /// The part of `elapsed` spent in the queue.
    pub queue_time: Duration,
    /// The part of `elapsed` spent planning.
    pub planning_time: Duration,
    /// The resources that each node used.
    pub work: Vec<NodeWork>,
    /// The adopted links that the routes used.
    pub adopted_links: Vec<Link>,
    /// Describes the failed scans whose partitions were requested again, if there were any.
    pub retries: Option<String>,
    pub coverage: CoverageSummary,
    /// Whether the rows came from the host cache. If so, `coverage` describes the query that populated the cache.
    pub is_cached: bool,
    /// The reason why the result may lack acknowledged writes, or `None` if it is known to include them all.
    pub stale: Option<String>,
}

impl Footer {
    /// Creates the footer of a result from the host cache. The row count and the times are zero.
    pub fn cached(id: QueryId, coverage: CoverageSummary) -> Footer {
        Footer {
            id,
            state: QueryState::Ready,
            rows: 0,
            elapsed: Default::default(),
            queue_time: Default::default(),
            planning_time: Default::default(),
            work: Default::default(),
            adopted_links: Default::default(),
            retries: None,
            coverage,
            is_cached: true,
            stale: None,
        }
    }

    /// Returns the number of rows scanned on all nodes.
    pub fn rows_scanned(&self) -> u64 {
        self.work.iter().fold(0, |sum, work| sum.saturating_add(work.rows_scanned))
    }

    /// Returns the number of column bytes scanned on all nodes.
    pub fn bytes_scanned(&self) -> u64 {
        self.work.iter().fold(0, |sum, work| sum.saturating_add(work.bytes_scanned))
    }
}

/// Formats the warning that accompanies a result with [`Footer::stale`].
pub fn stale_warning(reason: &str) -> String {
    format!("the result is possibly stale: {reason}")
}

/// The metadata of a result that is available before its rows are read.
#[derive(Debug, Clone, PartialEq)]
pub struct ResultHeader {
    pub schema: SchemaRef,
    /// See [`Footer::stale`].
    pub stale: Option<String>,
    /// The number of chunks, if the result is finished and can be read in parts.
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
    /// Whether partitions are missing from the result.
    pub partial: bool,
    /// The footer, once the query has ended.
    pub footer: Option<Footer>,
}

/// The resources that one node used for a `Scan` request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeWork {
    pub node: NodeId,
    /// The route from the node that requested the scan to this node.
    pub route: Vec<NodeId>,
    pub cpu: Duration,
    pub rows_scanned: u64,
    pub bytes_scanned: u64,
    /// Bytes of row data sent to the next node on the route. Zero if this node requested the scan itself.
    pub bytes_sent: u64,
}

impl NodeWork {
    /// Creates the record of a scan that has used nothing yet.
    pub fn new(node: NodeId, route: Vec<NodeId>) -> NodeWork {
        NodeWork { node, route, cpu: Duration::ZERO, rows_scanned: 0, bytes_scanned: 0, bytes_sent: 0 }
    }
}

/// Consecutive days that exist in a dataset but are assigned to no node, all for the same reason. They appear in no
/// result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnassignedDays {
    /// The name of the table, or `None` for the first table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    pub from: Date,
    /// The last day, inclusive.
    pub to: Date,
    /// The team responsible for these days, or `None` if they are outside every team's date range.
    pub team: Option<Team>,
    /// The total number of rows, or `None` if they have not been counted.
    pub rows: Option<u64>,
}

impl UnassignedDays {
    /// Returns the days as an inclusive range.
    pub fn range(&self) -> DateRange {
        DateRange { from: self.from, to: self.to }
    }
}
