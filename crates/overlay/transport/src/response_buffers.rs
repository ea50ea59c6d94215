//! Limits the memory held by responses to slow clients.
//!
//! A message stays in memory until the client has accepted all of it, and one connection can have hundreds of stalled
//! streams. Above the limit, stalled connections are closed. The host with the most buffered bytes goes first, and
//! within a host, the connection with the most. A client that keeps reading is disconnected only if the limit is
//! exceeded eightfold. Query results are unaffected, so a client can reconnect and request the missing chunks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use overlay_core::memory;
use overlay_core::moment::Moment;

use crate::FRAME_BYTES_MAX;

/// Messages below this size are not tracked; the socket buffers already hold more.
pub const TRACKED_BYTES_MIN: usize = 64 << 10;
/// The fragment size, equal to one full frame. A client makes progress each time it consumes a whole fragment.
const FRAGMENT_BYTES: usize = FRAME_BYTES_MAX as usize;
/// The limit on buffered response bytes: about 30 streams stalled on a message of the maximum size.
const BUFFERED_BYTES_MAX: u64 = 128 << 20;
/// The lower bound of that limit on a small machine. The highest threshold then allows 512 KiB for each of 500 clients.
const BUFFERED_BYTES_MIN: u64 = 32 << 20;

/// The maximum number of connections closed per check. Finding each one scans all messages while senders are blocked,
/// and the next check follows shortly.
const CLOSED_PER_CHECK_MAX: usize = 32;

/// Returns how long a message may stall while `buffered_bytes` are buffered, or `None` for no limit.
fn stall_timeout(buffered_bytes: u64) -> Option<Duration> {
    let limit_bytes = memory::scaled_u64(BUFFERED_BYTES_MAX).max(BUFFERED_BYTES_MIN);
    match buffered_bytes.saturating_sub(1) / limit_bytes {
        0 => None,
        1..4 => Some(Duration::from_secs(5)),
        4..8 => Some(Duration::from_secs(1)),
        _ => Some(Duration::ZERO),
    }
}

/// The buffered response messages of all connections. `C` is the connection type.
#[derive(Debug)]
pub struct ResponseBuffers<C>(Vec<TrackedMessage<C>>);

#[derive(Debug)]
struct TrackedMessage<C> {
    message: Weak<UnreadMessage<C>>,
    /// The time at which the message was first seen stalled since it last made progress.
    stalled_since: Option<Moment>,
}

/// A buffered message, which lives until its last fragment is dropped.
#[derive(Debug)]
struct UnreadMessage<C> {
    connection: Arc<C>,
    host: IpAddr,
    bytes: u64,
    has_progressed: AtomicBool,
}

/// A fragment of a message. It is dropped once it has been written or its stream is closed.
struct MessageFragment<C> {
    bytes: Bytes,
    message: Arc<UnreadMessage<C>>,
}

impl<C> AsRef<[u8]> for MessageFragment<C> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<C> Drop for MessageFragment<C> {
    fn drop(&mut self) {
        self.message.has_progressed.store(true, Ordering::Relaxed);
    }
}

/// An iterator over the unsent fragments of a message.
#[derive(Debug)]
pub struct SplitMessage<C> {
    rest: Bytes,
    message: Arc<UnreadMessage<C>>,
}

impl<C: Send + Sync + 'static> Iterator for SplitMessage<C> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let bytes = self.rest.split_to(self.rest.len().min(FRAGMENT_BYTES));
        let message = Arc::clone(&self.message);
        (!bytes.is_empty()).then(|| Bytes::from_owner(MessageFragment { bytes, message }))
    }
}

impl<C> SplitMessage<C> {
    /// Returns whether all fragments have been yielded.
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }
}

impl<C> Default for ResponseBuffers<C> {
    fn default() -> Self {
        ResponseBuffers(Vec::new())
    }
}

impl<C> ResponseBuffers<C> {
    /// Starts tracking a message for a connection from `host`. It counts until its last fragment is dropped.
    pub fn track(&mut self, connection: &Arc<C>, host: IpAddr, bytes: Bytes) -> SplitMessage<C> {
        let connection = Arc::clone(connection);
        let has_progressed = AtomicBool::new(true);
        let message = Arc::new(UnreadMessage { connection, host, bytes: bytes.len() as u64, has_progressed });
        self.0.push(TrackedMessage { message: Arc::downgrade(&message), stalled_since: None });
        SplitMessage { rest: bytes, message }
    }

    /// Returns the connections to close now, and stops tracking their messages. Call this several times per second.
    pub fn take_overdue(&mut self, now: Moment) -> Vec<Arc<C>> {
        let mut buffered_messages = Vec::with_capacity(self.0.len());
        self.0.retain_mut(|tracked| {
            let Some(message) = tracked.message.upgrade() else { return false };
            match message.has_progressed.swap(false, Ordering::Relaxed) {
                true => tracked.stalled_since = None,
                false => _ = tracked.stalled_since.get_or_insert(now),
            }
            buffered_messages.push((message, tracked.stalled_since));
            true
        });
        let mut overdue = Vec::new();
        while overdue.len() < CLOSED_PER_CHECK_MAX
            && let Some(timeout) = stall_timeout(buffered_messages.iter().map(|(message, _)| message.bytes).sum())
            && let Some(connection) = largest_overdue(&buffered_messages, |since| match since {
                Some(since) => now.since(since) >= timeout,
                None => timeout.is_zero(),
            })
        {
            buffered_messages.retain(|(message, _)| !Arc::ptr_eq(&message.connection, &connection));
            overdue.push(connection);
        }
        if !overdue.is_empty() {
            let is_retained = |message: &Arc<UnreadMessage<C>>| {
                !overdue.iter().any(|closed| Arc::ptr_eq(closed, &message.connection))
            };
            self.0.retain(|tracked| tracked.message.upgrade().is_some_and(|message| is_retained(&message)));
        }
        overdue
    }
}

