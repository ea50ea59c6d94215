//! The `adaptive` strategy. Small results use small chunks, so that the first chunk arrives quickly. Large results
//! (more than 2000 rows) start at 1000 rows per chunk, and their chunks grow with the client's read speed.
//!
//! A chunk should take the client about [`READING_TIME_S`] to read. With smaller chunks, the fixed cost of each call
//! becomes significant; larger chunks delay cancellation and other streams.
//!
//! The read speed is estimated from a few chunks, so a chunk is at most twice as large as the previous one. If the
//! client slows down, chunks shrink immediately, but never below 1000 rows. A large chunk ends at the last batch
//! boundary that fits, provided that it then has at least 1000 rows.

use super::{Chunking, ChunkingInput};

/// The target time for a client to read one chunk, in seconds.
const READING_TIME_S: f64 = 0.010;

/// The initial chunk size of large results and the maximum for medium results, in rows.
const LARGE_CHUNK_ROWS: usize = 1_000;

pub(super) struct Adaptive;

impl Chunking for Adaptive {
    fn name(&self) -> &'static str {
        "adaptive"
    }

    fn next_rows(&self, input: &ChunkingInput) -> usize {
        let rows = match input.estimated_rows {
            ..=100 => 50,
            101..=500 => input.chunk_size,
            501..=2_000 => input.chunk_size.saturating_mul(2).min(LARGE_CHUNK_ROWS),
            _ => rows_for_large_result(input),
        };
        input.clamp_rows(rows)
    }

    fn batch_aligned_rows_min(&self, input: &ChunkingInput) -> Option<usize> {
        (input.estimated_rows > 2_000).then_some(LARGE_CHUNK_ROWS)
    }
}

fn rows_for_large_result(input: &ChunkingInput) -> usize {
    // The cast saturates and converts NaN to 0, so any measured speed is safe.
    let readable_rows = input.reader_rows_per_s.map_or(0, |speed| (speed * READING_TIME_S) as usize);
    let growth_max =
        input.previous_rows.map_or(LARGE_CHUNK_ROWS, |previous| previous.saturating_mul(2)).max(LARGE_CHUNK_ROWS);
    readable_rows.clamp(LARGE_CHUNK_ROWS, growth_max)
}

#[cfg(test)]
mod tests {
    use super::super::tests::input_with_estimate;
    use super::*;

    #[test]
    fn chunk_size_depends_on_estimate() {
        for (estimate, rows) in [(0, 50), (100, 50), (101, 200), (500, 200), (501, 400), (2_000, 400), (2_001, 1_000)] {
            assert_eq!(Adaptive.next_rows(&input_with_estimate(estimate)), rows, "estimate {estimate}");
        }
        assert_eq!(Adaptive.next_rows(&ChunkingInput { chunk_size: 800, ..input_with_estimate(2_000) }), 1_000);
    }

    #[test]
    fn chunks_grow_with_read_speed() {
        for (previous, speed, rows) in [
            (None, None, 1_000),
            (None, Some(1e9), 1_000),
            (Some(1_000), None, 1_000),
            (Some(1_000), Some(1e9), 2_000),
            (Some(1_000), Some(150_000.0), 1_500),
            (Some(50_000), Some(1e9), 65_536),
            (Some(32_000), Some(10.0), 1_000),
            (Some(50), Some(1e9), 1_000),
        ] {
            let input =
                ChunkingInput { previous_rows: previous, reader_rows_per_s: speed, ..input_with_estimate(1_000_000) };
            assert_eq!(Adaptive.next_rows(&input), rows, "after {previous:?} at {speed:?} rows/s");
        }
    }
}
