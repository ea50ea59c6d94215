//! Decides when to retry a rejected query: exponential backoff with jitter, limited by a retry budget.
//!
//! Only a rejection with a retry hint is retried, and never earlier than the hint. Delays grow and are randomized, so
//! clients that were rejected together do not retry together. Retrying stops at the query's deadline, after
//! [`ATTEMPTS_MAX`] attempts, or when the client's budget is exhausted. The budget keeps a client from multiplying the
//! load on an overloaded Leader: in the long run it allows one retry per ten queries.

use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::FailureKind;
use parking_lot::Mutex;

/// The maximum number of times that one query is sent.
const ATTEMPTS_MAX: u32 = 8;
/// How long a query without a deadline is retried.
const DEFAULT_RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest delay between attempts, unless the Leader's hint is longer.
const DELAY_MAX: Duration = Duration::from_secs(30);
/// The initial and maximum budget, in retries.
const BUDGET_MAX: f64 = 10.0;
/// The retries that each new query adds to the budget.
const BUDGET_PER_QUERY: f64 = 0.1;

/// The retries that a client may still make.
pub struct RetryBudget(Mutex<f64>);

impl Default for RetryBudget {
    fn default() -> RetryBudget {
        RetryBudget(Mutex::new(BUDGET_MAX))
    }
}

impl RetryBudget {
    /// Credits the budget for a new query.
    pub fn deposit(&self) {
        let mut balance = self.0.lock();
        *balance = (*balance + BUDGET_PER_QUERY).min(BUDGET_MAX);
    }

    fn try_withdraw(&self) -> bool {
        let mut balance = self.0.lock();
        let is_available = *balance >= 1.0;
        if is_available {
            *balance -= 1.0;
        }
        is_available
    }
}

/// Tracks the attempts of one query.
pub struct RetryAttempts {
    count: u32,
    time_left: Duration,
}

impl RetryAttempts {
    /// Creates the state for a query that has `time_left` until its deadline.
    pub fn new(time_left: Option<Duration>) -> RetryAttempts {
        RetryAttempts { count: 0, time_left: time_left.unwrap_or(DEFAULT_RETRY_TIMEOUT) }
    }

    /// Records a failed attempt and returns the delay before the next one, or `None` to give up.
    ///
    /// `elapsed` is the time since the first attempt started. `jitter` is a random number from 0 to 1.
    pub fn next_delay(
        &mut self,
        failure: &Failure,
        elapsed: Duration,
        jitter: f64,
        budget: &RetryBudget,
    ) -> Option<Duration> {
        self.count += 1;
        let hint = failure.retry_after.filter(|_| failure.kind == FailureKind::ResourceExhausted)?;
        let factor = f64::from(2_u32.pow(self.count.min(ATTEMPTS_MAX) - 1)) * (1.0 + jitter);
        // Cap the delay, which may also have overflowed.
        let delay = Duration::try_from_secs_f64(hint.as_secs_f64() * factor).unwrap_or(DELAY_MAX).min(DELAY_MAX);
        // Never retry earlier than the Leader's hint.
        let delay = delay.max(hint);
        let is_before_deadline = elapsed.checked_add(delay).is_some_and(|retry_at| retry_at < self.time_left);
        (self.count < ATTEMPTS_MAX && is_before_deadline && budget.try_withdraw()).then_some(delay)
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::api::reason::Reason;

    use super::*;

    fn rejection(hint_ms: u64) -> Failure {
        let retry_after = Some(Duration::from_millis(hint_ms));
        Failure { retry_after, ..Failure::new(Reason::QueueFull, "200 queries are waiting") }
    }

    fn as_millis(pause: Option<Duration>) -> Option<u128> {
        pause.map(|pause| pause.as_millis())
    }

    #[test]
    fn delays_grow_and_are_never_below_the_hint() {
        let budget = RetryBudget::default();
        let mut attempts = RetryAttempts::new(Some(Duration::from_secs(3600)));
        let delays: Vec<u128> = (0..7)
            .map(|_| {
                as_millis(attempts.next_delay(&rejection(100), Duration::ZERO, 0.0, &budget))
                    .expect("the deadline allows a retry")
            })
            .collect();
        assert_eq!(delays, [100, 200, 400, 800, 1600, 3200, 6400]);
        assert_eq!(
            attempts.next_delay(&rejection(100), Duration::ZERO, 0.0, &budget),
            None,
            "the eighth attempt is the last"
        );
        let longest_delay = |hint| {
            as_millis(RetryAttempts::new(Some(Duration::MAX)).next_delay(
                &rejection(hint),
                Duration::ZERO,
                0.999,
                &budget,
            ))
        };
        assert_eq!(
            (longest_delay(1000), longest_delay(20_000), longest_delay(60_000)),
            (Some(1999), Some(30_000), Some(60_000))
        );
    }

    #[test]
    fn retries_only_hinted_rejections_within_deadline() {
        let budget = RetryBudget::default();
        let delay = |left, spent, failure: &Failure| {
            let [left, spent] = [left, spent].map(Duration::from_millis);
            as_millis(RetryAttempts::new(Some(left)).next_delay(failure, spent, 0.5, &budget))
        };
        assert_eq!(delay(1000, 0, &rejection(100)), Some(150));
        assert_eq!(delay(1000, 849, &rejection(100)), Some(150));
        assert_eq!(delay(1000, 850, &rejection(100)), None, "the deadline would have passed");
        assert_eq!(delay(1000, 0, &Failure { retry_after: None, ..rejection(1) }), None, "there is no retry hint");
        assert_eq!(
            delay(1000, 0, &Failure { kind: FailureKind::Unavailable, ..rejection(1) }),
            None,
            "the failure is not a rejection"
        );
        let without_deadline = RetryAttempts::new(None).next_delay(&rejection(31_000), Duration::ZERO, 0.0, &budget);
        assert_eq!(without_deadline, None, "a query without a deadline is retried for 30 s");
    }

    #[test]
    fn queries_of_one_client_share_retry_budget() {
        let budget = RetryBudget::default();
        let try_once = || {
            budget.deposit();
            RetryAttempts::new(None).next_delay(&rejection(1), Duration::ZERO, 0.0, &budget).is_some()
        };
        let retries = (0..1000).filter(|_| try_once()).count();
        // The initial ten retries, plus one per ten queries.
        assert!((105..=111).contains(&retries), "{retries}");
    }
}
