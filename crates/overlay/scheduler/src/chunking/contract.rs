//! Checks a strategy against the contract of [`Chunking`]. The tests and the programs in `examples/` share the check.

use super::{Chunking, ChunkingInput};

/// Checks the strategy that `make` creates.
///
/// # Errors
/// Returns the first violated rule and the input for which it was violated.
pub fn check(make: fn() -> Box<dyn Chunking>) -> Result<(), String> {
    let strategy = make();
    for input in inputs() {
        if checked_rows(&*strategy, &input)? != make().next_rows(&input) {
            return Err(format!("`next_rows` must be deterministic, but returned two results for {input:?}"));
        }
    }
    Ok(())
}

/// Returns the number of rows in the next chunk.
///
/// # Errors
/// Returns a description if the number is out of range.
pub fn checked_rows(strategy: &dyn Chunking, input: &ChunkingInput) -> Result<usize, String> {
    let rows = strategy.next_rows(input);
    if !(1..=input.chunk_rows_max).contains(&rows) {
        return Err(format!("`next_rows` must return 1 to `chunk_rows_max` rows, but returned {rows} for {input:?}"));
    }
    Ok(rows)
}

/// Returns every combination of typical and extreme values.
pub(super) fn inputs() -> Vec<ChunkingInput> {
    let mut inputs = Vec::new();
    for estimated_rows in [0, 1, 100, 101, 500, 501, 2_000, 2_001, 225_521, u64::MAX] {
        for limit in [None, Some(0), Some(1), Some(3_000), Some(u64::MAX)] {
            for (chunk_size, chunk_rows_max) in
                [(200, 65_536), (1, 1), (700, 50), (1, 65_536), (usize::MAX, usize::MAX)]
            {
                for previous_rows in [None, Some(1), Some(1_000), Some(usize::MAX)] {
                    for reader_rows_per_s in [None, Some(0.0), Some(1e6), Some(f64::INFINITY), Some(f64::NAN)] {
                        inputs.push(ChunkingInput {
                            estimated_rows,
                            limit,
                            chunk_size,
                            chunk_rows_max,
                            previous_rows,
                            reader_rows_per_s,
                        });
                    }
                }
            }
        }
    }
    inputs
}
