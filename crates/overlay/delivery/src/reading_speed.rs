//! Measures how fast a client reads a result.
//!
//! Reading time runs from when a message is encoded until the first request for a later chunk. Time spent waiting for
//! rows to be produced or encoded is excluded. Otherwise a busy node would mistake its own slowness for the client's
//! and send smaller chunks, which cost it more. All chunks of one message form one sample.

use std::collections::VecDeque;
use std::time::Duration;

use overlay_core::moment::Moment;

/// The size of the sliding window: large enough to smooth a brief stall, small enough to follow a change within a few
/// chunks.
const SAMPLES_MAX: usize = 8;

/// A moving average of the reading speed.
#[derive(Debug, Default)]
pub(super) struct ReadingSpeed {
    samples: VecDeque<(u64, Duration)>,
    /// Rows delivered since the last sample.
    pending_rows: u64,
    /// When the last message containing pending rows was encoded.
    readable_since: Option<Moment>,
}

impl ReadingSpeed {
    /// Records the first request for a chunk, which implies that the client has read all earlier messages.
    pub fn on_request(&mut self, now: Moment) {
        if let Some(since) = self.readable_since
            && now > since
        {
            if self.samples.len() == SAMPLES_MAX {
                self.samples.pop_front();
            }
            self.samples.push_back((self.pending_rows, now.since(since)));
            (self.pending_rows, self.readable_since) = (0, None);
        }
    }

    /// Records that the next message will contain `rows` new rows.
    pub fn on_delivery(&mut self, rows: u64) {
        self.pending_rows = self.pending_rows.saturating_add(rows);
    }

    /// Records that the pending rows have been encoded and can be read.
    pub fn on_encoded(&mut self, now: Moment) {
        if self.pending_rows > 0 {
            self.readable_since = Some(now);
        }
    }

    /// Returns the average over the recent samples, or `None` before the first sample.
    pub fn rows_per_s(&self) -> Option<f64> {
        let rows: u64 = self.samples.iter().map(|sample| sample.0).sum();
        let time: Duration = self.samples.iter().map(|sample| sample.1).sum();
        (!self.samples.is_empty()).then(|| rows as f64 / time.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Moment {
        Moment::after(Duration::from_millis(ms))
    }

    #[test]
    fn waiting_for_rows_is_not_reading() {
        let mut speed = ReadingSpeed::default();
        speed.on_request(ms(0));
        speed.on_delivery(100);
        speed.on_encoded(ms(50));
        assert_eq!(speed.rows_per_s(), None);
        speed.on_request(ms(60));
        assert_eq!(speed.rows_per_s(), Some(10_000.0));
        speed.on_delivery(100);
        speed.on_encoded(ms(900));
        speed.on_request(ms(910));
        assert_eq!(speed.rows_per_s(), Some(10_000.0));
    }

    #[test]
    fn chunks_of_one_message_count_together() {
        let mut speed = ReadingSpeed::default();
        for at in 0..20 {
            speed.on_request(ms(at));
            speed.on_delivery(50);
        }
        assert_eq!(speed.rows_per_s(), None, "no message has been encoded yet");
        speed.on_encoded(ms(20));
        speed.on_request(ms(30));
        assert_eq!(speed.rows_per_s(), Some(100_000.0));
    }

    #[test]
    fn old_measurements_are_forgotten() {
        let mut speed = ReadingSpeed::default();
        for i in 0..20 {
            let start = ms(i * 1_000);
            let duration = Duration::from_millis(if i < 12 { 500 } else { 1 });
            speed.on_request(start);
            speed.on_delivery(10);
            speed.on_encoded(start);
            speed.on_request(start + duration);
        }
        assert_eq!(speed.samples.len(), SAMPLES_MAX);
        assert_eq!(speed.rows_per_s(), Some(10_000.0));
    }
}
