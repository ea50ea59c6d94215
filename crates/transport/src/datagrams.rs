//! Datagrams between any two members, for their failure detectors: UDP, or a simulated network.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::net::{UdpSocket, lookup_host};

/// Where sockets come from.
#[async_trait]
pub trait DatagramNetwork: Send + Sync {
    /// A socket at an address such as `127.0.0.1:60051`; port 0 is any that is free. It belongs to the runtime that asks.
    async fn bind(&self, address: &str) -> io::Result<Arc<dyn DatagramSocket>>;
}

/// One socket.
#[async_trait]
pub trait DatagramSocket: Send + Sync {
    /// Its port.
    fn port(&self) -> io::Result<u16>;

    /// Where `HOST:PORT` is for this socket. It may take as long as a name server does.
    async fn resolve(&self, address: &str) -> io::Result<SocketAddr>;

    /// That it was sent does not mean that it arrives.
    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()>;

    /// The next one, cut to the buffer; gives its length. Nothing is lost if the wait is given up.
    async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize>;
}

/// Those of the system.
pub struct Udp;

#[async_trait]
impl DatagramNetwork for Udp {
    async fn bind(&self, address: &str) -> io::Result<Arc<dyn DatagramSocket>> {
        Ok(Arc::new(UdpSocket::bind(address).await?))
    }
}

#[async_trait]
impl DatagramSocket for UdpSocket {
    fn port(&self) -> io::Result<u16> {
        Ok(self.local_addr()?.port())
    }

    async fn resolve(&self, address: &str) -> io::Result<SocketAddr> {
        let own = self.local_addr()?;
        let found = lookup_host(address).await?.min_by_key(|found| found.is_ipv4() != own.is_ipv4());
        found.ok_or_else(|| io::Error::new(ErrorKind::NotFound, format!("{address} names no host")))
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        self.send_to(datagram, to).await.map(drop)
    }

    async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(self.recv_from(buffer).await?.0)
    }
}
