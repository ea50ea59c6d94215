//! Answers on their way that nobody reads: how much of them a node holds, and for how long.
//!
//! A message stays in memory until its reader has room for all of it. A client can have hundreds of readers that have
//! stopped on each of its connections, so beyond a bound those are closed whose readers have stopped: of the host that
//! has most, the connection that has most. Who reads on keeps it, unless very much waits. Results stay where they are:
//! who comes back asks for the chunks that are missing.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use overlay_core::moment::Moment;

use crate::FRAME_BYTES_MAX;

/// Smaller messages are not counted: what the network holds of a connection is more.
pub const COUNTED_BYTES: usize = 64 << 10;
/// A reader has moved when so much more was taken, in one piece or in smaller ones: what is sent at once.
const PIECE_BYTES: usize = FRAME_BYTES_MAX as usize;
/// About 30 readers that have stopped at their largest messages.
const BYTES_MAX: u64 = 128 << 20;

/// Closed at a time: each is looked for among all, while others wait to send. The next look is a moment later.
const CLOSED_MAX: usize = 32;

/// For how long a message may lie still while so much waits; none if it may for as long as it likes.
fn patience(waiting_bytes: u64) -> Option<Duration> {
    match waiting_bytes.saturating_sub(1) / BYTES_MAX {
        0 => None,
        1..4 => Some(Duration::from_secs(5)),
        4..8 => Some(Duration::from_secs(1)),
        _ => Some(Duration::ZERO),
    }
}

/// The messages that wait, of connections that are known as `C`.
#[derive(Debug)]
pub struct UnreadAnswers<C>(Vec<HeldMessage<C>>);

#[derive(Debug)]
struct HeldMessage<C> {
    message: Weak<UnreadMessage<C>>,
    /// When it was first seen to lie still, since it last moved.
    still_since: Option<Moment>,
}

/// A message in memory, until its last piece is gone.
#[derive(Debug)]
struct UnreadMessage<C> {
    connection: Arc<C>,
    host: IpAddr,
    bytes: u64,
    has_moved: AtomicBool,
}

/// Part of a message. It is gone when it was written, or nobody wants it any more.
struct MessagePiece<C> {
    bytes: Bytes,
    message: Arc<UnreadMessage<C>>,
}

impl<C> AsRef<[u8]> for MessagePiece<C> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<C> Drop for MessagePiece<C> {
    fn drop(&mut self) {
        self.message.has_moved.store(true, Ordering::Relaxed);
    }
}

/// The pieces of a message that are still to be handed on, first to last.
#[derive(Debug)]
pub struct SplitMessage<C> {
    rest: Bytes,
    message: Arc<UnreadMessage<C>>,
}

impl<C: Send + Sync + 'static> Iterator for SplitMessage<C> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let bytes = self.rest.split_to(self.rest.len().min(PIECE_BYTES));
        let message = Arc::clone(&self.message);
        (!bytes.is_empty()).then(|| Bytes::from_owner(MessagePiece { bytes, message }))
    }
}

impl<C> SplitMessage<C> {
    /// Whether all were handed on.
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }
}

impl<C> Default for UnreadAnswers<C> {
    fn default() -> Self {
        UnreadAnswers(Vec::new())
    }
}

impl<C> UnreadAnswers<C> {
    /// A message is to be sent over a connection from this host. It counts until the last of its pieces is gone.
    pub fn begin(&mut self, connection: &Arc<C>, host: IpAddr, bytes: Bytes) -> SplitMessage<C> {
        let (connection, has_moved) = (Arc::clone(connection), AtomicBool::new(true));
        let message = Arc::new(UnreadMessage { connection, host, bytes: bytes.len() as u64, has_moved });
        self.0.push(HeldMessage { message: Arc::downgrade(&message), still_since: None });
        SplitMessage { rest: bytes, message }
    }

    /// The connections that are to be closed now; what they have counts no more. To be called a few times a second.
    pub fn overdue(&mut self, now: Moment) -> Vec<Arc<C>> {
        let mut waiting = Vec::with_capacity(self.0.len());
        self.0.retain_mut(|one| {
            let Some(message) = one.message.upgrade() else { return false };
            match message.has_moved.swap(false, Ordering::Relaxed) {
                true => one.still_since = None,
                false => _ = one.still_since.get_or_insert(now),
            }
            waiting.push((message, one.still_since));
            true
        });
        let mut overdue = Vec::new();
        while overdue.len() < CLOSED_MAX
            && let Some(patience) = patience(waiting.iter().map(|(message, _)| message.bytes).sum())
            && let Some(connection) = holds_most(&waiting, |since| match since {
                Some(since) => now.since(since) >= patience,
                None => patience.is_zero(),
            })
        {
            waiting.retain(|(message, _)| !Arc::ptr_eq(&message.connection, &connection));
            overdue.push(connection);
        }
        if !overdue.is_empty() {
            let is_left =
                |message: &Arc<UnreadMessage<C>>| !overdue.iter().any(|one| Arc::ptr_eq(one, &message.connection));
            self.0.retain(|one| one.message.upgrade().is_some_and(|message| is_left(&message)));
        }
        overdue
    }
}

