//! The view of the cluster that the leaf operators of this node's queries use to assign scans.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::assignment::{ScanOrder, Snapshot};
use overlay_cluster::routing::path::shortest;
use overlay_cluster::routing::{Cores, Load};
use overlay_core::lengths::to_u32;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::leaf_reader::ClusterStateSource;
use overlay_engine::exchange::scan_relay::ScanRelay;

use super::Membership;

/// How long a node's load report remains valid. Busy nodes report many times per second, so a node that is silent for
/// longer is stalled or is running long scans. Its report can be ignored in both cases: the pending scans of a stalled
/// node must not keep other nodes idle, and a few more queries do little harm to long scans. A higher value lets a
/// stalled node delay queries for longer.
const LOAD_REPORT_TTL: Duration = Duration::from_millis(250);

/// The [`ClusterStateSource`] backed by this node's membership state.
pub struct MembershipView {
    pub membership: Arc<Membership>,
    pub relay: Arc<ScanRelay>,
}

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
}

impl ClusterStateSource for MembershipView {
    fn snapshot(&self) -> Snapshot {
        let now = (self.membership.clock)();
        let topology = self.membership.topology();
        let mut snapshot = {
            let state = self.membership.lock();
            let announcements = &state.announcements;
            let mut snapshot = Snapshot::new(self.membership.me.clone(), &topology, announcements);
            for (node, view) in &mut snapshot.nodes {
                view.load = state.loads.load(node, view.load, now);
            }
            snapshot
        };
        // The local store is more recent than this node's last announcement.
        if let Some(own_view) = snapshot.nodes.get_mut(&self.membership.me) {
            own_view.loaded_partitions = Arc::new(self.relay.store.ids().into_iter().collect());
            own_view.is_alive = true;
        }
        snapshot
    }

    fn record_load(&self, node: &NodeId, load: Load) {
        // Do not track load for ids that are not members.
        if self.membership.topology().members.contains_key(node) {
            let now = (self.membership.clock)();
            self.membership.lock().loads.record_report(node, load, now);
            if load.has_idle_core() {
                self.membership.capacity_reported.notify_one();
            }
        }
    }

    fn record_orders(&self, orders: &[ScanOrder]) {
        let now = (self.membership.clock)();
        let mut state = self.membership.lock();
        for order in orders {
            let replica_node = order.path.destination();
            state.loads.record_assignment(replica_node, to_u32(order.partitions.len()), now);
        }
    }

    fn may_reconnect(&self, id: &PartitionId, failed_node: Option<&NodeId>) -> bool {
        self.membership.may_reconnect(id, failed_node)
    }

    fn last_replica_node(&self, id: &PartitionId) -> Option<(NodeId, Vec<NodeId>)> {
        let replica_node = self.membership.last_replica_nodes(id).into_iter().next().or_else(|| {
            let placement = self.membership.placement()?;
            placement.replica_nodes.get(id).and_then(|replica_nodes| replica_nodes.first().cloned())
        })?;
        let topology = self.membership.topology();
        let team = topology.members.get(&replica_node).map(|member| &member.team);
        let is_preferred = |node: &NodeId| team.is_some_and(|team| topology.is_in_team(node, team));
        let path = shortest(&topology.links, &self.membership.me, &replica_node, &is_preferred, &BTreeSet::new());
        Some((replica_node, path.map(|path| path.nodes().to_vec()).unwrap_or_default()))
    }
}
