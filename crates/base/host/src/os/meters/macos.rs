//! Meters on macOS.

use std::time::Duration;

use sysinfo::{Process, ProcessRefreshKind};

use super::ThreadUsage;
pub use super::unix::thread_cpu_time;
pub use crate::os::process_table::memory_available;
use crate::os::process_table::read_process;

pub fn resident_bytes(pid: u32) -> Option<u64> {
    read_process(pid, ProcessRefreshKind::nothing().with_memory(), Process::memory)
}

/// Returns the physical footprint, as Activity Monitor does. `sysinfo` has only the resident size, which includes mapped
/// files and omits compressed pages, and so falls when memory is short.
#[allow(unsafe_code)]
pub fn anonymous_memory_bytes() -> Option<u64> {
    // SAFETY: a zeroed `rusage_info_v0` is valid. The call writes one through the pointer and does not retain it.
    unsafe {
        let mut usage: libc::rusage_info_v0 = std::mem::zeroed();
        let status = libc::proc_pid_rusage(libc::getpid(), libc::RUSAGE_INFO_V0, (&raw mut usage).cast());
        (status == 0).then_some(usage.ri_phys_footprint)
    }
}

pub fn cpu_time(pid: u32) -> Option<Duration> {
    read_process(pid, ProcessRefreshKind::nothing().with_cpu(), Process::accumulated_cpu_time)
        .map(Duration::from_millis)
}

pub fn thread_usage() -> Option<ThreadUsage> {
    Some(ThreadUsage { cpu: thread_cpu_time()?, voluntary_switches: None })
}
