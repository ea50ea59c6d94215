//! Merges the small runs of a tail in size tiers.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::error::ArrowError;
use overlay_core::TableSchema;
use overlay_storage::rows::sort_rows;

use super::lookup::SortedRows;

/// The number of runs of similar size that are merged into one. Each row is sorted once per tier, and each run costs a
/// query about 10 µs.
pub const MERGED_RUNS: usize = 8;
/// The number of rows from which a run is not merged, because that would delay the next writes.
const LARGE_RUN_ROWS: usize = 1 << 15;
/// The most values in a run that is sorted again for each write of a [trickle](is_trickle).
const TRICKLE_CELLS_MAX: usize = 1 << 15;
/// The least duration of a trickle, and the least pause before one of its writes.
const TRICKLE_DURATION_MIN_MS: u64 = 60_000;
const TRICKLE_PAUSE_MIN_MS: u64 = 1000;

/// Returns whether writes are so rare that merging each costs less than its own run would cost the views, which scan
/// every run several times. The arguments are the Unix times of the first, the previous and the present write.
pub fn is_trickle((first_ms, previous_ms): (u64, u64), now_ms: u64) -> bool {
    now_ms.saturating_sub(first_ms) >= TRICKLE_DURATION_MIN_MS
        && now_ms.saturating_sub(previous_ms) >= TRICKLE_PAUSE_MIN_MS
}

/// Returns the first of the newest runs that a write of a trickle is merged with, if any. `sizes` holds the row count of
/// each run, oldest first. `rows` and `columns` give the size of the write.
pub fn trickle_start(sizes: &[usize], mut rows: usize, columns: usize) -> Option<usize> {
    let mut start = None;
    for (index, size) in sizes.iter().enumerate().rev() {
        rows += size;
        if rows * columns > TRICKLE_CELLS_MAX {
            break;
        }
        start = Some(index);
    }
    start
}

/// Returns the first of the `runs` that are merged with `rows`, and the number of rows in the result.
pub fn plan_merge<R>(runs: &[R], rows_of: fn(&R) -> &Arc<SortedRows>, rows: &RecordBatch) -> (usize, usize) {
    if rows.num_rows() == 0 {
        return (runs.len(), 0);
    }
    let mut sizes = Vec::from_iter(runs.iter().map(|run| rows_of(run).rows.num_rows()).chain([rows.num_rows()]));
    while let Some(start) = merge_start(&sizes) {
        let merged = sizes.drain(start..).sum();
        sizes.push(merged);
    }
    (sizes.len() - 1, sizes[sizes.len() - 1])
}

/// Removes the newest `runs` if they should be merged with sorted `rows`, and returns the rows of the next run.
pub fn merge_newest<R>(
    schema: &TableSchema,
    runs: &mut Vec<R>,
    rows_of: fn(&R) -> &Arc<SortedRows>,
    rows: RecordBatch,
) -> Result<RecordBatch, ArrowError> {
    let (first, _) = plan_merge(runs, rows_of, &rows);
    if first == runs.len() {
        return Ok(rows);
    }
    sort_rows(schema, &Vec::from_iter(runs.drain(first..).map(|run| rows_of(&run).rows.clone()).chain([rows])))
}

/// Returns the first of the newest runs that should be merged, given the numbers of rows of all.
fn merge_start(sizes: &[usize]) -> Option<usize> {
    let tier = |rows: &usize| rows.ilog(MERGED_RUNS);
    let newest = sizes.last().filter(|rows| **rows < LARGE_RUN_ROWS)?;
    // Smaller runs that a larger one has buried would otherwise never be merged.
    let count = sizes.iter().rev().take_while(|rows| tier(rows) <= tier(newest)).count();
    (count >= MERGED_RUNS).then(|| sizes.len() - count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_and_rare_writes_are_a_trickle() {
        let arrivals = [(0, 59_000), (1, 59_000), (0, 59_001), (70_000, 80_000)];
        assert_eq!(arrivals.map(|earlier| is_trickle(earlier, 60_000)), [true, false, false, false]);
    }

    #[test]
    fn trickle_is_merged_up_to_the_limit() {
        let sizes = [TRICKLE_CELLS_MAX / 32 - 3, 1, 1];
        let starts = [1, 2, TRICKLE_CELLS_MAX / 32].map(|rows| trickle_start(&sizes, rows, 32));
        assert_eq!(starts, [Some(0), Some(1), None]);
    }

    #[test]
    fn number_of_small_runs_is_bounded() {
        for seed in 0..50 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut sizes = Vec::new();
            let mut total = 0;
            while total < 1 << 20 {
                let bits = rng.u32(..=seed as u32 % 14);
                sizes.push(rng.usize(1..=1 << bits));
                total += sizes[sizes.len() - 1];
                while let Some(start) = merge_start(&sizes) {
                    let merged = sizes.drain(start..).sum();
                    sizes.push(merged);
                }
                assert!(sizes.len() <= 100, "seed {seed}: {sizes:?}");
            }
        }
    }
}
