//! Connections within one host, beside those over TCP and for the same addresses: who finds a node's socket in its own
//! state folder takes that. Nothing above a connection knows the difference.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use overlay_host::{HostFolder, Socket, SocketListener};

use crate::connection_limiter::ConnectionLimiter;
use crate::connector::{Connection, Connector, Incoming, LOOPBACK_BUFFER_BYTES, SharedConnector};
use crate::listener::placed;

/// Connects over a Unix socket where there is one, and else as another connector does.
pub struct UnixSocketFirst {
    state_dir: PathBuf,
    fallback: SharedConnector,
}

impl UnixSocketFirst {
    /// To nodes that keep their state in this folder.
    pub fn before(fallback: SharedConnector, state_dir: &Path) -> SharedConnector {
        Arc::new(UnixSocketFirst { state_dir: state_dir.to_owned(), fallback })
    }
}

impl Connector for UnixSocketFirst {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let (folder, fallback) = (HostFolder::open(&self.state_dir), Arc::clone(&self.fallback));
        Box::pin(async move {
            // Whatever is wrong with the socket, it is TCP's word that counts.
            match async { folder?.connect(&address).await }.await {
                Ok(socket) => Ok(Connection::new(set_up(socket))),
                Err(_) => fallback.connect(address).await,
            }
        })
    }
}

/// What arrives there. It counts as coming from loopback, and takes the same places.
pub fn incoming(listener: SocketListener, places: Arc<ConnectionLimiter>) -> Incoming {
    let accepted = stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some));
    let accepted = accepted.map_ok(|socket| (set_up(socket), SocketAddr::from((Ipv4Addr::LOCALHOST, 0))));
    placed(accepted, places).map_ok(Connection::over_unix_socket).boxed()
}

fn set_up(socket: Socket) -> Socket {
    // As over loopback; without it the system keeps its own size.
    let _ = socket2::SockRef::from(&socket).set_send_buffer_size(LOOPBACK_BUFFER_BYTES / 2);
    socket
}
