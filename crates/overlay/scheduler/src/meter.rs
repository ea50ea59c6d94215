//! Accumulates the resource use of one query as responses arrive, so that the query can be charged while it runs.
//!
//! Each zone result includes the cost of scanning that zone. A node's final message adds any cost that belongs to no
//! zone. Duplicate responses are counted twice, because the work was done twice.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

/// The resources used for part of a query.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub cpu: Duration,
    /// The bytes sent, summed over every link on the route to the reader.
    pub bytes_sent: u64,
    pub rows_scanned: u64,
}

/// The usage of one query that has not been charged yet, and the memory held by its plan.
#[derive(Debug, Default)]
pub struct Meter {
    uncharged: Mutex<Usage>,
    bytes_held: AtomicUsize,
    last_allocation_error: Mutex<Option<String>>,
}

impl Meter {
    /// Adds to the recorded usage.
    pub fn add(&self, usage: Usage) {
        let mut uncharged = self.uncharged.lock();
        uncharged.cpu = uncharged.cpu.saturating_add(usage.cpu);
        uncharged.bytes_sent = uncharged.bytes_sent.saturating_add(usage.bytes_sent);
        uncharged.rows_scanned = uncharged.rows_scanned.saturating_add(usage.rows_scanned);
    }

    /// Returns the usage recorded since the last call, and resets it.
    pub fn take(&self) -> Usage {
        std::mem::take(&mut *self.uncharged.lock())
    }

    /// Records that the plan on this node allocated `bytes`.
    pub fn record_allocation(&self, bytes: usize) {
        self.bytes_held.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records that the plan released `bytes`.
    pub fn record_release(&self, bytes: usize) {
        self.bytes_held.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Records the error message of a failed allocation.
    pub fn record_allocation_error(&self, message: String) {
        *self.last_allocation_error.lock() = Some(message);
    }

    /// Returns the error message of the last failed allocation, if any.
    pub fn last_allocation_error(&self) -> Option<String> {
        self.last_allocation_error.lock().clone()
    }

    /// Returns the memory currently held by the plan on this node, such as groups, join inputs and sort buffers.
    pub fn bytes_held(&self) -> usize {
        self.bytes_held.load(Ordering::Relaxed)
    }
}
