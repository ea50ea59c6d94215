//! How many threads a node computes with, and those that plans run on.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::NodeId;
use overlay_core::moment::Moment;
use overlay_scheduler::cpu_pool::Perform;
use overlay_scheduler::executor::Clock;
use tokio::runtime::Handle;

use super::os;
use crate::config::Config;

/// Threads for plans, however small the budget: an operator that computes for long without yielding (a nested loop
/// join) holds its thread, and the system then shares the cores among the others instead of letting every query wait.
const PLAN_THREADS_MIN: usize = 4;

/// More threads for messages do not help one connection, which is one task.
const IO_THREADS_MAX: usize = 2;

/// The environment variable by which `up` shares the machine's cores among the nodes that it starts.
pub const THREADS_VARIABLE: &str = "OVERLAY_THREADS";

/// Threads for scans, and as many for plans: the configuration's, else what `up` gave this process, else the cores.
pub(crate) fn thread_budget(config: &Config) -> usize {
    let given = || std::env::var(THREADS_VARIABLE).ok()?.parse().ok().filter(|threads| *threads > 0);
    match config.limits.threads {
        0 => given().unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from)),
        threads => threads,
    }
}

/// The other processes of this host, if all together have more threads for scans than it has cores. Then what one of them
/// computes is taken from the others.
pub(crate) fn rivals_for_cores(config: &Config, me: &NodeId) -> BTreeSet<NodeId> {
    let host = config.processes.get(me).map(|process| &process.host);
    let others = config.processes.values().filter(|process| Some(&process.host) == host && process.id != *me);
    let others: BTreeSet<NodeId> = others.map(|process| process.id.clone()).collect();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if (others.len() + 1) * thread_budget(config) > cores { others } else { BTreeSet::new() }
}

/// How long a thread that scans computes at a time, where others want its core: longer than what the system gives to
/// those that do not ask (3 ms), so that none of them waits for its end. A query is handed from thread to thread five
/// times, and on a full machine each time waited for up to 4 ms. Longer: nothing more is gained.
const SCAN_PIECE: Duration = Duration::from_millis(20);
/// The same of those that read from connections and write to them.
const IO_PIECE: Duration = Duration::from_micros(500);

/// By how much threads that scan give way, in steps of niceness. Who serves has little to do, and for every scan:
/// without this a thread that passes on what several scans have found soon has had its equal part of the core, waits
/// while the next scan computes, and with it all waits that it has not come to, refusals and small answers among them.
/// What this costs: beside other programs that compute all the time, scans get a ninth of what those get.
const SCANS_GIVE_WAY: i32 = 10;

/// What a thread that scans begins with.
pub(crate) fn begin_to_scan() {
    os::compute_in_pieces_of(SCAN_PIECE);
    os::give_way(SCANS_GIVE_WAY);
}

/// Does a job and counts what it computed. Time in which the system gave the core to others is left out: on a full
/// machine it is a third of all, by chance more for one team than for another. If the thread waited for something
/// itself, as for a disk, that counts: it kept others from the thread.
pub(crate) fn charged_by_work(clock: Clock) -> Perform {
    Arc::new(move |job| {
        let (start, before) = (clock(), os::thread_usage());
        job();
        let took = clock().since(start);
        match (before, os::thread_usage()) {
            (Some(before), Some(after)) if before.waits == after.waits => after.cpu.saturating_sub(before.cpu),
            _ => took,
        }
    })
}

/// A clock that goes while the thread that looks at it computes: what lies between two looks of one thread is what it
/// computed, however long it had to wait for its core. Where the system does not tell, it is the clock passed in.
pub(crate) fn work_clock(clock: Clock) -> Clock {
    Arc::new(move || os::thread_work().map_or_else(|| clock(), Moment::after))
}

/// What a thread begins with that serves connections, of the runtime on which [`crate::node::Node::start`] is called; and one
/// for plans: what it does is short as a rule, and somebody waits for it.
pub fn begin_to_serve() {
    os::compute_in_pieces_of(IO_PIECE);
}

/// Threads that pass messages on: what one of them has to do costs another's core a wake-up to look for it, so there
/// are no more than cores to run them.
pub fn io_threads(config: &Config) -> usize {
    thread_budget(config).min(IO_THREADS_MAX)
}

/// Threads beside those that serve connections.
pub(crate) enum SideRuntime {
    /// Their own, which end when it is dropped. There always; taken only then.
    Own(Option<tokio::runtime::Runtime>),
    /// Those of whoever started the node.
    Callers(Handle),
}

impl SideRuntime {
    /// Starts so many threads for plans, and at least [`PLAN_THREADS_MIN`].
    pub fn for_plans(threads: usize) -> io::Result<SideRuntime> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads.max(PLAN_THREADS_MIN))
            .thread_name("plan")
            .on_thread_start(begin_to_serve)
            // A deep plan recurses deeply; see `sql_policy` for what bounds it.
            .thread_stack_size(16 << 20)
            .enable_time()
            .build()?;
        Ok(SideRuntime::Own(Some(runtime)))
    }

    /// Starts the one that answers probes.
    pub fn for_probes() -> io::Result<SideRuntime> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(1).thread_name("probe").on_thread_start(begin_to_serve).enable_all();
        Ok(SideRuntime::Own(Some(builder.build()?)))
    }

    /// What tasks are spawned with.
    pub fn handle(&self) -> &Handle {
        match self {
            SideRuntime::Own(runtime) => runtime.as_ref().expect("it is taken only when this is dropped").handle(),
            SideRuntime::Callers(handle) => handle,
        }
    }
}

impl Drop for SideRuntime {
    fn drop(&mut self) {
        if let SideRuntime::Own(runtime) = self
            && let Some(runtime) = runtime.take()
        {
            // A runtime must not wait for its tasks inside another one, where a node starts, fails to, and ends.
            runtime.shutdown_background();
        }
    }
}
