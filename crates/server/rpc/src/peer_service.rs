//! The service that a node offers to its neighbours.

use std::time::Duration;

use futures::future::BoxFuture;
use overlay_cluster::routing::trace::{TraceHop, TraceRequest};
use overlay_core::api::failure::Failure;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::scan_relay::ScanStream;
use overlay_engine::message::ScanRequest;
use overlay_scheduler::meter::Usage;
use overlay_scheduler::share::Share;
use overlay_transport::services::{
    AnnounceResponse, AnnouncementBatch, FetchRequest, ForwardedRows, Hello, HelloResponse, Identity, LogCall,
    LogReply, ReplicaStream, RowOutcome, SharedStateUpdate,
};

/// Handles calls from neighbours.
pub trait PeerService: Send + Sync + 'static {
    /// Accepts or rejects a neighbour's link handshake.
    fn hello(&self, hello: Hello) -> BoxFuture<'_, Result<HelloResponse, Failure>>;

    /// Tells a caller which node it has reached.
    fn identify(&self) -> Identity;

    /// Applies a neighbour's announcements. `per_mb` is the time that a million bytes have recently taken on its
    /// connection. Must return quickly and not block.
    fn announce(&self, batch: AnnouncementBatch, per_mb: Option<Duration>) -> Result<AnnounceResponse, Failure>;

    /// Starts a scan. The work ends when the stream is dropped.
    fn scan(&self, request: ScanRequest) -> Result<ScanStream, Failure>;

    /// Traces the routes to the nodes behind this one.
    fn trace(&self, request: TraceRequest) -> BoxFuture<'_, Result<TraceHop, Failure>>;

    /// Streams a replica from this node or a node behind it.
    fn fetch(&self, request: FetchRequest) -> BoxFuture<'_, Result<ReplicaStream, Failure>>;

    /// Lists the replicas in this node's directory, in ascending order.
    fn list_replicas(&self) -> Vec<PartitionId>;

    /// Ensures that this node has an intact replica. Returns whether one had to be created.
    fn replicate(&self, partition: PartitionId) -> BoxFuture<'_, Result<bool, Failure>>;

    /// Deletes a replica, unless it may be the last one. Returns whether it existed.
    fn delete_replica(&self, partition: PartitionId) -> BoxFuture<'_, Result<bool, Failure>>;

    /// Records the removal of this node, if it is `id` and is leaving under this `version` of its entry.
    fn confirm_removal(&self, id: &NodeId, version: u64) -> Result<(), Failure>;

    /// Merges the neighbour's replicated state and returns the state that the neighbour lacks.
    fn reconcile(&self, update: SharedStateUpdate) -> Result<SharedStateUpdate, Failure>;

    /// Charges a team for a direct read that the caller has served.
    fn charge(&self, share: &Share, usage: Usage);

    /// Writes or reads the copy of a log on this node or a node behind it.
    fn call_log(&self, call: LogCall) -> BoxFuture<'_, Result<LogReply, Failure>>;

    /// Writes rows if this node is the Leader, and otherwise relays them to it.
    fn write_rows(&self, request: ForwardedRows) -> BoxFuture<'_, Result<RowOutcome, Failure>>;
}
