//! The load of the other nodes, by which queries are admitted and scans are assigned.

use std::time::Duration;

use overlay_cluster::routing::assignment::{ScanOrder, Snapshot};
use overlay_cluster::routing::{Cores, Load};
use overlay_core::lengths::to_u32;
use overlay_core::{NodeId, PartitionId};

use super::Membership;

/// How long a node's load report remains valid. Busy nodes report many times per second, so a node that is silent for
/// longer is stalled or is running long scans. Its report can be ignored in both cases: the pending scans of a stalled
/// node must not keep other nodes idle, and a few more queries do little harm to long scans. A higher value lets a
/// stalled node delay queries for longer.
const LOAD_REPORT_TTL: Duration = Duration::from_millis(250);

impl Membership {
    /// Returns the core usage of the other scanning nodes that reported their load recently, or `None` if none did.
    pub fn peer_cores(&self) -> Option<Cores> {
        let now = (self.clock)();
        let topology = self.topology();
        let state = self.lock();
        let loads =
            state.announcements.iter().map(|peer| (&peer.origin, peer.load)).filter_map(|(node, announced_load)| {
                let is_scanning_peer = *node != self.me && topology.holds_data(node);
                let reported_at = state.loads.reported_at(node).filter(|at| now.since(*at) <= LOAD_REPORT_TTL);
                reported_at.filter(|_| is_scanning_peer).map(|_| state.loads.load(node, announced_load, now))
            });
        Cores::from_loads(loads)
    }

    /// Waits until a node reports idle cores.
    pub async fn wait_for_idle_cores(&self) {
        self.capacity_reported.notified().await;
    }

    /// Returns the live nodes with their partitions, links and current loads.
    /// With `only`, it lists no other partitions.
    pub fn routing_snapshot(&self, only: Option<&[PartitionId]>) -> Snapshot {
        let now = (self.clock)();
        let topology = self.topology();
        let state = self.lock();
        let mut snapshot = Snapshot::new(self.me.clone(), &topology, &state.announcements, only);
        for (node, view) in &mut snapshot.nodes {
            view.load = state.loads.load(node, view.load, now);
        }
        snapshot
    }

    /// Records the load that a node reported in a response.
    pub fn record_load(&self, node: &NodeId, load: Load) {
        // Do not track load for ids that are not members.
        if self.topology().members.contains_key(node) {
            let now = (self.clock)();
            self.lock().loads.record_report(node, load, now);
            if load.has_idle_core() {
                self.capacity_reported.notify_one();
            }
        }
    }

    /// Adds the scans that are being sent to the loads of their nodes.
    pub fn record_orders(&self, orders: &[ScanOrder]) {
        let now = (self.clock)();
        let mut state = self.lock();
        for order in orders {
            let replica_node = order.path.destination();
            state.loads.record_assignment(replica_node, to_u32(order.partitions.len()), now);
        }
    }
}
