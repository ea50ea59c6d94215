//! Sets memory aside for a plan that spills to disk.
//!
//! An operator needs memory in order to spill, and more to merge what it has spilled. In the shared pool, another
//! statement could take that memory at any moment. A spilling plan therefore reserves a *grant* before it starts.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use datafusion::common::{Result, resources_err};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation};
use parking_lot::Mutex;

/// The size of a grant, as a percentage of the shared pool. Two plans can spill at once, and leave a fifth to others.
const GRANT_PERCENT: usize = 40;

/// The interval at which a waiting plan checks for free memory. DataFusion's pools do not signal a release.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The memory pool of one spilling plan.
///
/// The operators that can spill divide half of the grant equally. The others use the rest, and then the shared pool.
#[derive(Debug)]
pub struct MemoryGrant {
    bytes: usize,
    shared_pool: Arc<dyn MemoryPool>,
    /// Covers the grant or the used bytes, whichever is more.
    reservation: MemoryReservation,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    bytes: usize,
    spilling_operators: usize,
}

impl MemoryGrant {
    /// Waits until `shared_pool`, which has `pool_bytes` in total, can spare a grant. The caller must limit the wait.
    pub async fn acquire(shared_pool: &Arc<dyn MemoryPool>, pool_bytes: usize) -> MemoryGrant {
        let bytes = pool_bytes / 100 * GRANT_PERCENT;
        let reservation = MemoryConsumer::new("MemoryGrant").register(shared_pool);
        while reservation.try_grow(bytes).is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        MemoryGrant { bytes, shared_pool: Arc::clone(shared_pool), reservation, usage: Mutex::default() }
    }

    /// Returns the size of the grant in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl fmt::Display for MemoryGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a grant of {} bytes", self.bytes)
    }
}

impl MemoryPool for MemoryGrant {
    fn name(&self) -> &str {
        "grant"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.usage.lock().spilling_operators += usize::from(consumer.can_spill());
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        self.usage.lock().spilling_operators -= usize::from(consumer.can_spill());
    }

    fn grow(&self, _: &MemoryReservation, additional: usize) {
        let mut usage = self.usage.lock();
        usage.bytes += additional;
        self.reservation.resize(usage.bytes.max(self.bytes));
    }

    fn shrink(&self, _: &MemoryReservation, shrink: usize) {
        let mut usage = self.usage.lock();
        usage.bytes -= shrink;
        self.reservation.resize(usage.bytes.max(self.bytes));
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        let mut usage = self.usage.lock();
        // An operator that holds nothing has nothing to spill, so a refusal would fail the plan.
        let can_spill = reservation.consumer().can_spill() && reservation.size() > 0;
        if can_spill && reservation.size() + additional > self.bytes / 2 / usage.spilling_operators {
            return resources_err!("the operator has used its share of {self}");
        }
        self.reservation.try_resize((usage.bytes + additional).max(self.bytes))?;
        usage.bytes += additional;
        Ok(())
    }

    fn reserved(&self) -> usize {
        self.shared_pool.reserved()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.shared_pool.memory_limit()
    }
}

#[cfg(test)]
mod tests {
    use datafusion::execution::memory_pool::GreedyMemoryPool;
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn third_grant_waits_for_a_release() {
        let pool: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(1000));
        let acquire = || MemoryGrant::acquire(&pool, 1000);
        let first = acquire().await;
        let _second = acquire().await;
        let mut third = acquire().boxed();
        assert!((&mut third).now_or_never().is_none());
        drop(first);
        assert_eq!(third.await.bytes(), 400);
    }

    #[tokio::test]
    async fn only_operators_that_cannot_spill_exceed_the_grant() {
        let pool: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(1000));
        let grant: Arc<dyn MemoryPool> = Arc::new(MemoryGrant::acquire(&pool, 1000).await);
        let [sort, _grouping, join] =
            [true, true, false].map(|can_spill| MemoryConsumer::new("").with_can_spill(can_spill).register(&grant));
        assert_eq!([50, 50, 1].map(|bytes| sort.try_grow(bytes).is_ok()), [true, true, false]);
        assert_eq!([900, 1].map(|bytes| join.try_grow(bytes).is_ok()), [true, false]);
        drop(join);
        assert_eq!(pool.reserved(), 400);
    }
}
