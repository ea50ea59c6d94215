//! Staggers queries with large results, so that the results of concurrent queries fit in the result store.
//!
//! The rows of a running query cannot be evicted, and a query fails if the store is full. Without reservations, sixty
//! concurrent large queries would each produce half a result and most would fail. A query therefore reserves its
//! estimated result size before it reads a row, and waits if that much is not free.
//!
//! The flow with the fewest reserved bytes is served first, and each flow is served in arrival order. If the next query
//! does not fit yet, queries of other flows may overtake it while their flow stays within an equal share of the
//! capacity. A very large query thus neither blocks the small queries of other flows nor is starved by them.
//!
//! A waiting query holds no rows, and a query with a reservation never waits for another, so there is no deadlock.
//! Reservations are estimates that only order queries; the store enforces the actual limit. A query without an
//! estimate, such as an aggregate or a join, reserves nothing. A query that has waited for half of its remaining time
//! proceeds without a reservation. Every wait is therefore finite, and the queue is never longer than the number of
//! running queries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::{DataType, SchemaRef};
use overlay_scheduler::share::Flow;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The estimated size of a dictionary key plus its share of the dictionary values.
const DICTIONARY_BYTES: u64 = 6;
/// The estimated size of a string that is not dictionary-encoded.
const STRING_BYTES: u64 = 24;

/// Grants reservations on the capacity of the result store.
pub struct ResultReservations(Arc<ReservationPool>);

struct ReservationPool {
    bytes_max: u64,
    state: Mutex<ReservationState>,
}

struct ReservationState {
    free_bytes: u64,
    /// The bytes reserved by each flow. Flows without reservations have no entry.
    reserved: BTreeMap<Flow, u64>,
    /// The waiting queries, in arrival order.
    waiting: VecDeque<Waiter>,
}

struct Waiter {
    flow: Flow,
    bytes: u64,
    sender: oneshot::Sender<Reservation>,
}

/// Reserved capacity that is released on drop.
pub struct Reservation {
    pool: Arc<ReservationPool>,
    flow: Flow,
    bytes: u64,
}

impl ResultReservations {
    /// Creates a pool with the capacity of the result store.
    pub fn new(result_bytes_max: u64) -> ResultReservations {
        let state =
            ReservationState { free_bytes: result_bytes_max, reserved: BTreeMap::new(), waiting: VecDeque::new() };
        ResultReservations(Arc::new(ReservationPool { bytes_max: result_bytes_max, state: Mutex::new(state) }))
    }

    /// Returns the number of bytes currently reserved.
    pub fn reserved_bytes(&self) -> u64 {
        self.0.state.lock().reserved.values().sum()
    }

    /// Reserves space for `rows` rows, waiting for at most half of `time_left`. Returns `None` on timeout or if the row
    /// count is unknown. A request larger than the capacity waits until it can reserve all of it.
    pub async fn reserve(
        &self,
        rows: Option<u64>,
        schema: &SchemaRef,
        flow: &Flow,
        time_left: Duration,
    ) -> Option<Reservation> {
        let row_bytes: u64 = schema.fields().iter().map(|field| value_bytes(field.data_type())).sum();
        let bytes = rows?.saturating_mul(row_bytes).min(self.0.bytes_max);
        let (sender, receiver) = oneshot::channel();
        self.0.state.lock().waiting.push_back(Waiter { flow: flow.clone(), bytes, sender });
        // If this query stops waiting, the queries that it was blocking may be able to proceed.
        let _grant_on_exit = GrantOnDrop(Arc::clone(&self.0));
        self.0.grant_waiters();
        // The sender is dropped only with its waiter, which sends a reservation first.
        tokio::time::timeout(time_left / 2, receiver).await.ok().and_then(Result::ok)
    }
}

impl ReservationPool {
    /// Grants reservations to all waiters that can proceed.
    fn grant_waiters(self: &Arc<Self>) {
        loop {
            let Some(Waiter { flow, bytes, sender }) = self.state.lock().take_next(self.bytes_max) else { return };
            // If the receiver was just dropped, the reservation is dropped too, which releases it.
            let _ = sender.send(Reservation { pool: Arc::clone(self), flow, bytes });
        }
    }
}

