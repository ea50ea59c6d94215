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
