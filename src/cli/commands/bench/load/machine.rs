//! Measures the CPU usage of processes, on systems that report it.

use std::time::{Duration, Instant};

use overlay_node::runtime::os;

/// Returns the number of cores of this machine.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Measures the CPU usage of the generator and the nodes over a period, in cores.
pub struct CpuMeter {
    started: Instant,
    generator_cpu_at_start: Option<Duration>,
    nodes_cpu_at_start: Option<Duration>,
    pids: Vec<u32>,
}

impl CpuMeter {
    /// Starts measuring this process, which is the generator, and the nodes with the given process ids.
    pub fn start(pids: Vec<u32>) -> CpuMeter {
        let started = Instant::now();
        CpuMeter {
            started,
            generator_cpu_at_start: os::cpu_time(std::process::id()),
            nodes_cpu_at_start: total_cpu_time(&pids),
            pids,
        }
    }

    /// Returns the average number of cores used by the generator and by the nodes since the start, or `None` if
    /// unavailable.
    pub fn cores_used(&self) -> Option<(f64, f64)> {
        let seconds = self.started.elapsed().as_secs_f64();
        let average = |now: Option<Duration>, at_start: Option<Duration>| {
            Some((now?.checked_sub(at_start?)?).as_secs_f64() / seconds)
        };
        Some((
            average(os::cpu_time(std::process::id()), self.generator_cpu_at_start)?,
            average(total_cpu_time(&self.pids), self.nodes_cpu_at_start)?,
        ))
    }
}

fn total_cpu_time(pids: &[u32]) -> Option<Duration> {
    pids.iter().map(|pid| os::cpu_time(*pid)).sum()
}
