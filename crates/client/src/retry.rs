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
const TIME_MAX: Duration = Duration::from_secs(30);
/// The longest delay between attempts, unless the Leader's hint is longer.
const PAUSE_MAX: Duration = Duration::from_secs(30);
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
        RetryAttempts { count: 0, time_left: time_left.unwrap_or(TIME_MAX) }
    }

    /// Records a failed attempt and returns the delay before the next one, or `None` to give up.
    ///
    /// `spent` is the time since the first attempt started. `random` is the jitter, from 0 to 1.
    pub fn next_delay(
        &mut self,
        failure: &Failure,
        spent: Duration,
        random: f64,
        budget: &RetryBudget,
    ) -> Option<Duration> {
        self.count += 1;
        let hint = failure.retry_after.filter(|_| failure.kind == FailureKind::ResourceExhausted)?;
        let factor = f64::from(2_u32.pow(self.count.min(ATTEMPTS_MAX) - 1)) * (1.0 + random);
        // Cap the delay, which may also have overflowed.
        let pause = Duration::try_from_secs_f64(hint.as_secs_f64() * factor).unwrap_or(PAUSE_MAX).min(PAUSE_MAX);
        // Never retry earlier than the Leader's hint.
        let pause = pause.max(hint);
        let in_time = spent.checked_add(pause).is_some_and(|then| then < self.time_left);
        (self.count < ATTEMPTS_MAX && in_time && budget.try_withdraw()).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::api::reason::Reason;

    use super::*;

    fn rejected(hint_ms: u64) -> Failure {
        let retry_after = Some(Duration::from_millis(hint_ms));
        Failure { retry_after, ..Failure::new(Reason::QueueFull, "200 queries are waiting") }
    }

    fn ms(pause: Option<Duration>) -> Option<u128> {
        pause.map(|pause| pause.as_millis())
    }

    #[test]
    fn pauses_grow_and_are_never_below_the_hint() {
        let budget = RetryBudget::default();
        let mut tries = RetryAttempts::new(Some(Duration::from_secs(3600)));
        let pauses: Vec<u128> = (0..7)
            .map(|_| {
                ms(tries.next_delay(&rejected(100), Duration::ZERO, 0.0, &budget)).expect("the deadline allows a retry")
            })
            .collect();
        assert_eq!(pauses, [100, 200, 400, 800, 1600, 3200, 6400]);
        assert_eq!(
            tries.next_delay(&rejected(100), Duration::ZERO, 0.0, &budget),
            None,
            "the eighth attempt is the last"
        );
        let late = |hint| {
            ms(RetryAttempts::new(Some(Duration::MAX)).next_delay(&rejected(hint), Duration::ZERO, 0.999, &budget))
        };
        assert_eq!((late(1000), late(20_000), late(60_000)), (Some(1999), Some(30_000), Some(60_000)));
    }

    #[test]
    fn retries_only_hinted_rejections_within_deadline() {
        let budget = RetryBudget::default();
        let delay = |left, spent, failure: &Failure| {
            let [left, spent] = [left, spent].map(Duration::from_millis);
            ms(RetryAttempts::new(Some(left)).next_delay(failure, spent, 0.5, &budget))
        };
        assert_eq!(delay(1000, 0, &rejected(100)), Some(150));
        assert_eq!(delay(1000, 849, &rejected(100)), Some(150));
        assert_eq!(delay(1000, 850, &rejected(100)), None, "the deadline would have passed");
        assert_eq!(delay(1000, 0, &Failure { retry_after: None, ..rejected(1) }), None, "there is no retry hint");
        assert_eq!(
            delay(1000, 0, &Failure { kind: FailureKind::Unavailable, ..rejected(1) }),
            None,
            "the failure is not a rejection"
        );
        let unbounded = RetryAttempts::new(None).next_delay(&rejected(31_000), Duration::ZERO, 0.0, &budget);
        assert_eq!(unbounded, None, "a query without a deadline is retried for 30 s");
    }

    #[test]
    fn queries_of_one_client_share_retry_budget() {
        let budget = RetryBudget::default();
        let try_once = || {
            budget.deposit();
            RetryAttempts::new(None).next_delay(&rejected(1), Duration::ZERO, 0.0, &budget).is_some()
        };
        let retries = (0..1000).filter(|_| try_once()).count();
        // The initial ten retries, plus one per ten queries.
        assert!((105..=111).contains(&retries), "{retries}");
    }
}
