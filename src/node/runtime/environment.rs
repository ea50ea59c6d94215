//! What a node finds around it: the network, chance, threads, and a disk. Time is tokio's.
//!
//! [`Environment::system`] is that of a process. A simulation brings its own network, one seed for everything that is
//! drawn, and no threads, so that a whole cluster runs in one and a seed gives one history. Files are real in both; its
//! disks may be full.

use std::io;
use std::sync::Arc;

use overlay_core::moment::Moment;
use overlay_ingest::Disk;
use overlay_scheduler::cpu_pool::{CpuPool, Workers, charged_by};
use overlay_scheduler::executor::Clock;
use overlay_transport::connector::{SharedConnector, Tcp};
use overlay_transport::datagrams::{DatagramNetwork, Udp};
use overlay_transport::listener::Listener;
use tokio::runtime::Handle;
use tokio::task::JoinError;
use tokio::time::Instant;

use super::threads::{self, SideRuntime};

/// Fills a buffer with bytes that nobody can guess.
pub type Entropy = Arc<dyn Fn(&mut [u8]) -> io::Result<()> + Send + Sync>;

/// What a node is started in.
#[derive(Clone)]
pub struct Environment {
    pub connector: SharedConnector,
    pub listener: Arc<dyn Listener>,
    pub datagrams: Arc<dyn DatagramNetwork>,
    pub entropy: Entropy,
    pub threads: Threads,
    pub disk: Disk,
    /// Whether nodes with one state folder are on one host, and may share sockets and memory.
    pub is_real_host: bool,
}

/// Where a node computes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Threads {
    /// On threads of its own: for scans, for plans, for SQL, and for probes.
    Own,
    /// On those of the runtime on which it is started, in turn with everything else there. Computing takes no time
    /// then.
    Callers,
}

impl Environment {
    /// The machine that this process runs on.
    pub fn system() -> Environment {
        Environment {
            connector: Arc::new(Tcp),
            listener: Arc::new(Tcp),
            datagrams: Arc::new(Udp),
            entropy: Arc::new(|bytes| getrandom::fill(bytes).map_err(io::Error::other)),
            threads: Threads::Own,
            disk: Disk::default(),
            is_real_host: true,
        }
    }

    /// The time since now, as long as the runtime's clock goes.
    pub(crate) fn clock(&self) -> Clock {
        let started = Instant::now();
        Arc::new(move || Moment::after(started.elapsed()))
    }

    /// A number that nobody can guess.
    pub(crate) fn number(&self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        (self.entropy)(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }
}

impl Threads {
    /// Those that scan.
    pub(crate) fn scans(self, width: usize, clock: &Clock) -> io::Result<CpuPool> {
        let (workers, perform) = match self {
            Threads::Own => {
                let workers = Workers::start(width, threads::begin_to_scan).map_err(io::Error::other)?;
                (workers, threads::charged_by_work(Arc::clone(clock)))
            }
            Threads::Callers => (Workers::Tasks { runtime: Handle::current(), width }, charged_by(Arc::clone(clock))),
        };
        Ok(CpuPool::over(workers, perform, Arc::clone(clock)))
    }

    /// Those that plans run on.
    pub(crate) fn plans(self, width: usize) -> io::Result<SideRuntime> {
        match self {
            Threads::Own => SideRuntime::for_plans(width),
            Threads::Callers => Ok(SideRuntime::Callers(Handle::current())),
        }
    }

    /// The one that answers probes.
    pub(crate) fn probes(self) -> io::Result<SideRuntime> {
        match self {
            Threads::Own => SideRuntime::for_probes(),
            Threads::Callers => Ok(SideRuntime::Callers(Handle::current())),
        }
    }

    /// Does what may wait for a disk, and keeps nobody else waiting meanwhile.
    pub(crate) async fn blocking<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        match self {
            Threads::Own => tokio::task::spawn_blocking(work).await,
            Threads::Callers => Ok(work()),
        }
    }

    /// What tells how long a thread has computed.
    pub(crate) fn work_clock(self, clock: &Clock) -> Clock {
        match self {
            Threads::Own => threads::work_clock(Arc::clone(clock)),
            Threads::Callers => Arc::clone(clock),
        }
    }
}