/// Chooses a connection to close among those with an overdue message. Prefers the host with the most buffered bytes,
/// then the connection with the most.
fn largest_overdue<C>(
    buffered_messages: &[(Arc<UnreadMessage<C>>, Option<Moment>)],
    is_overdue: impl Fn(Option<Moment>) -> bool,
) -> Option<Arc<C>> {
    let mut by_host = BTreeMap::new();
    let mut by_connection = BTreeMap::new();
    for (message, _) in buffered_messages {
        *by_host.entry(message.host).or_insert(0) += message.bytes;
        *by_connection.entry(Arc::as_ptr(&message.connection)).or_insert(0) += message.bytes;
    }
    // On a tie, choose the oldest message.
    let (message, _) = buffered_messages
        .iter()
        .rev()
        .filter(|(_, since)| is_overdue(*since))
        .max_by_key(|(message, _)| (by_host[&message.host], by_connection[&Arc::as_ptr(&message.connection)]))?;
    Some(Arc::clone(&message.connection))
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    const MESSAGE_BYTES: usize = 4 << 20;
    const MESSAGES_AT_LIMIT: usize = BUFFERED_BYTES_MAX as usize / MESSAGE_BYTES;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// Tracks `messages` unread messages for one connection.
    fn track_messages(
        buffers: &mut ResponseBuffers<u32>,
        connection: u32,
        host: u8,
        messages: usize,
    ) -> Vec<SplitMessage<u32>> {
        let connection = Arc::new(connection);
        let host = IpAddr::from([10, 0, 0, host]);
        (0..messages).map(|_| buffers.track(&connection, host, vec![0; MESSAGE_BYTES].into())).collect()
    }

    fn closed_at(buffers: &mut ResponseBuffers<u32>, second: u64) -> Vec<u32> {
        buffers.take_overdue(Moment::after(seconds(second))).iter().map(|connection| **connection).collect()
    }

    #[test]
    fn closes_largest_stalled_connection_until_below_limit() {
        let mut buffers = ResponseBuffers::default();
        let _held = [
            track_messages(&mut buffers, 1, 1, MESSAGES_AT_LIMIT / 2),
            track_messages(&mut buffers, 2, 2, MESSAGES_AT_LIMIT / 2),
        ];
        assert!((0..100).all(|second| closed_at(&mut buffers, second).is_empty()), "the total is within the limit");

        let _more = [track_messages(&mut buffers, 3, 1, 1), track_messages(&mut buffers, 4, 1, 2)];
        assert_eq!(closed_at(&mut buffers, 100), [1], "connection 1 is stalled and its host holds the most");
        assert!(
            (101..200).all(|second| closed_at(&mut buffers, second).is_empty()),
            "the total is within the limit again"
        );
    }

    #[test]
    fn stall_timeout_shrinks_as_buffers_grow() {
        for (multiple, timeout_seconds) in [(1, 5), (4, 1)] {
            let mut buffers = ResponseBuffers::default();
            let _held = track_messages(&mut buffers, 1, 1, multiple * MESSAGES_AT_LIMIT + 1);
            let closed_second = (0..100).find(|second| closed_at(&mut buffers, *second) == [1]);
            assert_eq!(
                closed_second,
                Some(1 + timeout_seconds),
                "{multiple} times the limit, first seen stalled at 1 s"
            );
        }
    }

    #[test]
    fn keeps_connection_that_makes_progress() {
        let mut buffers = ResponseBuffers::default();
        let _stalled = [1, 2].map(|connection| track_messages(&mut buffers, connection, 1, MESSAGES_AT_LIMIT / 2));
        let mut slow = track_messages(&mut buffers, 3, 1, 2 * MESSAGES_AT_LIMIT);
        let mut all_closed = Vec::new();
        for second in 0..MESSAGE_BYTES as u64 / FRAGMENT_BYTES as u64 {
            assert!(slow.iter_mut().all(|message| message.next().is_some()));
            all_closed.extend(closed_at(&mut buffers, second));
        }
        assert_eq!(all_closed, [1, 2]);
        assert!(slow.iter_mut().all(|message| message.next().is_none()));
    }

    /// Above eight times the limit, connections are closed even if they are making progress.
    #[test]
    fn closes_immediately_above_eight_times_limit() {
        let mut buffers = ResponseBuffers::default();
        let _held = [
            track_messages(&mut buffers, 1, 1, 4 * MESSAGES_AT_LIMIT),
            track_messages(&mut buffers, 2, 1, 4 * MESSAGES_AT_LIMIT + 1),
        ];
        assert_eq!(closed_at(&mut buffers, 0), [2]);
    }

    /// The last fragment may stay in the connection's buffer long after the response has finished.
    #[test]
    fn tracks_message_until_last_fragment_is_dropped() {
        let mut buffers = ResponseBuffers::default();
        let data: Vec<u8> = (0..MESSAGE_BYTES).map(|index| (index / 1_000) as u8).collect();
        let fragments = buffers.track(&Arc::new(1), IpAddr::from([10, 0, 0, 1]), data.clone().into());
        let mut sent: Vec<Bytes> = fragments.collect();
        assert!(sent.concat() == data && sent.len() == MESSAGE_BYTES / FRAGMENT_BYTES);
        let last = sent.pop();
        drop(sent);
        assert!(buffers.take_overdue(Moment::after(seconds(0))).is_empty());
        assert_eq!(buffers.0.len(), 1);
        drop(last);
        assert!(buffers.take_overdue(Moment::after(seconds(0))).is_empty());
        assert_eq!(buffers.0.len(), 0);
    }
}
