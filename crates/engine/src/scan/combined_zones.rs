//! Combines the matching rows of a job's zones, where handling each zone separately would cost more than its rows.
//!
//! A zone has a fixed cost of several microseconds, and each of its runs has one too. The first dominates a selective
//! query, such as the history of one series. The second dominates a query by series if partitions are small.
//!
//! The output of a combination is attached to any of its zones, so the reader must accept all or none of them; see
//! [`super::Output::Stored`].

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arrow::array::RecordBatch;
use datafusion::execution::memory_pool::MemoryLimit;
use overlay_columnar::zone_rows::ZoneRows;
use overlay_columnar::zone_rows::gather::{SelectedRows, concat, interleave_runs};

use super::predicate::Matches;
use super::zone_stage::ZoneStage;
use super::{Error, ScanJobs, ZoneOutcome};
use crate::message::{ZonePayload, ZoneResult};

/// Decoding a row costs about as much as aggregating this many in place.
const ROWS_PER_MATCH_MIN: u64 = 32;

/// The number of partitions from which longer runs make up for copying the rows.
const INTERLEAVED_PARTITIONS_MIN: usize = 3;

/// The widest rows that are interleaved, in bytes. The output of a job is not charged until it is consumed.
const INTERLEAVED_ROW_BYTES_MAX: usize = 16;

/// The zones of one job whose output is deferred.
#[derive(Default)]
pub(super) struct CombinedZones(Vec<Combination>);

/// The bytes of interleaved rows that a scan may still emit. Its reader keeps them until the statement ends, so further
/// rows are left in place, which is slower but takes almost no memory.
#[derive(Debug, Default)]
pub struct CopyBudget(AtomicUsize);

impl CopyBudget {
    /// Allows a quarter of the memory for plans, so that both inputs of a join leave half of it.
    pub fn new(limit: MemoryLimit) -> CopyBudget {
        CopyBudget(AtomicUsize::new(match limit {
            MemoryLimit::Finite(bytes) => bytes / 4,
            MemoryLimit::Infinite | MemoryLimit::Unknown => usize::MAX,
        }))
    }

    fn has_bytes(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }

    /// Returns whether `bytes` were left. If not, the budget is used up.
    fn take(&self, bytes: usize) -> bool {
        let left = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| Some(left.saturating_sub(bytes)));
        left.is_ok_and(|left| left >= bytes)
    }
}

/// At least one zone.
struct Combination {
    method: Method,
    results: Vec<ZoneResult>,
    rows: Vec<SelectedRows>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    /// Decodes few rows into one batch.
    Concatenate,
    /// Copies the rows so that each series has one long run.
    Interleave,
}

impl CombinedZones {
    /// Adds a zone that has `count` matching rows, or returns its result if it should be handled separately.
    pub fn add(&mut self, jobs: &ScanJobs, result: ZoneResult, rows: SelectedRows, count: usize) -> Option<ZoneResult> {
        let is_sparse = count as u64 * ROWS_PER_MATCH_MIN <= result.rows_scanned;
        let method = match &jobs.stage {
            None if rows.has_short_shared_runs() => Method::Interleave,
            Some(ZoneStage::Groups(groups)) if groups.is_by_tags() && rows.has_short_shared_runs() => {
                Method::Interleave
            }
            Some(_) if is_sparse => Method::Concatenate,
            // In place, the rows that do not match would be visited too.
            Some(ZoneStage::Groups(groups))
                if (groups.is_by_tags() || count as u64 * 2 <= result.rows_scanned) && rows.has_long_spans() =>
            {
                Method::Interleave
            }
            _ => return Some(result),
        };
        if method == Method::Interleave
            && rows.interleaved_row_bytes().is_none_or(|bytes| bytes > INTERLEAVED_ROW_BYTES_MAX)
        {
            return Some(result);
        }
        let fits = |last: &&mut Combination| {
            last.method == method && (method == Method::Concatenate || rows.has_runs_of(&last.rows[0]))
        };
        match self.0.last_mut().filter(fits) {
            Some(last) => {
                last.results.push(result);
                last.rows.push(rows);
            }
            None => self.0.push(Combination { method, results: vec![result], rows: vec![rows] }),
        }
        None
    }

    /// Returns whether the deferred rows must be emitted before those of `next`, which may continue their series. One
    /// partition out of order makes a reader sort or hash every series in it.
    pub fn must_precede(&self, jobs: &ScanJobs, next: &ZoneRows) -> bool {
        let has_other_runs =
            |last: &Combination| !SelectedRows::new(next, jobs.filter.projection(), None).has_runs_of(&last.rows[0]);
        jobs.stage.is_none() && self.0.last().is_some_and(has_other_runs)
    }

    /// Returns the outcomes of the zones.
    pub fn finish(self, jobs: &ScanJobs) -> impl Iterator<Item = ZoneOutcome> {
        self.0.into_iter().map(|mut combination| match combination.attach_output(jobs) {
            Ok(()) => ZoneOutcome::Completed(combination.results, Duration::ZERO),
            Err(error) => jobs.failure_outcome(combination.results[0].requested, combination.results[0].zone, &error),
        })
    }
}

impl Combination {
    fn attach_output(&mut self, jobs: &ScanJobs) -> Result<(), Error> {
        let projection = jobs.filter.projection();
        match (&jobs.stage, self.method) {
            (Some(ZoneStage::Groups(groups)), Method::Concatenate) => {
                self.attach_batch(groups.aggregate_batch(&concat(&self.rows)?, projection)?);
            }
            (Some(ZoneStage::Groups(groups)), Method::Interleave) => {
                let rows = interleave_runs(&self.rows)?;
                self.attach_batch(groups.aggregate(&rows, &Matches::all(&rows))?);
            }
            (Some(ZoneStage::Top(_)), _) => self.attach_batch(concat(&self.rows)?),
            (None, _) => {
                let partitions = self.results.chunk_by(|a, b| a.partition == b.partition).count();
                if partitions >= INTERLEAVED_PARTITIONS_MIN && jobs.copy_budget.has_bytes() {
                    let copy = interleave_runs(&self.rows)?;
                    if jobs.copy_budget.take(copy.memory_bytes()) {
                        self.rows = vec![SelectedRows::new(&copy, projection, None).temporary()];
                    }
                }
                for (result, rows) in self.results.iter_mut().zip(self.rows.drain(..)) {
                    result.rows = result.rows_scanned.min(rows.count() as u64);
                    result.payload = ZonePayload::Stored(rows);
                }
            }
        }
        Ok(())
    }

    /// Attaches the batch to as few results as possible. A zone must not report more rows than it has, and the batch has
    /// no more than match.
    fn attach_batch(&mut self, mut batch: RecordBatch) {
        for result in &mut self.results {
            let rows = batch.num_rows().min(result.rows_scanned as usize);
            if rows > 0 {
                (result.rows, result.payload) = (rows as u64, ZonePayload::Batch(batch.slice(0, rows)));
                batch = batch.slice(rows, batch.num_rows() - rows);
            }
        }
    }
}
