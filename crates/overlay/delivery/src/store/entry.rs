//! One result in the store, with its flow, eviction priority and expiry.
//!
//! Two timeouts apply. A result that has been read or has failed stays for its time to live. An unread result, running
//! or finished, stays until the idle timeout passes without client activity. A result that was read completely in
//! parallel parts expires at whichever timeout comes first.

use std::time::Duration;

use overlay_core::moment::Moment;
use overlay_scheduler::share::Flow;

use super::eviction::StoreSpace;
use super::{ExpiryReason, StoreLimits};
use crate::result::ResultBuffer;

/// The fixed cost of a result, which bounds the number of empty results.
pub(super) const RESULT_OVERHEAD_BYTES: u64 = 1024;

/// The longest pause between two requests of a client that still counts as reading.
const READ_PAUSE_MAX: Duration = Duration::from_secs(2);

/// How much of a finished result has been read. Variants are listed in eviction order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReadProgress {
    /// Every chunk has been delivered, whether acknowledged or not.
    Read,
    /// No chunk has been read. The client may never return.
    Unread,
    /// A client has read some chunks and needs the rest.
    PartlyRead,
}

pub(super) struct ResultEntry {
    pub result: ResultBuffer,
    /// The flow that is billed.
    pub flow: Flow,
    /// When a client last requested a chunk or touched the result; initially, when it was opened.
    pub last_activity: Moment,
    /// When a chunk was last delivered.
    pub last_read: Option<Moment>,
    /// When it finished or failed.
    pub ended_at: Option<Moment>,
    /// Whether clients read the result in parts, that is, as several ranges of chunks in parallel.
    pub in_parts: bool,
}

impl ResultEntry {
    /// Creates the entry for a query that has just started.
    pub fn new(result: ResultBuffer, flow: Flow, now: Moment) -> ResultEntry {
        ResultEntry { result, flow, last_activity: now, last_read: None, ended_at: None, in_parts: false }
    }

    /// Returns the memory accounted to the result.
    pub fn bytes(&self) -> u64 {
        RESULT_OVERHEAD_BYTES + self.result.bytes()
    }

    /// Returns the memory and disk space accounted to the result.
    pub fn space(&self) -> StoreSpace {
        StoreSpace { memory: self.bytes(), disk: self.result.disk_bytes() }
    }

    /// Returns the read progress, which orders finished results for eviction.
    pub fn progress(&self) -> ReadProgress {
        match self.last_read {
            _ if self.result.is_fully_read() => ReadProgress::Read,
            None => ReadProgress::Unread,
            Some(_) => ReadProgress::PartlyRead,
        }
    }

    /// Returns whether the result is read in parts and all of them have been delivered.
    pub fn has_all_parts_read(&self) -> bool {
        self.in_parts && self.result.is_fully_read()
    }

    /// Returns the later of the last read and the end of the query.
    pub fn unread_since(&self) -> Moment {
        self.last_read.max(self.ended_at).unwrap_or(self.last_activity)
    }

    /// Returns whether rows remain to be delivered to a client that was recently active.
    pub fn has_active_reader(&self, now: Moment) -> bool {
        let is_pending = self.result.failure().is_none() && self.progress() != ReadProgress::Read;
        is_pending && now.since(self.unread_since()) < READ_PAUSE_MAX
    }

    /// Returns the reason for which the result has expired, if it has.
    pub fn expiry_reason(&self, limits: &StoreLimits, now: Moment) -> Option<ExpiryReason> {
        let is_failed = self.result.failure().is_some();
        let is_delivered_and_idle = self.has_all_parts_read() && now.since(self.last_activity) >= limits.idle;
        if is_delivered_and_idle || (self.ended_at.is_some() && now.since(self.unread_since()) >= limits.ttl) {
            return Some(ExpiryReason::Ttl);
        }
        // A failed result holds no rows, so its error message stays for the full time to live.
        let is_waiting = self.ended_at.is_none() || (self.last_read.is_none() && !is_failed);
        let idle_time = now.since(self.last_activity.max(self.ended_at.unwrap_or_default()));
        (is_waiting && idle_time >= limits.idle).then_some(ExpiryReason::Idle)
    }
}
