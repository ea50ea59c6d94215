//! Predicates that only DataFusion evaluates, a part of the rows at a time.
//!
//! Nobody knows what a statement computes for each row: texts made of texts take a thousand times as long as a
//! comparison. A job must not keep its thread from others for that, so it evaluates for as long as a job may take, and
//! what is left goes back into the queue of its pool. A query that is cancelled ends there as well.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arrow::array::BooleanBufferBuilder;
use datafusion::error::{DataFusionError, Result};
use overlay_columnar::zone_rows::ZoneRows;
use overlay_scheduler::executor::Clock;

use super::predicate::{Matches, ZoneFilter};

/// How long a job evaluates at a time. Lower: more hand-overs, each some 10 µs. Higher: what a small query waits for.
const PIECE: Duration = Duration::from_millis(2);
/// Rows that are evaluated before it is known how long one takes.
const ROWS_FIRST: usize = 256;
/// Fewer cost more to begin with than to evaluate.
const ROWS_MIN: usize = 16;
/// A quarter of a zone: the next rows may take much longer than the last ones, where a condition guards another.
const ROWS_MAX: usize = 2048;

/// What a row took in the scan so far, in nanoseconds; 0: not known yet. All of its jobs tell it, and go by it.
#[derive(Debug, Default)]
pub struct RowCost(AtomicU64);

impl RowCost {
    /// How many rows can be evaluated in the time.
    fn rows_in(&self, left: Duration) -> usize {
        match u128::from(self.0.load(Ordering::Relaxed)) {
            0 => ROWS_FIRST,
            cost => usize::try_from(left.as_nanos() / cost).unwrap_or(usize::MAX).clamp(ROWS_MIN, ROWS_MAX),
        }
    }

    fn note(&self, rows: usize, took: Duration) {
        let cost = took.as_nanos() / rows.max(1) as u128;
        self.0.store(u64::try_from(cost).unwrap_or(u64::MAX).max(1), Ordering::Relaxed);
    }

    /// Evaluates the predicate for these zones, as far as there is time and somebody wants it. Whether they are ready
    /// to be looked at; if not, the rest is for later.
    pub(super) fn evaluate<'a>(
        &self,
        filter: &ZoneFilter,
        work_clock: &Clock,
        is_over: impl Fn() -> bool,
        zones: impl Iterator<Item = (&'a mut Evaluation, &'a ZoneRows)>,
    ) -> bool {
        let start = work_clock();
        let mut spent = Duration::ZERO;
        for (evaluation, rows) in zones {
            while !evaluation.is_complete(rows) {
                if is_over() {
                    return true;
                }
                if spent >= PIECE {
                    return false;
                }
                let evaluated = evaluation.go_on(filter, rows, self.rows_in(PIECE - spent));
                let before = std::mem::replace(&mut spent, work_clock().since(start));
                evaluation.cpu += spent - before;
                self.note(evaluated, spent - before);
            }
        }
        true
    }
}

/// Which rows of a zone match, as far as that is known.
pub(super) struct Evaluation {
    /// Of the first rows.
    mask: BooleanBufferBuilder,
    error: Option<Arc<DataFusionError>>,
    /// What it took.
    pub cpu: Duration,
}

impl Evaluation {
    /// Nothing is known yet.
    pub fn new() -> Evaluation {
        Evaluation { mask: BooleanBufferBuilder::new(0), error: None, cpu: Duration::ZERO }
    }

    fn is_complete(&self, rows: &ZoneRows) -> bool {
        self.error.is_some() || self.mask.len() >= rows.len()
    }

    /// Evaluates up to so many rows more. What fails for many rows is tried with fewer, so that an error is that of one
    /// row, and does not depend on how many there was time for.
    fn go_on(&mut self, filter: &ZoneFilter, rows: &ZoneRows, at_most: usize) -> usize {
        let start = self.mask.len();
        let mut count = at_most.min(rows.len() - start);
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

    /// The rows that match; those that were not evaluated before are now.
    pub fn matches(&self, filter: &ZoneFilter, rows: &ZoneRows) -> Result<Matches> {
        match &self.error {
            Some(error) => Err(DataFusionError::Shared(Arc::clone(error))),
            None if self.is_complete(rows) => Ok(match Matches::of(self.mask.finish_cloned()) {
                every if every.rows == rows.len() => Matches::all(rows),
                some => some,
            }),
            None => filter.apply(rows),
        }
    }
}
