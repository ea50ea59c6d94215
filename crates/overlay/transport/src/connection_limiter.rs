//! Limits the number of connections to a node, and shares them fairly between hosts.
//!
//! Each connection costs a file descriptor and buffer memory. At the limit, a new connection evicts one from the host
//! that has the most, preferring the connection that has been idle longest. No host can lock others out by opening many
//! connections, so no capacity has to be reserved. A client reconnects if it finds its idle connection closed. A busy
//! connection is evicted only if its host has at least twice as many connections as the new connection's host, counting
//! the new one.
//!
//! A neighbor's connection is never evicted. A connection belongs to a neighbor once its link handshake has been
//! accepted.
//!
//! Connections without a credential also share a budget of memory (`visitor_budget`). While they have more than a quarter
//! of the slots, a new connection evicts one of them instead, even a busy one.
//!
//! Invariant: `count` equals the number of connections in `by_host`, and is at most `max_connections`.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use futures::task::AtomicWaker;
use overlay_core::memory;
use overlay_core::moment::Moment;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::MESSAGE_BYTES_MAX;
use crate::compression::SendMeter;
use crate::connector::Connection;
use crate::interleaving::Interleaver;
use crate::received_writes::ConnectionWrites;
use crate::response_buffers::{ResponseBuffers, SplitMessage, TRACKED_BYTES_MIN};
use crate::visitor_budget::VisitorBudget;

/// The limit on incomplete requests per connection, in bytes: a neighbor's largest message plus some smaller ones.
const CONNECTION_BUFFER_BYTES_MAX: u64 = MESSAGE_BYTES_MAX as u64 + (4 << 20);
/// The limit on incomplete requests over all connections, in bytes. Above it, each connection is limited to
/// [`GUARANTEED_BUFFER_BYTES`], which is enough for a client's longest statement.
const TOTAL_BUFFER_BYTES_MAX: u64 = 256 << 20;
/// The lower bound of that limit on a small machine. It is enough for three requests of the maximum size.
const TOTAL_BUFFER_BYTES_MIN: u64 = 64 << 20;
const _: () = assert!(TOTAL_BUFFER_BYTES_MIN >= 3 * CONNECTION_BUFFER_BYTES_MAX);
const GUARANTEED_BUFFER_BYTES: u64 = 96 << 10;
/// The budget of all visitors on a large machine. A machine of 512 MiB has an eighth of it.
const VISITOR_BYTES_MAX: usize = 512 << 20;
/// The charge for a visitor's call: its headers, its handler and any decompressor.
const VISITOR_CALL_BYTES: usize = 64 << 10;

/// Tracks all incoming connections of a node and enforces their limits.
#[derive(Debug)]
pub struct ConnectionLimiter {
    max_connections: usize,
    state: Mutex<ConnectionTable>,
    /// A logical clock that orders calls.
    logical_clock: AtomicU64,
    /// The total size of incomplete requests in bytes.
    request_bytes: AtomicU64,
    responses: Mutex<ResponseBuffers<ConnectionState>>,
    /// Locked after `state`.
    visitors: Mutex<VisitorBudget<Arc<ConnectionState>>>,
}

#[derive(Debug, Default)]
struct ConnectionTable {
    count: usize,
    by_host: BTreeMap<IpAddr, Vec<Arc<ConnectionState>>>,
    /// Whether the warning about reaching the limit has been logged. Reset when usage falls below half.
    has_warned_full: bool,
}

/// The shared state of one connection.
#[derive(Debug, Default)]
pub struct ConnectionState {
    active_calls: AtomicUsize,
    /// The logical time at which a call last began or ended.
    last_call: AtomicU64,
    is_neighbor: AtomicBool,
    is_visitor: AtomicBool,
    /// The size of this connection's incomplete requests in bytes.
    request_bytes: AtomicU64,
    is_evicted: AtomicBool,
    waker: AtomicWaker,
    writes: ConnectionWrites,
    interleaver: Arc<Interleaver>,
    send_meter: Arc<SendMeter>,
    /// Receives the connection when the server drops it after an [upgrade](crate::upgrade).
    successor: Mutex<Option<oneshot::Sender<Connection>>>,
}

