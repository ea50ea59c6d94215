//! The reasons for rejecting a query, and the retry delays suggested to clients.

use std::time::Duration;

use overlay_core::lengths::to_u32;
use overlay_core::moment::Moment;
use overlay_core::plural::{agree, plural};

/// The retry delay used until service times are known.
const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The range of retry delays. An earlier retry would be rejected again, and a later one would leave the node idle.
const RETRY_DELAY_RANGE: std::ops::RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(30);

/// The reason why a query was rejected or evicted from the queue. Maps to `RESOURCE_EXHAUSTED`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AdmissionRejection {
    /// The query cannot start and the queue is full.
    #[error(
        "the queue is full: {} {} waiting and {active} running; try again in {} ms",
        plural(queued, "query"), agree(queued, "is", "are"), retry_after.as_millis()
    )]
    QueueFull {
        /// The number of queued queries, which equals the queue capacity.
        queued: usize,
        /// The number of running queries.
        active: usize,
        /// The estimated time until a queue slot is free.
        retry_after: Duration,
    },
    /// The query was evicted because its team or client had more than its share of a full queue, and another query
    /// needed the slot.
    #[error(
        "the query was evicted from the full queue ({} {} waiting and {active} running) because its team or client \
         had more than its share; try again in {} ms",
        plural(queued, "query"), agree(queued, "is", "are"), retry_after.as_millis())]
    Displaced {
        /// The number of queued queries, which equals the queue capacity.
        queued: usize,
        /// The number of running queries.
        active: usize,
        /// The estimated time until a queue slot is free.
        retry_after: Duration,
    },
    /// The query would start too late to finish before its deadline. A longer timeout or a later retry may succeed.
    #[error(
        "the query may need {} ms to wait and run, but its deadline is in {} ms; increase the timeout or retry later",
        needed.as_millis(), left.as_millis()
    )]
    DeadlineCannotBeMet {
        /// The expected wait with a margin, plus the estimated run time.
        needed: Duration,
        /// The time until the deadline, or zero if it has passed.
        left: Duration,
        /// The estimated time until a query with the same timeout would be admitted.
        retry_after: Duration,
    },
    /// The query was queued for so long that it could no longer finish before its deadline.
    #[error("the query's deadline is in {} ms, but this team's queries usually take at least {} ms; increase the timeout \
         or retry later", left.as_millis(), least.as_millis())]
    TooLate {
        /// The time that remained until the deadline.
        left: Duration,
        /// The optimistic estimate of the run time.
        least: Duration,
        /// The estimated time until a queue slot is free.
        retry_after: Duration,
    },
}

impl AdmissionRejection {
    /// Returns the suggested retry delay. Clients add their own jitter.
    pub fn retry_after(&self) -> Duration {
        match self {
            AdmissionRejection::QueueFull { retry_after, .. }
            | AdmissionRejection::Displaced { retry_after, .. }
            | AdmissionRejection::TooLate { retry_after, .. }
            | AdmissionRejection::DeadlineCannotBeMet { retry_after, .. } => *retry_after,
        }
    }
}

/// Returns the retry delay for a query that would miss its deadline: the amount by which the wait must shrink.
pub(super) fn deadline_retry_delay(needed: Duration, time_left: Duration) -> Duration {
    clamp_delay(needed.saturating_sub(time_left))
}

/// Staggers the retry delays of rejected queries to match the rate at which slots become free, which avoids a
/// thundering herd. No slot is reserved for a retry.
#[derive(Default)]
pub(super) struct RetryHints {
    /// The latest retry time suggested so far.
    latest_retry: Moment,
    /// The position in the low-discrepancy sequence that is used when the maximum delay is exceeded.
    overflow_sequence: u32,
}

impl RetryHints {
    /// Returns the delay until the next free slot that has not been suggested to another client. With n running
    /// queries, one finishes every 1/n of a mean service time.
    pub fn next(&mut self, mean_service_time: Option<Duration>, active: usize, now: Moment) -> Duration {
        let completion_interval =
            mean_service_time.map_or(DEFAULT_RETRY_DELAY, |service| service / to_u32(active.max(1)));
        self.latest_retry = self.latest_retry.max(now) + completion_interval;
        let delay_min = *RETRY_DELAY_RANGE.start();
        let delay_max = *RETRY_DELAY_RANGE.end();
        let hint = self.latest_retry.since(now).max(completion_interval);
        if hint <= delay_max || completion_interval > delay_max {
            return clamp_delay(hint);
        }
        // More clients are waiting than slots become free within the maximum delay. Spread them over the upper half of
        // the range in steps of the golden ratio, which covers an interval evenly for any number of steps. The constant
        // below is 2^32 divided by the golden ratio.
        self.latest_retry = now + delay_max;
        self.overflow_sequence = self.overflow_sequence.wrapping_add(2_654_435_769);
        let fraction = f64::from(self.overflow_sequence) / f64::from(u32::MAX);
        ((delay_min + delay_max) / 2 + (delay_max - delay_min).mul_f64(fraction / 2.0)).min(delay_max)
    }
}

fn clamp_delay(hint: Duration) -> Duration {
    hint.clamp(*RETRY_DELAY_RANGE.start(), *RETRY_DELAY_RANGE.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn staggers_retry_delays() {
        let mut hints = RetryHints::default();
        let service_time = Some(Duration::from_secs(2));
        for n in 1..=10 {
            assert_eq!(hints.next(service_time, 4, Moment::START), n * 500 * MS);
        }
        // Five seconds later, all suggested retry times have passed.
        assert_eq!(hints.next(service_time, 4, Moment::after(Duration::from_secs(5))), 500 * MS);
        assert_eq!(RetryHints::default().next(None, 4, Moment::START), 1000 * MS);
        assert_eq!(RetryHints::default().next(Some(Duration::ZERO), 4, Moment::START), 100 * MS);
        assert_eq!(RetryHints::default().next(Some(Duration::from_secs(9999)), 4, Moment::START), 30_000 * MS);
    }

    #[test]
    fn spreads_excess_retries_evenly() {
        let mut hints = RetryHints::default();
        let mut per_second = [0_u32; 31];
        for _ in 0..16_000 {
            let hint = hints.next(Some(Duration::from_secs(100)), 100, Moment::START);
            assert!(RETRY_DELAY_RANGE.contains(&hint), "{hint:?}");
            per_second[hint.as_secs() as usize] += 1;
        }
        assert!(per_second[16..30].iter().all(|count| (900..1300).contains(count)), "{per_second:?}");
    }
}
