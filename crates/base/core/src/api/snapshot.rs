//! The live view of a cluster that the console, `overlay status --watch` and `overlay bench` display.
//!
//! The JSON form of these types is part of the HTTP API; see `docs/reference/snapshot.md`. The size of a snapshot
//! depends on the numbers of nodes, teams and tables, but not on the load or the number of partitions.

use serde::{Deserialize, Serialize};

use super::response::{MissingPartition, QueryState};
use crate::{NodeId, Role, Team};

/// The state of a cluster at one time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClusterSnapshot {
    /// The Unix time on the reporting node.
    pub time_ms: u64,
    /// The node that the client is connected to.
    pub served_by: NodeId,
    /// The node whose view this is: the Leader, or `served_by` if the Leader did not respond.
    pub reported_by: NodeId,
    pub leader: NodeId,
    /// The reason why `reported_by` has no majority, if it has none. Writes then fail, and results are possibly stale.
    pub no_majority: Option<String>,
    /// Whether faults can be injected.
    pub faults: bool,
    /// The limit on the memory of the plans of `reported_by`, or 0 if its release does not report it.
    #[serde(default)]
    pub memory_bytes_max: u64,
    pub strategies: Strategies,
    pub nodes: Vec<NodeSnapshot>,
    pub links: Vec<LinkSnapshot>,
    /// Empty unless the Leader reports.
    pub teams: Vec<TeamSnapshot>,
    pub tables: Vec<TableSnapshot>,
    /// The most recent active and ended queries, newest first. Empty unless the Leader reports.
    pub queries: Vec<QuerySummary>,
}

/// One value for each kind of strategy; by default, the names of those in effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Strategies<T = String> {
    pub forwarding: T,
    pub chunking: T,
    pub fairness: T,
}

/// The strategies to switch to. `None` leaves a strategy unchanged.
pub type StrategyChange = Strategies<Option<String>>;

/// A member. The fields that [`super::status::MemberStatus`] also has mean the same.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeSnapshot {
    pub id: NodeId,
    pub role: Role,
    pub team: Team,
    pub address: String,
    pub state: String,
    pub liveness: String,
    pub liveness_reason: String,
    pub partitions: u64,
    pub rows: u64,
    pub cores: u32,
    #[serde(default)]
    pub is_voter: bool,
    /// Whether `overlay fault pause` has suspended the process.
    pub paused: bool,
    /// The delay that `overlay fault slow` adds to the node's messages.
    pub delay_ms: u64,
    /// `None` if the node did not respond to the reporting node.
    pub metrics: Option<NodeMetrics>,
}

/// An excerpt of a node's [`super::metrics::Metrics`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeMetrics {
    /// The number of running queries and scans.
    pub active: u32,
    pub queued: u32,
    /// The mean duration of the last 200 queries on the Leader, or of the last 200 scans on another node.
    pub average_ms: f64,
    /// The CPU time since the process started.
    pub cpu_ms: Option<u64>,
    /// The resident memory.
    pub memory_bytes: Option<u64>,
    /// The memory used by partitions.
    pub data_bytes: u64,
    /// The recent outgoing throughput.
    pub rows_per_s: f64,
    pub bytes_per_s: f64,
    pub uptime_ms: u64,
}

/// A configured or adopted link.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LinkSnapshot {
    pub a: NodeId,
    pub b: NodeId,
    pub state: LinkState,
    pub adopted: bool,
    pub round_trip_ms: Option<f64>,
}

/// The state of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkState {
    /// Both ends report the link.
    Up,
    Down,
    /// `overlay fault cut` has disabled the link.
    Cut,
    /// The reporting node can reach neither end.
    Unknown,
}

/// The load of one team. Shares and latencies cover the last few seconds, and are `None` if nothing ran in them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TeamSnapshot {
    /// The team's name, or `none` for queries without a team.
    pub team: String,
    pub weight: u32,
    pub running: u64,
    pub queued: u64,
    /// The totals since the Leader started.
    pub admitted: u64,
    pub rejected: u64,
    pub cpu_ms: f64,
    /// The team's fraction of the CPU time charged to all teams.
    pub share_received: Option<f64>,
    /// The fraction that weighted max-min fairness would give the team.
    pub share_due: Option<f64>,
    /// The time from submission to the last row, for successful queries.
    pub latency_p50_ms: Option<f64>,
    pub latency_p99_ms: Option<f64>,
}

