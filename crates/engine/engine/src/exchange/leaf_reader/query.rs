//! The inputs of a leaf reader (the query context and the leaf specification) and its errors.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use overlay_cluster::routing::assignment::{Assignment, FailedPaths, ScanOrder, Snapshot, assign};
use overlay_cluster::routing::cost::ScanSize;
use overlay_cluster::routing::forwarding::Forwarding;
use overlay_cluster::routing::{Load, TableId};
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::sql_state::SqlState;
use overlay_core::moment::Moment;
use overlay_core::pinned_table::{PinnedPartition, PinnedTable};
use overlay_core::plural::{agree, plural};
use overlay_core::{NodeId, NodeInstance, PartitionId, Team};
use overlay_scheduler::cancellation::CancelToken;
use overlay_scheduler::meter::Meter;

use crate::exchange::coverage::{CoverageSink, Gap};
use crate::exchange::scan_relay::ScanRelay;
use crate::exchange::zone_deduplication::Violation;
use crate::message::{ScanPath, ZoneScan};

/// The view of the cluster used for assignment: live nodes, their partitions and working links.
pub trait ClusterStateSource: Send + Sync {
    /// Returns the current state of the cluster.
    fn snapshot(&self) -> Snapshot;

    /// Like [`ClusterStateSource::snapshot`], but the nodes need not list any other than these partitions.
    fn snapshot_for(&self, _partitions: &[PartitionId]) -> Snapshot {
        self.snapshot()
    }

    /// Records the load that a node reported in a response.
    fn record_load(&self, _node: &NodeId, _load: Load) {}

    /// Records that `orders` are being sent.
    fn record_orders(&self, _orders: &[ScanOrder]) {}

    /// Returns whether a node that stores the partition may be healthy and unreachable only because a node on its
    /// route, such as `failed`, is down. Such a node finds another route within seconds.
    fn may_reconnect(&self, _id: &PartitionId, _failed: Option<&NodeId>) -> bool {
        false
    }

    /// Returns the last node known to store the partition and the route to it. Used to explain why a partition is
    /// missing.
    fn last_replica_node(&self, id: &PartitionId) -> Option<(NodeId, Vec<NodeId>)>;
}

/// The per-query state shared by all leaves. It is created before planning and is read-only afterwards.
#[derive(Clone)]
pub struct QueryContext {
    pub query: QueryId,
    pub team: Option<Team>,
    /// Identifies the client within its team.
    pub client: u64,
    /// The team's weight. With weight 0, work runs in arrival order.
    pub weight: u32,
    pub leader: NodeInstance,
    pub relay: Arc<ScanRelay>,
    pub cluster: Arc<dyn ClusterStateSource>,
    /// The readable tables, indexed by table id.
    pub tables: Arc<Vec<PinnedTable>>,
    /// Whether the query may read the schema `system`, which describes all tables and queries.
    pub has_system_tables: bool,
    pub forwarding: Arc<dyn Forwarding>,
    /// Whether a node sends requests to its branches concurrently instead of one at a time.
    pub asynchronous: bool,
    /// The query's sequence number on the Leader. Round-robin forwarding strategies use it as their offset.
    pub rotation: u64,
    pub allow_partial: bool,
    /// Signalled when the query is cancelled or its deadline passes.
    pub cancel_token: CancelToken,
    /// The query's deadline on the relay's clock.
    pub deadline: Moment,
    pub coverage: Arc<CoverageSink>,
    pub scan_path: ScanPath,
    /// Accumulates the resources that nodes use for the query.
    pub meter: Arc<Meter>,
}

impl fmt::Debug for QueryContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueryContext").field("query", &self.query).finish_non_exhaustive()
    }
}

impl QueryContext {
    /// Assigns each of these partitions of `leaf` to a replica and a path in the current cluster state, avoiding
    /// `failed_paths`.
    pub fn assignment(&self, leaf: &LeafSpec, partitions: &[PartitionId], failed_paths: &FailedPaths) -> Assignment {
        let snapshot = self.cluster.snapshot_for(partitions);
        assign(
            &snapshot,
            partitions,
            &*self.forwarding,
            self.asynchronous,
            self.rotation,
            failed_paths,
            leaf.scan_size(),
        )
    }
}

/// Describes the data that one leaf reads.
#[derive(Debug, Clone)]
pub struct LeafSpec {
    /// The scan that is sent to the scanning nodes.
    pub scan: Arc<ZoneScan>,
    /// The table to read.
    pub table_id: TableId,
    /// The partitions that were not pruned.
    pub partitions: Vec<PinnedPartition>,
    /// The schema that scanning nodes return: the projected columns, or the output of the scan's stage.
    pub schema: SchemaRef,
    /// The row limit. Always `None` if the scan has a stage.
    pub limit: Option<u64>,
}

impl LeafSpec {
    /// Estimates the mean work for a partition. It assumes that every row matches, and that a stage returns next to nothing.
    fn scan_size(&self) -> ScanSize {
        let total_rows = self.partitions.iter().filter_map(PinnedPartition::rows).fold(0, u64::saturating_add);
        let rows = total_rows.min(self.limit.unwrap_or(u64::MAX)) / self.partitions.len().max(1) as u64;
        // A row block of observations has 0.6 bytes for each value.
        let row_bytes = if self.scan.stage.is_some() { 0 } else { self.scan.projection.len() as u64 };
        ScanSize { rows, bytes: rows.saturating_mul(row_bytes) }
    }
}

/// The reason that a leaf cannot return all of its rows.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Partitions that were not received completely, each with the reason.
    #[error("{}", describe_gaps(.0))]
    Missing(Vec<UnreadPartition>),
    /// A response contradicts the manifest or itself. This never yields a partial result.
    #[error("COVERAGE_VIOLATION: {0}")]
    Violation(#[from] Violation),
    /// The deadline passed before these partitions were received.
    #[error("query deadline exceeded; {}", describe_gaps(.0))]
    Expired(Vec<UnreadPartition>),
    /// The query is invalid or the engine failed to execute it. See [`FailureKind::is_caused_by_query`].
    #[error("{message}")]
    Query { code: FailureKind, state: Option<SqlState>, message: String, node: NodeId, route: Vec<NodeId> },
    /// The query was cancelled.
    #[error("the query was cancelled")]
    Cancelled,
}

/// A partition that a leaf needed and did not receive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnreadPartition {
    pub id: PartitionId,
    /// See [`PartitionId::span_label`].
    pub dates: String,
    pub gap: Gap,
}

fn describe_gaps(gaps: &[UnreadPartition]) -> String {
    let mut text = format!("{} {} missing", plural(gaps.len(), "partition"), agree(gaps.len(), "is", "are"));
    let mut by_cause: BTreeMap<(String, String), Vec<String>> = BTreeMap::new();
    for UnreadPartition { dates, gap, .. } in gaps {
        let route = overlay_core::ids::join_ids(&gap.route, " → ");
        let node = gap.node.as_ref().map_or_else(|| "unknown node".to_owned(), NodeId::to_string);
        let source = if route.is_empty() { node } else { format!("{node} (route {route})") };
        by_cause.entry((source, gap.message.clone())).or_default().push(dates.clone());
    }
    for ((source, message), dates) in by_cause {
        text.push_str(&format!("; {source}: {message}: {}", dates.join(" ")));
    }
    text
}
