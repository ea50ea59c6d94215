//! The overlay as the leaves of a query at this node see it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::assignment::{Order, Snapshot};
use overlay_cluster::routing::path::shortest;
use overlay_cluster::routing::{Cores, Load};
use overlay_core::lengths::in_32_bits;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::leaf_reader::Overview;
use overlay_engine::exchange::scan_relay::ScanRelay;

use super::Membership;

/// For how long a node's word tells what its cores have to do. Busy nodes reply many times a second. One that has said
/// nothing for so long may stand still, and what it was ordered must not keep the others from work; or it is at long
/// scans, and queries more do little harm. Higher: who needs the others waits so long for one that stands still.
const SPOKE_WITHIN: Duration = Duration::from_millis(250);

/// What the leaves of a query at this node see.
pub struct NodeOverview {
    pub membership: Arc<Membership>,
    pub relay: Arc<ScanRelay>,
}

impl Membership {
    /// The cores of the other nodes that scan, as far as they told just now; none if none did.
    pub fn cores_of_others(&self) -> Option<Cores> {
        let (now, topology) = ((self.clock)(), self.topology());
        let state = self.lock();
        let loads = state.announcements.iter().map(|said| (&said.origin, said.load)).filter_map(|(node, announced)| {
            let scans = *node != self.me && topology.holds_data(node);
            let spoke_at = state.loads.replied_at(node).filter(|at| now.since(*at) <= SPOKE_WITHIN);
            spoke_at.filter(|_| scans).map(|_| state.loads.load(node, announced, now))
        });
        Cores::of(loads)
    }

    /// Waits until a node replies that it has less to do than cores.
    pub async fn room_told(&self) {
        self.room_told.notified().await;
    }
}

impl Overview for NodeOverview {
    fn snapshot(&self) -> Snapshot {
        let (now, topology) = ((self.membership.clock)(), self.membership.topology());
        let mut snapshot = {
            let state = self.membership.lock();
            let said = &state.announcements;
            let mut snapshot = Snapshot::of(self.membership.me.clone(), &topology, said);
            for (node, view) in &mut snapshot.nodes {
                view.load = state.loads.load(node, view.load, now);
            }
            snapshot
        };
        // What this node holds it knows better than its last announcement.
        if let Some(own) = snapshot.nodes.get_mut(&self.membership.me) {
            own.holds = Arc::new(self.relay.store.ids().into_iter().collect());
            own.alive = true;
        }
        snapshot
    }

    fn replied(&self, node: &NodeId, load: Load) {
        // A name that is no member's is kept by nobody.
        if self.membership.topology().members.contains_key(node) {
            let now = (self.membership.clock)();
            self.membership.lock().loads.replied(node, load, now);
            if load.has_room() {
                self.membership.room_told.notify_one();
            }
        }
    }

    fn ordered(&self, orders: &[Order]) {
        let now = (self.membership.clock)();
        let mut state = self.membership.lock();
        for order in orders {
            let holder = order.path.holder();
            state.loads.ordered(holder, in_32_bits(order.partitions.len()), now);
        }
    }

    fn may_return(&self, id: &PartitionId, gone: Option<&NodeId>) -> bool {
        self.membership.may_return(id, gone)
    }

    fn last_holder(&self, id: &PartitionId) -> Option<(NodeId, Vec<NodeId>)> {
        let holder = self.membership.last_holders(id).into_iter().next().or_else(|| {
            let placement = self.membership.placement()?;
            placement.holders.get(id).and_then(|holders| holders.first().cloned())
        })?;
        let topology = self.membership.topology();
        let team = topology.members.get(&holder).map(|member| &member.team);
        let prefer = |node: &NodeId| team.is_some_and(|team| topology.is_of_team(node, team));
        let path = shortest(&topology.links, &self.membership.me, &holder, &prefer, &BTreeSet::new());
        Some((holder, path.map(|path| path.nodes().to_vec()).unwrap_or_default()))
    }
}
