//! The `fixed` strategy. Every chunk except the last has exactly `chunk_size` rows, provided that they fit in a
//! message.

use super::{Chunking, ChunkingInput};

pub(super) struct FixedChunking;

impl Chunking for FixedChunking {
    fn name(&self) -> &'static str {
        "fixed"
    }

    fn next_rows(&self, input: &ChunkingInput) -> usize {
        input.clamp_rows(input.chunk_size)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::input_with_estimate;
    use super::*;

    #[test]
    fn chunk_size_depends_only_on_configuration() {
        for estimate in [0, 100, 1_000_000] {
            assert_eq!(FixedChunking.next_rows(&input_with_estimate(estimate)), 200);
        }
        assert_eq!(FixedChunking.next_rows(&ChunkingInput { chunk_rows_max: 150, ..input_with_estimate(1) }), 150);
    }
}
