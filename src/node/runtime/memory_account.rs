//! One account of the process, beside those of its parts.
//!
//! Rows, plans and results are counted where they are held, and each has its bound. What nobody counts comes and goes: batches on
//! their way between operators, what functions make, messages that are sent or half received, pages that the allocator keeps.
//! [`HEAD_ROOM`] is for all of that. A few times a second the memory that the process takes is compared with what its
//! limits add up to, or with what the machine or its container gives, if that is less. Near to it no more SQL is begun; nearer
//! still, the statement whose plan holds most is ended. Range queries go on: they keep results and nothing else.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use overlay_core::moment::Moment;

use super::os;
use crate::config::Limits;

/// What a process takes beside rows, plans and results. One that does nothing takes about 60 MiB; a few dozen batches
/// of wide texts are some hundred more.
pub const HEAD_ROOM: u64 = 512 << 20;

/// Percent of the budget from which on no more SQL is begun, and from which on some is ended.
const SHORT: u64 = 80;
const OVER: u64 = 90;

/// How long a statement that was ended may take to let go of what it holds, before another one is.
const LETS_GO: Duration = Duration::from_millis(500);

/// Beyond its rows, from which on freed memory is given back. The allocator keeps what was freed for whoever asks next,
/// and looks at it again only then: after a burst a process would be as large as in it for as long as nobody asks for
/// anything.
const FREED_MIN: u64 = 128 << 20;
/// How often that is done at most: it takes some milliseconds.
const GIVE_BACK_INTERVAL: Duration = Duration::from_secs(1);

/// The account of a process that belongs to one node.
pub(crate) struct MemoryAccount {
    /// What plans and results may hold, with the head-room.
    parts_max: u64,
    /// What there is for the process; `u64::MAX` if the system does not tell.
    available: u64,
    is_short: AtomicBool,
    /// When a statement was ended last, in nanoseconds of the clock; 0 before.
    ended_at: AtomicU64,
    /// When freed memory was given back last, likewise.
    gave_back_at: AtomicU64,
}

/// How near to its budget a process is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pressure {
    None,
    Short,
    Over,
}

impl MemoryAccount {
    pub fn new(limits: &Limits) -> MemoryAccount {
        MemoryAccount {
            parts_max: limits.memory_bytes_max.saturating_add(limits.result_bytes_max).saturating_add(HEAD_ROOM),
            available: os::memory_available().unwrap_or(u64::MAX),
            is_short: AtomicBool::new(false),
            ended_at: AtomicU64::new(0),
            gave_back_at: AtomicU64::new(0),
        }
    }

    /// The same where so much of what there is may be shared memory, which does not show in what the process takes.
    pub fn beside(self, shared_bytes: u64) -> MemoryAccount {
        MemoryAccount { available: self.available.saturating_sub(shared_bytes), ..self }
    }

    /// What the process may take while it holds rows of so many bytes.
    fn budget(&self, data_bytes: u64) -> u64 {
        self.parts_max.saturating_add(data_bytes).min(self.available)
    }

    /// Compares what the process takes with what it may. Gives the budget if a statement is to be ended for it now.
    pub fn compare(&self, taken: u64, data_bytes: u64, now: Moment) -> Option<u64> {
        let budget = self.budget(data_bytes);
        let pressure = pressure(taken, budget);
        let is_short = pressure != Pressure::None;
        if self.is_short.swap(is_short, Ordering::Relaxed) != is_short {
            tracing::warn!(
                taken,
                budget,
                "{}",
                if is_short { "short of memory: no more SQL" } else { "enough memory again" }
            );
        }
        (pressure == Pressure::Over && since(&self.ended_at, now) >= LETS_GO).then_some(budget)
    }

    /// Whether memory that nobody uses is to be given back to the system now, which counts as done: while no query
    /// runs, because it would soon be wanted again; or if the process is short of it.
    pub fn is_to_give_back(&self, taken: u64, data_bytes: u64, is_idle: bool, now: Moment) -> bool {
        let is_worth_it = (is_idle || self.is_short()) && taken > data_bytes.saturating_add(FREED_MIN);
        let is_time = is_worth_it && since(&self.gave_back_at, now) >= GIVE_BACK_INTERVAL;
        if is_time {
            note(&self.gave_back_at, now);
        }
        is_time
    }

    /// One was ended: it gets time to let go.
    pub fn note_ended(&self, now: Moment) {
        note(&self.ended_at, now);
    }

    /// Whether no more SQL is to be begun.
    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }
}

fn note(at: &AtomicU64, now: Moment) {
    at.store(u64::try_from(now.since_start().as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
}

fn since(at: &AtomicU64, now: Moment) -> Duration {
    now.since(Moment::after(Duration::from_nanos(at.load(Ordering::Relaxed))))
}

fn pressure(taken: u64, budget: u64) -> Pressure {
    let percent = taken.saturating_mul(100) / budget.max(1);
    match (percent >= SHORT, percent >= OVER) {
        (_, true) => Pressure::Over,
        (true, _) => Pressure::Short,
        _ => Pressure::None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(parts_max: u64, available: u64) -> MemoryAccount {
        let (is_short, ended_at, gave_back_at) = Default::default();
        MemoryAccount { parts_max, available, is_short, ended_at, gave_back_at }
    }

    #[test]
    fn the_budget_is_what_the_parts_may_hold_or_what_there_is() {
        assert_eq!(account(1000, u64::MAX).budget(200), 1200);
        assert_eq!(account(1000, 700).budget(200), 700);
        let found = [0, 799, 800, 899, 900, 5000, u64::MAX].map(|taken| pressure(taken, 1000));
        use Pressure::{None, Over, Short};
        assert_eq!(found, [None, None, Short, Short, Over, Over, Over]);
    }

    #[test]
    fn one_statement_is_ended_after_the_other() {
        let account = account(1000, u64::MAX);
        let at = |seconds| Moment::after(Duration::from_secs(seconds));
        assert_eq!((account.compare(850, 0, at(10)), account.is_short()), (None, true));
        assert_eq!(account.compare(950, 0, at(10)), Some(1000));
        account.note_ended(at(10));
        assert_eq!(account.compare(950, 0, at(10)), None, "it lets go first");
        assert_eq!(account.compare(950, 0, at(11)), Some(1000));
        assert_eq!((account.compare(950, 1000, at(12)), account.is_short()), (None, false));
    }

    #[test]
    fn what_was_freed_is_given_back_once_nobody_asks_for_more() {
        let account = account(1 << 30, u64::MAX);
        let rows = 100 << 20;
        let at = |seconds| Moment::after(Duration::from_secs(seconds));
        assert!(!account.is_to_give_back(rows + FREED_MIN, rows, true, at(10)), "there is next to nothing");
        assert!(!account.is_to_give_back(900 << 20, rows, false, at(10)), "it is wanted again soon");
        assert!(account.is_to_give_back(900 << 20, rows, true, at(10)));
        assert!(!account.is_to_give_back(900 << 20, rows, true, at(10)), "that was just now");
        assert!(account.is_to_give_back(900 << 20, rows, true, at(11)));
        account.compare(1 << 30, rows, at(12));
        assert!(account.is_to_give_back(1 << 30, rows, false, at(12)), "it is short of memory");
    }
}
