//! One result in the store: whose it is, what it is worth, and how long it may stay.
//!
//! Two clocks: a result that was read, or failed, stays for its time to live; one that nobody has read yet, running or
//! finished, stays as long as somebody attends to it. One whose parts were all read goes by both.

use overlay_core::moment::Moment;
use overlay_scheduler::share::Flow;

use super::eviction::FreeSpace;
use super::{StoreLimits, Why};
use crate::delivery::result::ResultBuffer;

/// What a result costs without rows, so that many empty ones have a bound too.
pub(super) const RESULT_BYTES: u64 = 1024;

/// Which of the finished results go first where room is needed, the first named first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Worth {
    /// Somebody was given every chunk, whether it was acknowledged or not.
    Read,
    /// Nobody has asked for a chunk: its client may never come.
    Unread,
    /// Somebody has some of its chunks, for which the others are the rest.
    BegunToRead,
}

pub(super) struct ResultEntry {
    pub result: ResultBuffer,
    /// Whom it is billed to.
    pub flow: Flow,
    /// When somebody last asked for a chunk or touched it; at first, when it was opened.
    pub attended: Moment,
    /// When a chunk was last handed out.
    pub read: Option<Moment>,
    /// When it finished or failed.
    pub ended: Option<Moment>,
    /// Whether it is read in parts.
    pub in_parts: bool,
}

impl ResultEntry {
    /// The empty result of a query that runs from now on.
    pub fn new(result: ResultBuffer, flow: Flow, now: Moment) -> ResultEntry {
        ResultEntry { result, flow, attended: now, read: None, ended: None, in_parts: false }
    }

    /// What it costs now.
    pub fn bytes(&self) -> u64 {
        RESULT_BYTES + self.result.bytes()
    }

    /// The same, and what it has on disk.
    pub fn room(&self) -> FreeSpace {
        FreeSpace { memory: self.bytes(), disk: self.result.disk_bytes() }
    }

    /// What it is worth once it has ended.
    pub fn worth(&self) -> Worth {
        match self.read {
            _ if self.result.is_read_to_the_end() => Worth::Read,
            None => Worth::Unread,
            Some(_) => Worth::BegunToRead,
        }
    }

    /// Whether it is read in parts, and each was handed out to its end.
    pub fn has_all_parts_read(&self) -> bool {
        self.in_parts && self.result.is_read_to_the_end()
    }

    /// Since when nobody read it: from its end if it never was read.
    pub fn unread_since(&self) -> Moment {
        self.read.max(self.ended).unwrap_or(self.attended)
    }

    /// Why it should go now, if it should.
    pub fn overdue(&self, limits: &StoreLimits, now: Moment) -> Option<Why> {
        let is_failed = self.result.failure().is_some();
        let was_spare_for_long = self.has_all_parts_read() && now.since(self.attended) >= limits.idle;
        if was_spare_for_long || (self.ended.is_some() && now.since(self.unread_since()) >= limits.ttl) {
            return Some(Why::Ttl);
        }
        // A failed result holds no rows and its reason is worth keeping for its time to live.
        let is_waiting = self.ended.is_none() || (self.read.is_none() && !is_failed);
        let unattended = now.since(self.attended.max(self.ended.unwrap_or_default()));
        (is_waiting && unattended >= limits.idle).then_some(Why::Idle)
    }
}
