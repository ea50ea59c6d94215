//! `STATE_DIR/host`, which is its owner's alone: a socket for each node, called by the address at which that is dialled,
//! and notes on where the cache is.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::task::{Context, Poll, ready};

use crate::system::{self, Socket};

const FOLDER: &str = "host";

/// The folder, open and checked.
#[derive(Debug)]
pub struct HostFolder(File);

impl HostFolder {
    /// Makes it if need be. Fails like [`HostFolder::open`].
    pub fn create(state_dir: &Path) -> io::Result<HostFolder> {
        system::create_private_folder(&state_dir.join(FOLDER))?;
        HostFolder::open(state_dir)
    }

    /// Fails with `NotFound` if no node ran here, with `PermissionDenied` if it is another user's or open to others, and
    /// with `Unsupported` on other systems than Linux. Go on over TCP then, and without a cache.
    pub fn open(state_dir: &Path) -> io::Result<HostFolder> {
        system::open_private_folder(&state_dir.join(FOLDER)).map(HostFolder)
    }

    /// Good while this value lives.
    pub(crate) fn path(&self) -> PathBuf {
        system::path_of(&self.0)
    }

    fn socket_path(&self, address: &str) -> PathBuf {
        self.path().join(format!("{}.sock", address.replace('/', "_")))
    }

    /// Listens for those who would dial this address. Only for who has its TCP port: a socket that is there is replaced.
    /// Must be called within a runtime.
    pub fn listen(&self, address: &str) -> io::Result<SocketListener> {
        self.remove_socket(address);
        system::listen(&self.socket_path(address)).map(SocketListener)
    }

    /// One that stays is in nobody's way: nobody answers there.
    pub fn remove_socket(&self, address: &str) {
        let _ = fs::remove_file(self.socket_path(address));
    }

    /// Fails at once unless a process of this user listens here for that address.
    pub async fn connect(&self, address: &str) -> io::Result<Socket> {
        of_this_user(system::connect(&self.socket_path(address)).await?)
    }
}

/// See [`HostFolder::listen`].
#[derive(Debug)]
pub struct SocketListener(system::Listener);

impl SocketListener {
    /// The next connection; `ConnectionRefused` for one of another user.
    pub fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<Socket>> {
        Poll::Ready(of_this_user(ready!(self.0.poll_accept(context))?.0))
    }
}

fn of_this_user(socket: Socket) -> io::Result<Socket> {
    match system::is_of_this_user(&socket) {
        true => Ok(socket),
        false => Err(io::Error::new(ErrorKind::ConnectionRefused, "another user is at the other end")),
    }
}