/// The size and health of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableSnapshot {
    pub name: String,
    /// Whether it has the flags, calibrations or site edits of a network. Lists of tables omit it.
    #[serde(default)]
    pub is_supporting: bool,
    pub rows: u64,
    pub partitions: u64,
    /// The total number of live replicas.
    pub replicas: u64,
    /// The number of partitions without a live replica.
    pub missing: u64,
    /// The number of partitions that are placed on a node that does not serve them yet.
    pub repairing: u64,
}

/// A queued, running or ended query.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct QuerySummary {
    /// See [`super::query_id::QueryId::prefix`].
    pub id: String,
    pub state: QueryState,
    pub team: String,
    /// The start of the SQL statement, or of a description of the range query.
    pub statement: String,
    /// The Unix time of submission.
    pub submitted_ms: u64,
    pub queued_ms: f64,
    /// The time from submission until the query ended, or until now.
    pub elapsed_ms: f64,
    /// The size of the result, once the query has succeeded.
    pub rows: u64,
    pub rows_scanned: u64,
    /// Whether the result came from the host cache.
    pub cached: bool,
    /// The distinct paths from the Leader of the scans that are running or have responded, and have not failed.
    pub routes: Vec<Vec<NodeId>>,
    /// The distinct paths of the scans that failed or timed out, each up to the node at fault.
    #[serde(default)]
    pub failed_routes: Vec<Vec<NodeId>>,
    /// The largest transfers between the stages of a mesh plan. Empty for the tree exchange.
    #[serde(default)]
    pub shuffles: Vec<Shuffle>,
    pub error: Option<String>,
}

/// The rows that one node has sent directly to another for one query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shuffle {
    pub from: NodeId,
    pub to: NodeId,
    pub bytes: u64,
}

/// Describes how a query ran. Long lists are truncated.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct QueryDetail {
    #[serde(flatten)]
    pub summary: QuerySummary,
    pub planning_ms: Option<f64>,
    pub scans: Vec<ScanDetail>,
    /// The number of chunks sent so far.
    pub chunk_count: u64,
    pub chunks: Vec<ChunkDetail>,
    /// `None` unless the query has succeeded, or has failed to read some partitions. In that case it covers only the
    /// read of the table that failed.
    pub coverage: Option<CoverageDetail>,
    /// The operators of the physical plan, in pre-order.
    pub plan: Vec<PlanOperator>,
}

/// One scan on one node. Times are measured on the Leader, from the submission of the query.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ScanDetail {
    pub node: NodeId,
    pub route: Vec<NodeId>,
    /// When the scan was requested.
    pub start_ms: f64,
    /// When the scan ended, or when its latest message arrived if it is running.
    pub end_ms: f64,
    pub outcome: ScanOutcome,
    /// The node at fault and the cause, if the scan failed or timed out.
    pub error: Option<String>,
    /// The positions in [`QueryDetail::scans`] of the scans that requested this one's missing partitions again.
    pub replaced_by: Vec<usize>,
    pub cpu_ms: f64,
    pub rows_scanned: u64,
    pub bytes_scanned: u64,
    pub bytes_sent: u64,
}

/// The way in which a scan ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScanOutcome {
    /// The scan has not ended yet.
    Running,
    /// The node sent all that was requested.
    Answered,
    /// A node reported an error, a connection closed, or the response was incomplete or corrupt.
    Failed,
    /// A node on the route was silent for too long, or the query's deadline passed.
    TimedOut,
    /// The query no longer needed the scan, because it had enough rows, had failed or was cancelled.
    Cancelled,
}

/// A chunk that the Leader has sent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChunkDetail {
    pub index: u64,
    pub rows: u64,
    /// The number of bytes that the chunk added to its message.
    pub bytes: u64,
    /// The time since the submission of the query.
    pub sent_ms: f64,
}

/// An excerpt of a [`super::response::CoverageSummary`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageDetail {
    pub partitions: u64,
    pub answered: u64,
    pub pruned: u64,
    pub not_needed: u64,
    pub missing: u64,
    /// The first missing partitions.
    pub gaps: Vec<MissingPartition>,
}

/// An operator of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanOperator {
    /// The distance from the root.
    pub depth: u32,
    pub operator: String,
    pub details: String,
}
