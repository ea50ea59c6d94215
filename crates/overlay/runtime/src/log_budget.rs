//! Limits the rate of one kind of log line with a token bucket, and counts the omitted lines.

use std::time::Duration;

use overlay_core::moment::Moment;

/// How long omissions are collected before they are reported, which bounds the rate of the reports.
const REPORT_DELAY: Duration = Duration::from_secs(10);

/// Permits `burst` lines at once, and one per `interval` on average.
#[derive(Debug)]
pub struct LogBudget {
    burst: u32,
    interval: Duration,
    /// The time at which the bucket is full again.
    full_at: Moment,
    omitted: u64,
    report_at: Moment,
}

impl LogBudget {
    /// Creates the budget for the queries that a node leads. No person exceeds it, and a constant load writes about
    /// 15 MB per day.
    pub fn for_queries() -> LogBudget {
        LogBudget::new(100, Duration::from_secs(1))
    }

    /// Creates the budget for a node's scans. It has ten lines for each logged query, which may read several tables.
    pub fn for_scans() -> LogBudget {
        LogBudget::new(1000, Duration::from_millis(100))
    }

    fn new(burst: u32, interval: Duration) -> LogBudget {
        LogBudget { burst, interval, full_at: Moment::START, omitted: 0, report_at: Moment::START }
    }

    /// Returns whether a line may be written. If not, counts it as omitted.
    pub fn admit(&mut self, now: Moment) -> bool {
        let full_at = self.full_at.max(now) + self.interval;
        if full_at.since(now) <= self.interval * self.burst {
            self.full_at = full_at;
            return true;
        }
        if self.omitted == 0 {
            self.report_at = now + REPORT_DELAY;
        }
        self.omitted += 1;
        false
    }

    /// Reverts a call of [`LogBudget::admit`] that returned `was_admitted`, because there is no line to write.
    pub fn cancel(&mut self, was_admitted: bool) {
        if was_admitted {
            self.full_at = Moment::after(self.full_at.since_start().saturating_sub(self.interval));
        } else {
            self.omitted = self.omitted.saturating_sub(1);
        }
    }

    /// Returns whether there are omissions that should be reported now.
    pub fn is_report_due(&self, now: Moment) -> bool {
        self.omitted > 0 && now >= self.report_at
    }

    /// Returns the number of lines omitted since the previous call.
    pub fn take_omitted(&mut self) -> u64 {
        std::mem::take(&mut self.omitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(budget: &mut LogBudget, lines: usize, ms: u64) -> usize {
        (0..lines).filter(|_| budget.admit(Moment::after(Duration::from_millis(ms)))).count()
    }

    #[test]
    fn admits_a_burst_and_then_a_steady_rate() {
        for (mut budget, burst, per_second) in [(LogBudget::for_queries(), 100, 1), (LogBudget::for_scans(), 1000, 10)]
        {
            assert_eq!(admitted(&mut budget, burst + 1, 0), burst);
            assert_eq!(admitted(&mut budget, burst, 99), 0);
            assert_eq!(admitted(&mut budget, burst, 1000), per_second);
            assert_eq!(admitted(&mut budget, burst + 1, 86_400_000), burst);
        }
    }

    #[test]
    fn cancelled_lines_do_not_count() {
        let mut budget = LogBudget::for_queries();
        assert_eq!(admitted(&mut budget, 101, 0), 100);
        budget.cancel(true);
        budget.cancel(false);
        assert_eq!(budget.take_omitted(), 0);
        assert_eq!(admitted(&mut budget, 2, 0), 1);
    }

    #[test]
    fn reports_omissions_once_after_a_delay() {
        let mut budget = LogBudget::for_queries();
        assert_eq!(admitted(&mut budget, 103, 0), 100);
        assert_eq!(admitted(&mut budget, 4, 999), 0);
        assert!(!budget.is_report_due(Moment::after(REPORT_DELAY / 2)));
        assert!(budget.is_report_due(Moment::after(REPORT_DELAY)));
        assert_eq!(budget.take_omitted(), 7);
        assert!(!budget.is_report_due(Moment::after(REPORT_DELAY)));
    }
}
