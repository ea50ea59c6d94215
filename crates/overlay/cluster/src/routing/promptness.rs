//! Decides whether a node is too slow to reach the others, so that it should neither lead nor hold a log.
//!
//! A lost packet delays a call by TCP's timeout, and an outage fails it. Either is a *stall*. A node is slow once most of its
//! links have stalled repeatedly, which singles out the end that has the fault: each neighbour sees only one such link.

use std::collections::VecDeque;
use std::time::Duration;

use overlay_core::moment::Moment;

/// The time by which a stalled call exceeds the fastest one. TCP's least timeout is 200 ms on Linux, and longer elsewhere.
const STALL_MIN: Duration = Duration::from_millis(180);
/// The number of stalls within [`WINDOW`] that make a link unreliable. One outage, or a hiccup of Wi-Fi, must not.
const STALLS_MAX: usize = 3;
/// How long a stall counts. A slow node is therefore prompt again this long after its last one.
const WINDOW: Duration = Duration::from_secs(20);

/// The recent stalls of one link.
#[derive(Debug, Default)]
pub struct Stalls {
    /// When each was noticed, the latest last. There are at most [`STALLS_MAX`].
    times: VecDeque<Moment>,
    is_failing: bool,
}

impl Stalls {
    /// Records a small call that took `elapsed`, on a link whose fastest one takes `fastest`.
    pub fn record_response(&mut self, elapsed: Duration, fastest: Duration, now: Moment) {
        self.is_failing = false;
        // The calls that overlap a stall all end late.
        let is_separate = self.times.back().is_none_or(|last| *last <= now.before(elapsed));
        if elapsed >= fastest + STALL_MIN && is_separate {
            self.push(now);
        }
    }

    /// Records a failed call. Only the first of an outage counts, and none that was refused, which shows that the network
    /// works.
    pub fn record_failure(&mut self, is_refused: bool, now: Moment) {
        let was_failing = std::mem::replace(&mut self.is_failing, true);
        if !was_failing && !is_refused {
            self.push(now);
        }
    }

    /// Returns the time of the latest stall.
    pub fn latest(&self) -> Option<Moment> {
        self.times.back().copied()
    }

    fn count(&self, now: Moment) -> usize {
        self.times.iter().filter(|at| now.since(**at) < WINDOW).count()
    }

    fn push(&mut self, now: Moment) {
        if self.times.len() == STALLS_MAX {
            self.times.pop_front();
        }
        self.times.push_back(now);
    }
}

/// Returns whether a node is slow, given its `links` to live members and whether it `was_slow`.
///
/// With a single link, the fault may as well be at the other end. Without any, nothing is known.
pub fn is_slow(links: &[&Stalls], was_slow: bool, now: Moment) -> bool {
    let most_have = |stalls: usize| 2 * links.iter().filter(|link| link.count(now) >= stalls).count() > links.len();
    if was_slow { links.is_empty() || most_have(1) } else { links.len() >= 2 && most_have(STALLS_MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FASTEST: Duration = Duration::from_millis(100);

    fn at(seconds: u64) -> Moment {
        Moment::START + Duration::from_secs(seconds)
    }

    /// Returns a link on which a late call has ended at each of these seconds.
    fn stalled_at(seconds: &[u64]) -> Stalls {
        let mut link = Stalls::default();
        seconds.iter().for_each(|second| link.record_response(FASTEST + STALL_MIN, FASTEST, at(*second)));
        link
    }

    #[test]
    fn node_is_slow_from_repeated_stalls_on_most_links_until_they_have_ended() {
        let bad = stalled_at(&[1, 2, 3, 4, 5]);
        let good = Stalls::default();
        assert_eq!(bad.times.len(), STALLS_MAX);
        assert!(is_slow(&[&bad, &bad, &good], false, at(5)));
        assert!(!is_slow(&[&bad, &good], false, at(5)), "the fault is at the neighbour");
        assert!(!is_slow(&[&bad], false, at(5)), "the fault may be at either end");
        assert!(!is_slow(&[&stalled_at(&[1, 2]); 2], false, at(5)));
        assert!(!is_slow(&[&stalled_at(&[1, 11, 21]); 2], false, at(21)));
        assert!(is_slow(&[&bad, &bad], true, at(24)) && !is_slow(&[&bad, &bad], true, at(25)));
        assert!(is_slow(&[], true, at(99)) && !is_slow(&[], false, at(5)));
    }

    #[test]
    fn one_outage_is_one_stall() {
        let mut link = stalled_at(&[1, 1, 1]);
        assert_eq!(link.count(at(1)), 1, "the calls overlap");
        (2..6).for_each(|second| link.record_failure(false, at(second)));
        assert_eq!(link.count(at(6)), 2);
        link.record_response(FASTEST + STALL_MIN / 2, FASTEST, at(7));
        link.record_failure(true, at(8));
        assert_eq!(link.count(at(8)), 2, "a neighbour that has stopped refuses calls");
    }
}
