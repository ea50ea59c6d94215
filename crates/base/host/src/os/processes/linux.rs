//! Processes on Linux: process descriptors, `/proc` and systemd.

use std::io;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use rustix::process::{PidfdFlags, pidfd_open, pidfd_send_signal};

use super::Signal;
pub use super::unix::*;

/// A process descriptor, if the kernel provides one.
#[derive(Debug)]
pub struct Handle(Option<OwnedFd>);

impl Handle {
    pub fn open(pid: u32) -> Handle {
        Handle(to_pid(pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok()))
    }

    pub fn send(&self, pid: u32, signal: Signal) -> io::Result<()> {
        match &self.0 {
            Some(descriptor) => ignore_missing_process(pidfd_send_signal(descriptor, to_posix(signal))),
            None => send_by_id(pid, signal),
        }
    }
}

pub fn pid_scope() -> Vec<u8> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let namespace = std::fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    format!("{boot}{}", namespace.display()).into_bytes()
}

pub fn command_line(pid: u32) -> Vec<String> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    text.split_terminator('\0').map(str::to_owned).collect()
}

/// Disables transparent huge pages for this process and its children.
///
/// The allocator requests huge pages for its arenas. On a virtual machine, the first access to each huge page took 5
/// ms, and a process made four such accesses during startup, with no measurable benefit later.
#[allow(unsafe_code)]
pub fn configure_process() {
    let [disable, unused]: [libc::c_ulong; 2] = [1, 0];
    // SAFETY: this option takes only integers and affects only how the kernel handles later page faults.
    let _ignored = unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, disable, unused, unused, unused) };
}

pub fn systemd_user_id() -> Option<u32> {
    Some(rustix::process::geteuid().as_raw())
}

pub fn notify_service_manager(state: &str) {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let address = match path.as_bytes() {
        // A socket in the abstract namespace.
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(&path),
    };
    let send_result = address.and_then(|to| UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &to));
    if let Err(error) = send_result {
        tracing::warn!(%error, "cannot notify the service manager of {state}");
    }
}