impl ConnectionState {
    fn is_idle(&self) -> bool {
        self.active_calls.load(Ordering::Relaxed) == 0
    }

    fn evict(&self) {
        self.is_evicted.store(true, Ordering::Release);
        self.waker.wake();
    }
}

/// A connection's slot in the limiter. It is released when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct ConnectionLease(Arc<Lease>);

#[derive(Debug)]
struct Lease {
    limiter: Arc<ConnectionLimiter>,
    host: IpAddr,
    /// The logical time at which the connection was admitted.
    arrival: u64,
    connection: Arc<ConnectionState>,
}

impl ConnectionLimiter {
    /// Creates a limiter for `max` connections, or for one if `max` is 0.
    pub fn new(max: usize) -> Arc<ConnectionLimiter> {
        let logical_clock = AtomicU64::new(0);
        let request_bytes = AtomicU64::new(0);
        let state = Mutex::default();
        let responses = Mutex::default();
        let visitors = Mutex::new(VisitorBudget::new(memory::scaled(VISITOR_BYTES_MAX)));
        let max_connections = max.max(1);
        Arc::new(ConnectionLimiter { max_connections, state, logical_clock, request_bytes, responses, visitors })
    }

    /// Admits a connection from `host`, evicting another if necessary. Returns `None` if the limit is reached and no
    /// connection may be evicted.
    pub fn try_acquire(self: &Arc<Self>, host: IpAddr) -> Option<ConnectionLease> {
        let host = host_key(host);
        let connection = Arc::new(ConnectionState::default());
        let arrival = self.tick();
        connection.last_call.store(arrival, Ordering::Relaxed);
        let mut state = self.state.lock();
        // A chosen visitor may have lost its slot already.
        while state.count >= self.max_connections {
            if !std::mem::replace(&mut state.has_warned_full, true) {
                tracing::warn!(
                    connections = self.max_connections,
                    "connection limit reached; closing idle connections to admit new ones"
                );
            }
            let (victim_host, victim) = self.take_visitor().or_else(|| state.choose_victim(host))?;
            state.remove(victim_host, &victim);
            victim.evict();
        }
        state.count += 1;
        state.by_host.entry(host).or_default().push(Arc::clone(&connection));
        drop(state);
        Some(ConnectionLease(Arc::new(Lease { limiter: Arc::clone(self), host, arrival, connection })))
    }

    /// Closes the connections of stalled clients while too many response bytes are buffered. Call this several times
    /// per second.
    pub fn close_stalled(&self, now: Moment) {
        let overdue = self.responses.lock().take_overdue(now);
        if !overdue.is_empty() {
            tracing::warn!(
                connections = overdue.len(),
                "response buffer limit exceeded; closed the connections of stalled clients"
            );
        }
        overdue.iter().for_each(|connection| connection.evict());
    }

    /// Chooses a visitor to evict, with its host, unless they are so few that they may all be about to authenticate.
    fn take_visitor(&self) -> Option<(IpAddr, Arc<ConnectionState>)> {
        let mut visitors = self.visitors.lock();
        if visitors.count() <= self.max_connections / 4 {
            return None;
        }
        visitors.take_victim().map(|visitor| (visitor.host, visitor.connection))
    }

    fn tick(&self) -> u64 {
        self.logical_clock.fetch_add(1, Ordering::Relaxed)
    }
}

impl ConnectionTable {
    /// Chooses the connection to evict for a new connection from `newcomer`, and returns it with its host.
    fn choose_victim(&self, newcomer: IpAddr) -> Option<(IpAddr, Arc<ConnectionState>)> {
        let newcomer_count = self.by_host.get(&newcomer).map_or(0, Vec::len);
        // On a tie, evict from the newcomer's own host.
        let (host, connections) =
            self.by_host.iter().max_by_key(|(host, connections)| (connections.len(), **host == newcomer))?;
        let may_evict_busy = 2 * (newcomer_count + 1) <= connections.len();
        let victim = connections
            .iter()
            .filter(|connection| {
                !connection.is_neighbor.load(Ordering::Relaxed) && (connection.is_idle() || may_evict_busy)
            })
            .min_by_key(|connection| (!connection.is_idle(), connection.last_call.load(Ordering::Relaxed)))?;
        Some((*host, Arc::clone(victim)))
    }

