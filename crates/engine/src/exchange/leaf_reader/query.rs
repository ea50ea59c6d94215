//! What a reader is told of its query and its leaf, and why it may not be able to give all rows.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use overlay_cluster::routing::assignment::{Assignment, FailedPaths, Order, Snapshot, assign};
use overlay_cluster::routing::forwarding::Forwarding;
use overlay_cluster::routing::{DatasetId, Load};
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::FailureKind;
use overlay_core::moment::Moment;
use overlay_core::plural::{agree, plural};
use overlay_core::stats::PartitionStats;
use overlay_core::{Date, NodeId, PartitionId, Team};
use overlay_scheduler::cancellation::Stop;
use overlay_scheduler::meter::Meter;

use crate::exchange::coverage::{CoverageSink, Gap};
use crate::exchange::scan_relay::ScanRelay;
use crate::exchange::zone_deduplication::Violation;
use crate::message::{NodeInstance, ScanPath, ZoneScan};

/// A partition of the manifest that a query is pinned to.
#[derive(Debug, Clone)]
pub struct PinnedPartition {
    pub id: PartitionId,
    /// `None` while nobody has counted.
    pub stats: Option<PartitionStats>,
}

/// A table as a query is pinned to it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PinnedTable {
    /// What it is called where it is asked.
    pub name: Arc<str>,
    /// Of a data set that was added: the number of this version.
    pub version: Option<u32>,
    /// The pinned manifest.
    pub partitions: Arc<Vec<PinnedPartition>>,
    /// Days that the data set has and of which there are no partitions, to be pruned as if there were.
    pub left_out: Arc<Vec<PinnedPartition>>,
}

impl PinnedTable {
    /// Of a day that is left out nothing is known but its times, so only conditions on time show that a leaf does not
    /// need it.
    pub fn new(name: &str, partitions: Vec<PinnedPartition>, left_out: impl IntoIterator<Item = Date>) -> PinnedTable {
        let unread = |date: Date| PinnedPartition {
            id: PartitionId { date, digest: 0 },
            stats: Some(PartitionStats::of_day(date)),
        };
        let left_out = Arc::new(left_out.into_iter().map(unread).collect());
        PinnedTable { name: name.into(), version: None, partitions: Arc::new(partitions), left_out }
    }

    /// Returns whether this is a placeholder without a name, which queries can neither list nor read.
    pub fn is_hidden(&self) -> bool {
        self.name.is_empty()
    }

    /// Whether a range query means it. `NAME@2` is that version, also while it is the current one.
    pub fn is_called(&self, name: &str) -> bool {
        *self.name == *name || self.version.is_some_and(|version| format!("{}@{version}", self.name) == name)
    }
}

/// Who is alive, what they hold and which links are up, whenever an assignment is made.
pub trait Overview: Send + Sync {
    /// The state of now.
    fn snapshot(&self) -> Snapshot;

    /// A node told with its reply how busy it is.
    fn replied(&self, _node: &NodeId, _load: Load) {}

    /// These orders are on their way.
    fn ordered(&self, _orders: &[Order]) {}

    /// Whether one that holds the partition may be well and only behind others, among them `gone`: then it finds
    /// another way within seconds.
    fn may_return(&self, _id: &PartitionId, _gone: Option<&NodeId>) -> bool {
        false
    }

    /// Who is known to have held the partition last, with the way there: names a hole that nobody can fill.
    fn last_holder(&self, id: &PartitionId) -> Option<(NodeId, Vec<NodeId>)>;
}

/// Everything about a query that its leaves need; made before planning and then only read.
pub struct QueryContext {
    pub query: QueryId,
    pub team: Option<Team>,
    /// Which of the team's clients asks.
    pub client: u64,
    /// The team's weight; 0: work is done in the order of its arrival.
    pub weight: u32,
    pub leader: NodeInstance,
    pub relay: Arc<ScanRelay>,
    pub overview: Arc<dyn Overview>,
    /// What there is to read, by data set.
    pub tables: Arc<Vec<PinnedTable>>,
    pub forwarding: Arc<dyn Forwarding>,
    pub asynchronous: bool,
    /// Which query of the Leader this is; strategies rotate by it.
    pub turn: u64,
    pub allow_partial: bool,
    /// Raised when the query is cancelled or its time is over.
    pub stop: Stop,
    /// When the query's time is over, on the hop's clock.
    pub deadline: Moment,
    pub sink: Arc<CoverageSink>,
    pub scan_path: ScanPath,
    /// Told what the nodes spend.
    pub meter: Arc<Meter>,
}

impl fmt::Debug for QueryContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueryContext").field("query", &self.query).finish_non_exhaustive()
    }
}

impl QueryContext {
    /// Who would scan these partitions now, and over which path; `tried` is what has failed.
    pub fn assignment(&self, wanted: &[PartitionId], tried: &FailedPaths) -> Assignment {
        assign(&self.overview.snapshot(), wanted, &*self.forwarding, self.asynchronous, self.turn, tried)
    }
}

/// What one leaf reads.
#[derive(Debug, Clone)]
pub struct LeafSpec {
    /// What holders are told.
    pub scan: Arc<ZoneScan>,
    /// Whose table is read.
    pub dataset: DatasetId,
    /// The partitions that were not pruned.
    pub partitions: Vec<PinnedPartition>,
    /// Of what holders give: the scan's columns, or what its stage makes of them.
    pub schema: SchemaRef,
    /// None where there is a stage.
    pub limit: Option<u64>,
}

/// Why a leaf cannot give all its rows.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Partitions that nobody gave all of, with the reasons.
    #[error("{}", describe_gaps(.0))]
    Missing(Vec<(PartitionId, Gap)>),
    /// A reply that contradicts the manifest or itself. Never a partial answer.
    #[error("COVERAGE_VIOLATION: {0}")]
    Violation(#[from] Violation),
    /// The query's time is over; these partitions had not been answered by then.
    #[error("the query's time was over before it ended; {}", describe_gaps(.0))]
    Expired(Vec<(PartitionId, Gap)>),
    /// The query itself is at fault, or the engine fails on it; see [`FailureKind::is_of_query`].
    #[error("{message}")]
    Query { code: FailureKind, message: String, node: NodeId, route: Vec<NodeId> },
    /// The query was cancelled.
    #[error("the query was cancelled")]
    Cancelled,
}

fn describe_gaps(gaps: &[(PartitionId, Gap)]) -> String {
    let mut text = format!("{} {} missing", plural(gaps.len(), "partition"), agree(gaps.len(), "is", "are"));
    let mut by_cause: BTreeMap<(String, String), Vec<String>> = BTreeMap::new();
    for (id, gap) in gaps {
        let route = overlay_core::ids::names(&gap.route, " → ");
        let node = gap.node.as_ref().map_or_else(|| "nobody".to_owned(), NodeId::to_string);
        let place = if route.is_empty() { node } else { format!("{node} (route {route})") };
        by_cause.entry((place, gap.message.clone())).or_default().push(id.date.to_string());
    }
    for ((place, message), dates) in by_cause {
        text.push_str(&format!("; {place}: {message}: {}", dates.join(" ")));
    }
    text
}
