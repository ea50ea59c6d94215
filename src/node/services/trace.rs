//! The route probe: visits every node over the paths that a query's orders would take, and brings back the tree of hops
//! with times.
//!
//! The node that is asked chooses the paths, as a reader does; nodes on the way follow them and measure their branches.
//! A branch that fails is a leaf of the tree with its reason, and takes nothing else along.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use overlay_cluster::routing::Order;
use overlay_cluster::routing::assignment::{Branch, split};
use overlay_cluster::routing::path::shortest;
use overlay_cluster::routing::trace::{Trace, TraceBranch, TraceHop, TraceRequest};
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_engine::storage::store::Store;
use overlay_transport::grpc_status::micros;

use crate::node::runtime::context::NodeContext;
use crate::rpc::peer_link::PeerLinks;

/// How much of its time a node keeps for itself, so that a branch that hangs is told of and does not hang its asker.
const HOP_MARGIN: Duration = Duration::from_millis(100);

/// What a node needs to take part.
#[derive(Clone)]
pub struct Tracer {
    pub node: Arc<NodeContext>,
    pub links: Arc<PeerLinks>,
    pub store: Arc<Store>,
}

impl Tracer {
    /// Visits every node that can be reached from here.
    pub async fn all(&self, time_left: Duration) -> Trace {
        let (paths, unreached) = self.paths();
        let root = self.visit(TraceRequest { hops: Vec::new(), paths, time_left }).await;
        Trace { root, unreached }
    }

    /// The paths of a query of this node to everybody else.
    fn paths(&self) -> (Vec<Order>, Vec<NodeId>) {
        let topology = self.node.membership.topology();
        let me = self.node.membership.me();
        let graph = self.node.membership.with_announcements(|said| said.graph());
        let (mut paths, mut unreached) = (Vec::new(), Vec::new());
        for (node, member) in topology.members.iter().filter(|(node, _)| *node != me) {
            let prefer = |on_way: &NodeId| topology.is_of_team(on_way, &member.team);
            match shortest(&graph, me, node, &prefer, &BTreeSet::new()) {
                Some(path) => paths.push(Order { path, partitions: Vec::new() }),
                None => unreached.push(node.clone()),
            }
        }
        (paths, unreached)
    }

    /// Answers for this node and what lies behind it.
    ///
    /// Errors: the probe came in a circle.
    pub async fn follow(&self, request: TraceRequest) -> Result<TraceHop, Failure> {
        let me = self.node.membership.me();
        if request.hops.contains(me) {
            return Err(Failure::new(Reason::Loop, format!("{me} is on the route already")).at(me));
        }
        Ok(self.visit(request).await)
    }

    async fn visit(&self, request: TraceRequest) -> TraceHop {
        let arrived = self.node.now();
        let me = self.node.membership.me();
        let hops: Vec<NodeId> = request.hops.iter().chain([me]).cloned().collect();
        let time_left = request.time_left.saturating_sub(HOP_MARGIN);
        let branches = split(me, request.paths).branches.into_iter();
        let branches = join_all(branches.map(|branch| self.branch(branch, hops.clone(), time_left))).await;
        let member = self.node.membership.member();
        TraceHop {
            node: me.clone(),
            role: member.role,
            team: member.team,
            state: self.node.membership.node_state().0.name().to_owned(),
            partitions: self.store.ids().len() as u64,
            rows: self.store.rows(),
            elapsed_us: micros(self.node.now().since(arrived)),
            branches,
        }
    }

    async fn branch(&self, branch: Branch, hops: Vec<NodeId>, time_left: Duration) -> TraceBranch {
        let Branch { next, orders } = branch;
        let adopted = !self.node.membership.topology().are_neighbors(self.node.membership.me(), &next);
        let asked = self.node.now();
        let answered = match self.links.get(&next) {
            Some(link) => link.trace(TraceRequest { hops, paths: orders, time_left }, time_left).await,
            None => Err(Failure::new(Reason::NoLink, "the link is gone")),
        };
        let took = self.node.now().since(asked);
        let (hop, failure) = match answered {
            Ok(hop) => (Some(hop), None),
            Err(failure) => (None, Some(failure.to_string())),
        };
        let behind = hop.as_ref().map_or(0, |hop| hop.elapsed_us);
        TraceBranch { next, adopted, link_us: micros(took).saturating_sub(behind), hop, failure }
    }
}
