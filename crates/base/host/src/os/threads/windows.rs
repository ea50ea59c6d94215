//! Threads on Windows.

use std::io;
use std::time::Duration;

use windows_sys::Win32::Foundation::TRUE;
use windows_sys::Win32::System::Threading::{GetCurrentThread, SetThreadPriorityBoost};

const MAIN_STACK_BYTES: usize = 8 << 20;

pub fn run_with_large_stack<T: Send + 'static>(main: fn() -> T) -> io::Result<T> {
    let thread = std::thread::Builder::new().name("main".to_owned()).stack_size(MAIN_STACK_BYTES).spawn(main)?;
    Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}

pub fn set_time_slice(_length: Duration) {}

/// Disables priority boosts. Priorities are strict on Windows: with a lower base priority, the thread would run only
/// every few seconds while another program keeps the cores busy.
#[allow(unsafe_code)]
pub fn lower_thread_priority(_steps: i32) {
    let disable = TRUE;
    // SAFETY: the call affects only this thread's scheduling.
    let _ignored = unsafe { SetThreadPriorityBoost(GetCurrentThread(), disable) };
}
