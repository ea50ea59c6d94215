//! Evaluates general DataFusion predicates incrementally, in time slices.
//!
//! The cost per row is unknown in advance: string functions can take a thousand times as long as a comparison. To avoid
//! monopolizing a thread, a job evaluates for one time slice and then returns the remaining work to its pool's queue.
//! Cancellation is checked between steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arrow::array::BooleanBufferBuilder;
use datafusion::error::{DataFusionError, Result};
use overlay_columnar::zone_rows::ZoneRows;
use overlay_scheduler::executor::Clock;

use super::predicate::{Matches, ZoneFilter};

/// The length of a time slice. A shorter slice causes more handoffs, at about 10 µs each; a longer one delays small
/// queries.
const TIME_SLICE: Duration = Duration::from_millis(2);
/// The number of rows per step before the cost of a row has been measured.
const STEP_ROWS_INITIAL: usize = 256;
/// The minimum number of rows per step. Below this, the setup cost dominates.
const STEP_ROWS_MIN: usize = 16;
/// The maximum number of rows per step: a quarter of a zone. The cost estimate can be far too low, because a cheap
/// condition may have spared the previous rows an expensive one.
const STEP_ROWS_MAX: usize = 2048;
/// The number of rows with only cheap conditions after which the clock is read: two zones. Reading it is a system call,
/// which takes longer than testing one series.
const UNMEASURED_ROWS_MAX: usize = 1 << 14;

/// The most recently measured cost of one row in nanoseconds, or 0 if unknown. Shared by all jobs of a scan.
#[derive(Debug, Default)]
pub struct RowCost(AtomicU64);

impl RowCost {
    /// Returns the number of rows that can be evaluated in `budget`.
    fn rows_in(&self, budget: Duration) -> usize {
        match u128::from(self.0.load(Ordering::Relaxed)) {
            0 => STEP_ROWS_INITIAL,
            cost => usize::try_from(budget.as_nanos() / cost).unwrap_or(usize::MAX).clamp(STEP_ROWS_MIN, STEP_ROWS_MAX),
        }
    }

    fn record(&self, rows: usize, elapsed: Duration) {
        let cost = elapsed.as_nanos() / rows.max(1) as u128;
        self.0.store(u64::try_from(cost).unwrap_or(u64::MAX).max(1), Ordering::Relaxed);
    }

    /// Evaluates the predicate on `zones` for at most one time slice. Returns `true` if evaluation is complete or no
    /// longer needed, and `false` if it must be resumed later. Each zone is first offered to `cheap_matches`.
    pub(super) fn evaluate<'a>(
        &self,
        filter: &ZoneFilter,
        cheap_matches: impl Fn(&ZoneRows) -> Option<Matches>,
        work_clock: &Clock,
        should_stop: impl Fn() -> bool,
        zones: impl Iterator<Item = (&'a mut Evaluation, &'a ZoneRows)>,
    ) -> bool {
        let mut zones = zones.peekable();
        if zones.peek().is_none() {
            return true;
        }
        let start = work_clock();
        let mut spent = Duration::ZERO;
        let mut unmeasured_rows = 0;
        while let Some((evaluation, rows)) = zones.next() {
            while !evaluation.is_complete(rows) {
                if should_stop() {
                    return true;
                }
                if spent >= TIME_SLICE {
                    return false;
                }
                if evaluation.mask.is_empty() {
                    evaluation.cheap_matches = cheap_matches(rows);
                }
                let mut step_rows = 0;
                if evaluation.cheap_matches.is_some() {
                    unmeasured_rows += rows.len();
                    if unmeasured_rows < UNMEASURED_ROWS_MAX && zones.peek().is_some() {
                        break;
                    }
                } else {
                    step_rows = evaluation.advance(filter, rows, self.rows_in(TIME_SLICE - spent));
                }
                let previously_spent = std::mem::replace(&mut spent, work_clock().since(start));
                evaluation.cpu += spent - previously_spent;
                // Otherwise the time is not that of a step alone.
                if unmeasured_rows == 0 {
                    self.record(step_rows, spent - previously_spent);
                }
                unmeasured_rows = 0;
            }
        }
        true
    }
}

/// The progress of evaluating a predicate on one zone.
pub(super) struct Evaluation {
    /// The result, if it was found without steps.
    cheap_matches: Option<Matches>,
    /// The match bits of the rows evaluated so far.
    mask: BooleanBufferBuilder,
    error: Option<Arc<DataFusionError>>,
    /// The CPU time spent so far. It may include that of earlier zones of the job.
    pub cpu: Duration,
}

impl Evaluation {
    /// Creates the state for a zone of which no row has been evaluated.
    pub fn new() -> Evaluation {
        Evaluation { cheap_matches: None, mask: BooleanBufferBuilder::new(0), error: None, cpu: Duration::ZERO }
    }

    fn is_complete(&self, rows: &ZoneRows) -> bool {
        self.cheap_matches.is_some() || self.error.is_some() || self.mask.len() >= rows.len()
    }

    /// Evaluates up to `rows_max` more rows and returns their number. A failing slice is halved until a single row
    /// fails, so the reported error does not depend on timing.
    fn advance(&mut self, filter: &ZoneFilter, rows: &ZoneRows, rows_max: usize) -> usize {
        let start = self.mask.len();
        let mut count = rows_max.min(rows.len() - start);
        loop {
            match filter.apply(&rows.slice(start, count)) {
                Ok(matches) => matches.append_to(count, &mut self.mask),
                Err(_) if count > 1 => {
                    count /= 2;
                    continue;
                }
                Err(error) => self.error = Some(Arc::new(error)),
            }
            return count;
        }
    }

    /// Returns the matching rows. If evaluation is incomplete, evaluates the whole zone now.
    pub fn matches(&self, filter: &ZoneFilter, rows: &ZoneRows) -> Result<Matches> {
        if let Some(matches) = &self.cheap_matches {
            return Ok(matches.clone().simplified());
        }
        match &self.error {
            Some(error) => Err(DataFusionError::Shared(Arc::clone(error))),
            None if self.is_complete(rows) => Ok(Matches::from_mask(self.mask.finish_cloned()).simplified()),
            None => filter.apply(rows),
        }
    }
}
