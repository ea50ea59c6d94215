//! Unix socket connections between processes on one host.
//!
//! They use the same addresses as TCP: a caller that finds the node's socket in its own state directory connects to it
//! instead. Higher layers see no difference.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use overlay_host::{HostDirectory, Socket, SocketListener};

use crate::connection_limiter::ConnectionLimiter;
use crate::connector::{Connection, Connector, Incoming, LOOPBACK_BUFFER_BYTES, SharedConnector};
use crate::listener::admit_connections;

/// A connector that tries a Unix socket first and falls back to another connector.
pub struct UnixSocketFirst {
    state_dir: PathBuf,
    fallback: SharedConnector,
}

impl UnixSocketFirst {
    /// Creates a connector that looks for the sockets of nodes in `state_dir`.
    pub fn with_fallback(fallback: SharedConnector, state_dir: &Path) -> SharedConnector {
        Arc::new(UnixSocketFirst { state_dir: state_dir.to_owned(), fallback })
    }
}

impl Connector for UnixSocketFirst {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let dir = HostDirectory::open(&self.state_dir);
        let fallback = Arc::clone(&self.fallback);
        Box::pin(async move {
            // Socket errors are ignored; only the fallback's outcome is reported.
            match async { dir?.connect(&address).await }.await {
                Ok(socket) => Ok(Connection::new(configure(socket))),
                Err(_) => fallback.connect(address).await,
            }
        })
    }

    fn is_encrypted(&self) -> bool {
        self.fallback.is_encrypted()
    }
}

/// Accepts connections on a Unix socket. They count as loopback connections and share the same connection limits.
pub fn incoming(listener: SocketListener, limiter: Arc<ConnectionLimiter>) -> Incoming {
    let accepted = stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some));
    let accepted = accepted.map_ok(|socket| (configure(socket), SocketAddr::from((Ipv4Addr::LOCALHOST, 0))));
    admit_connections(accepted, limiter).map_ok(Connection::over_unix_socket).boxed()
}

fn configure(socket: Socket) -> Socket {
    // Use the same buffer size as for loopback. On failure the system default remains.
    let _ = socket2::SockRef::from(&socket).set_send_buffer_size(LOOPBACK_BUFFER_BYTES / 2);
    socket
}
