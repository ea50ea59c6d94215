//! Meters on Windows. Its CPU times advance only every 15.6 ms, which is longer than most jobs, so threads are measured
//! in cycles of the processor's time stamp counter.

#![allow(unsafe_code)]

use std::os::windows::io::AsRawHandle;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use windows_sys::Win32::Foundation::{FILETIME, HANDLE};
use windows_sys::Win32::System::ProcessStatus::{K32GetProcessMemoryInfo, PROCESS_MEMORY_COUNTERS};
use windows_sys::Win32::System::Threading::{
    GetCurrentProcess, GetCurrentThread, GetProcessTimes, GetThreadTimes, PROCESS_QUERY_LIMITED_INFORMATION,
};
use windows_sys::Win32::System::WindowsProgramming::QueryThreadCycleTime;

use super::ThreadUsage;
pub use crate::os::process_table::memory_available;
use crate::os::win32::{check, open_process};

/// The number and length of the measurements of the cycle rate. They are short, so that some are not preempted.
const RATE_SAMPLES: usize = 10;
const RATE_SAMPLE_DURATION: Duration = Duration::from_micros(200);

pub fn resident_bytes(pid: u32) -> Option<u64> {
    let process = open_process(pid, PROCESS_QUERY_LIMITED_INFORMATION).ok()?;
    Some(memory_counters(process.as_raw_handle())?.WorkingSetSize as u64)
}

pub fn anonymous_memory_bytes() -> Option<u64> {
    // SAFETY: the call returns a constant.
    let counters = memory_counters(unsafe { GetCurrentProcess() })?;
    // The working set includes mapped files, and the committed memory includes pages that were never touched.
    Some(counters.WorkingSetSize.min(counters.PagefileUsage) as u64)
}

fn memory_counters(process: HANDLE) -> Option<PROCESS_MEMORY_COUNTERS> {
    let mut counters = PROCESS_MEMORY_COUNTERS::default();
    let size = size_of_val(&counters) as u32;
    // SAFETY: the call writes at most `size` bytes and does not retain the pointer.
    check(unsafe { K32GetProcessMemoryInfo(process, &raw mut counters, size) }).ok()?;
    Some(counters)
}

pub fn cpu_time(pid: u32) -> Option<Duration> {
    let process = open_process(pid, PROCESS_QUERY_LIMITED_INFORMATION).ok()?;
    let [created, exited, kernel, user] = &mut [FILETIME::default(); 4];
    // SAFETY: the handle is open, and the call writes one `FILETIME` through each pointer.
    check(unsafe { GetProcessTimes(process.as_raw_handle(), created, exited, kernel, user) }).ok()?;
    Some(to_duration(kernel) + to_duration(user))
}

pub fn thread_usage() -> Option<ThreadUsage> {
    Some(ThreadUsage { cpu: thread_cpu_time().or_else(coarse_thread_cpu_time)?, voluntary_switches: None })
}

fn coarse_thread_cpu_time() -> Option<Duration> {
    let [created, exited, kernel, user] = &mut [FILETIME::default(); 4];
    // SAFETY: the call writes one `FILETIME` through each pointer.
    check(unsafe { GetThreadTimes(GetCurrentThread(), created, exited, kernel, user) }).ok()?;
    Some(to_duration(kernel) + to_duration(user))
}

/// Converts from units of 100 ns.
fn to_duration(time: &FILETIME) -> Duration {
    Duration::from_nanos((u64::from(time.dwHighDateTime) << 32) | u64::from(time.dwLowDateTime)) * 100
}

pub fn thread_cpu_time() -> Option<Duration> {
    static CYCLES_PER_SECOND: LazyLock<Option<f64>> = LazyLock::new(|| measure_rate(thread_cycles));
    let rate = (*CYCLES_PER_SECOND)?;
    Duration::try_from_secs_f64(thread_cycles()? as f64 / rate).ok()
}

fn thread_cycles() -> Option<u64> {
    let mut cycles = 0;
    // SAFETY: the call writes one integer and does not retain the pointer.
    check(unsafe { QueryThreadCycleTime(GetCurrentThread(), &raw mut cycles) }).ok()?;
    Some(cycles)
}

/// Returns how far a counter advances per second while this thread runs, or `None` if it does not advance. Preemption
/// can only lower a sample, so the highest is the most accurate.
fn measure_rate(counter: impl Fn() -> Option<u64>) -> Option<f64> {
    let mut rate: f64 = 0.0;
    for _ in 0..RATE_SAMPLES {
        let start = Instant::now();
        let before = counter()?;
        while start.elapsed() < RATE_SAMPLE_DURATION {}
        let count = counter()?.checked_sub(before)?;
        rate = rate.max(count as f64 / start.elapsed().as_secs_f64());
    }
    (rate > 0.0).then_some(rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_the_rate_of_a_counter() {
        let start = Instant::now();
        let rate = measure_rate(|| Some(start.elapsed().as_nanos() as u64 * 3)).unwrap();
        assert!((2.7e9..3.1e9).contains(&rate), "{rate}");
        assert_eq!(measure_rate(|| Some(7)), None);
        assert_eq!(measure_rate(|| None), None);
    }
}
