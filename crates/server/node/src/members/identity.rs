//! Ensures that only one process uses each node id, and publishes that process's address in the member table.
//!
//! A copied state directory can be distinguished from a node that moved only by probing the previous address. A node
//! therefore takes over its entry only if no process with its id runs there. Otherwise it stops with `ID_IN_USE`.

use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::{JoinState, JoinedNode};
use overlay_config::{Config, join_host_port};
use overlay_core::NodeId;
use overlay_core::api::reason::Reason;
use overlay_membership::context::NodeContext;
use overlay_rpc::dialer::Dialer;
use overlay_rpc::peer_link::PeerLink;
use overlay_transport::services::Hello;

use crate::error::NodeError;

/// How long a process has to respond. A slower one is detected later, when its neighbours reject the second process.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a handshake over `link` as `hello.process_id`, and returns whether another process has that id.
pub async fn is_id_in_use(link: &PeerLink, hello: Hello) -> bool {
    link.hello(hello, PROBE_TIMEOUT).await.is_err_and(|failure| failure.reason == Some(Reason::IdInUse))
}

/// Keeps this node's entry in the member table current. Returns when another process turns out to have its id.
pub async fn maintain_identity(node: Arc<NodeContext>, dialer: Dialer) -> NodeError {
    let membership = &node.membership;
    let me = node.me();
    let mut changes = membership.changes();
    loop {
        if let Some(evidence) = membership.id_conflict() {
            return NodeError::IdInUse { id: me.clone(), evidence };
        }
        let published_entry = membership.own_entry();
        if let Some(entry) =
            expected_entry(&node, published_entry.as_ref()).filter(|entry| Some(entry) != published_entry.as_ref())
        {
            let previous_address = published_entry.map(|published| join_host_port(&published.host, published.port));
            if let Some(previous_address) =
                previous_address.filter(|previous_address| *previous_address != node.address)
                && is_id_in_use(&dialer.link_to(previous_address.clone()), dialer.hello_as(me)).await
            {
                return NodeError::already_running(me, &previous_address);
            }
            if let Err(failure) = membership.update_member(me.clone(), entry) {
                tracing::warn!(%failure, "the address of this node could not be published");
            }
            changes.mark_unchanged();
        }
        // A change is signalled at least every second, and the channel stays open as long as `node` exists.
        let _ = changes.changed().await;
    }
}

/// Returns the entry that this node should have; `None` if it needs none.
fn expected_entry(node: &NodeContext, published_entry: Option<&JoinedNode>) -> Option<JoinedNode> {
    let membership = &node.membership;
    if !membership.has_joined_nodes() || membership.has_left() {
        return None;
    }
    let (host, port) = node.address.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']).to_owned();
    let port = port.parse().ok()?;
    let state = steady_state(membership.config(), node.me());
    Some(match published_entry {
        Some(entry) if entry.state == JoinState::Leaving => JoinedNode { host, port, ..entry.clone() },
        Some(entry) => JoinedNode { host, port, state, ..entry.clone() },
        None => {
            let team = membership.own_role().team;
            JoinedNode { admitted_ms: 0, version: 0, state, team, host, port, neighbors: Vec::new(), router: None }
        }
    })
}

/// Returns the state of this node's entry while it is not leaving.
///
/// A cluster's founding node counts as an ordinary member if it has no data files, because queries then need not wait
/// for its partition list.
fn steady_state(config: &Config, me: &NodeId) -> JoinState {
    let has_files = config.datasets.iter().any(|dataset| config.has_files(dataset));
    match config.is_removable(me) && (config.joined.is_some() || !has_files) {
        true => JoinState::Member,
        false => JoinState::Configured,
    }
}
