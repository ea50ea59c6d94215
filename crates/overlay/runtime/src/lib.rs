//! The process-level infrastructure of a node. It knows nothing about other nodes or queries, and does not depend on
//! DataFusion.
//!
//! - [`environment`]: the network, randomness, threads and disk, which simulations replace.
//! - [`threads`], [`sql_threads`]: thread counts, priorities and runtimes.
//! - [`change_signal`]: wakes waiting tasks in a repeatable order.
//! - [`memory_account`]: the process's memory budget.
//! - [`state_dir`], [`state_disk`], [`journal`]: state that persists across restarts.
//! - [`state_format`]: rejects state that is too old or too new.
//! - [`problems`], [`disk_watch`]: the current faults that need an operator, and those of the disk.
//! - [`key_file`]: stores the cluster key.
//! - [`version`]: the protocol version and the fingerprint of a build.
//! - [`log`], [`log_stream`]: reading the log file and streaming it to clients.
//! - [`log_budget`]: limits the rate of log lines about queries.
//! - [`traffic`]: the rate of outgoing rows and bytes.
//! - [`injected_faults`]: simulated network faults.
//!
//! # Example
//!
//! ```
//! use overlay_runtime::change_signal::ChangeSignal;
//!
//! let signal = ChangeSignal::default();
//! let changes = signal.subscribe();
//! signal.notify();
//! assert!(changes.has_changed().unwrap());
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod change_signal;
pub mod disk_watch;
#[expect(clippy::disallowed_methods, reason = "provides the real clocks and randomness")]
pub mod environment;
pub mod injected_faults;
pub mod journal;
pub mod key_file;
pub mod log;
pub mod log_budget;
pub mod log_stream;
pub mod memory_account;
pub mod problems;
pub mod sql_threads;
pub mod state_dir;
pub mod state_disk;
pub mod state_format;
pub mod threads;
pub mod traffic;
pub mod version;

use std::time::Duration;

use tokio::time::{Interval, MissedTickBehavior};

/// Returns a timer for periodic work. It skips missed ticks instead of catching up in a burst, and keeps its phase, so that
/// the timers that a node starts together wake it together.
pub fn periodic(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}
