//! Estimates how many cores are available for scans and whether any of them is idle. Admission uses the estimate.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use overlay_core::moment::Moment;
use overlay_membership::context::NodeContext;
use overlay_scheduler::cpu_pool::CpuPool;
use overlay_scheduler::executor::ScanPool;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::io_load::{IoLoad, busy_time};

/// The approximate delay between starting a query and sending its scan requests. With a lower value, several queries
/// start for the same idle core. With a higher one, cores stay idle for longer.
const SCAN_REQUEST_DELAY: Duration = Duration::from_millis(5);

/// Combines the state of the local pool with the loads that other nodes report.
///
/// Invariant: for [`SCAN_REQUEST_DELAY`] after a query starts, the cores of other nodes do not count as idle.
pub struct CoreMonitor {
    node: Arc<NodeContext>,
    pool: CpuPool,
    /// Whether this node also scans.
    holds_data: bool,
    /// Whether other nodes run on the same cores.
    has_colocated_nodes: bool,
    /// When the last query started, in nanoseconds of the node's clock.
    last_query_start_ns: AtomicU64,
    io_runtime: Handle,
    io_load: Mutex<IoLoad>,
}

/// An estimate of the cores available for scans across the cluster.
pub struct CoreSnapshot {
    /// The number of cores of the largest node.
    pub max_per_node: usize,
    pub has_idle_core: bool,
}

impl CoreMonitor {
    /// Watches the current runtime, which must be that of I/O.
    pub fn new(node: Arc<NodeContext>, pool: CpuPool, holds_data: bool, has_colocated_nodes: bool) -> CoreMonitor {
        CoreMonitor {
            node,
            pool,
            holds_data,
            has_colocated_nodes,
            last_query_start_ns: AtomicU64::new(0),
            io_runtime: Handle::current(),
            io_load: Mutex::default(),
        }
    }

    /// Records that a query starts now.
    pub fn record_query_start(&self) {
        let nanos = u64::try_from(self.node.now().since_start().as_nanos()).unwrap_or(u64::MAX);
        self.last_query_start_ns.store(nanos, Ordering::Relaxed);
    }

    /// Returns whether scans run on this node's cores, so that a queued query may start when the local pool becomes
    /// idle.
    pub fn scans_use_local_cores(&self) -> bool {
        self.holds_data || self.has_colocated_nodes
    }

    fn is_io_busy(&self) -> bool {
        self.io_load.lock().is_high(self.node.now(), || busy_time(&self.io_runtime))
    }

    /// Returns the current estimate.
    pub fn snapshot(&self) -> CoreSnapshot {
        let local = self.holds_data.then(|| (self.pool.threads(), self.pool.is_idle()));
        let peers = self.node.membership.peer_cores().map(|peer_cores| {
            // A query that has just started has not requested its scans yet, and may be about to use the idle core.
            let last_query_start =
                Moment::after(Duration::from_nanos(self.last_query_start_ns.load(Ordering::Relaxed)));
            (
                peer_cores.max_per_node,
                peer_cores.has_spare_capacity() && self.node.now().since(last_query_start) >= SCAN_REQUEST_DELAY,
            )
        });
        // Without any report, no core is known to be busy.
        let combined = local.into_iter().chain(peers).reduce(|a, b| (a.0.max(b.0), a.1 || b.1));
        let (max_per_node, is_any_idle) = combined.unwrap_or((self.pool.threads(), true));
        // A colocated worker may report idle cores while this node's jobs, or the rows that it relays, wait for those
        // same cores.
        let is_busy_locally = self.has_colocated_nodes && (self.pool.load().1 > 0 || self.is_io_busy());
        CoreSnapshot { max_per_node, has_idle_core: is_any_idle && !is_busy_locally }
    }
}
