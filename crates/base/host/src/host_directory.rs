//! The directory `STATE_DIR/host`, which only its owner can access. It contains a Unix socket for each node, named
//! after the node's TCP address, and a directory for each writer of the cache.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use crate::system::{self, Backend, Socket};

const DIRECTORY_NAME: &str = "host";

/// An open handle to the host directory, whose owner and permissions have been verified.
#[derive(Debug, Clone)]
pub struct HostDirectory {
    /// Kept open because `path` may go through its descriptor.
    _file: Arc<File>,
    path: PathBuf,
    pub(crate) backend: &'static dyn Backend,
}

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
    /// - `Unsupported` on Windows.
    ///
    /// In each case, the caller should fall back to TCP and run without a cache.
    pub fn open(state_dir: &Path) -> io::Result<HostDirectory> {
        HostDirectory::open_with(state_dir, system::backend()?)
    }

    pub(crate) fn open_with(state_dir: &Path, backend: &'static dyn Backend) -> io::Result<HostDirectory> {
        let path = state_dir.join(DIRECTORY_NAME);
        let file = system::open_private_dir(&path)?;
        Ok(HostDirectory { path: backend.directory_path(&file, &path), _file: Arc::new(file), backend })
    }

    /// Returns a path to the directory that is valid while this value exists.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    fn socket_path(&self, address: &str) -> PathBuf {
        self.path().join(format!("{}.sock", address.replace('/', "_")))
    }

    /// Listens on the Unix socket for `address`, replacing any existing socket. The caller must own the corresponding
    /// TCP port. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// On macOS, returns `InvalidInput` if the socket's path exceeds 103 bytes. The caller should then use only TCP.
    pub fn listen(&self, address: &str) -> io::Result<SocketListener> {
        self.remove_socket(address);
        let path = self.socket_path(address);
        match system::listen(&path) {
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                let reason = format!("{} is too long for a Unix socket; choose a shorter state_dir", path.display());
                Err(io::Error::new(ErrorKind::InvalidInput, reason))
            }
            result => result.map(SocketListener),
        }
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

#[cfg(all(test, unix))]
mod tests {
    use std::future::poll_fn;

    use super::*;
    use crate::system::mapped_files::MappedFiles;

    const ADDRESS: &str = "127.0.0.1:1";
    const SOCKET_PATH_BYTES_MAX: usize = if cfg!(target_os = "linux") { 107 } else { 103 };

    /// Opens a host directory in which the full path of the socket has `bytes` bytes.
    fn with_socket_path_of(bytes: usize, parent: &Path, backend: &'static dyn Backend) -> HostDirectory {
        let fixed_bytes = format!("{}//host/{ADDRESS}.sock", parent.display()).len();
        let state_dir = parent.join("x".repeat(bytes - fixed_bytes));
        fs::create_dir(&state_dir).unwrap();
        HostDirectory::create(&state_dir).unwrap();
        HostDirectory::open_with(&state_dir, backend).unwrap()
    }

    async fn assert_connects(dir: &HostDirectory) {
        // Leave a stale socket, as a killed node does.
        drop(dir.listen(ADDRESS).unwrap());
        let listener = dir.listen(ADDRESS).unwrap();
        let _client = dir.connect(ADDRESS).await.unwrap();
        poll_fn(|context| listener.poll_accept(context)).await.unwrap();
    }

    #[tokio::test]
    async fn length_of_socket_path_is_limited_only_without_proc() {
        let parent = tempfile::tempdir_in("/tmp").unwrap();
        assert_connects(&with_socket_path_of(SOCKET_PATH_BYTES_MAX, parent.path(), &MappedFiles)).await;
        let too_long = with_socket_path_of(SOCKET_PATH_BYTES_MAX + 1, parent.path(), &MappedFiles);
        assert_eq!(too_long.listen(ADDRESS).unwrap_err().kind(), ErrorKind::InvalidInput);
        assert_eq!(too_long.connect(ADDRESS).await.unwrap_err().kind(), ErrorKind::InvalidInput);
        if cfg!(target_os = "linux") {
            assert_connects(&with_socket_path_of(200, parent.path(), system::native::BACKEND)).await;
        }
    }
}
