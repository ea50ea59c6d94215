//! Measures how busy the I/O threads are. They relay the rows of all queries, and no pool schedules them.

use std::time::Duration;

use overlay_core::lengths::to_u32;
use overlay_core::moment::Moment;
use tokio::runtime::Handle;

/// The least time that a measurement covers: about that of a scan, so that the gap between two does not count as idle.
const PERIOD_MIN: Duration = Duration::from_millis(100);

/// The most recent measurement.
#[derive(Default)]
pub(super) struct IoLoad {
    measured_at: Moment,
    busy_time: Duration,
    is_high: bool,
}

impl IoLoad {
    /// Returns whether the threads were busy for at least half of the last period. `busy_time` returns their total so far.
    pub(super) fn is_high(&mut self, now: Moment, busy_time: impl FnOnce() -> Duration) -> bool {
        let period = now.since(self.measured_at);
        if period >= PERIOD_MIN {
            let busy_time = busy_time();
            let is_high = busy_time.saturating_sub(self.busy_time) >= period / 2;
            *self = IoLoad { measured_at: now, busy_time, is_high };
        }
        self.is_high
    }
}

/// Returns the mean time for which the runtime's threads have had work, including the time that they waited for a core.
pub(super) fn busy_time(runtime: &Handle) -> Duration {
    let metrics = runtime.metrics();
    let threads = metrics.num_workers();
    (0..threads).map(|thread| metrics.worker_total_busy_duration(thread)).sum::<Duration>() / to_u32(threads)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_is_high_after_a_period_that_was_half_busy() {
        let mut load = IoLoad::default();
        let mut is_high = |now_ms, busy_ms| {
            load.is_high(Moment::after(Duration::from_millis(now_ms)), || Duration::from_millis(busy_ms))
        };
        assert!(!is_high(99, 99), "no period has ended");
        assert!(is_high(200, 100));
        assert!(is_high(299, 100), "the last period still counts");
        assert!(!is_high(300, 149));
    }
}