    fn remove(&mut self, host: IpAddr, connection: &Arc<ConnectionState>) {
        let Some(connections) = self.by_host.get_mut(&host) else { return };
        let Some(index) = connections.iter().position(|other| Arc::ptr_eq(other, connection)) else { return };
        connections.swap_remove(index);
        if connections.is_empty() {
            self.by_host.remove(&host);
        }
        self.count -= 1;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.limiter.visitors.lock().remove(self.arrival);
        let mut state = self.limiter.state.lock();
        // An evicted connection has already been removed.
        state.remove(self.host, &self.connection);
        // Hysteresis: without it, the warning would repeat while usage hovers near the limit.
        if state.count < self.limiter.max_connections / 2 {
            state.has_warned_full = false;
        }
    }
}

impl ConnectionLease {
    /// Fails if the connection has been evicted. Otherwise registers the task to be woken on eviction.
    pub fn check_evicted(&self, context: &Context<'_>) -> io::Result<()> {
        let connection = &self.0.connection;
        connection.waker.register(context.waker());
        match connection.is_evicted.load(Ordering::Acquire) {
            true => Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "connection closed because the node reached its connection or buffer limit",
            )),
            false => Ok(()),
        }
    }

    pub(crate) fn writes(&self) -> &ConnectionWrites {
        &self.0.connection.writes
    }

    pub(crate) fn send_meter(&self) -> &Arc<SendMeter> {
        &self.0.connection.send_meter
    }

    pub(crate) fn interleaver(&self) -> &Arc<Interleaver> {
        &self.0.connection.interleaver
    }

    /// Returns the time that a million bytes of large responses have taken since the last result, if enough were sent.
    pub fn measure_transfer(&self) -> Option<Duration> {
        let per_mb = self.interleaver().measure()?;
        // Responses also wait for a slow reader, which says nothing about the link.
        Some(if self.send_meter().is_slow() { per_mb } else { Duration::ZERO })
    }

    pub(crate) fn successor(&self) -> &Mutex<Option<oneshot::Sender<Connection>>> {
        &self.0.connection.successor
    }

    /// Makes the connection a visitor. Call it once, before any charge.
    pub(crate) fn begin_visit(&self) {
        let Lease { limiter, host, arrival, connection } = &*self.0;
        limiter.visitors.lock().insert(*arrival, *host, Arc::clone(connection));
        connection.is_visitor.store(true, Ordering::Relaxed);
    }

    /// Takes the connection out of the visitors' budget, because its client has proved a permission.
    pub fn mark_authorized(&self) {
        if self.0.connection.is_visitor.swap(false, Ordering::Relaxed) {
            self.0.limiter.visitors.lock().remove(self.0.arrival);
        }
    }

    pub(crate) fn is_visitor(&self) -> bool {
        self.0.connection.is_visitor.load(Ordering::Relaxed)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.0.connection.is_idle()
    }

    /// Charges `bytes` to the visitors' budget, if this is a visitor. That may evict any of them, including this one.
    pub(crate) fn charge_visitor(&self, bytes: usize) -> VisitorCharge {
        let mut charge = VisitorCharge { lease: self.clone(), bytes: 0 };
        charge.resize(bytes);
        charge
    }

    pub(crate) fn is_neighbor(&self) -> bool {
        self.0.connection.is_neighbor.load(Ordering::Relaxed)
    }

    /// Marks this as a neighbor's connection, which is never evicted.
    pub fn mark_neighbor(&self) {
        self.0.connection.is_neighbor.store(true, Ordering::Relaxed);
    }

    /// Stops counting the connection, which is then never evicted. The caller must apply a limit of its own.
    pub fn release_slot(&self) {
        self.mark_authorized();
        self.0.limiter.state.lock().remove(self.0.host, &self.0.connection);
    }

    /// Accounts for `bytes` of request data. Returns `false` if that exceeds a limit. The bytes count until they are
    /// released, even in that case.
    pub fn reserve_request_bytes(&self, bytes: u64) -> bool {
        let connection_bytes = self.0.connection.request_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let total_bytes = self.0.limiter.request_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let total_bytes_max = memory::scaled_u64(TOTAL_BUFFER_BYTES_MAX).max(TOTAL_BUFFER_BYTES_MIN);
        connection_bytes <= CONNECTION_BUFFER_BYTES_MAX
            && (total_bytes <= total_bytes_max || connection_bytes <= GUARANTEED_BUFFER_BYTES)
    }

    /// Releases the bytes of a request that has completed or been abandoned.
    pub fn release_request_bytes(&self, bytes: u64) {
        self.0.connection.request_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.0.limiter.request_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Splits a response message into fragments that are tracked until they are dropped. Returns `None` for small
    /// messages and for neighbors, which are not tracked.
    pub fn track_response(&self, message: &Bytes) -> Option<SplitMessage<ConnectionState>> {
        let is_tracked = message.len() >= TRACKED_BYTES_MIN && !self.is_neighbor();
        is_tracked.then(|| self.0.limiter.responses.lock().track(&self.0.connection, self.0.host, message.clone()))
    }

    /// Starts a call, which lasts until the guard is dropped.
    pub fn begin_call(&self) -> CallGuard {
        self.0.connection.active_calls.fetch_add(1, Ordering::Relaxed);
        self.record_activity();
        CallGuard(self.charge_visitor(VISITOR_CALL_BYTES))
    }

    fn record_activity(&self) {
        self.0.connection.last_call.store(self.0.limiter.tick(), Ordering::Relaxed);
    }
}

