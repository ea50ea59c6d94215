//! The description of a chunk, and the possible outcomes of requesting one.

use std::sync::Arc;

use overlay_columnar::encoding::Encoding;
use overlay_columnar::{Chunk, RowSlice};

use super::GoneReason;
use super::spill::{SpillReadError, SpilledBatch};

/// The rows that make up a chunk, some of which may be on disk. A given index always yields the same rows.
#[derive(Debug, Clone, PartialEq)]
pub struct ChunkPlan {
    /// The chunk's position in the result, numbered consecutively from 0.
    pub index: u64,
    /// The rows in order; empty if the chunk has no rows.
    pub fragments: Vec<ChunkFragment>,
    /// Whether this is the last chunk of the result.
    pub is_last: bool,
    /// An upper bound on the encoded size.
    pub bytes: u64,
    /// An upper bound on the bytes that it adds to a message containing the previous chunk.
    pub incremental_bytes: u64,
}

/// A range of rows from one batch, in memory or on disk.
#[derive(Debug, Clone, PartialEq)]
pub enum ChunkFragment {
    /// Rows in memory.
    InMemory(RowSlice),
    /// Rows on disk.
    Spilled {
        /// The batch that contains the rows.
        batch: SpilledBatch,
        /// The offset of the first row within the batch.
        offset: usize,
        /// The number of rows.
        rows: usize,
    },
}

impl ChunkPlan {
    /// Returns the number of rows.
    pub fn rows(&self) -> usize {
        let rows = |fragment: &ChunkFragment| match fragment {
            ChunkFragment::InMemory(slice) => slice.rows(),
            ChunkFragment::Spilled { rows, .. } => *rows,
        };
        self.fragments.iter().map(rows).sum()
    }

    /// Estimates the encoded size in bytes. Spilled rows count with their share of the size on disk, which is smaller
    /// than most encodings; use [`ChunkPlan::bytes`] for an upper bound.
    pub fn estimate_bytes(&self, encoding: &dyn Encoding) -> u64 {
        let bytes = |fragment: &ChunkFragment| match fragment {
            ChunkFragment::InMemory(rows) => encoding.estimate_bytes(std::slice::from_ref(rows)),
            ChunkFragment::Spilled { batch, rows, .. } => {
                batch.bytes().saturating_mul(*rows as u64) / batch.rows().max(1)
            }
        };
        self.fragments.iter().map(bytes).sum()
    }

    /// Returns whether [`ChunkPlan::load`] can complete without disk I/O.
    pub fn is_in_memory(&self) -> bool {
        self.fragments.iter().all(|fragment| matches!(fragment, ChunkFragment::InMemory(_)))
    }

    /// Loads all rows of the chunk. Blocks while reading spilled rows.
    pub fn load(self, cache: &mut SpillReadCache) -> Result<Chunk, SpillReadError> {
        let mut slices: Vec<RowSlice> = Vec::with_capacity(self.fragments.len());
        for fragment in self.fragments {
            slices.push(match fragment {
                ChunkFragment::InMemory(slice) => slice,
                ChunkFragment::Spilled { batch, offset, rows } => cache.load(&batch)?.slice(offset, rows),
            });
        }
        Ok(Chunk { index: self.index, slices, is_last: self.is_last })
    }
}

/// Caches the last batch read from disk, because consecutive chunks often share a batch.
#[derive(Debug, Default)]
pub struct SpillReadCache(Option<(SpilledBatch, RowSlice)>);

impl SpillReadCache {
    fn load(&mut self, batch: &SpilledBatch) -> Result<RowSlice, SpillReadError> {
        if let Some((_, slice)) = self.0.as_ref().filter(|(last, _)| last == batch) {
            return Ok(slice.clone());
        }
        let slice = batch.load()?;
        self.0 = Some((batch.clone(), slice.clone()));
        Ok(slice)
    }
}

/// The outcome of requesting a chunk.
#[derive(Debug, Clone, PartialEq)]
pub enum ChunkState {
    /// The chunk is available. Requesting the same index again returns the same chunk.
    Ready(ChunkPlan),
    /// The running query has not produced the chunk yet. Retry when more rows arrive or the query ends.
    NotYet,
    /// The result is complete and has no chunk with this index.
    OutOfRange {
        /// The number of chunks in the result.
        total_chunks: u64,
    },
    /// The query failed with this message, and its chunks were discarded.
    Failed(Arc<str>),
    /// The chunk is no longer available.
    Gone(GoneReason),
}
