//! Identifies callers without the cluster key: hosts of the cluster, which may read, and the node's own user, who may
//! add nodes to a loopback-only cluster. With `clients_insecure`, every host may read.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::moment::Moment;
use overlay_transport::access_control::CallerTrust;
use overlay_transport::connector::Caller;
use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::node::runtime::context::NodeContext;
use crate::node::runtime::os;

/// How long an address that was found is believed to be a machine's. Longer asks the name service less often, and lets
/// one ask for longer that has gone.
const FOUND_TIME: Duration = Duration::from_secs(60);
/// How long somebody who is none of them is refused without looking again: a machine may have joined.
const MISSED_TIME: Duration = Duration::from_secs(2);
/// How long the name service may take.
const LOOKUP_MAX: Duration = Duration::from_secs(1);

/// The addresses of the overlay's machines, as they were found last.
pub struct KnownHosts {
    node: Arc<NodeContext>,
    /// The TCP port that this node listens on.
    port: u16,
    found: Mutex<Option<(Moment, BTreeSet<IpAddr>)>>,
}

#[async_trait]
impl CallerTrust for KnownHosts {
    async fn check_host(&self, host: IpAddr) -> Result<(), Failure> {
        let caller = host.to_canonical();
        if caller.is_loopback() || self.node.membership.config().clients_insecure || self.knows(caller).await {
            return Ok(());
        }
        let message = format!("{caller} is no machine of this overlay, and queries from elsewhere are not answered");
        Err(self.node.fail(Reason::ForeignHost, message))
    }

    async fn is_local_owner(&self, caller: &Caller) -> bool {
        let Some(host) = caller.host.filter(|_| self.node.membership.config().is_on_loopback()) else { return false };
        // The Unix socket accepts no other user.
        if caller.is_over_unix_socket {
            return true;
        }
        let (from, port) = (SocketAddr::new(host, caller.port), self.port);
        tokio::task::spawn_blocking(move || os::is_own_users_connection(from, port)).await.unwrap_or(false)
    }
}

impl KnownHosts {
    /// Creates the checks for a node that listens on `port`.
    pub fn new(node: Arc<NodeContext>, port: u16) -> KnownHosts {
        KnownHosts { node, port, found: Mutex::default() }
    }

    async fn knows(&self, caller: IpAddr) -> bool {
        let node = &self.node;
        let now = node.now();
        if let Some((looked_at, found)) = &*self.found.lock() {
            let is_known = found.contains(&caller);
            if now.since(*looked_at) < if is_known { FOUND_TIME } else { MISSED_TIME } {
                return is_known;
            }
        }
        let topology = node.membership.topology();
        let addresses = topology.members.keys().filter_map(|id| node.membership.dial_address(id));
        let found: BTreeSet<IpAddr> = join_all(addresses.map(found_at)).await.into_iter().flatten().collect();
        let is_known = found.contains(&caller);
        *self.found.lock() = Some((now, found));
        is_known
    }
}

/// What a host and port lead to; nothing if nobody knows the host.
async fn found_at(address: String) -> Vec<IpAddr> {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return vec![address.ip().to_canonical()];
    }
    match timeout(LOOKUP_MAX, lookup_host(address)).await {
        Ok(Ok(found)) => found.map(|address| address.ip().to_canonical()).collect(),
        _ => Vec::new(),
    }
}
