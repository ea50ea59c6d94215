//! Processes on macOS.

use std::io;

use super::Signal;
pub use super::unix::*;
pub use crate::os::process_table::command_line;

/// Empty, because macOS identifies a process only by its id.
#[derive(Debug)]
pub struct Handle;

impl Handle {
    pub fn open(_pid: u32) -> Handle {
        Handle
    }

    pub fn send(&self, pid: u32, signal: Signal) -> io::Result<()> {
        send_by_id(pid, signal)
    }
}

/// Returns the machine's UUID, or zeros if it is unavailable. The host name would change with the network.
#[allow(unsafe_code)]
pub fn pid_scope() -> Vec<u8> {
    let mut uuid = [0; 16];
    let timeout = libc::timespec { tv_sec: 5, tv_nsec: 0 };
    // SAFETY: the call reads the timeout, writes 16 bytes, and retains neither pointer.
    let _ignored = unsafe { libc::gethostuuid(uuid.as_mut_ptr(), &raw const timeout) };
    uuid.to_vec()
}

pub fn configure_process() {}

pub fn systemd_user_id() -> Option<u32> {
    None
}

pub fn notify_service_manager(_state: &str) {}
