//! Remembers how far a clock is fast, so that its late readings are not taken for present ones.
//!
//! An offset below the lead is that of a late reading, or of a clock that was set back. A backlog catches up, whereas
//! the offset of a clock stays. Times are in Unix nanoseconds, and offsets are relative to the node's clock.

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub const MINUTE_NS: u64 = 60_000_000_000;
/// The difference up to which two clocks agree. The views of the present air allow the same lead.
pub const TOLERANCE_NS: u64 = 10 * MINUTE_NS;
/// A delay that varies by at most [`JITTER_NS`] for this long is that of a clock. A backlog catches up instead.
pub const STEADY_TIME: Duration = Duration::from_secs(300);
pub const JITTER_NS: u64 = MINUTE_NS;
/// How long before its discovery a lead applies. One absurd time must not move the readings that follow it.
const HINDSIGHT_NS: i64 = 24 * 60 * MINUTE_NS as i64;

/// The error of a fast clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lead {
    pub offset_ns: i64,
    /// The earliest stated time that has this error.
    pub from_ns: i64,
}

/// The lead of one clock, and the evidence that it has ended.
#[derive(Clone, Copy, Default)]
pub struct LeadTracker {
    pub lead: Option<Lead>,
    lag: Option<Lag>,
}

/// The first of consecutive messages that are behind the lead, and do not catch up.
#[derive(Clone, Copy)]
struct Lag {
    stated_ns: i64,
    offset_ns: i64,
    /// Whether the clock has gone straight to the node's time, which a backlog does only by chance.
    is_set_right: bool,
}

impl Lead {
    /// Returns the lead that the newest of the times of one message shows. It does not reach across a gap of its own
    /// size, because the clock may have jumped there.
    pub(crate) fn within(offset_ns: i64, mut times_ns: Vec<i64>) -> Lead {
        times_ns.sort_unstable();
        let jump_ns = offset_ns.unsigned_abs().saturating_sub(JITTER_NS);
        let jump = times_ns.windows(2).rfind(|pair| pair[0].abs_diff(pair[1]) >= jump_ns);
        Lead { offset_ns, from_ns: jump.map_or(i64::MIN, |pair| pair[1]) }
    }

    /// Returns whether a message can come from a clock with this lead.
    pub(crate) fn explains(self, stated_ns: i64, offset_ns: i64) -> bool {
        stated_ns >= self.from_ns && !exceeds(offset_ns, self.offset_ns)
    }
}

impl LeadTracker {
    /// Learns from a message that is ahead. Jitter changes nothing, so a repeated reading gets the same time.
    pub fn raise(&mut self, stated_ns: i64, offset_ns: i64) {
        let from_ns = match self.lead {
            Some(lead) if !exceeds(offset_ns, lead.offset_ns) => return,
            Some(lead) if offset_ns.abs_diff(lead.offset_ns) <= TOLERANCE_NS => lead.from_ns,
            _ => stated_ns.saturating_sub(HINDSIGHT_NS),
        };
        *self = LeadTracker { lead: Some(Lead { offset_ns, from_ns }), lag: None };
    }

    /// Returns the lead, unless a message suggests that the clock was set back. Forgets it once that is certain.
    pub fn follow(&mut self, stated_ns: i64, offset_ns: i64) -> Option<Lead> {
        let lead = self.lead?;
        let earlier = self.lag.take();
        if !exceeds(lead.offset_ns, offset_ns) {
            return Some(lead);
        }
        let lag = match earlier {
            Some(lag) if !exceeds(offset_ns, lag.offset_ns) && offset_ns.abs_diff(lag.offset_ns) <= TOLERANCE_NS => lag,
            _ => Lag { stated_ns, offset_ns, is_set_right: earlier.is_none() && offset_ns.unsigned_abs() <= JITTER_NS },
        };
        if stated_ns.saturating_sub(lag.stated_ns) >= STEADY_TIME.as_nanos() as i64 {
            self.lead = None;
            return None;
        }
        self.lag = Some(lag);
        if lag.is_set_right { None } else { Some(lead) }
    }
}

/// Returns whether the first offset is greater than the second by more than jitter.
fn exceeds(a_ns: i64, b_ns: i64) -> bool {
    a_ns > b_ns.saturating_add_unsigned(JITTER_NS)
}
