//! The requests and responses between the Leader and the workers. `proto/mesh.proto` is their wire format.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_core::api::query_id::QueryId;
use overlay_core::time_zone::TimeZone;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::coverage::PartitionOutcome;
use overlay_engine::exchange::leaf_reader::LeafSpec;
use overlay_scheduler::meter::Usage;
use overlay_scheduler::share::Share;

/// Describes one attempt of a query to its workers.
#[derive(Debug, Clone)]
pub struct SessionSpec {
    /// Differs for each attempt, so that rows of two attempts cannot meet.
    pub id: QueryId,
    pub share: Share,
    pub workers: Vec<NodeId>,
    pub time_left: Duration,
    pub time_zone: TimeZone,
}

/// One worker's part of a stage.
#[derive(Debug)]
pub struct Task {
    pub stage: usize,
    /// The serialized operators, which refer to the leaves by their ids.
    pub plan: Vec<u8>,
    /// The leaves, with only this worker's partitions.
    pub leaves: Vec<LeafSpec>,
}

/// Identifies one output of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    pub stage: usize,
    pub worker: usize,
    pub output: usize,
}

/// The totals of a session so far.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    pub usage: Usage,
    pub bytes_scanned: u64,
    pub peak_memory_bytes: u64,
    /// The size of the rows received from each worker. Zero for the session's own worker.
    pub bytes_received: Vec<u64>,
}

/// A worker's account of a session.
#[derive(Debug, Clone, Default)]
pub struct Report {
    pub progress: Progress,
    pub partitions: Vec<ReadPartition>,
    /// The row counts of the streams that were sent up to their end.
    pub sent: BTreeMap<StreamId, u64>,
    /// The row counts of the streams that were received up to their end.
    pub received: BTreeMap<StreamId, u64>,
}

/// The outcome of one partition of a task. It is never missing, because a worker fails instead.
#[derive(Debug, Clone)]
pub struct ReadPartition {
    pub leaf: u32,
    pub id: PartitionId,
    pub outcome: PartitionOutcome,
}
