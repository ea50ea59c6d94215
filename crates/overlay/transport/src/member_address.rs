//! The address of a member, `ID@HOST:PORT`. The id names the destination, and the rest is only a hint where to dial it:
//! members in separate private networks can have the same `HOST:PORT`.

use overlay_core::NodeId;

/// Returns the address of the member `id`, which is dialled at `host_port`.
pub fn join(id: &NodeId, host_port: &str) -> String {
    format!("{id}@{host_port}")
}

/// Returns the id in an address, if it has one, and its `HOST:PORT`.
pub fn split(address: &str) -> (Option<NodeId>, &str) {
    address.split_once('@').map_or((None, address), |(id, host_port)| (Some(id.into()), host_port))
}