impl ReservationState {
    /// Removes the next waiter whose request fits, and records its reservation.
    fn take_next(&mut self, bytes_max: u64) -> Option<Waiter> {
        self.waiting.retain(|waiter| !waiter.sender.is_closed());
        let mut flow_heads: Vec<usize> = Vec::new();
        for (index, waiter) in self.waiting.iter().enumerate() {
            if !flow_heads.iter().any(|first| self.waiting[*first].flow == waiter.flow) {
                flow_heads.push(index);
            }
        }
        let reserved_by_flow = |index: usize| self.reserved.get(&self.waiting[index].flow).copied().unwrap_or(0);
        // The sort is stable, so among flows with equal reservations the longest waiter comes first.
        flow_heads.sort_by_key(|index| reserved_by_flow(*index));
        let flows_without_waiters =
            self.reserved.keys().filter(|flow| self.waiting.iter().all(|waiter| waiter.flow != **flow));
        let fair_share = bytes_max / (flow_heads.len() + flows_without_waiters.count()).max(1) as u64;
        let fits = |rank: usize, index: usize| {
            let bytes = self.waiting[index].bytes;
            bytes <= self.free_bytes && (rank == 0 || reserved_by_flow(index) + bytes <= fair_share)
        };
        let index =
            flow_heads.iter().enumerate().find(|(rank, index)| fits(*rank, **index)).map(|(_, index)| *index)?;
        let waiter = self.waiting.remove(index)?;
        self.free_bytes -= waiter.bytes;
        *self.reserved.entry(waiter.flow.clone()).or_default() += waiter.bytes;
        Some(waiter)
    }
}

struct GrantOnDrop(Arc<ReservationPool>);

impl Drop for GrantOnDrop {
    fn drop(&mut self) {
        self.0.grant_waiters();
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.pool.state.lock();
        state.free_bytes += self.bytes;
        if let Some(reserved) = state.reserved.get_mut(&self.flow) {
            *reserved -= self.bytes;
            if *reserved == 0 {
                state.reserved.remove(&self.flow);
            }
        }
        drop(state);
        self.pool.grant_waiters();
    }
}

