//! The `query_based` strategy. A chunk is a tenth of the query's limit or estimated size, within bounds, so that a
//! result has about ten chunks.

use super::{Chunking, ChunkingInput};

/// The maximum number of rows per chunk, unless `chunk_size` is larger.
const ROWS_MAX: usize = 500;

pub(super) struct QueryBasedChunking;

impl Chunking for QueryBasedChunking {
    fn name(&self) -> &'static str {
        "query_based"
    }

    fn next_rows(&self, input: &ChunkingInput) -> usize {
        let tenth = input.limit.unwrap_or(input.estimated_rows) / 10;
        let rows = usize::try_from(tenth).unwrap_or(usize::MAX);
        input.clamp_rows(rows.clamp(input.chunk_size, input.chunk_size.max(ROWS_MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::input_with_estimate;
    use super::*;

    #[test]
    fn uses_a_tenth_of_the_limit_or_estimate() {
        for (limit, estimate, chunk_size, rows) in [
            (Some(3_000), 1_000_000, 200, 300),
            (Some(10), 1_000_000, 200, 200),
            (Some(1_000_000), 100, 200, 500),
            (None, 4_009, 200, 400),
            (None, 0, 200, 200),
            (None, 1_000_000, 800, 800),
        ] {
            let input = ChunkingInput { limit, chunk_size, ..input_with_estimate(estimate) };
            assert_eq!(
                QueryBasedChunking.next_rows(&input),
                rows,
                "limit {limit:?}, estimate {estimate}, base {chunk_size}"
            );
        }
    }
}
