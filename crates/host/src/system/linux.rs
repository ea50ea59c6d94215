//! Wrappers for Linux system calls. `elsewhere.rs` provides stubs with the same signatures.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, fcntl_get_seals, memfd_create};
use rustix::process::geteuid;

/// One end of a connection between two processes of this host.
pub type Socket = tokio::net::UnixStream;
pub type Listener = tokio::net::UnixListener;

fn permission_denied(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, reason)
}

fn check_private(file: &File) -> io::Result<()> {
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

pub fn descriptor(file: &File) -> u32 {
    file.as_raw_fd().cast_unsigned()
}

/// Returns a short path to an open file that stays valid if the file is renamed or removed. Socket paths are limited to
/// 107 bytes.
pub fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", descriptor(file)).into()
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

/// Creates an empty anonymous memory file (memfd). It is freed when its last descriptor and mapping are closed.
pub fn create_memory(name: &str) -> io::Result<File> {
    let file = File::from(memfd_create(name, MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
    file.set_permissions(Permissions::from_mode(0o600)).map(|()| file)
}

fn seals(stays_writable: bool) -> SealFlags {
    let size_seals = SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL;
    if stays_writable { size_seals } else { size_seals | SealFlags::WRITE }
}

/// Seals the file against resizing and, unless `stays_writable` is set, against writes.
pub fn seal(memory: &File, stays_writable: bool) -> io::Result<()> {
    Ok(fcntl_add_seals(memory, seals(stays_writable))?)
}

/// Opens a memfd of another process. Fails unless it has the given name, is private to the current user and is sealed.
pub fn open_memory(pid: u32, descriptor: u32, name: &str, is_writable: bool) -> io::Result<File> {
    // The PID and descriptor may have been reused for anything, even a device, so inspect the target before opening it.
    let target = File::options().read(true).custom_flags(libc::O_PATH).open(format!("/proc/{pid}/fd/{descriptor}"))?;
    if fs::read_link(path_of(&target))? != Path::new(&format!("/memfd:{name} (deleted)")) {
        return Err(ErrorKind::NotFound.into());
    }
    let memory = File::options().read(true).write(is_writable).open(path_of(&target))?;
    check_private(&memory)?;
    if fcntl_get_seals(&memory)?.contains(seals(is_writable)) {
        Ok(memory)
    } else {
        Err(permission_denied("the shared memory file is not sealed"))
    }
}

/// Sets or tests an open file description (OFD) lock on one byte. The lock belongs to the open file, not the process:
/// the kernel releases it on close, and a process that reuses a PID does not inherit it.
fn fcntl_byte_lock(file: &File, command: libc::c_int, byte: u32) -> io::Result<libc::c_int> {
    // SAFETY: `flock` contains only integers, so all zeros is a valid value.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    (lock.l_type, lock.l_start, lock.l_len) = (libc::F_WRLCK as _, byte as _, 1);
    // SAFETY: both commands take a pointer to a `flock`, which outlives the call.
    match unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(lock.l_type.into()),
    }
}

/// Locks the byte at offset `number` until the file is closed. Fails immediately if it is already locked.
pub fn lock_byte(file: &File, number: u32) -> io::Result<()> {
    fcntl_byte_lock(file, libc::F_OFD_SETLK, number).map(drop)
}

/// Returns whether another open file holds the lock on the byte at offset `number`. Returns `true` on error.
pub fn is_byte_locked(file: &File, number: u32) -> bool {
    !fcntl_byte_lock(file, libc::F_OFD_GETLK, number).is_ok_and(|lock_type| lock_type == libc::F_UNLCK)
}

/// Returns the time since boot. All processes on the host share this clock, and it cannot be set.
pub fn uptime() -> Duration {
    // SAFETY: `timespec` contains only integers, so all zeros is a valid value.
    let mut time: libc::timespec = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer outlives the call. `CLOCK_BOOTTIME` is always available on Linux, so the call cannot fail.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
