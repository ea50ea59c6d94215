//! The view of the cluster that the leaf operators of this node's queries use to assign scans.

use std::collections::BTreeSet;
use std::sync::Arc;

use overlay_cluster::routing::Load;
use overlay_cluster::routing::assignment::{ScanOrder, Snapshot};
use overlay_cluster::routing::path::shortest;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::leaf_reader::ClusterStateSource;
use overlay_engine::exchange::scan_relay::ScanRelay;
use overlay_membership::Membership;

/// The [`ClusterStateSource`] backed by this node's membership state.
pub struct MembershipView {
    pub membership: Arc<Membership>,
    pub relay: Arc<ScanRelay>,
}

impl MembershipView {
    fn snapshot_with(&self, only: Option<&[PartitionId]>) -> Snapshot {
        let mut snapshot = self.membership.routing_snapshot(only);
        // The local store is more recent than this node's last announcement.
        if let Some(own_view) = snapshot.nodes.get_mut(self.membership.me()) {
            own_view.loaded_partitions = Arc::new(self.relay.store.scannable_ids(only));
            own_view.is_alive = true;
        }
        snapshot
    }
}

impl ClusterStateSource for MembershipView {
    fn snapshot(&self) -> Snapshot {
        self.snapshot_with(None)
    }

    fn snapshot_for(&self, partitions: &[PartitionId]) -> Snapshot {
        self.snapshot_with(Some(partitions))
    }

    fn record_load(&self, node: &NodeId, load: Load) {
        self.membership.record_load(node, load);
    }

    fn record_orders(&self, orders: &[ScanOrder]) {
        self.membership.record_orders(orders);
    }

    fn may_reconnect(&self, id: &PartitionId, failed_node: Option<&NodeId>) -> bool {
        self.membership.placement().may_reconnect(id, failed_node)
    }

    fn last_replica_node(&self, id: &PartitionId) -> Option<(NodeId, Vec<NodeId>)> {
        let replica_node = self.membership.placement().last_replica_nodes(id).into_iter().next().or_else(|| {
            let placement = self.membership.placement().current()?;
            placement.replica_nodes.get(id).and_then(|replica_nodes| replica_nodes.first().cloned())
        })?;
        let topology = self.membership.topology();
        let team = topology.members.get(&replica_node).map(|member| &member.team);
        let is_preferred = |node: &NodeId| team.is_some_and(|team| topology.is_in_team(node, team));
        let path = shortest(&topology.links, self.membership.me(), &replica_node, &is_preferred, &BTreeSet::new());
        Some((replica_node, path.map(|path| path.nodes().to_vec()).unwrap_or_default()))
    }
}
