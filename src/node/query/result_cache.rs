//! Whether a query was answered before, and keeping its answer for the next who asks.
//!
//! Invariant: an answer is kept under the version of the data that its plan was pinned to, and only if it is complete and
//! would be right at any later time.

use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use overlay_client::cached_result::CachedAnswer;
use overlay_columnar::RowSlice;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::CoverageSummary;
use overlay_engine::exchange::scan_cache::{RecordingRoom, ScanCache};
use overlay_host::CacheKey;

use crate::node::runtime::host_cache::{FlightGuard, HostCache};

/// The longest that a query waits for another one's answer, and which part of its own time at most: that one may wait
/// for a node, and this one holds a place of its team meanwhile.
const FLIGHT_WAIT_MAX: Duration = Duration::from_secs(5);
const FLIGHT_WAIT_PART: u32 = 10;

/// What the cache says to a query.
pub(crate) enum AnswerLookup {
    Hit(CachedAnswer),
    /// It has to run; with a recorder where there is a cache.
    Miss(Option<AnswerRecorder>),
}

/// Waits for the same query if that runs, and looks.
pub(crate) async fn look_up(
    cache: &Arc<HostCache>,
    spec: &QuerySpec,
    data_version: u128,
    time_left: Duration,
) -> AnswerLookup {
    let key = CachedAnswer::key(spec, data_version);
    let flight = cache.fly((key, spec.team.clone()), FLIGHT_WAIT_MAX.min(time_left / FLIGHT_WAIT_PART)).await;
    match cache.look_up(&key).and_then(CachedAnswer::decode) {
        Some(answer) => AnswerLookup::Hit(answer),
        None => AnswerLookup::Miss(Some(AnswerRecorder {
            cache: Arc::clone(cache),
            key,
            data_version,
            flight,
            rows: Vec::new(),
            room: cache.room(),
        })),
    }
}

/// The rows of an answer as they come. Dropping it lets those go on who wait for them.
pub(crate) struct AnswerRecorder {
    cache: Arc<HostCache>,
    key: CacheKey,
    /// That of the key. A plan that is pinned to another is not recorded.
    pub data_version: u128,
    flight: Option<FlightGuard>,
    rows: Vec<RowSlice>,
    room: RecordingRoom,
}

impl AnswerRecorder {
    /// `None` once they are too many.
    pub fn with(mut self, rows: &RowSlice) -> Option<AnswerRecorder> {
        let bytes = match rows {
            RowSlice::Packed { block, .. } => block.bytes().len(),
            RowSlice::Batch(batch) => batch.get_array_memory_size(),
        };
        self.rows.push(rows.clone());
        self.room.take(bytes).then_some(self)
    }

    /// These were all.
    pub fn finish(self, schema: SchemaRef, coverage: &CoverageSummary, tables_version: u128) {
        if coverage.is_complete() {
            let answer = CachedAnswer { schema, coverage: coverage.clone(), tables_version, rows: self.rows };
            self.cache.insert(self.key, self.flight, move || answer.encode());
        }
    }
}
