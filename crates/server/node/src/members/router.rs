//! Finds out whether this node is behind a router that translates addresses, and publishes that in the member table.
//!
//! As in STUN (RFC 8489), the node asks another member from which address its connection has come.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::{JoinState, JoinedNode};
use overlay_core::NodeId;
use overlay_membership::context::NodeContext;
use overlay_rpc::dialer::Dialer;

/// The number of members that one round asks. They are the first in the succession, which has those behind routers last.
const WITNESSES_MAX: usize = 3;
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay after a round without a response.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The delay after a response. A home router gets a new address about once a day.
const REFRESH_DELAY: Duration = Duration::from_secs(600);

/// Keeps the router in this node's entry current. A node whose host is a name is assumed to be reachable under it.
pub async fn watch_router(node: Arc<NodeContext>, dialer: Dialer) -> Infallible {
    let membership = &node.membership;
    let mut changes = membership.changes();
    loop {
        // The channel stays open as long as `node` exists.
        let _ = changes.changed().await;
        let Some(entry) = membership.own_entry() else { continue };
        let Some(own) = entry.host.parse::<IpAddr>().ok().filter(|own| !own.is_loopback()) else {
            match std::future::pending::<Infallible>().await {}
        };
        if !membership.with_announcements(|all| all.iter_reachable().nth(1).is_some()) {
            continue;
        }
        let Some(seen) = address_seen_by_others(&node, &dialer).await else {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        };
        publish(&node, (seen != own).then_some(seen));
        tokio::time::sleep(REFRESH_DELAY).await;
    }
}

/// Returns the address from which the first member that can be dialled sees this node.
async fn address_seen_by_others(node: &NodeContext, dialer: &Dialer) -> Option<IpAddr> {
    let membership = &node.membership;
    let topology = membership.topology();
    let is_witness = |id: &&NodeId| *id != node.me() && membership.is_alive(id);
    let witnesses = Vec::from_iter(topology.succession.iter().filter(is_witness).take(WITNESSES_MAX));
    for id in witnesses {
        if let Ok(identity) = dialer.link_to(node.address_of(id)).identify(CALL_TIMEOUT).await
            && membership.is_member(id, &identity)
            && identity.caller_host.is_some()
        {
            return identity.caller_host;
        }
    }
    None
}

fn publish(node: &NodeContext, router: Option<IpAddr>) {
    // A later version of a leaving node's entry would interrupt its handover.
    let entry = node.membership.own_entry().filter(|entry| entry.state != JoinState::Leaving);
    let Some(entry) = entry.filter(|entry| entry.router != router) else { return };
    tracing::info!(?router, "the router through which this node reaches the others has changed");
    if let Err(failure) = node.membership.update_member(node.me().clone(), JoinedNode { router, ..entry }) {
        tracing::warn!(%failure, "the router of this node could not be published");
    }
}
