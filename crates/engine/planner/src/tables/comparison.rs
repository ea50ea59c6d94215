//! Lets a view depend on a comparison of all its series, whichever of them a statement selects.
//!
//! A comparison has a small result for each day of UTC, which is cached under a fingerprint of the declarations and partitions
//! that can affect that day. Partitions are immutable, so a result never becomes stale. The other days are computed before
//! the view, in consecutive *passes* that fit in memory.
//!
//! A node keeps the results when it restarts, so a fingerprint must not depend on the process.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::common::Result;
use datafusion::execution::memory_pool::MemoryLimit;
use datafusion::logical_expr::Expr;
use overlay_core::TableSchema;
use overlay_core::declaration::Declaration;
use overlay_engine::exchange::leaf_reader::QueryContext;
use overlay_engine::series::LookupTarget;
use overlay_engine::summary::{ComparedDay, ComparedDayId};

use crate::tables::series_view::{SeriesScan, SeriesView};

const DAY_S: i64 = 86_400;

/// The Unix times that are compared, from 1970 to 2099. They bound the days of a partition that has a wrong time.
const COMPARED_TIMES: Range<i64> = 0..4_102_444_800;

/// The memory for each row of a pass: its batch, a contiguous copy, and the work of the [`Comparer`].
const ROW_BYTES: usize = 200;

/// A pass is planned to take one in this many bytes of the memory limit, because several may run at once.
const PASSES_PER_MEMORY_LIMIT: usize = 10;

/// The rows of a pass if memory is ample. Comparing them does not yield, and takes about a time slice.
const PASS_ROWS_MAX: usize = 1 << 18;

/// The most passes of a comparison. Each adds leaves to the plan, so beyond this they grow instead.
const PASSES_MAX: u64 = 128;

/// A low estimate of the rows that one segment of a summary stands for.
const SEGMENT_ROWS: u64 = 8;

/// The definition of a comparison.
#[derive(Debug)]
pub struct Comparison {
    /// Computes the rows that are compared. The margins of its scans must include those of the comparison itself.
    pub input: SeriesView,
    /// The columns of those rows, of which one is the time.
    pub schema: TableSchema,
    /// Conditions on those rows. The comparer must ignore the rows that fail them, but may still get some.
    pub conditions: Vec<Expr>,
    /// Describes everything that affects the result, other than the declarations and rows of the tables of `input`.
    pub identity: String,
    pub comparer: Arc<dyn Comparer>,
}

/// Compares series, and holds the results for the reducer of a view. Days are counted from 1970.
pub trait Comparer: fmt::Debug + Send + Sync {
    /// Returns a result for each of the ascending `days`, given their rows and margins in any order.
    fn compare(&self, rows: &RecordBatch, days: &[i64]) -> Result<Vec<ComparedDay>>;

    /// Receives the result for a day, before the view is computed.
    fn accept(&self, day: i64, result: &ComparedDay);
}

/// Compares the rows of some days, and caches the results.
#[derive(Debug)]
pub(super) struct Pass {
    /// The Unix times from the first to the last of `days`.
    pub times: Range<i64>,
    days: Vec<ComparedDayId>,
    comparer: Arc<dyn Comparer>,
    context: Arc<QueryContext>,
}

/// The partitions that can affect a day.
struct DayInputs {
    fingerprint: DefaultHasher,
    /// The estimated number of rows to compare.
    rows: u64,
}

impl Comparison {
    /// Gives the comparer the cached days among the Unix `times`, and returns the passes that compute the others.
    pub(super) fn prepare(&self, times: &Range<i64>, memory: MemoryLimit) -> Vec<Pass> {
        let context = self.input.scans[0].table.context();
        let days = self.days(times);
        let pass_rows = pass_rows(days.values().map(|inputs| inputs.rows).sum(), memory);
        let mut passes = BTreeMap::new();
        let mut earlier_rows = 0;
        for (day, inputs) in days {
            let id = ComparedDayId { day, fingerprint: inputs.fingerprint.finish() };
            if let Some(result) = context.relay.summaries.compared_day(&id) {
                self.comparer.accept(day, &result);
            } else {
                let pass = passes.entry(earlier_rows / pass_rows).or_insert_with(|| Pass {
                    times: day * DAY_S..(day + 1) * DAY_S,
                    days: Vec::new(),
                    comparer: Arc::clone(&self.comparer),
                    context: Arc::clone(context),
                });
                pass.times.end = (day + 1) * DAY_S;
                pass.days.push(id);
            }
            earlier_rows += inputs.rows;
        }
        passes.into_values().collect()
    }

