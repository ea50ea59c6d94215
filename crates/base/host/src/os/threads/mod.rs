//! The stacks and scheduling of threads. Scheduling requests are hints: if the system rejects one, nothing changes.

#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(target_os = "macos", path = "macos.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod system;

use std::io;
use std::time::Duration;

/// Runs a program's main function with the 8 MiB of stack that are usual on Unix. Windows provides only 1 MiB, so a new
/// thread runs it there. Must be called on the main thread.
///
/// # Errors
///
/// Fails if the thread cannot be started.
pub fn run_with_large_stack<T: Send + 'static>(main: fn() -> T) -> io::Result<T> {
    system::run_with_large_stack(main)
}

/// Sets the calling thread's scheduler time slice.
///
/// This does not change the CPU shares of threads with equal priority, but a thread that wakes up can preempt one with
/// a longer slice. Compute threads therefore request long slices, and I/O threads short ones. Linux supports this since
/// 6.12, for 0.1 to 100 ms; elsewhere it has no effect.
pub fn set_time_slice(length: Duration) {
    system::set_time_slice(length);
}

/// Lets other threads run before the calling thread. Without competition, it is no slower.
///
/// - Linux sets its niceness to that of the main thread plus `steps`. Each step reduces its CPU share by a fifth
///   relative to a competing thread.
/// - macOS subtracts `steps` from its priority, which is 31 by default.
/// - Windows stops raising its priority after a wait, so that other threads preempt it when they wake up.
pub fn lower_thread_priority(steps: i32) {
    system::lower_thread_priority(steps);
}
