//! Route tracing: visits every node over the paths that a query's scans would take, and returns the tree of hops with
//! timings.
//!
//! The node that receives the request chooses the paths, as a leaf reader does. Intermediate nodes follow them and time
//! their branches. A failed branch becomes a leaf of the tree with its error, and does not affect other branches.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use overlay_cluster::routing::ScanOrder;
use overlay_cluster::routing::assignment::{Branch, split};
use overlay_cluster::routing::path::shortest;
use overlay_cluster::routing::trace::{Trace, TraceBranch, TraceHop, TraceRequest};
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_engine::storage::store::Store;
use overlay_membership::context::NodeContext;
use overlay_rpc::peer_link::PeerLinks;
use overlay_transport::grpc_status::micros;

use super::status::CurrentData;

/// The time that each hop reserves for itself, so that it can report a stalled branch before its caller times out.
const HOP_MARGIN: Duration = Duration::from_millis(100);

/// Starts and relays traces.
#[derive(Clone)]
pub struct Tracer {
    pub node: Arc<NodeContext>,
    pub links: Arc<PeerLinks>,
    pub store: Arc<Store>,
}

impl Tracer {
    /// Traces the routes to all reachable nodes.
    pub async fn trace_all(&self, time_left: Duration) -> Trace {
        let (paths, unreachable_nodes) = self.paths();
        let root = self.visit(TraceRequest { hops: Vec::new(), paths, time_left }).await;
        Trace { root, unreachable_nodes }
    }

    /// Returns the paths that this node's queries would take to the other members, and the members without a path.
    fn paths(&self) -> (Vec<ScanOrder>, Vec<NodeId>) {
        let topology = self.node.membership.topology();
        let me = self.node.membership.me();
        let graph = self.node.membership.with_announcements(|announcements| announcements.graph());
        let mut paths = Vec::new();
        let mut unreached = Vec::new();
        for (node, member) in topology.members.iter().filter(|(node, _)| *node != me) {
            let prefer = |hop: &NodeId| topology.is_in_team(hop, &member.team);
            match shortest(&graph, me, node, &prefer, &BTreeSet::new()) {
                Some(path) => paths.push(ScanOrder { path, partitions: Vec::new() }),
                None => unreached.push(node.clone()),
            }
        }
        (paths, unreached)
    }

    /// Traces this node and the nodes downstream of it.
    pub async fn relay_trace(&self, request: TraceRequest) -> Result<TraceHop, Failure> {
        let me = self.node.membership.me();
        if request.hops.contains(me) {
            return Err(Failure::new(Reason::Loop, format!("routing loop: {me} is already on the route")).with_node(me));
        }
        Ok(self.visit(request).await)
    }

    async fn visit(&self, request: TraceRequest) -> TraceHop {
        let arrived_at = self.node.now();
        let me = self.node.membership.me();
        let hops: Vec<NodeId> = request.hops.iter().chain([me]).cloned().collect();
        let time_left = request.time_left.saturating_sub(HOP_MARGIN);
        let branches = split(me, request.paths).branches.into_iter();
        let branches = join_all(branches.map(|branch| self.branch(branch, hops.clone(), time_left))).await;
        let member = self.node.membership.own_role();
        let held = CurrentData::count(&self.store, &self.node.membership.catalog().snapshot());
        TraceHop {
            node: me.clone(),
            role: member.role,
            team: member.team,
            state: self.node.membership.node_state().0.name().to_owned(),
            partitions: held.partitions,
            rows: held.rows,
            elapsed_us: micros(self.node.now().since(arrived_at)),
            branches,
        }
    }

    async fn branch(&self, branch: Branch, hops: Vec<NodeId>, time_left: Duration) -> TraceBranch {
        let Branch { next_hop, orders } = branch;
        let adopted = !self.node.membership.topology().are_neighbors(self.node.membership.me(), &next_hop);
        let sent_at = self.node.now();
        let response = match self.links.get(&next_hop) {
            Some(link) => link.trace(TraceRequest { hops, paths: orders, time_left }, time_left).await,
            None => Err(Failure::new(Reason::NoLink, "the link to the next node on the route no longer exists")),
        };
        let elapsed = self.node.now().since(sent_at);
        let (hop, failure) = match response {
            Ok(hop) => (Some(hop), None),
            Err(failure) => (None, Some(failure.to_string())),
        };
        let downstream_us = hop.as_ref().map_or(0, |hop| hop.elapsed_us);
        TraceBranch { next: next_hop, adopted, link_us: micros(elapsed).saturating_sub(downstream_us), hop, failure }
    }
}
