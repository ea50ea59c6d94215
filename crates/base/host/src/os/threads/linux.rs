//! Threads on Linux, where each has its own niceness.

use std::io;
use std::time::Duration;

pub fn run_with_large_stack<T>(main: fn() -> T) -> io::Result<T> {
    Ok(main())
}

#[allow(unsafe_code)]
pub fn set_time_slice(length: Duration) {
    const SIZE: libc::c_uint = size_of::<libc::sched_attr>() as libc::c_uint;
    let this_thread = 0;
    let no_flags = 0;
    let mut attributes = std::mem::MaybeUninit::<libc::sched_attr>::zeroed();
    // SAFETY: the first call writes at most `SIZE` bytes of integers through the pointer, and the zeroed value is
    // also valid. The second call reads them. Neither retains the pointer, and they affect only this thread's
    // scheduling.
    unsafe {
        let attr = attributes.as_mut_ptr();
        // Preserve the thread's policy and niceness. Older kernels reject the call, and nothing changes.
        if libc::syscall(libc::SYS_sched_getattr, this_thread, attr, SIZE, no_flags) == 0
            && [libc::SCHED_OTHER, libc::SCHED_BATCH].iter().any(|policy| *policy as u32 == (*attr).sched_policy)
        {
            (*attr).sched_runtime = u64::try_from(length.as_nanos()).unwrap_or(u64::MAX);
            let _ignored = libc::syscall(libc::SYS_sched_setattr, this_thread, attr, no_flags);
        }
    }
}

#[allow(unsafe_code)]
pub fn lower_thread_priority(steps: i32) {
    const NICENESS_MAX: libc::c_int = 19;
    let this_thread = 0;
    let main_thread = std::process::id();
    // SAFETY: the calls take and return only integers, and affect only this thread's scheduling. An error reads as
    // a niceness of -1, which is close enough to the default.
    unsafe {
        // The thread's own niceness may already include the steps, because threads inherit it and pools reuse them.
        let base = libc::getpriority(libc::PRIO_PROCESS, main_thread);
        let _ignored = libc::setpriority(libc::PRIO_PROCESS, this_thread, (base + steps).min(NICENESS_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[allow(unsafe_code)]
    fn niceness() -> i32 {
        // SAFETY: the call takes and returns only integers. On Linux, process 0 is the calling thread.
        unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) }
    }

    #[test]
    fn priority_is_lowered_only_once() {
        fn lower() -> i32 {
            lower_thread_priority(5);
            niceness()
        }
        let expected = (niceness() + 5).min(19);
        let parent = std::thread::spawn(|| [lower(), std::thread::spawn(lower).join().unwrap(), lower()]);
        assert_eq!(parent.join().unwrap(), [expected; 3]);
    }

    #[allow(unsafe_code)]
    #[test]
    fn setting_time_slice_preserves_niceness() {
        std::thread::spawn(move || {
            // SAFETY: the call takes and returns only integers.
            assert_eq!(unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, 7) }, 0);
            set_time_slice(Duration::from_millis(1));
            assert_eq!(niceness(), 7);
            lower_thread_priority(50);
            set_time_slice(Duration::from_millis(20));
            assert_eq!(niceness(), 19);
        })
        .join()
        .unwrap();
    }
}
