//! The socket calls that Linux and macOS share.

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpSocket, UdpSocket};

pub const FORBIDDEN_PORT_HINT: &str = "ports below 1024 require privileges; change the port";

/// Sets `SO_REUSEADDR`, without which a port stays blocked for a minute after a connection closes. Outgoing connections
/// need it too, because Overlay's default ports lie in the ephemeral range.
pub fn configure_tcp_socket(socket: &TcpSocket, _address: SocketAddr) -> io::Result<()> {
    socket.set_reuseaddr(true)
}

pub async fn receive_datagram(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<usize> {
    Ok(socket.recv_from(buffer).await?.0)
}
