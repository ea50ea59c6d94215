//! Measures memory and CPU time. Each function returns `None` if the system does not provide the value.

#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(target_os = "macos", path = "macos.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod system;
#[cfg(unix)]
mod unix;

use std::time::Duration;

/// Returns the memory available to this process in bytes: the machine's memory or, on Linux, a lower cgroup limit.
pub fn memory_available() -> Option<u64> {
    system::memory_available()
}

/// Returns a process's resident memory in bytes.
pub fn resident_bytes(pid: u32) -> Option<u64> {
    system::resident_bytes(pid)
}

/// Returns the memory that this process uses in bytes, excluding file-backed pages. On Windows, it is an upper bound.
/// The call takes microseconds.
pub fn anonymous_memory_bytes() -> Option<u64> {
    system::anonymous_memory_bytes()
}

/// Returns the CPU time of all threads of a process, with a resolution of 16 ms or better.
pub fn cpu_time(pid: u32) -> Option<Duration> {
    system::cpu_time(pid)
}

/// A thread's cumulative resource usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ThreadUsage {
    /// The CPU time. Where [`thread_cpu_time`] is unavailable, it advances in steps of up to 16 ms, so that only sums
    /// over many short jobs are accurate.
    pub cpu: Duration,
    /// The number of context switches in which the thread blocked instead of being preempted. Only Linux counts them.
    pub voluntary_switches: Option<i64>,
}

/// Returns the calling thread's resource usage.
pub fn thread_usage() -> Option<ThreadUsage> {
    system::thread_usage()
}

/// Returns the calling thread's CPU time, with a resolution of 1 µs or better. Wine has no such clock.
pub fn thread_cpu_time() -> Option<Duration> {
    system::thread_cpu_time()
}
