//! Monotonic time that is passed in by the caller, so that tests can control the clock.

use std::ops::{Add, AddAssign};
use std::time::Duration;

/// A point in time, measured from the arbitrary start of a clock.
///
/// The difference between two moments is a [`Duration`], and two moments cannot be added. All arithmetic saturates
/// instead of overflowing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(Duration);

impl Moment {
    /// The start of the clock.
    pub const START: Moment = Moment(Duration::ZERO);

    /// Returns the moment at `offset` from the start of the clock.
    pub const fn after(offset: Duration) -> Moment {
        Moment(offset)
    }

    /// Returns the time since the start of the clock.
    pub const fn since_start(self) -> Duration {
        self.0
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than this moment.
    pub const fn since(self, earlier: Moment) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// Subtracts `duration`, saturating at the start of the clock.
    pub const fn before(self, duration: Duration) -> Moment {
        Moment(self.0.saturating_sub(duration))
    }
}

impl Add<Duration> for Moment {
    type Output = Moment;

    fn add(self, duration: Duration) -> Moment {
        Moment(self.0.saturating_add(duration))
    }
}

impl AddAssign<Duration> for Moment {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates() {
        let second = Duration::from_secs(1);
        let early = Moment::START + second;
        let late = Moment::after(Duration::MAX);
        assert_eq!((late + second, early.since(late), early.before(2 * second)), (late, Duration::ZERO, Moment::START));
        assert_eq!((early + second).since(early), second);
    }
}
