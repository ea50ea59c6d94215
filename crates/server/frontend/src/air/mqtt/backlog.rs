//! Detects the messages that a broker has queued during an outage. MQTT 3.1.1 does not mark them.
//!
//! A broker sends its queue as fast as it is acknowledged, so the queue is empty once the subscriber has had to wait.

use std::time::Duration;

use tokio::time::Instant;

/// The wait that ends a backlog. It outlasts a retransmission of TCP.
const PAUSE: Duration = Duration::from_secs(3);
/// A busy broker may never pause. Its backlog ends when the waits add up to the first limit, or else after the second.
const WAITS_MAX: Duration = Duration::from_secs(30);
const DURATION_MAX: Duration = Duration::from_secs(900);
/// The outage up to which the arrival is close enough to the time of a reading.
const OUTAGE_MAX: Duration = Duration::from_secs(300);

/// The progress of one subscription, across its connections.
#[derive(Default)]
pub struct Backlog {
    /// The time at which the broker began to send its queue, unless that has ended.
    started: Option<Instant>,
    waits: Duration,
    /// The time at which the queue was last known to be empty.
    empty_at: Option<Instant>,
    /// The Unix time of the session's last packet. Unlike an `Instant`, it advances while the machine sleeps.
    heard_at: Option<Duration>,
}

impl Backlog {
    /// Starts a connection. Only a resumed session has a queue.
    pub fn connect(&mut self, is_resumed: bool, now: Instant) {
        self.started = is_resumed.then_some(now);
        self.waits = Duration::ZERO;
        if !is_resumed {
            self.heard_at = None;
        }
    }

    /// Records that a packet has arrived, after a `wait` during which all earlier messages were acknowledged.
    pub fn receive(&mut self, wait: Duration, now: Instant) {
        self.waits += wait;
        if wait >= PAUSE || self.waits >= WAITS_MAX || self.started.is_none_or(|start| now - start >= DURATION_MAX) {
            self.started = None;
            self.empty_at = Some(now);
        }
    }

    /// Starts a backlog if the packet that was just received ends a long silence. A broker answers pings, so this
    /// machine has then slept or hung, even if the connection still seems open.
    pub fn check_silence(&mut self, unix_time: Duration, now: Instant) {
        if self.heard_at.is_some_and(|heard_at| unix_time.saturating_sub(heard_at) > OUTAGE_MAX) {
            *self = Backlog { started: Some(now), ..Backlog::default() };
        }
        self.heard_at = Some(unix_time);
    }

    /// Returns whether the message that has just arrived may be old.
    pub fn may_be_old(&self, now: Instant) -> bool {
        self.started.is_some() && self.empty_at.is_none_or(|empty_at| now - empty_at > OUTAGE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_follows_a_sleep_of_the_machine() {
        let now = Instant::now();
        let mut backlog = Backlog::default();
        for (outages, is_old) in [(1, false), (2, false), (4, true), (4, false)] {
            backlog.receive(PAUSE, now);
            backlog.check_silence(OUTAGE_MAX * outages, now);
            assert_eq!(backlog.may_be_old(now), is_old);
        }
    }

    #[test]
    fn backlog_follows_a_long_outage_and_always_ends() {
        let start = Instant::now();
        for (wait, old_messages) in [(PAUSE, 0), (PAUSE / 2, 19), (Duration::ZERO, 299)] {
            let mut backlog = Backlog::default();
            backlog.connect(true, start);
            let mut now = start;
            for message in 0..=old_messages {
                now += PAUSE;
                backlog.receive(wait, now);
                assert_eq!(backlog.may_be_old(now), message < old_messages);
            }
            backlog.connect(true, now + OUTAGE_MAX);
            assert!(!backlog.may_be_old(now + OUTAGE_MAX) && backlog.may_be_old(now + OUTAGE_MAX + PAUSE));
        }
    }
}
