//! Tells a scan that its reader, a plan, is polling it within a time slice of the CPU pool.
//!
//! A small scan then runs in that slice instead of waiting for another thread. The scan reports its CPU time with its
//! results as usual, so the plan must not charge that time again.

use std::cell::Cell;
use std::time::Duration;

thread_local! {
    /// The CPU time that scans have reported within this thread's slice, or `None` if it holds no slice.
    static SCAN_CPU: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Notes that this thread holds a time slice until it calls [`end`].
pub(crate) fn begin() {
    SCAN_CPU.set(Some(Duration::ZERO));
}

/// Returns the part of the slice's CPU time that scans have reported themselves.
pub(crate) fn end() -> Duration {
    SCAN_CPU.take().unwrap_or_default()
}

/// Returns whether this thread holds a time slice.
pub(super) fn is_active() -> bool {
    SCAN_CPU.get().is_some()
}

/// Records CPU time that a scan has used on this thread, and reports with its results.
pub(super) fn record(cpu: Duration) {
    SCAN_CPU.set(SCAN_CPU.get().map(|total| total + cpu));
}
