//! Places for connections: how many a node holds, and whose.
//!
//! A connection costs a descriptor, of which a process has few, and memory for what is on its way. So there are places
//! for so many. When all are taken, whoever arrives takes the place of a connection of the host that has most: first of
//! one that asks for nothing at the moment, the longest idle. So nobody keeps others away by holding many, and no part
//! of the places has to be kept free for anyone. A client that finds its idle connection closed connects again; who
//! loses one in use had at least twice as many as the host that needed the place.
//!
//! A neighbour's connection stays: it counts as one from the moment that its hello was answered.
//!
//! Invariant: `taken` is the number of places in `by_host`, and at most `max`.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::Context;

use bytes::Bytes;
use futures::task::AtomicWaker;
use overlay_core::moment::Moment;
use parking_lot::{Mutex, MutexGuard};

use crate::MESSAGE_BYTES_MAX;
use crate::response_buffers::{COUNTED_BYTES, SplitMessage, UnreadAnswers};

/// Of requests that are not whole, on one connection: the largest message of a neighbour, and some others.
const REQUESTS_BYTES_MAX: u64 = MESSAGE_BYTES_MAX as u64 + (4 << 20);
/// Of those on all connections together. Beyond it a connection has no more than [`LITTLE_BYTES`]: a client's longest
/// statement.
const ALL_REQUESTS_BYTES_MAX: u64 = 256 << 20;
const LITTLE_BYTES: u64 = 96 << 10;

/// All places of a node.
#[derive(Debug)]
pub struct ConnectionLimiter {
    max: usize,
    state: Mutex<ConnectionTable>,
    /// Counts calls, to tell which were last.
    calls: AtomicU64,
    /// Bytes of requests that are not whole yet.
    request_bytes: AtomicU64,
    unread: Mutex<UnreadAnswers<ConnectionState>>,
}

#[derive(Debug, Default)]
struct ConnectionTable {
    taken: usize,
    by_host: BTreeMap<IpAddr, Vec<Arc<ConnectionState>>>,
    /// Whether it was told that all places are taken, since they last were not.
    is_fullness_told: bool,
}

/// What is known of one connection.
#[derive(Debug, Default)]
pub struct ConnectionState {
    calls_under_way: AtomicUsize,
    /// The number of the last call that began or ended.
    last_call: AtomicU64,
    is_neighbor: AtomicBool,
    /// Bytes of its requests that are not whole yet.
    request_bytes: AtomicU64,
    is_given_up: AtomicBool,
    reader: AtomicWaker,
}

impl ConnectionState {
    fn is_idle(&self) -> bool {
        self.calls_under_way.load(Ordering::Relaxed) == 0
    }

    fn give_up(&self) {
        self.is_given_up.store(true, Ordering::Release);
        self.reader.wake();
    }
}

/// A place that a connection has, until the last clone is dropped.
#[derive(Debug, Clone)]
pub struct ConnectionLease(Arc<Lease>);

#[derive(Debug)]
struct Lease {
    places: Arc<ConnectionLimiter>,
    host: IpAddr,
    place: Arc<ConnectionState>,
}

impl ConnectionLimiter {
    /// So many, at least one.
    pub fn new(max: usize) -> Arc<ConnectionLimiter> {
        let (calls, request_bytes) = (AtomicU64::new(0), AtomicU64::new(0));
        let (state, unread) = (Mutex::default(), Mutex::default());
        Arc::new(ConnectionLimiter { max: max.max(1), state, calls, request_bytes, unread })
    }

    /// A place for a connection from this host. None if all are taken, and by connections that have a better right to
    /// them.
    pub fn take(self: &Arc<Self>, host: IpAddr) -> Option<ConnectionLease> {
        let host = network(host);
        let place = Arc::new(ConnectionState::default());
        place.last_call.store(self.next_call(), Ordering::Relaxed);
        let mut state = self.state();
        if state.taken >= self.max {
            if !std::mem::replace(&mut state.is_fullness_told, true) {
                tracing::warn!(connections = self.max, "all places are taken; idle connections make room for new ones");
            }
            let (of, given_up) = state.least_right(host)?;
            state.remove(of, &given_up);
            given_up.give_up();
        }
        state.taken += 1;
        state.by_host.entry(host).or_default().push(Arc::clone(&place));
        drop(state);
        Some(ConnectionLease(Arc::new(Lease { places: Arc::clone(self), host, place })))
    }

