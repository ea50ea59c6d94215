//! The directory `STATE_DIR/host`, which only its owner can access. It contains a Unix socket for each node, named
//! after the node's TCP address, and the marker files of the cache.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::task::{Context, Poll, ready};

use crate::system::{self, Socket};

const DIRECTORY_NAME: &str = "host";

/// An open handle to the host directory, whose owner and permissions have been verified.
#[derive(Debug)]
pub struct HostDirectory(File);

impl HostDirectory {
    /// Creates the directory if necessary and opens it. Fails like [`HostDirectory::open`].
    pub fn create(state_dir: &Path) -> io::Result<HostDirectory> {
        system::create_private_dir(&state_dir.join(DIRECTORY_NAME))?;
        HostDirectory::open(state_dir)
    }

    /// Opens the host directory below `state_dir`.
    ///
    /// # Errors
    /// - `NotFound` if no node has run here.
    /// - `PermissionDenied` if the directory belongs to another user or is accessible to others.
    /// - `Unsupported` on systems other than Linux.
    ///
    /// In each case, the caller should fall back to TCP and run without a cache.
    pub fn open(state_dir: &Path) -> io::Result<HostDirectory> {
        system::open_private_dir(&state_dir.join(DIRECTORY_NAME)).map(HostDirectory)
    }

    /// Returns a path to the directory that is valid while this value exists.
    pub(crate) fn path(&self) -> PathBuf {
        system::path_of(&self.0)
    }

    fn socket_path(&self, address: &str) -> PathBuf {
        self.path().join(format!("{}.sock", address.replace('/', "_")))
    }

    /// Listens on the Unix socket for `address`, replacing any existing socket. The caller must own the corresponding
    /// TCP port. Must be called within a Tokio runtime.
    pub fn listen(&self, address: &str) -> io::Result<SocketListener> {
        self.remove_socket(address);
        system::listen(&self.socket_path(address)).map(SocketListener)
    }

    /// Removes the socket for `address`. Errors are ignored, because connections to a stale socket simply fail.
    pub fn remove_socket(&self, address: &str) {
        let _ = fs::remove_file(self.socket_path(address));
    }

    /// Connects to the socket for `address`. Fails immediately unless a process of the same user is listening on it.
    pub async fn connect(&self, address: &str) -> io::Result<Socket> {
        require_same_user(system::connect(&self.socket_path(address)).await?)
    }
}

/// A Unix socket listener, created by [`HostDirectory::listen`].
#[derive(Debug)]
pub struct SocketListener(system::Listener);

impl SocketListener {
    /// Polls for the next connection. Returns `ConnectionRefused` if the peer belongs to another user.
    pub fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<Socket>> {
        Poll::Ready(require_same_user(ready!(self.0.poll_accept(context))?.0))
    }
}

fn require_same_user(socket: Socket) -> io::Result<Socket> {
    match system::is_same_user(&socket) {
        true => Ok(socket),
        false => Err(io::Error::new(
            ErrorKind::ConnectionRefused,
            "the process at the other end of the Unix socket belongs to another user",
        )),
    }
}
