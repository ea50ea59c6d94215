//! The service that a node offers to its neighbours.

use async_trait::async_trait;
use overlay_cluster::routing::trace::{TraceHop, TraceRequest};
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_engine::exchange::scan_relay::ScanStream;
use overlay_engine::message::ScanRequest;
use overlay_transport::services::{CopyStream, FetchRequest, Hello, HelloAnswer, News, NewsAnswer, SharedNews};

/// For neighbours.
#[async_trait]
pub trait PeerService: Send + Sync + 'static {
    /// Whether this neighbour may link to us.
    async fn hello(&self, hello: Hello) -> Result<HelloAnswer, Failure>;

    /// Takes news in; quick and without waiting.
    fn announce(&self, news: News) -> Result<NewsAnswer, Failure>;

    /// Starts a scan. The work ends when the stream is dropped.
    fn scan(&self, request: ScanRequest) -> Result<ScanStream, Failure>;

    /// Visits what lies behind this node.
    async fn trace(&self, request: TraceRequest) -> Result<TraceHop, Failure>;

    /// A copy of a partition that this node has, or one behind it.
    async fn fetch(&self, request: FetchRequest) -> Result<CopyStream, Failure>;

    /// The copies in this node's folder, ascending.
    fn list_copies(&self) -> Vec<PartitionId>;

    /// Sees to it that a whole copy is there; gives whether it had to be made.
    async fn replicate(&self, partition: PartitionId) -> Result<bool, Failure>;

    /// Removes a copy, unless it may be the last; gives whether there was one.
    async fn delete_copy(&self, partition: PartitionId) -> Result<bool, Failure>;

    /// Takes in what the neighbour knows, and says what it lacks.
    fn exchange_shared(&self, news: SharedNews) -> SharedNews;
}