    /// Closes connections whose clients do not read while too much waits for them; to be called a few times a second.
    pub fn close_unread(&self, now: Moment) {
        let overdue = self.unread().overdue(now);
        if !overdue.is_empty() {
            tracing::warn!(connections = overdue.len(), "closed: too much waited for them, and they did not read");
        }
        overdue.iter().for_each(|connection| connection.give_up());
    }

    fn unread(&self) -> MutexGuard<'_, UnreadAnswers<ConnectionState>> {
        self.unread.lock()
    }

    fn state(&self) -> MutexGuard<'_, ConnectionTable> {
        self.state.lock()
    }

    fn next_call(&self) -> u64 {
        self.calls.fetch_add(1, Ordering::Relaxed)
    }
}

impl ConnectionTable {
    /// The connection that makes room for one more of `newcomer`, with its host.
    fn least_right(&self, newcomer: IpAddr) -> Option<(IpAddr, Arc<ConnectionState>)> {
        let own = self.by_host.get(&newcomer).map_or(0, Vec::len);
        // Among equals, who wants one more has most.
        let (host, places) = self.by_host.iter().max_by_key(|(host, places)| (places.len(), **host == newcomer))?;
        let may_be_busy = 2 * (own + 1) <= places.len();
        let given_up = places
            .iter()
            .filter(|place| !place.is_neighbor.load(Ordering::Relaxed) && (place.is_idle() || may_be_busy))
            .min_by_key(|place| (!place.is_idle(), place.last_call.load(Ordering::Relaxed)))?;
        Some((*host, Arc::clone(given_up)))
    }

    fn remove(&mut self, host: IpAddr, place: &Arc<ConnectionState>) {
        let Some(places) = self.by_host.get_mut(&host) else { return };
        let Some(at) = places.iter().position(|held| Arc::ptr_eq(held, place)) else { return };
        places.swap_remove(at);
        if places.is_empty() {
            self.by_host.remove(&host);
        }
        self.taken -= 1;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut state = self.places.state();
        // It is not there any more if it was given up.
        state.remove(self.host, &self.place);
        // At the edge it would be told again and again.
        if state.taken < self.places.max / 2 {
            state.is_fullness_told = false;
        }
    }
}

impl ConnectionLease {
    /// Fails once the place went to somebody else; wakes the reader then.
    pub fn poll_given_up(&self, context: &Context<'_>) -> io::Result<()> {
        let place = &self.0.place;
        place.reader.register(context.waker());
        match place.is_given_up.load(Ordering::Acquire) {
            true => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "another connection needed its place")),
            false => Ok(()),
        }
    }

    /// This is a neighbour's: it stays.
    pub fn is_neighbors(&self) {
        self.0.place.is_neighbor.store(true, Ordering::Relaxed);
    }

    /// So much more came of a request; false if that is too much. Until it is let go, it counts in any case.
    pub fn holds(&self, bytes: u64) -> bool {
        let own = self.0.place.request_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let all = self.0.places.request_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        own <= REQUESTS_BYTES_MAX && (all <= ALL_REQUESTS_BYTES_MAX || own <= LITTLE_BYTES)
    }

    /// A request of so many bytes is whole, or given up.
    pub fn let_go(&self, bytes: u64) {
        self.0.place.request_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.0.places.request_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// The pieces in which a message of an answer is sent, and which count until they are gone. None if it does not
    /// count: a neighbour's does not.
    pub fn unread(&self, message: &Bytes) -> Option<SplitMessage<ConnectionState>> {
        let is_counted = message.len() >= COUNTED_BYTES && !self.0.place.is_neighbor.load(Ordering::Relaxed);
        is_counted.then(|| self.0.places.unread().begin(&self.0.place, self.0.host, message.clone()))
    }

    /// A call begins; it ends when this is dropped.
    pub fn begin_call(&self) -> CallGuard {
        self.0.place.calls_under_way.fetch_add(1, Ordering::Relaxed);
        self.note_call();
        CallGuard(self.clone())
    }

    fn note_call(&self) {
        self.0.place.last_call.store(self.0.places.next_call(), Ordering::Relaxed);
    }
}

