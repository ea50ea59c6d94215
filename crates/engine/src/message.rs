//! What a `Scan` asks and what comes back, in the engine's own words. `transport` puts them on the wire.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use bytes::Bytes;
use overlay_cluster::routing::Load;
use overlay_cluster::routing::assignment::Order;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::response::NodeWork;
use overlay_core::{NodeId, PartitionId, Team};
use overlay_scheduler::share::{Flow, Share};

use crate::aggregation::PartialAggregate;
use crate::wire_predicate::WirePredicate;

/// One running process: an id and the start of it that is meant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInstance {
    pub id: NodeId,
    /// Counts the starts of that node.
    pub incarnation: u64,
}

/// By which ways a node may find the rows. All give the same rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum ScanPath {
    /// The fastest: bounds, counts kept beside the rows, plain comparisons, DataFusion.
    #[default]
    Any,
    /// No counts: every zone that its bounds leave open is looked at.
    NoIndex,
    /// Only DataFusion's evaluation and its pruning: what the other ways are held equal to.
    Reference,
}

/// What a leaf of a plan wants of every zone: the part of it that travels, from its reader to all holders. What is bound
/// to the reader's session, such as partitions and the schema of what comes back, is in
/// [`LeafSpec`](crate::exchange::leaf_reader::LeafSpec).
#[derive(Debug, Clone, Default)]
pub struct ZoneScan {
    /// Which scan of the query's plan this is.
    pub leaf: u32,
    /// Columns of the table wanted, by position, ascending.
    pub projection: Vec<usize>,
    pub predicate: WirePredicate,
    /// What holders do with the rows that match; then there is no limit.
    pub stage: Option<Arc<PartialStage>>,
    pub scan_path: ScanPath,
}

/// Which zones of which partitions to scan, and for what.
#[derive(Debug, Clone)]
pub struct ScanRequest {
    pub query: QueryId,
    /// Counts the assignments made for this leaf, from 0.
    pub attempt: u32,
    /// The team the work is billed to.
    pub team: Option<Team>,
    /// Which of the team's clients asks.
    pub client: u64,
    /// That team's share of a contended node; 0: its work is done in the order of its arrival.
    pub weight: u32,
    /// Time until the reader gives up; every hop passes on a little less.
    pub time_left: Duration,
    /// The nodes that passed the request on, reader first.
    pub hops: Vec<NodeId>,
    /// The Leader that ordered it.
    pub leader: NodeInstance,
    /// Who scans what, in asking order. Each path is whole, from reader to holder.
    pub orders: Vec<Order>,
    /// On a retry: the only zones wanted of a partition. A partition that is absent here is wanted whole.
    pub zones: BTreeMap<PartitionId, Vec<u32>>,
    /// How many branches a node keeps in flight, at least 1. With 1, a node scans its own partitions first and
    /// passes down what is left of the limit.
    pub in_flight: usize,
    /// The same for every hop and attempt.
    pub scan: Arc<ZoneScan>,
    /// No more rows than this are wanted.
    pub limit: Option<u64>,
}

impl ScanRequest {
    /// Whose turns its work takes.
    pub fn share(&self) -> Share {
        Share { flow: Flow(self.team.clone()), client: self.client, query: self.query, weight: self.weight }
    }
}

/// A part of a plan that each holder carries out on each of its zones, so that fewer rows travel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartialStage {
    /// One row a group instead of the rows.
    Aggregate(PartialAggregate),
    /// Only the first rows of an order.
    Top(TopRows),
}

/// The first so many rows of each zone, or other ones that are equal in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopRows {
    pub count: usize,
    /// What decides first comes first; at least one.
    pub order: Vec<ColumnOrder>,
}

/// In which order a column has its values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ColumnOrder {
    /// By its position in the table.
    pub column: usize,
    pub descending: bool,
    pub nulls_first: bool,
}

/// How the rows of a zone were found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum How {
    /// Every row was looked at.
    Scanned,
    /// An index named them.
    Index,
    /// The zone map ruled them all out, or all in.
    ZoneMap,
    /// They were found before, and lay in the host's cache.
    Cache,
}

/// The rows themselves.
#[derive(Debug, Clone)]
pub enum ZonePayload {
    /// No row, rows without columns, or rows in the block of an answer before.
    None,
    /// Scanned in this process.
    Batch(RecordBatch),
    /// Packed in this process. It holds the rows of `answers` answers, at least 1: of this one, and of those that
    /// follow it in its message, which have no payload of their own.
    Block { block: RowBlock, answers: u32 },
    /// The same from another node, or for one: a block (see [`overlay_columnar::encoding::row_block`]) of the leaf's
    /// columns, with its checksum outside.
    Packed { bytes: Bytes, xxh3: u64, answers: u32 },
}

/// What is left of one zone after the predicate; reported with 0 rows too.
#[derive(Debug, Clone)]
pub struct ZoneAnswer {
    /// The partition that the holder was asked for.
    pub asked: PartitionId,
    /// The partition that the zone itself says it is of. Anything but the same is a fault of the holder's store.
    pub partition: PartitionId,
    pub zone: u32,
    /// Zones of the partition, at least 1.
    pub zone_count: u32,
    /// Counts the parts of a large zone, from 0.
    pub part: u32,
    /// Whether this is the zone's last part.
    pub last: bool,
    /// Rows of this part.
    pub rows: u64,
    /// Rows of the zone, counted from its batch when it was scanned. The same in every part.
    pub rows_scanned: u64,
    /// Bytes of the zone's columns that were looked at; 0 where the zone map decided.
    pub bytes_scanned: u64,
    /// Time of a core that the zone took; with its first part.
    pub cpu: Duration,
    pub how: How,
    /// Rows that match were left out because the limit was reached.
    pub cut: bool,
    /// Who scanned it.
    pub node: NodeId,
    pub payload: ZonePayload,
}

/// A branch that ended without answering for these partitions.
#[derive(Debug, Clone)]
pub struct BranchFailure {
    /// The node that did not answer.
    pub node: NodeId,
    /// From the reader to that node; its last link is the one that failed.
    pub route: Vec<NodeId>,
    pub code: FailureKind,
    pub message: String,
    /// Every partition that was to come by this branch; some of their zones may have arrived before.
    pub partitions: Vec<PartitionId>,
    /// How busy the node is, if it tells of itself.
    pub load: Option<Load>,
}

impl ZonePayload {
    /// How many answers have their rows in it: none, if it has no rows.
    pub fn answers(&self) -> u32 {
        match self {
            ZonePayload::Packed { answers, .. } | ZonePayload::Block { answers, .. } => *answers,
            ZonePayload::None | ZonePayload::Batch(_) => 0,
        }
    }

    /// Bytes that it takes on a link.
    pub fn bytes_sent(&self) -> u64 {
        match self {
            ZonePayload::Packed { bytes, .. } => bytes.len() as u64,
            ZonePayload::None | ZonePayload::Batch(_) | ZonePayload::Block { .. } => 0,
        }
    }
}

/// One message of a scan's stream.
#[derive(Debug, Clone)]
pub enum ScanMessage {
    Zones(Vec<ZoneAnswer>),
    Failed(BranchFailure),
    /// A node is done with its own partitions. `skipped` were not needed once the limit it was given was reached.
    Done {
        work: NodeWork,
        skipped: Vec<PartitionId>,
        /// How busy the node is now, if it says so.
        load: Option<Load>,
    },
}
