//! What the plan of one query holds, told to the query's meter; and what it is refused, in words for its client.

use std::fmt;
use std::sync::Arc;

use datafusion::common::human_readable_size as size;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation};
use datafusion::execution::runtime_env::RuntimeEnv;
use overlay_scheduler::meter::Meter;

/// The same environment; what is reserved of its memory is told to the meter as well.
pub fn metered(environment: &RuntimeEnv, meter: &Arc<Meter>) -> Arc<RuntimeEnv> {
    let pool = MeteredPool { pool: Arc::clone(&environment.memory_pool), meter: Arc::clone(meter) };
    Arc::new(RuntimeEnv { memory_pool: Arc::new(pool), ..environment.clone() })
}

/// A pool shared with others, as one query sees it.
#[derive(Debug)]
struct MeteredPool {
    pool: Arc<dyn MemoryPool>,
    meter: Arc<Meter>,
}

impl MeteredPool {
    fn refusal(&self, reservation: &MemoryReservation, additional: usize) -> String {
        // Behind its name stand the number of its thread and what it computes.
        let operator = reservation.consumer().name().split(['[', '(']).next().unwrap_or_default().trim();
        let cap = match self.memory_limit() {
            MemoryLimit::Finite(bytes) => size(bytes),
            MemoryLimit::Infinite | MemoryLimit::Unknown => "all there is".to_owned(),
        };
        let shared =
            if reservation.consumer().can_spill() { ", in equal parts for all sorts and groupings" } else { "" };
        format!(
            "{operator} wants {} beside the {} that it has; this statement holds {} and all together {}, of {cap} \
             (limits.memory_bytes_max){shared}. Nothing is spilled to disk: ask for fewer rows, columns or groups",
            size(additional),
            size(reservation.size()),
            size(self.meter.bytes_held()),
            size(self.reserved()),
        )
    }
}

impl fmt::Display for MeteredPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.pool, f)
    }
}

impl MemoryPool for MeteredPool {
    fn name(&self) -> &str {
        self.pool.name()
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.pool.register(consumer);
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        self.pool.unregister(consumer);
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        self.pool.grow(reservation, additional);
        self.meter.hold(additional);
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        self.pool.shrink(reservation, shrink);
        self.meter.let_go(shrink);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        if self.pool.try_grow(reservation, additional).is_err() {
            let words = self.refusal(reservation, additional);
            self.meter.refused(words.clone());
            return Err(DataFusionError::ResourcesExhausted(words));
        }
        self.meter.hold(additional);
        Ok(())
    }

    fn reserved(&self) -> usize {
        self.pool.reserved()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.pool.memory_limit()
    }
}

#[cfg(test)]
mod tests {
    use datafusion::execution::memory_pool::GreedyMemoryPool;
    use datafusion::execution::runtime_env::RuntimeEnvBuilder;

    use super::*;

    #[test]
    fn each_meter_is_told_of_its_own() {
        let shared = RuntimeEnvBuilder::new().with_memory_pool(Arc::new(GreedyMemoryPool::new(100))).build().unwrap();
        let (one, other) = (Arc::<Meter>::default(), Arc::<Meter>::default());
        let pools = [&one, &other].map(|meter| Arc::clone(&metered(&shared, meter).memory_pool));
        let reserve = |pool, bytes| {
            let reservation = MemoryConsumer::new("test").register(pool);
            reservation.try_grow(bytes).map(|()| reservation)
        };
        let first = reserve(&pools[0], 60).unwrap();
        let second = reserve(&pools[1], 30).unwrap();
        assert!(reserve(&pools[1], 30).is_err(), "they share one bound");
        assert_eq!((one.bytes_held(), other.bytes_held(), shared.memory_pool.reserved()), (60, 30, 90));
        first.shrink(20);
        drop(second);
        assert_eq!((one.bytes_held(), other.bytes_held(), shared.memory_pool.reserved()), (40, 0, 40));
    }
}
