//! Calls that differ between operating systems, other than those for files.
//!
//! Each subject is a directory. Its `mod.rs` documents the portable functions, and one file per system implements them.
//! `tests/contract` checks the same behaviour on every system.

// This module provides the real clock.
#![allow(clippy::disallowed_methods)]

mod meters;
mod network;
#[cfg(not(target_os = "linux"))]
mod process_table;
mod processes;
mod threads;
#[cfg(windows)]
mod win32;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use meters::*;
pub use network::*;
pub use processes::*;
pub use threads::*;

/// Returns the wall-clock time since the Unix epoch, or zero if the clock is set before it.
pub fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