/// A part of the visitors' budget, which is released when it is dropped.
pub(crate) struct VisitorCharge {
    lease: ConnectionLease,
    bytes: usize,
}

impl VisitorCharge {
    /// Changes the charge to `bytes`, and evicts visitors until all fit the budget.
    pub(crate) fn resize(&mut self, bytes: usize) {
        if bytes == self.bytes || !self.lease.is_visitor() {
            return;
        }
        let victims = self.lease.0.limiter.visitors.lock().resize(self.lease.0.arrival, self.bytes, bytes);
        self.bytes = bytes;
        for victim in victims {
            victim.connection.evict();
        }
    }
}

impl Drop for VisitorCharge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// Keeps a connection marked as busy while a call is in progress.
pub struct CallGuard(VisitorCharge);

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.0.lease.0.connection.active_calls.fetch_sub(1, Ordering::Relaxed);
        self.0.lease.record_activity();
    }
}

/// Maps an address to the host that it counts as. An IPv6 address is truncated to its /64 prefix, because one host may
/// use the whole prefix.
fn host_key(host: IpAddr) -> IpAddr {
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

    fn is_evicted(lease: &ConnectionLease) -> bool {
        lease.check_evicted(&Context::from_waker(Waker::noop())).is_err()
    }

    #[test]
    fn evicts_longest_idle_connection_of_busiest_host() {
        let limiter = ConnectionLimiter::new(6);
        let busiest_host_leases: Vec<ConnectionLease> =
            (0..5).map(|_| limiter.try_acquire(host(1)).expect("below the limit")).collect();
        let other_host_lease = limiter.try_acquire(host(2)).expect("below the limit");
        let call = busiest_host_leases[0].begin_call();
        drop(busiest_host_leases[1].begin_call());
        let new_host_lease = limiter.try_acquire(host(3)).expect("an idle connection can be evicted");
        assert_eq!(busiest_host_leases.iter().map(is_evicted).collect::<Vec<_>>(), [false, false, true, false, false]);
        assert!(!is_evicted(&other_host_lease) && !is_evicted(&new_host_lease));
        // The busiest host evicts one of its own connections.
        let extra_lease = limiter.try_acquire(host(1)).expect("an idle connection can be evicted");
        assert_eq!(busiest_host_leases.iter().map(is_evicted).collect::<Vec<_>>(), [false, false, true, true, false]);
        assert!(!is_evicted(&extra_lease));
        drop(call);
        drop((busiest_host_leases, other_host_lease, new_host_lease, extra_lease));
        let state = limiter.state.lock();
        assert_eq!((state.count, state.by_host.len()), (0, 0));
    }

    #[test]
    fn released_connection_neither_counts_nor_is_evicted() {
        let limiter = ConnectionLimiter::new(1);
        let publisher = limiter.try_acquire(host(1)).unwrap();
        publisher.release_slot();
        let strangers = [1, 2].map(|number| limiter.try_acquire(host(number)).unwrap());
        assert!(!is_evicted(&publisher) && is_evicted(&strangers[0]));
        drop(publisher);
        assert_eq!(limiter.state.lock().count, 1);
    }

    #[test]
    fn evicts_busy_connection_only_for_much_smaller_host() {
        let limiter = ConnectionLimiter::new(4);
        let busiest_host_leases: Vec<ConnectionLease> =
            (0..4).map(|_| limiter.try_acquire(host(1)).expect("below the limit")).collect();
        let calls: Vec<CallGuard> = busiest_host_leases.iter().map(ConnectionLease::begin_call).collect();
        assert!(limiter.try_acquire(host(1)).is_none(), "a host cannot evict its own busy connections");
        let first = limiter.try_acquire(host(2)).expect("a host without connections is admitted");
        assert!(is_evicted(&busiest_host_leases[0]) && !is_evicted(&busiest_host_leases[1]));
        let _in_use = first.begin_call();
        assert!(
            limiter.try_acquire(host(2)).is_none(),
            "host 1 has three connections, fewer than twice the two that host 2 would have"
        );
        drop(calls);
    }

    #[test]
    fn visitors_displace_only_each_other() {
        let limiter = ConnectionLimiter::new(3);
        let leases = [1, 1, 1].map(|number| limiter.try_acquire(host(number)).unwrap());
        leases.iter().for_each(ConnectionLease::begin_visit);
        leases[0].mark_authorized();
        let _calls = [leases[1].begin_call(), leases[2].begin_call()];
        assert!(limiter.try_acquire(host(1)).is_some(), "a busy visitor of the same host makes room");
        let _charges = leases.each_ref().map(|lease| lease.charge_visitor(VISITOR_BYTES_MAX - VISITOR_CALL_BYTES));
        assert_eq!(leases.each_ref().map(is_evicted), [false, true, false]);
        leases[2].charge_visitor(1);
        assert_eq!(leases.each_ref().map(is_evicted), [false, true, true]);
    }

    #[test]
    fn small_requests_pass_when_buffers_are_full() {
        let limiter = ConnectionLimiter::new(100);
        let acquire = || limiter.try_acquire(host(1)).expect("below the limit");
        let large_senders: Vec<ConnectionLease> = (0..13).map(|_| acquire()).collect();
        assert!(large_senders.iter().take(12).all(|lease| lease.reserve_request_bytes(CONNECTION_BUFFER_BYTES_MAX)));
        assert!(!large_senders[0].reserve_request_bytes(1), "the per-connection limit applies");
        assert!(!large_senders[12].reserve_request_bytes(CONNECTION_BUFFER_BYTES_MAX), "the total limit applies");
        let small_sender = acquire();
        assert!(small_sender.reserve_request_bytes(GUARANTEED_BUFFER_BYTES) && !small_sender.reserve_request_bytes(1));
        small_sender.release_request_bytes(GUARANTEED_BUFFER_BYTES + 1);
        large_senders[0].release_request_bytes(CONNECTION_BUFFER_BYTES_MAX + 1);
        large_senders[12].release_request_bytes(CONNECTION_BUFFER_BYTES_MAX);
        assert!(small_sender.reserve_request_bytes(GUARANTEED_BUFFER_BYTES + 1), "the total is below the limit again");
    }

    #[test]
    fn keeps_neighbors_and_groups_ipv6_prefixes() {
        let limiter = ConnectionLimiter::new(2);
        let address = |suffix: u16| IpAddr::from([0x2001, 0xdb8, 0, 7, 0, 0, 0, suffix]);
        let neighbor = limiter.try_acquire(address(1)).expect("below the limit");
        neighbor.mark_neighbor();
        let other = limiter.try_acquire(address(2)).expect("below the limit");
        assert!(limiter.try_acquire(address(3)).is_some());
        assert!(!is_evicted(&neighbor) && is_evicted(&other));
        assert_eq!(host_key("::ffff:10.0.0.1".parse().expect("a valid address")), host(1));
    }
}
