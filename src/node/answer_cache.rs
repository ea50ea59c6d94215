//! Whether a query was answered before, and keeping its answer for the next who asks.
//!
//! Invariant: an answer is kept under the version of the data that its plan was pinned to, and only if it is complete and
//! would be right at any later time.

use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use overlay_host::CacheKey;

use super::host_cache::{FlightGuard, HostCache};
use crate::api::answer::CoverageSummary;
use crate::api::request::QuerySpec;
use crate::columnar::RowSlice;
use crate::delivery::cached_answer::CachedAnswer;

/// The longest that a query waits for another one's answer: that one may wait for a node, or for its team's share. At
/// most half of its time.
const FLIGHT_WAIT_MAX: Duration = Duration::from_secs(10);

/// What the cache says to a query.
pub(super) enum AnswerLookup {
    Hit(CachedAnswer),
    /// It has to run; with a recorder unless another one is at it.
    Miss(Option<AnswerRecorder>),
}

/// Waits for the same query if that runs, and looks.
pub(super) async fn look_up(
    cache: &Arc<HostCache>,
    spec: &QuerySpec,
    data_version: u128,
    time_left: Duration,
) -> AnswerLookup {
    let key = CachedAnswer::key(spec, data_version);
    let flight = cache.fly(key, FLIGHT_WAIT_MAX.min(time_left / 2)).await;
    match cache.look_up(&key).and_then(CachedAnswer::decode) {
        Some(answer) => AnswerLookup::Hit(answer),
        None => AnswerLookup::Miss(flight.map(|flight| AnswerRecorder {
            cache: Arc::clone(cache),
            key,
            data_version,
            flight,
            rows: Vec::new(),
            bytes: 0,
        })),
    }
}

/// The rows of an answer as they come. Dropping it lets those go on who wait for them.
pub(super) struct AnswerRecorder {
    cache: Arc<HostCache>,
    key: CacheKey,
    /// That of the key. A plan that is pinned to another is not recorded.
    pub data_version: u128,
    flight: FlightGuard,
    rows: Vec<RowSlice>,
    bytes: u64,
}

impl AnswerRecorder {
    /// `None` once they are too many.
    pub fn with(mut self, rows: &RowSlice) -> Option<AnswerRecorder> {
        self.bytes += match rows {
            RowSlice::Packed { block, .. } => block.bytes().len(),
            RowSlice::Batch(batch) => batch.get_array_memory_size(),
        } as u64;
        self.rows.push(rows.clone());
        (self.bytes <= self.cache.writer.entry_bytes_max()).then_some(self)
    }

    /// These were all.
    pub fn finish(self, schema: SchemaRef, coverage: &CoverageSummary) {
        if coverage.is_complete() {
            let answer = CachedAnswer { schema, coverage: coverage.clone(), rows: self.rows };
            self.cache.insert(self.key, Some(self.flight), move || answer.encode());
        }
    }
}
