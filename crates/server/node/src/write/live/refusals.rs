//! Notices the tables that keep refusing the readings that this node receives, whatever the cause.
//!
//! An attempt counts from its start, and only a response ends it, so a write that hangs is noticed too.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_runtime::problems::{PROBLEMS_PER_KIND_MAX, ProblemKind, Problems};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The time between two attempts without a success that makes a problem. A failover is shorter.
const SPAN_MIN: Duration = Duration::from_secs(10);
/// The least time for which a problem outlasts the last attempt. The sensors may have moved to another node or table.
const DURATION_MIN: Duration = Duration::from_secs(300);
/// The time after which the last attempt is forgotten. Few sensors report less often.
const MEMORY: Duration = Duration::from_secs(3600);

/// The first and the last attempt to write each table since its last success.
#[derive(Default)]
pub(super) struct Attempts(Mutex<BTreeMap<String, (Instant, Instant)>>);

impl Attempts {
    /// Records an attempt, unless as many tables have one as can be reported.
    pub(super) fn begin(&self, table: &str, now: Instant) {
        let mut by_table = self.0.lock();
        if let Some((_, last)) = by_table.get_mut(table) {
            *last = now;
        } else if by_table.len() < PROBLEMS_PER_KIND_MAX {
            by_table.insert(table.to_owned(), (now, now));
        }
    }

    /// Records that a table has stored rows, or has rejected them through the sender's fault.
    pub(super) fn end(&self, table: &str) {
        self.0.lock().remove(table);
    }

    /// Raises a problem for each table that keeps refusing, and clears the others.
    pub(super) fn report(&self, problems: &Problems, now: Instant) {
        let mut by_table = self.0.lock();
        by_table.retain(|_, (_, last)| now - *last < MEMORY);
        let is_refusing = |table: &str| {
            let Some((first, last)) = by_table.get(table) else { return false };
            let span = *last - *first;
            // It lasts until the next attempt of a slow sensor.
            span >= SPAN_MIN && now - *last < DURATION_MIN.max(2 * span)
        };
        problems.retain(ProblemKind::Write, is_refusing);
        for table in by_table.keys().filter(|table| is_refusing(table)) {
            let message = format!("New readings of {table} are not stored. Alerts may miss smoke.");
            problems.raise(ProblemKind::Write, table, message, "See the errors in `overlay device list`.");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_repeated_attempts_until_one_succeeds_or_they_stop() {
        let start = Instant::now();
        let attempts = Attempts::default();
        let problems = Problems::default();
        let count_at = |now| {
            attempts.report(&problems, now);
            problems.current().len()
        };
        let begin_all = |now| (0..=PROBLEMS_PER_KIND_MAX).for_each(|table| attempts.begin(&table.to_string(), now));
        begin_all(start);
        assert_eq!(attempts.0.lock().len(), PROBLEMS_PER_KIND_MAX);
        assert_eq!(count_at(start + SPAN_MIN), 0);
        begin_all(start + SPAN_MIN);
        attempts.end("0");
        assert_eq!(count_at(start + DURATION_MIN), PROBLEMS_PER_KIND_MAX - 1);
        assert_eq!(count_at(start + SPAN_MIN + DURATION_MIN), 0);

        let quarter = MEMORY / 4;
        attempts.begin("1", start + quarter);
        assert_eq!(count_at(start + 2 * quarter), 1, "a slow sensor is due only now");
        assert_eq!(count_at(start + quarter + MEMORY), 0);
        assert!(attempts.0.lock().is_empty());
    }
}
