//! The number and scheduling priorities of a node's threads, and the runtimes for plans and probes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::NodeId;
use overlay_core::moment::Moment;
use overlay_scheduler::cpu_pool::JobRunner;
use overlay_scheduler::executor::Clock;
use tokio::runtime::Handle;

use super::os;
use crate::config::Config;

/// The minimum number of plan threads, however small the budget. An operator that computes without yielding, such as a
/// nested loop join, blocks its thread; spare threads let other queries continue.
const PLAN_THREADS_MIN: usize = 4;

/// The maximum number of I/O threads. More do not speed up a connection, which is a single task.
const IO_THREADS_MAX: usize = 2;

/// The environment variable with which `up` divides the machine's cores among the nodes that it starts.
pub const THREADS_VARIABLE: &str = "OVERLAY_THREADS";

/// Returns the number of threads for scans, which is also the number for plans: the configured value, else the value
/// from `up`, else the number of cores.
pub(crate) fn thread_budget(config: &Config) -> usize {
    let from_env = || std::env::var(THREADS_VARIABLE).ok()?.parse().ok().filter(|threads| *threads > 0);
    match config.limits.threads {
        0 => from_env().unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from)),
        threads => threads,
    }
}

/// Returns the other nodes on this host if all nodes together have more scan threads than the host has cores, and
/// therefore compete for them. Otherwise the result is empty.
pub(crate) fn colocated_nodes(config: &Config, me: &NodeId) -> BTreeSet<NodeId> {
    let host = config.processes.get(me).map(|process| &process.host);
    let processes = config.processes.values().filter(|process| Some(&process.host) == host && process.id != *me);
    let colocated: BTreeSet<NodeId> = processes.map(|process| process.id.clone()).collect();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if (colocated.len() + 1) * thread_budget(config) > cores { colocated } else { BTreeSet::new() }
}

/// The time slice of scan threads. It exceeds the system default (3 ms), so that other threads preempt them on wakeup.
/// A query switches threads five times, and on a saturated machine each switch otherwise waited up to 4 ms. A longer
/// slice gains nothing.
const SCAN_TIME_SLICE: Duration = Duration::from_millis(20);
/// The time slice of I/O threads.
const IO_TIME_SLICE: Duration = Duration::from_micros(500);

/// The niceness added to scan threads.
///
/// An I/O thread does little work per scan, but serves all scans. At equal priority it soon uses up its fair share of
/// the core and waits for the next scan, which delays everything queued behind it, including rejections and small
/// results. The cost is that scans get a ninth of the CPU share of other CPU-bound programs.
const SCAN_NICENESS: i32 = 10;

/// Sets the scheduling parameters of a scan thread.
pub(crate) fn init_scan_thread() {
    os::set_time_slice(SCAN_TIME_SLICE);
    os::lower_thread_priority(SCAN_NICENESS);
}

/// Returns a function that runs a job and measures its CPU time.
///
/// Time during which the thread was preempted is excluded: on a saturated machine it is a third of the total, and falls
/// on teams unevenly. If the thread blocked, for example on the disk, the elapsed time counts instead, because the
/// thread was unavailable to other jobs.
pub(crate) fn cpu_time_job_runner(clock: Clock) -> JobRunner {
    Arc::new(move |job| {
        let (start, before) = (clock(), os::thread_usage());
        job();
        let elapsed = clock().since(start);
        match (before, os::thread_usage()) {
            (Some(before), Some(after)) if before.voluntary_switches == after.voluntary_switches => {
                after.cpu.saturating_sub(before.cpu)
            }
            _ => elapsed,
        }
    })
}

/// Returns a clock that measures the calling thread's CPU time. Only readings from the same thread are comparable.
/// Falls back to `clock` on systems without thread CPU time.
pub(crate) fn work_clock(clock: Clock) -> Clock {
    Arc::new(move || os::thread_cpu_time().map_or_else(|| clock(), Moment::after))
}

/// Sets the scheduling parameters of a latency-sensitive thread. This applies to the I/O threads of the runtime that
/// calls [`crate::node::Node::start`], and to plan threads, whose work is usually short and has a waiting client.
pub fn init_io_thread() {
    os::set_time_slice(IO_TIME_SLICE);
}

/// Returns the number of I/O threads. It never exceeds the available cores, because work on one thread wakes the others
/// to look for tasks.
pub fn io_threads(config: &Config) -> usize {
    thread_budget(config).min(IO_THREADS_MAX)
}

/// A runtime for work other than serving connections.
pub(crate) enum SideRuntime {
    /// A dedicated runtime that shuts down on drop. It is `None` only during the drop.
    Dedicated(Option<tokio::runtime::Runtime>),
    /// The runtime that started the node.
    Shared(Handle),
}

impl SideRuntime {
    /// Starts a runtime for plans with `threads` threads, and at least [`PLAN_THREADS_MIN`].
    pub fn for_plans(threads: usize) -> io::Result<SideRuntime> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads.max(PLAN_THREADS_MIN))
            .thread_name("plan")
            .on_thread_start(init_io_thread)
            // Deep plans recurse deeply; `sql_policy` limits the depth.
            .thread_stack_size(16 << 20)
            .enable_time()
            .build()?;
        Ok(SideRuntime::Dedicated(Some(runtime)))
    }

    /// Starts the single-threaded runtime for probes.
    pub fn for_probes() -> io::Result<SideRuntime> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(1).thread_name("probe").on_thread_start(init_io_thread).enable_all();
        Ok(SideRuntime::Dedicated(Some(builder.build()?)))
    }

    /// Returns the handle for spawning tasks.
    pub fn handle(&self) -> &Handle {
        match self {
            SideRuntime::Dedicated(runtime) => runtime.as_ref().expect("the runtime is taken only on drop").handle(),
            SideRuntime::Shared(handle) => handle,
        }
    }
}

impl Drop for SideRuntime {
    fn drop(&mut self) {
        if let SideRuntime::Dedicated(runtime) = self
            && let Some(runtime) = runtime.take()
        {
            // This drop runs inside another runtime, where blocking on tasks is not allowed.
            runtime.shutdown_background();
        }
    }
}
