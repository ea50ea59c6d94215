//! The calls that Linux and macOS have in common. `windows.rs` provides stubs with the same signatures.

use std::fs::{DirBuilder, File};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use rustix::process::geteuid;

use super::{Backend, native};

/// One end of a connection between two processes of this host.
pub type Socket = tokio::net::UnixStream;
pub type Listener = tokio::net::UnixListener;

/// Returns this system's backend.
pub fn backend() -> io::Result<&'static dyn Backend> {
    Ok(native::BACKEND)
}

pub(super) fn permission_denied(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, reason)
}

pub(super) fn check_private(file: &File) -> io::Result<()> {
    match file.metadata()? {
        metadata if metadata.uid() != geteuid().as_raw() => Err(permission_denied("it is owned by another user")),
        metadata if metadata.mode() & 0o077 != 0 => {
            Err(permission_denied("its permissions allow access by other users"))
        }
        _ => Ok(()),
    }
}

/// Creates a directory that only the current user can access. Succeeds if the path already exists.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Opens a directory. Fails unless the current user owns it and no other user has access.
pub fn open_private_dir(path: &Path) -> io::Result<File> {
    let dir = File::options().read(true).custom_flags(libc::O_DIRECTORY).open(path)?;
    check_private(&dir).map(|()| dir)
}

pub fn listen(path: &Path) -> io::Result<Listener> {
    Listener::bind(path)
}

pub async fn connect(path: &Path) -> io::Result<Socket> {
    Socket::connect(path).await
}

/// Returns whether the peer runs as the current user, according to the kernel's peer credentials.
pub fn is_same_user(socket: &Socket) -> bool {
    socket.peer_cred().is_ok_and(|peer| peer.uid() == geteuid().as_raw())
}

pub(super) fn write_parts(file: &File, parts: &[&[u8]]) -> io::Result<()> {
    let mut writer = BufWriter::new(file);
    for part in parts {
        writer.write_all(part)?;
    }
    writer.flush()
}

/// Returns the time since boot, including sleep. All processes on the host share this clock, and it cannot be set.
pub fn uptime() -> Duration {
    // SAFETY: `timespec` contains only integers, so all zeros is a valid value.
    let mut time: libc::timespec = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer outlives the call. The clock always exists, so the call cannot fail.
    unsafe { libc::clock_gettime(native::UPTIME_CLOCK, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
