//! The number and scheduling priorities of a node's threads, and the runtimes for plans and probes.
//!
//! Every thread for which a client waits has the priority of the process, so it gets a fair share beside other programs.
//! Probes and heartbeats stay ahead of scans because their threads mostly sleep and have short time slices: the system
//! runs such a thread as soon as it wakes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use overlay_config::Config;
use overlay_core::NodeId;
use overlay_core::memory;
use overlay_core::moment::Moment;
use overlay_host::os;
use overlay_scheduler::cpu_pool::JobRunner;
use overlay_scheduler::executor::Clock;
use tokio::runtime::Handle;

use super::memory_account::release_thread_memory;

/// The minimum number of plan threads, however small the budget. An operator that computes without yielding, such as a
/// nested loop join, blocks its thread; spare threads let other queries continue.
const PLAN_THREADS_MIN: usize = 4;

/// The maximum number of I/O threads. More do not speed up a connection, which is a single task.
const IO_THREADS_MAX: usize = 2;

/// The time that [`shut_down`] waits. Idle threads end much sooner, and a blocked one must not delay the exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(250);

/// The environment variable with which `up` divides the machine's cores among the nodes that it starts.
pub const THREADS_VARIABLE: &str = "OVERLAY_THREADS";

/// Returns the number of threads for scans, which is also the number for plans: the configured value, else the value
/// from `up`, else the number of cores. Little memory lowers the last two.
pub fn thread_budget(config: &Config) -> usize {
    let from_env = || std::env::var(THREADS_VARIABLE).ok()?.parse().ok().filter(|threads| *threads > 0);
    match config.limits.threads {
        0 => {
            let cores = from_env().unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
            cores.min(memory::threads_max())
        }
        threads => threads,
    }
}

/// Returns the other nodes on this host if they compete with this node for cores, that is, if the host has fewer cores
/// than its nodes have scan threads. Otherwise returns an empty set.
pub fn colocated_nodes(config: &Config, me: &NodeId) -> BTreeSet<NodeId> {
    let host = config.processes.get(me).map(|process| &process.host);
    let processes = config.processes.values().filter(|process| Some(&process.host) == host && process.id != *me);
    let colocated: BTreeSet<NodeId> = processes.map(|process| process.id.clone()).collect();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if (colocated.len() + 1) * thread_budget(config) > cores { colocated } else { BTreeSet::new() }
}

/// The time slice of scan threads. It exceeds the system default (3 ms), so that other threads preempt them on wakeup.
/// This matters because a query switches threads five times, and with the default each switch waited up to 4 ms on a
/// saturated machine. A longer slice gains nothing.
const SCAN_TIME_SLICE: Duration = Duration::from_millis(20);
/// The time slice of I/O threads.
const IO_TIME_SLICE: Duration = Duration::from_micros(500);

/// The niceness added to threads that load partitions in the background, for an eighth of a scan thread's CPU time.
const LOAD_NICENESS: i32 = 10;

/// Sets the scheduling parameters of a thread that computes for a waiting client.
pub fn init_scan_thread() {
    os::set_time_slice(SCAN_TIME_SLICE);
}

/// Sets the scheduling parameters of a thread that loads partitions which are already served from disk. A query reads
/// one from there much faster than all its columns are loaded.
pub fn init_load_thread() {
    init_scan_thread();
    os::lower_thread_priority(LOAD_NICENESS);
}

/// Returns a function that runs a job and measures its CPU time.
///
/// Time during which the thread was preempted is excluded: on a saturated machine it is a third of the total, and
/// affects some teams more than others. If the thread blocked, for example on the disk, the elapsed time counts
/// instead, because the thread was unavailable to other jobs. Only Linux reports whether a thread blocked.
pub(crate) fn cpu_time_job_runner(clock: Clock) -> JobRunner {
    Arc::new(move |job| {
        let start = clock();
        let before = os::thread_usage();
        job();
        release_thread_memory();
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
pub fn work_clock(clock: Clock) -> Clock {
    Arc::new(move || os::thread_cpu_time().map_or_else(|| clock(), Moment::after))
}

/// Sets the scheduling parameters of a latency-sensitive thread. This applies to the I/O threads of the runtime that
/// calls `Node::start`, and to plan threads, whose work is usually short and has a waiting client.
pub fn init_io_thread() {
    os::set_time_slice(IO_TIME_SLICE);
}

/// Returns the number of I/O threads. It never exceeds the available cores, because extra threads would only be woken
/// needlessly to look for tasks.
pub fn io_threads(config: &Config) -> usize {
    thread_budget(config).min(IO_THREADS_MAX)
}

/// A runtime for work other than serving connections.
pub enum BackgroundRuntime {
    /// A dedicated runtime that shuts down on drop. It is `None` only during the drop.
    Dedicated(Option<tokio::runtime::Runtime>),
    /// The runtime that started the node.
    Shared(Handle),
}

impl BackgroundRuntime {
    /// Starts a runtime for plans with `threads` threads, and at least [`PLAN_THREADS_MIN`].
    pub fn for_plans(threads: usize) -> io::Result<BackgroundRuntime> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads.max(PLAN_THREADS_MIN))
            .thread_name("plan")
            .on_thread_start(init_io_thread)
            .on_thread_park(release_thread_memory)
            // Deep plans recurse deeply; `overlay_sql::policy` limits the depth.
            .thread_stack_size(16 << 20)
            .enable_time()
            .build()?;
        Ok(BackgroundRuntime::Dedicated(Some(runtime)))
    }

    /// Starts a runtime with one thread of this name.
    pub fn single_threaded(name: &str) -> io::Result<BackgroundRuntime> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(1).thread_name(name).on_thread_start(init_io_thread).enable_all();
        Ok(BackgroundRuntime::Dedicated(Some(builder.build()?)))
    }

    /// Returns the handle for spawning tasks.
    pub fn handle(&self) -> &Handle {
        match self {
            BackgroundRuntime::Dedicated(runtime) => {
                runtime.as_ref().expect("the runtime is taken only on drop").handle()
            }
            BackgroundRuntime::Shared(handle) => handle,
        }
    }
}

impl Drop for BackgroundRuntime {
    fn drop(&mut self) {
        if let BackgroundRuntime::Dedicated(runtime) = self
            && let Some(runtime) = runtime.take()
        {
            shut_down(runtime);
        }
    }
}

/// Stops `runtime` and joins its threads, or abandons them if one is still busy after 250 ms.
///
/// `Runtime::shutdown_background` always detaches the threads while they end, which can crash glibc's `pthread_detach`.
pub fn shut_down(runtime: tokio::runtime::Runtime) {
    // The caller may be a task of another runtime, in which tokio refuses to wait. A scope alone would detach the thread.
    let _ = std::thread::scope(|scope| scope.spawn(move || runtime.shutdown_timeout(SHUTDOWN_TIMEOUT)).join());
}

#[cfg(test)]
#[path = "threads_tests.rs"]
mod tests;
