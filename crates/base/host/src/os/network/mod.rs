//! Makes sockets behave alike on all systems.

#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(target_os = "macos", path = "macos.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod system;
#[cfg(unix)]
mod unix;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use tokio::net::{TcpSocket, TcpStream};

/// The likely cause and the remedy if binding a port fails with `PermissionDenied`.
pub const FORBIDDEN_PORT_HINT: &str = system::FORBIDDEN_PORT_HINT;

/// Creates a socket for listening on `address` or connecting to it.
///
/// Once the socket is closed, a listener can bind its port immediately. A connection to a closed port on loopback is
/// refused without delay.
pub fn tcp_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    system::configure_tcp_socket(&socket, address)?;
    Ok(socket)
}

/// Makes writes wait while the kernel holds more than `bytes` that it has not sent (`TCP_NOTSENT_LOWAT`). Data in flight
/// does not count, so the throughput is unchanged. Only Linux supports this here.
pub fn limit_unsent_bytes(stream: &TcpStream, bytes: u32) {
    system::limit_unsent_bytes(stream, bytes);
}

/// Receives the next datagram, truncated to fit `buffer`, and returns its length. Earlier datagrams that could not be
/// delivered cause no error. Cancel-safe.
pub async fn receive_datagram(socket: &tokio::net::UdpSocket, buffer: &mut [u8]) -> io::Result<usize> {
    system::receive_datagram(socket, buffer).await
}

/// Returns whether the TCP connection from the local address `from` to `port` is known to belong to the current user.
///
/// Always false on systems other than Linux. macOS has no public interface for this. Windows names only the process
/// that created the socket, whose id may since have passed to another user's process.
pub fn is_connection_from_same_user(from: SocketAddr, port: u16) -> bool {
    system::is_connection_from_same_user(from, port)
}

/// Returns the address from which this machine reaches other networks, if it has a default route.
pub fn network_address() -> Option<IpAddr> {
    // The address is reserved for documentation.
    source_address(Ipv4Addr::new(203, 0, 113, 1).into())
}

/// Returns the address from which this machine reaches `destination`, if it has a route.
pub fn source_address(destination: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if destination.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    // Connecting a UDP socket selects a route and sends nothing.
    socket.connect((destination, 9)).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}
