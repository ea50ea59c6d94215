//! Accounts for the memory of tasks, and keeps them from running far ahead of their consumers.
//!
//! A repartition reads its input for as long as *any* consumer waits, and queues the rows of all others. A broadcast
//! queues its whole input, and reserves it without regard to the limit. [`with_gate`] restrains both.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use datafusion::common::Result;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation};
use futures::{StreamExt, TryStreamExt};

use super::{Plan, operator};

/// A task is slowed down while its queues hold more than the node's memory for plans, divided by this.
const QUEUE_SHARE_DIVISOR: usize = 32;

/// Each batch waits for at most this many pauses. A consumer may itself be waiting for a row that another one has yet
/// to receive, so waiting until there is space could deadlock.
const PAUSES_MAX: usize = 50;
const PAUSE: Duration = Duration::from_millis(2);

/// One session's part of the node's memory for plans. It is a single reservation, whose peak is recorded.
#[derive(Debug)]
pub struct SessionMemory {
    node_pool: Arc<dyn MemoryPool>,
    reservation: MemoryReservation,
    peak_bytes: AtomicUsize,
}

impl SessionMemory {
    pub fn new(node_pool: &Arc<dyn MemoryPool>) -> Arc<SessionMemory> {
        let reservation = MemoryConsumer::new("mesh session").register(node_pool);
        Arc::new(SessionMemory { node_pool: Arc::clone(node_pool), reservation, peak_bytes: AtomicUsize::new(0) })
    }

    /// Returns the most bytes that were reserved at one time.
    pub fn peak_bytes(&self) -> u64 {
        self.peak_bytes.load(Ordering::Relaxed) as u64
    }

    /// Creates the pool of one task.
    pub fn task_pool(self: &Arc<Self>) -> Arc<TaskPool> {
        Arc::new(TaskPool { session: Arc::clone(self), queued_bytes: AtomicUsize::new(0) })
    }
}

/// The memory pool of one task.
#[derive(Debug)]
pub struct TaskPool {
    session: Arc<SessionMemory>,
    queued_bytes: AtomicUsize,
}

impl TaskPool {
    fn record_growth(&self, reservation: &MemoryReservation, bytes: usize) {
        self.session.peak_bytes.fetch_max(self.session.reservation.size(), Ordering::Relaxed);
        if is_queue(reservation) {
            self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    async fn wait_for_consumers(&self) {
        let MemoryLimit::Finite(limit) = self.memory_limit() else { return };
        for _ in 0..PAUSES_MAX {
            if self.queued_bytes.load(Ordering::Relaxed) <= limit / QUEUE_SHARE_DIVISOR {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

fn is_queue(reservation: &MemoryReservation) -> bool {
    reservation.consumer().name().starts_with("RepartitionExec")
}

impl fmt::Display for TaskPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl MemoryPool for TaskPool {
    fn name(&self) -> &str {
        "mesh task"
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        self.session.reservation.grow(additional);
        self.record_growth(reservation, additional);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        self.session.reservation.try_grow(additional).map(|()| self.record_growth(reservation, additional))
    }

    fn shrink(&self, reservation: &MemoryReservation, bytes: usize) {
        self.session.reservation.shrink(bytes);
        if is_queue(reservation) {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    fn reserved(&self) -> usize {
        self.session.node_pool.reserved()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.session.node_pool.memory_limit()
    }
}

/// Delays the batches of `input` while the queues in `pool` are long, and fails once no memory is left.
pub fn with_gate(input: Plan, pool: Arc<TaskPool>) -> Plan {
    operator::map_streams(input, move |batches, context| {
        let pool = Arc::clone(&pool);
        let probe = MemoryConsumer::new("the shuffle").register(context.memory_pool());
        let batches = batches.and_then(move |batch| {
            let pool = Arc::clone(&pool);
            let has_space = probe.try_grow(1).map(|()| probe.free());
            async move {
                pool.wait_for_consumers().await;
                has_space.map(|_| batch)
            }
        });
        batches.boxed()
    })
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::Schema;
    use datafusion::execution::TaskContext;
    use datafusion::execution::memory_pool::GreedyMemoryPool;
    use datafusion::execution::runtime_env::RuntimeEnv;
    use datafusion::physical_plan::collect;
    use datafusion::physical_plan::placeholder_row::PlaceholderRowExec;
    use tokio::time::Instant;

    use super::*;

    /// Returns how long a batch is delayed while `consumer` holds `bytes` of 3,200.
    async fn delay(consumer: &str, bytes: usize) -> Result<Duration> {
        let pool = SessionMemory::new(&(Arc::new(GreedyMemoryPool::new(3200)) as _)).task_pool();
        let runtime = Arc::new(RuntimeEnv { memory_pool: Arc::clone(&pool) as _, ..RuntimeEnv::default() });
        let held = MemoryConsumer::new(consumer).register(&runtime.memory_pool);
        held.grow(bytes);
        let row: Plan = Arc::new(PlaceholderRowExec::new(Arc::new(Schema::empty())));
        let start = Instant::now();
        collect(with_gate(row, pool), Arc::new(TaskContext::default().with_runtime(runtime))).await?;
        Ok(start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn long_queues_delay_a_batch_and_full_memory_fails_it() {
        assert_eq!(delay("RepartitionExec[0]", 100).await.unwrap(), Duration::ZERO);
        assert_eq!(delay("RepartitionExec[0]", 101).await.unwrap(), Duration::from_millis(100));
        assert_eq!(delay("BroadcastExec[0]", 3199).await.unwrap(), Duration::ZERO);
        assert!(delay("BroadcastExec[0]", 3200).await.is_err());
    }
}
