//! Threads on macOS.

use std::io;
use std::time::Duration;

pub fn run_with_large_stack<T>(main: fn() -> T) -> io::Result<T> {
    Ok(main())
}

pub fn set_time_slice(_length: Duration) {}

/// Lowers the POSIX priority. Niceness would affect the whole process, and a lower quality of service throttles I/O.
#[allow(unsafe_code)]
pub fn lower_thread_priority(steps: i32) {
    let mut policy = 0;
    // SAFETY: a zeroed `sched_param` is valid. The calls retain no pointer, and affect only this thread's scheduling.
    unsafe {
        let mut parameters: libc::sched_param = std::mem::zeroed();
        if libc::pthread_getschedparam(libc::pthread_self(), &raw mut policy, &raw mut parameters) == 0 {
            parameters.sched_priority = (parameters.sched_priority - steps).max(libc::sched_get_priority_min(policy));
            let _ignored = libc::pthread_setschedparam(libc::pthread_self(), policy, &raw const parameters);
        }
    }
}
