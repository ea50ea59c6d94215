//! Stubs of `unix.rs`. There is no backend and therefore no host directory, so the other functions are never reached.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use super::Backend;

/// One end of a connection between two processes of this host.
pub type Socket = tokio::net::TcpStream;
pub type Listener = tokio::net::TcpListener;

fn unsupported<T>() -> io::Result<T> {
    Err(io::Error::new(ErrorKind::Unsupported, "Unix socket links and the host cache require Linux or macOS"))
}

pub fn backend() -> io::Result<&'static dyn Backend> {
    unsupported()
}

pub fn create_private_dir(_: &Path) -> io::Result<()> {
    unsupported()
}

pub fn open_private_dir(_: &Path) -> io::Result<File> {
    unsupported()
}

pub fn listen(_: &Path) -> io::Result<Listener> {
    unsupported()
}

pub async fn connect(_: &Path) -> io::Result<Socket> {
    unsupported()
}

pub fn is_same_user(_: &Socket) -> bool {
    false
}

pub fn uptime() -> Duration {
    Duration::ZERO
}
