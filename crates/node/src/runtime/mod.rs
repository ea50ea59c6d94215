//! The process-level infrastructure that the other parts of a node build on.
//!
//! - [`context`]: the state shared by all of a node's tasks.
//! - [`environment`]: the network, randomness, threads and disk, which simulations replace.
//! - [`threads`], [`sql_threads`]: thread counts, priorities and runtimes.
//! - [`memory_account`], [`memory_pressure`]: the process's memory budget and its enforcement.
//! - [`host_cache`]: access to the cache shared by the processes of a host.
//! - [`state_dir`], [`state_disk`], [`journal`]: state that persists across restarts.
//! - [`log`], [`log_stream`]: reading the log file and streaming it to clients.
//! - [`traffic`]: the rate of outgoing rows and bytes.
//! - [`injected_faults`]: simulated network faults for lessons.

pub(crate) mod context;
pub mod environment;
pub mod host_cache;
pub mod injected_faults;
pub mod journal;
pub mod log;
pub(crate) mod log_stream;
pub(crate) mod memory_account;
pub(crate) mod memory_pressure;
pub(crate) mod sql_threads;
pub mod state_dir;
pub mod state_disk;
pub mod threads;
pub(crate) mod traffic;
pub mod version;

use std::time::Duration;

use tokio::time::{Interval, MissedTickBehavior};

/// Returns a timer for periodic work. After a late tick it waits a whole period, instead of catching up in a burst.
pub(crate) fn periodic(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