    /// Returns the days among the Unix `times` that some partition can affect.
    fn days(&self, times: &Range<i64>) -> BTreeMap<i64, DayInputs> {
        let common = self.common_fingerprint();
        let needed = days_of(times);
        let mut days = BTreeMap::new();
        for (index, scan) in self.input.scans.iter().enumerate() {
            let table = scan.table.pinned();
            for partition in table.partitions.iter() {
                let Some(stats) = &partition.stats else { continue };
                let Some(bounds) = stats.time_bounds(&table.schema) else { continue };
                let end = bounds.max.saturating_add(scan.margin_s + scan.look_back_s + 1);
                let affected = days_of(&(bounds.min.saturating_sub(scan.margin_s)..end));
                let is_summarized = scan.summaries.is_some() && scan.table.frequent_rows(partition) > 0;
                let rows = if is_summarized { stats.rows / SEGMENT_ROWS } else { stats.rows };
                for day in affected.start.max(needed.start)..affected.end.min(needed.end) {
                    let inputs = days.entry(day).or_insert_with(|| DayInputs { fingerprint: common.clone(), rows: 0 });
                    (index, partition.id).hash(&mut inputs.fingerprint);
                    inputs.rows += rows.div_ceil(affected.end.abs_diff(affected.start));
                }
            }
        }
        days
    }

    /// Hashes the inputs that can affect any day.
    fn common_fingerprint(&self) -> DefaultHasher {
        let mut hasher = DefaultHasher::new();
        self.identity.hash(&mut hasher);
        for SeriesScan { table, .. } in &self.input.scans {
            let schema = &table.pinned().schema;
            // The ID of a partition depends on its columns. Those that were added later are NULL, and change no result.
            schema.declaration.as_deref().map(Declaration::to_json).hash(&mut hasher);
            table.may_use_summaries().hash(&mut hasher);
            for partition in table.pinned().partitions.iter() {
                if partition.stats.as_ref().is_none_or(|stats| stats.time_bounds(schema).is_none()) {
                    partition.id.hash(&mut hasher);
                }
            }
        }
        for lookup in &self.input.lookups {
            let table = lookup.table.pinned();
            table.schema.json().hash(&mut hasher);
            for partition in table.partitions.iter() {
                partition.id.hash(&mut hasher);
            }
        }
        hasher
    }
}

impl LookupTarget for Pass {
    fn load(&self, rows: &RecordBatch) -> Result<()> {
        let days = Vec::from_iter(self.days.iter().map(|id| id.day));
        let is_complete = !self.context.coverage.has_gaps();
        for (id, result) in self.days.iter().zip(self.comparer.compare(rows, &days)?) {
            self.comparer.accept(id.day, &result);
            if is_complete {
                self.context.relay.summaries.insert_compared_day(*id, result);
            }
        }
        Ok(())
    }

    fn row_bytes(&self) -> usize {
        ROW_BYTES
    }
}

/// Returns the days that overlap both `times` and [`COMPARED_TIMES`].
fn days_of(times: &Range<i64>) -> Range<i64> {
    let [start, end] = [times.start, times.end].map(|time| time.clamp(COMPARED_TIMES.start, COMPARED_TIMES.end));
    start / DAY_S..(end - 1).div_euclid(DAY_S) + 1
}

/// Returns the number of rows after which another pass begins, which is at least 1.
fn pass_rows(total_rows: u64, memory: MemoryLimit) -> u64 {
    let affordable = match memory {
        MemoryLimit::Finite(bytes) => PASS_ROWS_MAX.min(bytes / PASSES_PER_MEMORY_LIMIT / ROW_BYTES),
        MemoryLimit::Infinite | MemoryLimit::Unknown => PASS_ROWS_MAX,
    };
    (affordable as u64).max(total_rows / PASSES_MAX + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_cover_their_times_and_are_bounded() {
        assert_eq!(days_of(&(DAY_S..2 * DAY_S)), 1..2);
        assert_eq!(days_of(&(DAY_S - 1..2 * DAY_S + 1)), 0..3);
        assert_eq!(days_of(&(i64::MIN..i64::MAX)), 0..47_482);
    }

    #[test]
    fn passes_fit_in_memory_until_there_are_too_many() {
        assert_eq!(pass_rows(0, MemoryLimit::Finite(0)), 1);
        assert_eq!(pass_rows(1000 * PASSES_MAX - 1, MemoryLimit::Finite(2_000_000)), 1000);
        assert_eq!(pass_rows(1000 * PASSES_MAX, MemoryLimit::Finite(2_000_000)), 1001);
    }
}