/// Of the host that has most, the connection that has most, among those with a message that `is_overdue`.
fn holds_most<C>(
    waiting: &[(Arc<UnreadMessage<C>>, Option<Moment>)],
    is_overdue: impl Fn(Option<Moment>) -> bool,
) -> Option<Arc<C>> {
    let (mut by_host, mut by_connection) = (BTreeMap::new(), BTreeMap::new());
    for (message, _) in waiting {
        *by_host.entry(message.host).or_insert(0) += message.bytes;
        *by_connection.entry(Arc::as_ptr(&message.connection)).or_insert(0) += message.bytes;
    }
    // Among equals, the one that has waited longest.
    let (message, _) = waiting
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

    const MESSAGE: usize = 4 << 20;
    const AT_BOUND: usize = BYTES_MAX as usize / MESSAGE;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// So many messages of a connection, as their readers have them: none has taken anything.
    fn begin(unread: &mut UnreadAnswers<u32>, connection: u32, host: u8, messages: usize) -> Vec<SplitMessage<u32>> {
        let (connection, host) = (Arc::new(connection), IpAddr::from([10, 0, 0, host]));
        (0..messages).map(|_| unread.begin(&connection, host, vec![0; MESSAGE].into())).collect()
    }

    fn closed(unread: &mut UnreadAnswers<u32>, at: u64) -> Vec<u32> {
        unread.overdue(Moment::after(seconds(at))).iter().map(|connection| **connection).collect()
    }

    #[test]
    fn who_holds_most_and_lies_still_is_closed_until_there_is_room() {
        let mut unread = UnreadAnswers::default();
        let _held = [begin(&mut unread, 1, 1, AT_BOUND / 2), begin(&mut unread, 2, 2, AT_BOUND / 2)];
        assert!((0..100).all(|at| closed(&mut unread, at).is_empty()), "there is room for all");

        let _more = [begin(&mut unread, 3, 1, 1), begin(&mut unread, 4, 1, 2)];
        assert_eq!(closed(&mut unread, 100), [1], "it has lain still, and its host has most");
        assert!((101..200).all(|at| closed(&mut unread, at).is_empty()), "there is room again");
    }

    #[test]
    fn the_more_waits_the_less_time_there_is() {
        for (times, time) in [(1, 5), (4, 1)] {
            let mut unread = UnreadAnswers::default();
            let _held = begin(&mut unread, 1, 1, times * AT_BOUND + 1);
            let first = (0..100).find(|at| closed(&mut unread, *at) == [1]);
            assert_eq!(first, Some(1 + time), "{times} times as much as there is room for, seen to lie still at 1 s");
        }
    }

    #[test]
    fn who_reads_on_is_not_closed_for_those_who_do_not() {
        let mut unread = UnreadAnswers::default();
        let _still = [1, 2].map(|connection| begin(&mut unread, connection, 1, AT_BOUND / 2));
        let mut slow = begin(&mut unread, 3, 1, 2 * AT_BOUND);
        let mut closed_in_all = Vec::new();
        for at in 0..MESSAGE as u64 / PIECE_BYTES as u64 {
            assert!(slow.iter_mut().all(|message| message.next().is_some()));
            closed_in_all.extend(closed(&mut unread, at));
        }
        assert_eq!(closed_in_all, [1, 2]);
        assert!(slow.iter_mut().all(|message| message.next().is_none()));
    }

    /// More than anybody may hold, however they read.
    #[test]
    fn beyond_eight_times_as_much_reading_does_not_help() {
        let mut unread = UnreadAnswers::default();
        let _held = [begin(&mut unread, 1, 1, 4 * AT_BOUND), begin(&mut unread, 2, 1, 4 * AT_BOUND + 1)];
        assert_eq!(closed(&mut unread, 0), [2]);
    }

    /// The last piece may lie in the connection's own buffer long after the answer is done.
    #[test]
    fn a_message_counts_until_its_last_piece_is_gone() {
        let mut unread = UnreadAnswers::default();
        let text: Vec<u8> = (0..MESSAGE).map(|at| (at / 1_000) as u8).collect();
        let pieces = unread.begin(&Arc::new(1), IpAddr::from([10, 0, 0, 1]), text.clone().into());
        let mut sent: Vec<Bytes> = pieces.collect();
        assert!(sent.concat() == text && sent.len() == MESSAGE / PIECE_BYTES);
        let last = sent.pop();
        drop(sent);
        assert!(unread.overdue(Moment::after(seconds(0))).is_empty());
        assert_eq!(unread.0.len(), 1);
        drop(last);
        assert!(unread.overdue(Moment::after(seconds(0))).is_empty());
        assert_eq!(unread.0.len(), 0);
    }
}
