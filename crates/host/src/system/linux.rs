//! The calls of Linux. `elsewhere.rs` has the same.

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

fn denied(why: &str) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, why)
}

fn check_private(file: &File) -> io::Result<()> {
    match file.metadata()? {
        found if found.uid() != geteuid().as_raw() => Err(denied("it belongs to another user")),
        found if found.mode() & 0o077 != 0 => Err(denied("it is open to other users")),
        _ => Ok(()),
    }
}

/// Fine if it is there.
pub fn create_private_folder(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Fails unless it is this user's alone.
pub fn open_private_folder(path: &Path) -> io::Result<File> {
    let folder = File::options().read(true).custom_flags(libc::O_DIRECTORY).open(path)?;
    check_private(&folder).map(|()| folder)
}

pub fn descriptor(file: &File) -> u32 {
    file.as_raw_fd().cast_unsigned()
}

/// A short path to what is open, whatever has become of its name. That of a socket may have 107 bytes.
pub fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", descriptor(file)).into()
}

pub fn listen(path: &Path) -> io::Result<Listener> {
    Listener::bind(path)
}

pub async fn connect(path: &Path) -> io::Result<Socket> {
    Socket::connect(path).await
}

/// By the kernel's word.
pub fn is_of_this_user(socket: &Socket) -> bool {
    socket.peer_cred().is_ok_and(|other| other.uid() == geteuid().as_raw())
}

/// Empty memory that no folder lists, and that ends with the last who has it open or mapped.
pub fn create_memory(name: &str) -> io::Result<File> {
    let file = File::from(memfd_create(name, MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
    file.set_permissions(Permissions::from_mode(0o600)).map(|()| file)
}

fn seals(stays_writable: bool) -> SealFlags {
    let of_length = SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL;
    if stays_writable { of_length } else { of_length | SealFlags::WRITE }
}

/// From now on nobody can change its length, nor, unless it stays writable, its bytes.
pub fn seal(memory: &File, stays_writable: bool) -> io::Result<()> {
    Ok(fcntl_add_seals(memory, seals(stays_writable))?)
}

/// What another process has open, if that is this user's memory of this name, and sealed.
pub fn open_memory(pid: u32, descriptor: u32, name: &str, is_writable: bool) -> io::Result<File> {
    // Both numbers may stand for anything by now, a device too: it is looked at before it is opened.
    let found = File::options().read(true).custom_flags(libc::O_PATH).open(format!("/proc/{pid}/fd/{descriptor}"))?;
    if fs::read_link(path_of(&found))? != Path::new(&format!("/memfd:{name} (deleted)")) {
        return Err(ErrorKind::NotFound.into());
    }
    let memory = File::options().read(true).write(is_writable).open(path_of(&found))?;
    check_private(&memory)?;
    if fcntl_get_seals(&memory)?.contains(seals(is_writable)) { Ok(memory) } else { Err(denied("it is not sealed")) }
}

/// Locks of an open file, not of a process: the kernel ends them with it, and a new process with an old id has none.
fn byte_lock(file: &File, command: libc::c_int, byte: u32) -> io::Result<libc::c_int> {
    // SAFETY: it is nothing but numbers.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    (lock.l_type, lock.l_start, lock.l_len) = (libc::F_WRLCK as _, byte as _, 1);
    // SAFETY: both commands take a pointer to a `flock`, which outlives the call.
    match unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(lock.l_type.into()),
    }
}

/// Holds a number for as long as the file is open. Fails at once if somebody else does.
pub fn hold_number(file: &File, number: u32) -> io::Result<()> {
    byte_lock(file, libc::F_OFD_SETLK, number).map(drop)
}

/// Whether somebody else does; in doubt, yes.
pub fn is_number_held(file: &File, number: u32) -> bool {
    !byte_lock(file, libc::F_OFD_GETLK, number).is_ok_and(|found| found == libc::F_UNLCK)
}

/// Since the host started: the same for all its processes, and never set.
pub fn uptime() -> Duration {
    // SAFETY: it is nothing but numbers.
    let mut time: libc::timespec = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer outlives the call. Every Linux has this clock, so it does not fail.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
