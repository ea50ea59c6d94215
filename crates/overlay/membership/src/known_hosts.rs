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
use overlay_host::os;
use overlay_transport::access_control::CallerTrust;
use overlay_transport::connector::Caller;
use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::context::NodeContext;

/// How long a resolved address is trusted. A longer time reduces DNS lookups, but lets a removed host query for longer.
const POSITIVE_TTL: Duration = Duration::from_secs(60);
/// How long an unknown host is rejected without resolving the members again. It is short because the host may have just
/// joined.
const NEGATIVE_TTL: Duration = Duration::from_secs(2);
/// The timeout for a DNS lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// A cache of the IP addresses of the cluster's hosts.
pub struct KnownHosts {
    node: Arc<NodeContext>,
    /// The TCP port that this node listens on.
    port: u16,
    /// The time of the last resolution, and the addresses that it returned.
    resolved: Mutex<Option<(Moment, BTreeSet<IpAddr>)>>,
}

#[async_trait]
impl CallerTrust for KnownHosts {
    async fn check_host(&self, host: IpAddr) -> Result<(), Failure> {
        let caller = host.to_canonical();
        if caller.is_loopback() || self.node.membership.config().clients_insecure || self.is_member_host(caller).await {
            return Ok(());
        }
        let message = format!("{caller} is not a host of this cluster, and queries from other hosts are not allowed");
        Err(self.node.fail(Reason::ForeignHost, message))
    }

    async fn is_local_owner(&self, caller: &Caller) -> bool {
        let Some(host) = caller.host.filter(|_| self.node.membership.config().is_on_loopback()) else { return false };
        // The Unix socket accepts no other user.
        if caller.is_over_unix_socket {
            return true;
        }
        let caller_address = SocketAddr::new(host, caller.port);
        let port = self.port;
        tokio::task::spawn_blocking(move || os::is_connection_from_same_user(caller_address, port))
            .await
            .unwrap_or(false)
    }
}

impl KnownHosts {
    /// Creates the checks for a node that listens on `port`.
    pub fn new(node: Arc<NodeContext>, port: u16) -> KnownHosts {
        KnownHosts { node, port, resolved: Mutex::default() }
    }

    async fn is_member_host(&self, caller: IpAddr) -> bool {
        let node = &self.node;
        let now = node.now();
        if let Some((resolved_at, hosts)) = &*self.resolved.lock() {
            let is_known = hosts.contains(&caller);
            if now.since(*resolved_at) < if is_known { POSITIVE_TTL } else { NEGATIVE_TTL } {
                return is_known;
            }
        }
        let topology = node.membership.topology();
        let addresses = topology.members.keys().filter_map(|id| node.membership.dial_address(id));
        let hosts: BTreeSet<IpAddr> = join_all(addresses.map(resolve)).await.into_iter().flatten().collect();
        let is_known = hosts.contains(&caller);
        *self.resolved.lock() = Some((now, hosts));
        is_known
    }
}

/// Resolves `HOST:PORT` to IP addresses. Returns an empty list if the lookup fails.
async fn resolve(address: String) -> Vec<IpAddr> {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return vec![address.ip().to_canonical()];
    }
    match timeout(LOOKUP_TIMEOUT, lookup_host(address)).await {
        Ok(Ok(addresses)) => addresses.map(|address| address.ip().to_canonical()).collect(),
        _ => Vec::new(),
    }
}
