//! Keeps the connections that a caretaker asks for away from the node's own host and network.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use overlay_host::os;
use tokio::net::lookup_host;
use tokio::time::timeout;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Resolves a host as a URL spells it. Connect to the result, because another lookup may give other addresses.
///
/// # Errors
/// [`ErrorKind::PermissionDenied`] if one of its addresses is not public, or the failure of the lookup.
pub async fn resolve_public(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let addresses = Vec::from_iter(timeout(LOOKUP_TIMEOUT, lookup_host(format!("{host}:{port}"))).await??);
    for address in &addresses {
        let address = address.ip().to_canonical();
        if !is_public(address, os::source_address(address)) {
            let message = format!("{host} is on the node's own host or network, so an administrator must enter it");
            return Err(io::Error::new(ErrorKind::PermissionDenied, message));
        }
    }
    Ok(addresses)
}

/// Returns whether an address is on the internet (RFC 6890), and outside the subnet of the `source` that reaches it.
/// Most homes have global IPv6 addresses. A subnet is taken to have the usual size, /24 or /64.
fn is_public(address: IpAddr, source: Option<IpAddr>) -> bool {
    match (address, source) {
        (IpAddr::V4(address), Some(IpAddr::V4(source))) if address.octets()[..3] == source.octets()[..3] => false,
        (IpAddr::V6(address), Some(IpAddr::V6(source))) if address.octets()[..8] == source.octets()[..8] => false,
        (IpAddr::V4(address), _) => {
            let is_special =
                matches!(address.octets(), [0 | 127 | 224.., ..] | [100, 64..128, ..] | [198, 18 | 19, ..]);
            !is_special && !address.is_private() && !address.is_link_local()
        }
        (IpAddr::V6(address), _) => matches!(address.segments()[0], 0x2000..0x4000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn refuses_every_spelling_of_a_local_address() {
        let hosts = "localhost 127.0.0.2 0.0.0.0 10.0.0.1 172.31.0.1 192.168.1.1 169.254.0.1 100.64.0.1 \
                     [::] [::1] [::ffff:127.0.0.1] [fd00::1] [fe80::1] [64:ff9b::a00:1]";
        let own = os::network_address().map(|address| address.to_string());
        for host in hosts.split(' ').chain(own.as_deref()) {
            assert_eq!(resolve_public(host, 80).await.unwrap_err().kind(), ErrorKind::PermissionDenied, "{host}");
        }
        assert_eq!(resolve_public("198.51.100.7", 80).await.unwrap(), ["198.51.100.7:80".parse().unwrap()]);
    }

    #[test]
    fn a_global_address_in_the_own_subnet_is_not_public() {
        for (address, source, expected) in [
            ("198.51.100.7", "198.51.100.8", false),
            ("198.51.100.7", "192.168.1.2", true),
            ("2001:db8:0:1::7", "2001:db8:0:1::8", false),
            ("2001:db8:0:1::7", "2001:db8:0:2::8", true),
        ] {
            assert_eq!(is_public(address.parse().unwrap(), source.parse().ok()), expected, "{address} from {source}");
        }
    }
}
