//! Points in time.

use std::ops::{Add, AddAssign};
use std::time::Duration;

/// A point in time, as a clock tells it that was passed in: so long after the clock's start, which means nothing by
/// itself. What lies between two of them is a [`Duration`]; two of them cannot be added, and one is no length of time.
///
/// Nothing here overflows: what is too late is the end of time, and nothing lies between a moment and an earlier one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(Duration);

impl Moment {
    /// When the clock was started.
    pub const START: Moment = Moment(Duration::ZERO);

    /// So long after the clock's start.
    pub const fn after(start: Duration) -> Moment {
        Moment(start)
    }

    /// The time since the clock's start.
    pub const fn since_start(self) -> Duration {
        self.0
    }

    /// The time that has passed since then.
    pub const fn since(self, earlier: Moment) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// So much earlier.
    pub const fn before(self, time: Duration) -> Moment {
        Moment(self.0.saturating_sub(time))
    }
}

impl Add<Duration> for Moment {
    type Output = Moment;

    fn add(self, time: Duration) -> Moment {
        Moment(self.0.saturating_add(time))
    }
}

impl AddAssign<Duration> for Moment {
    fn add_assign(&mut self, time: Duration) {
        *self = *self + time;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_has_an_end_and_does_not_run_backwards() {
        let second = Duration::from_secs(1);
        let (early, late) = (Moment::START + second, Moment::after(Duration::MAX));
        assert_eq!((late + second, early.since(late), early.before(2 * second)), (late, Duration::ZERO, Moment::START));
        assert_eq!((early + second).since(early), second);
    }
}
