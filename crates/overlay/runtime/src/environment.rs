//! A node's external dependencies: the network, randomness, threads, the disk and the wall clock. Elapsed time
//! comes from Tokio.
//!
//! [`Environment::system`] provides the real ones. A simulation supplies its own network, one seed for all randomness,
//! and no extra threads, so that a whole cluster runs on one thread and each seed determines one history. Files are
//! real in both cases, but a simulation can make disks appear full.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::moment::Moment;
use overlay_scheduler::cpu_pool::{CpuPool, Workers, timed_runner};
use overlay_scheduler::executor::Clock;
use overlay_storage::Disk;
use overlay_transport::connector::{SharedConnector, Tcp};
use overlay_transport::datagrams::{DatagramNetwork, Udp};
use overlay_transport::listener::Listener;
use tokio::runtime::Handle;
use tokio::task::JoinError;
use tokio::time::Instant;

use super::threads::{self, BackgroundRuntime};

/// A function that fills a buffer with unguessable bytes.
pub type Entropy = Arc<dyn Fn(&mut [u8]) -> io::Result<()> + Send + Sync>;

/// A function that returns the Unix time. It may be wrong, and may jump in either direction.
pub type WallClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The environment in which a node runs.
#[derive(Clone)]
pub struct Environment {
    pub connector: SharedConnector,
    pub listener: Arc<dyn Listener>,
    pub datagrams: Arc<dyn DatagramNetwork>,
    pub entropy: Entropy,
    pub wall_clock: WallClock,
    pub threads: Threads,
    pub disk: Disk,
    /// Whether nodes with the same state directory may share Unix sockets and memory. False in a simulation.
    pub shares_host_resources: bool,
    /// The URL path and the gzip-compressed content of each file of the web console.
    pub console: &'static [(&'static str, &'static [u8])],
}

/// The threads on which a node computes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Threads {
    /// Dedicated threads for scans, plans, SQL and probes.
    Dedicated,
    /// The threads of the runtime that starts the node, shared with its other tasks. In a simulation, computation then
    /// takes no time.
    Shared,
}

impl Environment {
    /// Returns the real environment of this process, without a console.
    pub fn system() -> Environment {
        Environment {
            connector: Arc::new(Tcp),
            listener: Arc::new(Tcp),
            datagrams: Arc::new(Udp),
            entropy: Arc::new(|bytes| getrandom::fill(bytes).map_err(io::Error::other)),
            wall_clock: Arc::new(overlay_host::os::unix_time),
            threads: Threads::Dedicated,
            disk: Disk::default(),
            shares_host_resources: true,
            console: &[],
        }
    }

    /// Returns a clock that starts now and follows the runtime's time.
    pub fn clock(&self) -> Clock {
        let started = Instant::now();
        Arc::new(move || Moment::after(started.elapsed()))
    }

    /// Returns an unguessable number.
    pub fn random_u64(&self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        (self.entropy)(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }
}

impl Threads {
    /// Creates the pool for scans.
    pub fn scan_pool(self, thread_count: usize, clock: &Clock) -> io::Result<CpuPool> {
        let (workers, job_runner) = match self {
            Threads::Dedicated => {
                let workers = Workers::start(thread_count, threads::init_scan_thread).map_err(io::Error::other)?;
                (workers, threads::cpu_time_job_runner(Arc::clone(clock)))
            }
            Threads::Shared => {
                (Workers::Tasks { runtime: Handle::current(), thread_count }, timed_runner(Arc::clone(clock)))
            }
        };
        Ok(CpuPool::with_workers(workers, job_runner, Arc::clone(clock)))
    }

    /// Creates the runtime for plans.
    pub fn plan_runtime(self, thread_count: usize) -> io::Result<BackgroundRuntime> {
        match self {
            Threads::Dedicated => BackgroundRuntime::for_plans(thread_count),
            Threads::Shared => Ok(BackgroundRuntime::Shared(Handle::current())),
        }
    }

    /// Creates a runtime for tasks that no other work may delay, such as probes. `name` is that of its thread.
    pub fn isolated_runtime(self, name: &str) -> io::Result<BackgroundRuntime> {
        match self {
            Threads::Dedicated => BackgroundRuntime::single_threaded(name),
            Threads::Shared => Ok(BackgroundRuntime::Shared(Handle::current())),
        }
    }

    /// Runs work that may block on the disk, without blocking other tasks.
    pub async fn run_blocking<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        match self {
            Threads::Dedicated => tokio::task::spawn_blocking(work).await,
            Threads::Shared => Ok(work()),
        }
    }

    /// Returns a clock that measures the calling thread's CPU time.
    pub fn work_clock(self, clock: &Clock) -> Clock {
        match self {
            Threads::Dedicated => threads::work_clock(Arc::clone(clock)),
            Threads::Shared => Arc::clone(clock),
        }
    }
}
