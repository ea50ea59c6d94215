//! Stubs of `linux.rs` for other platforms. Opening the private directory fails, so the other functions are never
//! reached.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// One end of a connection between two processes of this host.
pub type Socket = tokio::net::TcpStream;
pub type Listener = tokio::net::TcpListener;

fn unsupported<T>() -> io::Result<T> {
    Err(io::Error::new(ErrorKind::Unsupported, "this feature is only supported on Linux"))
}

pub fn create_private_dir(_: &Path) -> io::Result<()> {
    unsupported()
}

pub fn open_private_dir(_: &Path) -> io::Result<File> {
    unsupported()
}

pub fn descriptor(_: &File) -> u32 {
    0
}

pub fn path_of(_: &File) -> PathBuf {
    PathBuf::new()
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

pub fn create_memory(_: &str) -> io::Result<File> {
    unsupported()
}

pub fn seal(_: &File, _: bool) -> io::Result<()> {
    unsupported()
}

pub fn open_memory(_: u32, _: u32, _: &str, _: bool) -> io::Result<File> {
    unsupported()
}

pub fn lock_byte(_: &File, _: u32) -> io::Result<()> {
    unsupported()
}

pub fn is_byte_locked(_: &File, _: u32) -> bool {
    true
}

pub fn uptime() -> Duration {
    Duration::ZERO
}
