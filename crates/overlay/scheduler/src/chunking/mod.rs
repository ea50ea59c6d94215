//! Chunking strategies, which choose the number of rows in the next chunk of a result: `fixed`, `adaptive` and
//! `query_based`.
//!
//! A strategy only returns a row count. The node's result store places the chunk boundaries and ensures that they never
//! move.
//!
//! To add a strategy, create a submodule and register it in [`STRATEGIES`]. Configuration validation, `--help`, the
//! contract tests and the benchmarks all use that table.

mod adaptive;
pub mod contract;
mod fixed;
mod query_based;

/// The information available when a chunk boundary is chosen.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ChunkingInput {
    /// The estimated size of the result: the rows in unpruned partitions capped at the limit, or the exact total once
    /// it is known.
    pub estimated_rows: u64,
    /// The query's row limit, if any.
    pub limit: Option<u64>,
    /// The configured `chunk_size`, in rows. At least 1.
    pub chunk_size: usize,
    /// The configured `chunk_rows_max`, which no strategy may exceed.
    pub chunk_rows_max: usize,
    /// The number of rows in the previous chunk, or `None` for the first chunk.
    pub previous_rows: Option<usize>,
    /// The speed at which the client read recent chunks, in rows per second, or `None` if it has read none.
    pub reader_rows_per_s: Option<f64>,
}

impl ChunkingInput {
    /// Clamps `rows` to `1..=chunk_rows_max`.
    pub fn clamp_rows(&self, rows: usize) -> usize {
        rows.clamp(1, self.chunk_rows_max.max(1))
    }
}

/// A chunking strategy.
///
/// Implementations must be stateless and deterministic, and must return a row count in `1..=chunk_rows_max`.
pub trait Chunking: Send + Sync {
    /// Returns the name used in the configuration.
    fn name(&self) -> &'static str;

    /// Returns the number of rows in the next chunk. The last chunk of a result may have fewer.
    fn next_rows(&self, input: &ChunkingInput) -> usize;

    /// Returns the minimum size to which a chunk may be shortened so that it ends at a batch boundary, which avoids
    /// concatenating batches. `None` means that the count from [`Chunking::next_rows`] is used exactly.
    fn batch_aligned_rows_min(&self, _: &ChunkingInput) -> Option<usize> {
        None
    }
}

/// The registration of a chunking strategy.
pub struct ChunkingStrategy {
    /// The name used in the configuration.
    pub name: &'static str,
    /// Creates the strategy.
    pub make: fn() -> Box<dyn Chunking>,
    /// A one-line description for `--help`.
    pub help: &'static str,
}

/// All chunking strategies.
pub const STRATEGIES: &[ChunkingStrategy] = &[
    ChunkingStrategy {
        name: "fixed",
        make: || Box::new(fixed::FixedChunking),
        help: "every chunk except the last has chunk_size rows, if they fit in a message",
    },
    ChunkingStrategy {
        name: "adaptive",
        make: || Box::new(adaptive::Adaptive),
        help: "small chunks for small results; chunks of large results grow with the client's read speed",
    },
    ChunkingStrategy {
        name: "query_based",
        make: || Box::new(query_based::QueryBasedChunking),
        help: "a tenth of the query's limit or estimated size, between chunk_size and 500 rows",
    },
];

/// Creates the strategy with this name, if there is one.
pub fn by_name(name: &str) -> Option<Box<dyn Chunking>> {
    STRATEGIES.iter().find(|strategy| strategy.name == name).map(|strategy| (strategy.make)())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns an input with the default configuration and no limit, previous chunk or read speed.
    pub(crate) fn input_with_estimate(estimated_rows: u64) -> ChunkingInput {
        ChunkingInput {
            estimated_rows,
            limit: None,
            chunk_size: 200,
            chunk_rows_max: 65_536,
            previous_rows: None,
            reader_rows_per_s: None,
        }
    }

    #[test]
    fn every_strategy_is_bounded_and_deterministic() {
        for entry in STRATEGIES {
            let strategy = (entry.make)();
            assert_eq!(strategy.name(), entry.name);
            assert!(!entry.help.is_empty());
            assert_eq!(contract::check(entry.make), Ok(()), "{}", entry.name);
        }
    }

    #[test]
    fn any_two_strategies_differ() {
        for (i, first) in STRATEGIES.iter().enumerate() {
            for second in &STRATEGIES[i + 1..] {
                let a = (first.make)();
                let b = (second.make)();
                let differ = contract::inputs().iter().any(|input| a.next_rows(input) != b.next_rows(input));
                assert!(differ, "{} and {} never differ", first.name, second.name);
            }
        }
    }

    #[test]
    fn strategies_are_found_by_name() {
        for entry in STRATEGIES {
            assert_eq!(by_name(entry.name).map(|strategy| strategy.name()), Some(entry.name));
        }
        assert!(by_name("Fixed").is_none());
        assert!(by_name("").is_none());
    }
}
