//! Reports a query's memory reservations to its meter, and explains failed reservations to the client.

use std::fmt;
use std::sync::Arc;

use datafusion::common::human_readable_size as size;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation};
use datafusion::execution::runtime_env::RuntimeEnv;
use overlay_scheduler::meter::Meter;

/// Returns a copy of `environment` whose memory pool also reports reservations to `meter`.
pub fn with_metered_pool(environment: &RuntimeEnv, meter: &Arc<Meter>) -> Arc<RuntimeEnv> {
    let pool = MeteredPool { pool: Arc::clone(&environment.memory_pool), meter: Arc::clone(meter) };
    Arc::new(RuntimeEnv { memory_pool: Arc::new(pool), ..environment.clone() })
}

/// One query's view of the shared memory pool.
#[derive(Debug)]
struct MeteredPool {
    pool: Arc<dyn MemoryPool>,
    meter: Arc<Meter>,
}

impl MeteredPool {
    fn out_of_memory_message(&self, reservation: &MemoryReservation, additional: usize) -> String {
        // The consumer's name is followed by its partition number and its expressions, which are omitted.
        let operator = reservation.consumer().name().split(['[', '(']).next().unwrap_or_default().trim();
        let limit = match self.memory_limit() {
            MemoryLimit::Finite(bytes) => size(bytes),
            MemoryLimit::Infinite | MemoryLimit::Unknown => "unlimited".to_owned(),
        };
        format!(
            "out of memory: {operator} needs {} in addition to its current {}; this statement uses {} and all \
                 statements use {} of {limit} (limits.memory_bytes_max); raise the limit, or select fewer rows, columns \
                 or groups",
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
        self.meter.record_allocation(additional);
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        self.pool.shrink(reservation, shrink);
        self.meter.record_release(shrink);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        if self.pool.try_grow(reservation, additional).is_err() {
            let message = self.out_of_memory_message(reservation, additional);
            self.meter.record_allocation_error(message.clone());
            return Err(DataFusionError::ResourcesExhausted(message));
        }
        self.meter.record_allocation(additional);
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
    fn meters_each_query_separately() {
        let shared = RuntimeEnvBuilder::new().with_memory_pool(Arc::new(GreedyMemoryPool::new(100))).build().unwrap();
        let first_meter = Arc::<Meter>::default();
        let second_meter = Arc::<Meter>::default();
        let pools =
            [&first_meter, &second_meter].map(|meter| Arc::clone(&with_metered_pool(&shared, meter).memory_pool));
        let reserve = |pool, bytes| {
            let reservation = MemoryConsumer::new("test").register(pool);
            reservation.try_grow(bytes).map(|()| reservation)
        };
        let first = reserve(&pools[0], 60).unwrap();
        let second = reserve(&pools[1], 30).unwrap();
        assert!(reserve(&pools[1], 30).is_err(), "both queries share one limit");
        assert_eq!((first_meter.bytes_held(), second_meter.bytes_held(), shared.memory_pool.reserved()), (60, 30, 90));
        first.shrink(20);
        drop(second);
        assert_eq!((first_meter.bytes_held(), second_meter.bytes_held(), shared.memory_pool.reserved()), (40, 0, 40));
    }
}
