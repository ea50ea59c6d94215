//! Looks up query results in the host cache, and records new results in it.
//!
//! Invariant: a result is stored under the data version that its plan was pinned to, and only if it is complete and
//! does not depend on the time of execution.

use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use overlay_client::cached_result::CachedResult;
use overlay_columnar::RowSlice;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::CoverageSummary;
use overlay_engine::exchange::scan_cache::{RecordingReservation, ScanCache};
use overlay_host::CacheKey;

use super::host_cache::{FlightGuard, HostCache};

/// The maximum wait for an identical running query. The wait is also limited to the remaining time divided by
/// [`IN_FLIGHT_WAIT_DIVISOR`], because the other query may be stalled while the waiting one occupies an admission slot.
const IN_FLIGHT_WAIT_MAX: Duration = Duration::from_secs(5);
const IN_FLIGHT_WAIT_DIVISOR: u32 = 10;

/// The outcome of a cache lookup.
pub(crate) enum ResultLookup {
    Hit(CachedResult),
    /// The query must run. The recorder is present if there is a cache.
    Miss(Option<ResultRecorder>),
}

/// Looks up a query's result, first waiting for an identical query if one is running.
pub(crate) async fn look_up(
    cache: &Arc<HostCache>,
    spec: &QuerySpec,
    data_version: u128,
    time_left: Duration,
) -> ResultLookup {
    let key = CachedResult::key(spec, data_version);
    let in_flight_guard =
        cache.begin_flight((key, spec.team.clone()), IN_FLIGHT_WAIT_MAX.min(time_left / IN_FLIGHT_WAIT_DIVISOR)).await;
    match cache.look_up(&key).and_then(CachedResult::decode) {
        Some(result) => ResultLookup::Hit(result),
        None => ResultLookup::Miss(Some(ResultRecorder {
            cache: Arc::clone(cache),
            key,
            data_version,
            in_flight_guard,
            rows: Vec::new(),
            reservation: cache.reservation(),
        })),
    }
}

/// Collects the rows of a result for the cache. Dropping it releases the identical queries that are waiting.
pub(crate) struct ResultRecorder {
    cache: Arc<HostCache>,
    key: CacheKey,
    /// The data version in the key. A plan that is pinned to another version is not recorded.
    pub data_version: u128,
    in_flight_guard: Option<FlightGuard>,
    rows: Vec<RowSlice>,
    reservation: RecordingReservation,
}

impl ResultRecorder {
    /// Adds rows. Returns `None` once the result is too large to cache.
    pub fn record(mut self, rows: &RowSlice) -> Option<ResultRecorder> {
        let bytes = match rows {
            RowSlice::Packed { block, .. } => block.bytes().len(),
            RowSlice::Batch(batch) => batch.get_array_memory_size(),
        };
        self.rows.push(rows.clone());
        self.reservation.try_grow(bytes).then_some(self)
    }

    /// Stores the recorded rows in the cache if the result is complete.
    pub fn finish(self, schema: SchemaRef, coverage: &CoverageSummary, tables_version: u128) {
        if coverage.is_complete() {
            let result = CachedResult { schema, coverage: coverage.clone(), tables_version, rows: self.rows };
            self.cache.insert(self.key, self.in_flight_guard, move || result.encode());
        }
    }
}
