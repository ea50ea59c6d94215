//! Memory and CPU time.

// The meters are compared with the real clock.
#![allow(clippy::disallowed_methods)]

use std::hint::black_box;
use std::time::{Duration, Instant};

use overlay_host::os;

use crate::processes::{UNUSED_PID, is_wine, wait_until};

const WORK: Duration = Duration::from_millis(100);
/// The largest error of a coarse clock: one step each of user and system time.
const TOLERANCE: Duration = Duration::from_millis(32);

fn thread_cpu() -> Duration {
    os::thread_usage().unwrap().cpu
}

fn work() {
    let before = thread_cpu();
    wait_until(|| thread_cpu() >= before + WORK);
}

#[test]
fn written_memory_counts_as_used() {
    let before = os::anonymous_memory_bytes().unwrap();
    let _buffer = black_box(vec![1_u8; 64 << 20]);
    let used = os::anonymous_memory_bytes().unwrap().saturating_sub(before);
    assert!((32 << 20..256 << 20).contains(&used), "{used}");
    let resident = os::resident_bytes(std::process::id()).unwrap();
    assert!((32 << 20..os::memory_available().unwrap()).contains(&resident), "{resident}");
}

#[test]
fn work_counts_for_its_thread_and_process_only() {
    let start = Instant::now();
    let process_before = os::cpu_time(std::process::id()).unwrap();
    let thread_before = thread_cpu();
    std::thread::spawn(work).join().unwrap();
    assert!(start.elapsed() >= WORK - TOLERANCE);
    assert!(thread_cpu() - thread_before <= TOLERANCE);
    assert!(os::cpu_time(std::process::id()).unwrap() - process_before >= WORK - 2 * TOLERANCE);
}

#[test]
fn thread_clock_resolves_short_jobs() {
    let Some(mut previous) = os::thread_cpu_time() else {
        assert!(is_wine(), "only Wine lacks the clock");
        return;
    };
    wait_until(|| {
        let now = os::thread_cpu_time().unwrap();
        let step = now - std::mem::replace(&mut previous, now);
        !step.is_zero() && step < Duration::from_micros(100)
    });
}

#[test]
fn missing_process_has_no_readings() {
    assert_eq!(os::cpu_time(UNUSED_PID), None);
    assert_eq!(os::resident_bytes(UNUSED_PID), None);
}