fn value_bytes(data_type: &DataType) -> u64 {
    match data_type {
        DataType::Dictionary(..) => DICTIONARY_BYTES,
        other => other.primitive_width().map_or(STRING_BYTES, |bytes| bytes as u64),
    }
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::{Field, Schema};
    use futures::FutureExt;
    use futures::future::LocalBoxFuture;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn schema() -> SchemaRef {
        Arc::new(Schema::new(vec![Field::new("a", DataType::Float64, true)]))
    }

    fn flow(name: &str) -> Flow {
        Flow(Some(name.into()))
    }

    /// A pending request, and the reservation once it is granted.
    type ReservationRequest<'a> = (LocalBoxFuture<'a, Option<Reservation>>, Option<Reservation>);

    /// Runs a script against a pool for 100 rows. The steps are:
    ///
    /// - `a60` requests 60 rows for flow `a`. With a trailing `?`, the request must wait.
    /// - `-1` drops the first request, whether it is waiting or granted.
    /// - `=2` asserts that the second request has been granted.
    async fn check(script: &str) {
        let pool = ResultReservations::new(8 * 100);
        let schema = schema();
        let flows = ["a", "b", "c"].map(flow);
        let mut requests: Vec<ReservationRequest<'_>> = Vec::new();
        for step in script.split_whitespace() {
            let (kind, rest) = step.split_at(1);
            let number: u64 = rest.trim_end_matches('?').parse().expect("each step has a number");
            let index = (number as usize).wrapping_sub(1);
            match kind {
                "-" => requests[index] = (Box::pin(std::future::pending()), None),
                "=" => {
                    let (future, granted) = &mut requests[index];
                    *granted = future
                        .as_mut()
                        .now_or_never()
                        .expect("the request was granted")
                        .map(Some)
                        .expect("the request did not time out");
                }
                _ => {
                    let flow = flows.iter().find(|flow| flow.to_string() == kind).expect("the flow exists");
                    let mut future: LocalBoxFuture<'_, _> = Box::pin(pool.reserve(Some(number), &schema, flow, HOUR));
                    let granted = future.as_mut().now_or_never();
                    assert_eq!(granted.is_none(), rest.ends_with('?'), "{step} in {script}");
                    requests.push((future, granted.flatten()));
                }
            }
            for (index, (future, granted)) in requests.iter_mut().enumerate() {
                let is_granted_later = script.split_whitespace().any(|step| step == format!("={}", index + 1));
                if granted.is_none() && !is_granted_later {
                    assert!(
                        future.as_mut().now_or_never().is_none(),
                        "request {} was granted after {step} in {script}",
                        index + 1
                    );
                }
            }
        }
        drop(requests);
        let state = pool.0.state.lock();
        assert_eq!((state.free_bytes, state.reserved.len(), state.waiting.len()), (800, 0, 0), "{script}");
    }

    #[tokio::test]
    async fn serves_each_flow_in_arrival_order() {
        check("a60 a60? a10? -1 =2 =3").await;
        // An abandoned request no longer blocks later ones.
        check("a60 a60? a10? -2 =3").await;
        check("a100 a100? a100? -2 -1 =3").await;
    }

    #[tokio::test]
    async fn serves_flow_with_smallest_reservation_first() {
        check("a60 a40 a40? b40? -2 =4 -1 =3").await;
        check("a60 b40 b40? c30? -1 =4 -2 =3").await;
    }

    #[tokio::test]
    async fn other_flows_overtake_large_request_within_their_share() {
        // Flow b waits for the whole capacity. Meanwhile, flow a may use at most half of it.
        check("a60 b100? a10? -1 =2").await;
        check("a40 b100? a10 a10? -1 =4 -3 -4 =2").await;
        // A request larger than the capacity is clamped to it.
        check("a10 b999? -1 =2").await;
    }

    #[tokio::test]
    async fn proceeds_without_reservation_after_half_the_time() {
        let pool = ResultReservations::new(8);
        let flow = flow("a");
        let full_reservation = pool.reserve(Some(1), &schema(), &flow, HOUR).await;
        assert!(full_reservation.is_some());
        assert!(pool.reserve(Some(1), &schema(), &flow, Duration::from_millis(2)).await.is_none());
        assert!(
            pool.reserve(None, &schema(), &flow, HOUR).await.is_none(),
            "a query without an estimate does not wait"
        );
        assert_eq!(pool.0.state.lock().waiting.len(), 0);
    }

    /// Reservations never exceed the capacity, and all of it is free at the end.
    #[tokio::test]
    async fn random_requests_do_not_leak_capacity() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let pool = ResultReservations::new(8 * 100);
            let schema = schema();
            let flows = ["a", "b", "c"].map(flow);
            let mut requests = Vec::new();
            for _ in 0..60 {
                let flow = &flows[random.usize(..3)];
                let mut future = Box::pin(pool.reserve(Some(random.u64(0..120)), &schema, flow, HOUR));
                let granted = future.as_mut().now_or_never().flatten();
                requests.push((future, granted));
                while requests.len() > random.usize(0..8) {
                    let _ = requests.swap_remove(random.usize(..requests.len()));
                }
                // Yield to reset Tokio's cooperative budget, which would otherwise make every poll return `Pending`.
                tokio::task::yield_now().await;
                for (future, granted) in &mut requests {
                    if granted.is_none() {
                        *granted = future.as_mut().now_or_never().flatten();
                    }
                }
                let reserved_bytes: u64 =
                    requests.iter().flat_map(|(_, granted)| granted).map(|reserved| reserved.bytes).sum();
                assert_eq!(reserved_bytes + pool.0.state.lock().free_bytes, 800, "seed {seed}");
            }
            drop(requests);
            let state = pool.0.state.lock();
            assert_eq!((state.free_bytes, state.reserved.len(), state.waiting.len()), (800, 0, 0), "seed {seed}");
        }
    }
}
