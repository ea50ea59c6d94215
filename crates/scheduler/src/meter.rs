//! What nodes spent on one query, counted as their answers come in, so that it can be billed while it runs.
//!
//! Every zone brings what it cost; the end of a node's scan brings what no zone said. Answers that come twice are
//! counted twice: the work was done twice.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

/// An amount of work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub cpu: Duration,
    /// Over every link on the way to the reader.
    pub bytes_sent: u64,
    pub rows_scanned: u64,
}

/// The work of one query that nobody has taken note of yet, and what its plan holds.
#[derive(Debug, Default)]
pub struct Meter {
    spent: Mutex<Usage>,
    bytes_held: AtomicUsize,
    last_refusal: Mutex<Option<String>>,
}

impl Meter {
    /// So much more was spent.
    pub fn add(&self, more: Usage) {
        let mut spent = self.spent.lock();
        spent.cpu = spent.cpu.saturating_add(more.cpu);
        spent.bytes_sent = spent.bytes_sent.saturating_add(more.bytes_sent);
        spent.rows_scanned = spent.rows_scanned.saturating_add(more.rows_scanned);
    }

    /// What was spent since the last time.
    pub fn take(&self) -> Usage {
        std::mem::take(&mut *self.spent.lock())
    }

    /// The plan at this node holds so much more.
    pub fn hold(&self, bytes: usize) {
        self.bytes_held.fetch_add(bytes, Ordering::Relaxed);
    }

    /// It gave so much of it back.
    pub fn let_go(&self, bytes: usize) {
        self.bytes_held.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// It wanted more and did not get it, for this reason.
    pub fn refused(&self, words: String) {
        *self.last_refusal.lock() = Some(words);
    }

    /// Why it was last refused memory, if it was.
    pub fn last_refusal(&self) -> Option<String> {
        self.last_refusal.lock().clone()
    }

    /// What the plan at this node holds now: groups, the sides of joins, rows to be sorted.
    pub fn bytes_held(&self) -> usize {
        self.bytes_held.load(Ordering::Relaxed)
    }
}
