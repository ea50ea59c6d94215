//! Datagram sockets for the failure detector's probes between any two members, over UDP or a simulated network.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use overlay_host::os;
use socket2::{Domain, Socket, Type};
use tokio::net::{UdpSocket, lookup_host};

use crate::listener::{bind_dual_stack, bind_first};

/// A factory for datagram sockets.
#[async_trait]
pub trait DatagramNetwork: Send + Sync {
    /// Binds a socket to an address such as `127.0.0.1:60051`. Port 0 selects a free port. The socket belongs to the
    /// calling runtime.
    async fn bind(&self, address: &str) -> io::Result<Arc<dyn DatagramSocket>>;
}

/// A bound datagram socket.
#[async_trait]
pub trait DatagramSocket: Send + Sync {
    /// Returns the local port.
    fn port(&self) -> io::Result<u16>;

    /// Resolves `HOST:PORT` to an address for this socket. May wait for a DNS lookup.
    async fn resolve(&self, address: &str) -> io::Result<SocketAddr>;

    /// Sends a datagram. Delivery is not guaranteed.
    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()>;

    /// Receives the next datagram, truncated to fit `buffer`, and returns its length. Cancel-safe.
    async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize>;
}

/// The operating system's UDP sockets.
pub struct Udp;

#[async_trait]
impl DatagramNetwork for Udp {
    async fn bind(&self, address: &str) -> io::Result<Arc<dyn DatagramSocket>> {
        Ok(Arc::new(bind_first(address, bind_udp).await?))
    }
}

fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    bind_dual_stack(&socket, address)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket.into())
}

#[async_trait]
impl DatagramSocket for UdpSocket {
    fn port(&self) -> io::Result<u16> {
        Ok(self.local_addr()?.port())
    }

    async fn resolve(&self, address: &str) -> io::Result<SocketAddr> {
        let local = self.local_addr()?;
        let resolved = lookup_host(address).await?.min_by_key(|resolved| resolved.is_ipv4() != local.is_ipv4());
        let Some(resolved) = resolved else {
            return Err(io::Error::new(ErrorKind::NotFound, format!("could not resolve {address}")));
        };
        match resolved.ip() {
            // Only Linux accepts a plain IPv4 address on an IPv6 socket.
            IpAddr::V4(ip) if local.is_ipv6() => Ok(SocketAddr::from((ip.to_ipv6_mapped(), resolved.port()))),
            _ => Ok(resolved),
        }
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        self.send_to(datagram, to).await.map(drop)
    }

    async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        os::receive_datagram(self, buffer).await
    }
}
