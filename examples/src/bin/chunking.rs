//! A chunking strategy that starts with a small chunk, so that the first rows arrive early, and then doubles the size.
//!
//! Copy this file to `mine.rs` in the same directory, edit it, and run
//! `cargo run -p overlay-examples --bin mine -- --seed 1`.
//!
//! The strategy ignores the client's speed (`input.reader_rows_per_s`), so a slow client spends most of a second on one
//! chunk. Can you shorten its longest chunk without slowing down the fast client?

use std::process::ExitCode;

use overlay_scheduler::chunking::{Chunking, ChunkingInput};

struct Doubling;

impl Chunking for Doubling {
    fn name(&self) -> &'static str {
        "doubling"
    }

    fn next_rows(&self, input: &ChunkingInput) -> usize {
        input.clamp_rows(input.previous_rows.map_or(input.chunk_size, |rows| rows.saturating_mul(2)))
    }
}

fn main() -> ExitCode {
    overlay_examples::run(overlay_examples::chunking::score, || Box::new(Doubling))
}
