//! Measures the generator's CPU usage, on systems that report it.

use std::time::{Duration, Instant};

use overlay_host::os;

/// Returns the number of cores of this machine.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Measures the CPU usage of this process over a period.
pub struct CpuMeter {
    started: Instant,
    cpu_at_start: Option<Duration>,
}

impl CpuMeter {
    /// Starts measuring.
    pub fn start() -> CpuMeter {
        CpuMeter { started: Instant::now(), cpu_at_start: os::cpu_time(std::process::id()) }
    }

    /// Returns the average number of cores used since the start, or `None` if unavailable.
    pub fn cores_used(&self) -> Option<f64> {
        let used = os::cpu_time(std::process::id())?.checked_sub(self.cpu_at_start?)?;
        Some(used.as_secs_f64() / self.started.elapsed().as_secs_f64())
    }
}
