//! Measures the rate at which rows and bytes leave this node, to the next hop of a scan and to clients.
//!
//! The rate is averaged over the last [`WINDOW_S`] seconds. It is meant for display, so it follows a change within
//! seconds without fluctuating between messages.

use std::collections::VecDeque;
use std::time::Duration;

use overlay_core::moment::Moment;

/// The length of the window in seconds. A longer window is steadier; a shorter one responds faster.
const WINDOW_S: u64 = 10;

/// The totals of the most recent seconds with traffic, at most [`WINDOW_S`] of them.
#[derive(Debug, Default)]
pub struct Traffic(VecDeque<SecondBucket>);

#[derive(Debug, Clone, Copy)]
struct SecondBucket {
    /// The second that this bucket covers, counted from the node's start.
    number: u64,
    rows: u64,
    bytes: u64,
}

impl Traffic {
    /// Records outgoing rows and bytes.
    pub fn add(&mut self, rows: u64, bytes: u64, now: Moment) {
        let number = now.since_start().as_secs();
        match self.0.back_mut() {
            // Readings of the clock from different threads may arrive slightly out of order.
            Some(last) if last.number >= number => {
                last.rows = last.rows.saturating_add(rows);
                last.bytes = last.bytes.saturating_add(bytes);
            }
            _ => {
                self.0.push_back(SecondBucket { number, rows, bytes });
                if self.0.len() as u64 > WINDOW_S {
                    self.0.pop_front();
                }
            }
        }
    }

    /// Returns the rows and bytes per second over the window, or since the start if that is more recent.
    pub fn per_second(&self, now: Moment) -> (f64, f64) {
        let first_second = now.since_start().as_secs().saturating_sub(WINDOW_S - 1);
        let recent = || self.0.iter().filter(|second| second.number >= first_second);
        let seconds = now.since(Moment::after(Duration::from_secs(first_second))).as_secs_f64().max(1.0);
        let (rows, bytes) = recent().fold((0, 0), |(rows, bytes): (u64, u64), second| {
            (rows.saturating_add(second.rows), bytes.saturating_add(second.bytes))
        });
        (rows as f64 / seconds, bytes as f64 / seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Moment {
        Moment::after(Duration::from_millis(ms))
    }

    #[test]
    fn averages_over_recent_window() {
        let mut traffic = Traffic::default();
        assert_eq!(traffic.per_second(ms(500)), (0.0, 0.0));
        traffic.add(10, 100, ms(500));
        assert_eq!(traffic.per_second(ms(500)), (10.0, 100.0), "the window is at least one second");
        assert_eq!(traffic.per_second(ms(2_000)), (5.0, 50.0));
        for second in 20..40 {
            traffic.add(6, 60, ms(second * 1_000));
            traffic.add(4, 40, ms(second * 1_000 + 999));
        }
        assert_eq!(traffic.0.len() as u64, WINDOW_S);
        assert_eq!(traffic.per_second(ms(40_000)), (10.0, 100.0), "nine complete seconds and the current one");
        assert_eq!(traffic.per_second(ms(45_000)), (40.0 / 9.0, 400.0 / 9.0));
        assert_eq!(traffic.per_second(ms(60_000)), (0.0, 0.0));
    }
}