/// A call under way.
pub struct CallGuard(ConnectionLease);

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.0.0.place.calls_under_way.fetch_sub(1, Ordering::Relaxed);
        self.0.note_call();
    }
}

/// What counts as one host: whoever has one address of version 6 has all of its network.
fn network(host: IpAddr) -> IpAddr {
    match host.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX))),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn host(number: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, number])
    }

    fn is_given_up(taken: &ConnectionLease) -> bool {
        taken.poll_given_up(&Context::from_waker(Waker::noop())).is_err()
    }

    #[test]
    fn who_has_most_makes_room_with_what_is_idle_for_longest() {
        let places = ConnectionLimiter::new(6);
        let many: Vec<ConnectionLease> = (0..5).map(|_| places.take(host(1)).expect("there is room")).collect();
        let one = places.take(host(2)).expect("there is room");
        let call = many[0].begin_call();
        drop(many[1].begin_call());
        let new = places.take(host(3)).expect("one is idle");
        assert_eq!(many.iter().map(is_given_up).collect::<Vec<_>>(), [false, false, true, false, false]);
        assert!(!is_given_up(&one) && !is_given_up(&new));
        // The same host again: one of its own.
        let again = places.take(host(1)).expect("one is idle");
        assert_eq!(many.iter().map(is_given_up).collect::<Vec<_>>(), [false, false, true, true, false]);
        assert!(!is_given_up(&again));
        drop(call);
        drop((many, one, new, again));
        let state = places.state();
        assert_eq!((state.taken, state.by_host.len()), (0, 0));
    }

    #[test]
    fn who_is_in_use_gives_way_to_who_has_much_less() {
        let places = ConnectionLimiter::new(4);
        let many: Vec<ConnectionLease> = (0..4).map(|_| places.take(host(1)).expect("there is room")).collect();
        let calls: Vec<CallGuard> = many.iter().map(ConnectionLease::begin_call).collect();
        assert!(places.take(host(1)).is_none(), "it has them all");
        let first = places.take(host(2)).expect("it has none");
        assert!(is_given_up(&many[0]) && !is_given_up(&many[1]));
        let _in_use = first.begin_call();
        assert!(places.take(host(2)).is_none(), "three to one is not twice as many as two");
        drop(calls);
    }

    #[test]
    fn who_holds_little_may_always_ask() {
        let places = ConnectionLimiter::new(100);
        let place = || places.take(host(1)).expect("there is room");
        let greedy: Vec<ConnectionLease> = (0..13).map(|_| place()).collect();
        assert!(greedy.iter().take(12).all(|one| one.holds(REQUESTS_BYTES_MAX)));
        assert!(!greedy[0].holds(1), "no connection has more");
        assert!(!greedy[12].holds(REQUESTS_BYTES_MAX), "all together have no more");
        let modest = place();
        assert!(modest.holds(LITTLE_BYTES) && !modest.holds(1));
        modest.let_go(LITTLE_BYTES + 1);
        greedy[0].let_go(REQUESTS_BYTES_MAX + 1);
        greedy[12].let_go(REQUESTS_BYTES_MAX);
        assert!(modest.holds(LITTLE_BYTES + 1), "there is room again");
    }

    #[test]
    fn neighbors_stay_and_a_network_is_one_host() {
        let places = ConnectionLimiter::new(2);
        let address = |end: u16| IpAddr::from([0x2001, 0xdb8, 0, 7, 0, 0, 0, end]);
        let neighbor = places.take(address(1)).expect("there is room");
        neighbor.is_neighbors();
        let other = places.take(address(2)).expect("there is room");
        assert!(places.take(address(3)).is_some());
        assert!(!is_given_up(&neighbor) && is_given_up(&other));
        assert_eq!(network("::ffff:10.0.0.1".parse().expect("an address")), host(1));
    }
}
