//! Looks for nodes that share this cluster's DNS name and key, but are not reachable members. Runs on the Leader.
//!
//! Such a node is a member whose address has changed, or belongs to a second cluster.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use overlay_core::api::problem::ProblemKind;
use overlay_membership::context::NodeContext;
use overlay_rpc::dialer::Dialer;
use overlay_rpc::link_tasks::reconcile_shared_state;

const ROUND_DELAY: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of addresses that a round adds to that of a known second cluster.
const ADDRESSES_PER_ROUND: usize = 4;

const REMEDY: &str = "Keep one cluster. In the other, save each table with `overlay table export TABLE -o DIR`. Stop all \
    of its nodes, rename their `.overlay` directories, and start them with the same command. Then run \
    `overlay import --table TABLE DIR`.";

/// Checks a few addresses of `name` in each round, and reports a second cluster as a problem.
pub async fn watch_name(node: Arc<NodeContext>, dialer: Dialer, name: String) -> Infallible {
    let mut second_cluster: Option<SocketAddr> = None;
    let mut position = 0;
    loop {
        let mut addresses: BTreeSet<SocketAddr> = BTreeSet::new();
        if node.membership.is_leader() {
            let unknown = unknown_addresses(&node, &name).await;
            addresses.extend(unknown.iter().cycle().skip(position % unknown.len().max(1)).take(ADDRESSES_PER_ROUND));
            addresses.extend(second_cluster);
            position += ADDRESSES_PER_ROUND;
        }
        let outcomes = join_all(addresses.into_iter().map(|address| visit(&node, &dialer, address))).await;
        let found = outcomes.into_iter().flatten().next();
        if let Some(address) = found {
            let message = format!(
                "A second cluster runs at {address}, which {name} also lists. The two were founded separately, so \
                 they never mix."
            );
            if second_cluster.is_none() {
                tracing::warn!("{message} {REMEDY}");
            }
            node.problems().raise(ProblemKind::Member, &name, message, REMEDY);
        } else {
            node.problems().clear(ProblemKind::Member, &name);
        }
        second_cluster = found;
        tokio::time::sleep(ROUND_DELAY).await;
    }
}

/// Returns the addresses of `name` that belong to no reachable member, in ascending order.
async fn unknown_addresses(node: &NodeContext, name: &str) -> Vec<SocketAddr> {
    let Ok(resolved) = tokio::net::lookup_host(name).await else { return Vec::new() };
    let mut unknown: BTreeSet<SocketAddr> = resolved.collect();
    let topology = node.membership.topology();
    for id in topology.members.keys().filter(|id| node.membership.is_alive(id)) {
        if let Ok(address) = node.address_of(id).parse::<SocketAddr>() {
            unknown.remove(&address);
        }
    }
    unknown.into_iter().collect()
}

/// Reconciles the shared state with a node of this cluster. Returns `address` if it belongs to a second cluster.
async fn visit(node: &NodeContext, dialer: &Dialer, address: SocketAddr) -> Option<SocketAddr> {
    let membership = &node.membership;
    let link = dialer.link_to(address.to_string());
    let identity = link.identify(CALL_TIMEOUT).await.ok()?;
    if membership.check_cluster(identity.cluster).is_err() {
        return Some(address);
    }
    if identity.cluster.is_some() && identity.cluster == membership.cluster_id() {
        // A failed call is repeated in a later round.
        let _ = reconcile_shared_state(membership, &link).await;
    }
    None
}
