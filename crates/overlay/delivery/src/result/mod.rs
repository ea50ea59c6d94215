//! Splits one query's rows into numbered chunks while they are still arriving.
//!
//! This module places chunk boundaries and responds to chunk requests. [`overlay_scheduler::chunking`] chooses the
//! number of rows, [`overlay_columnar::encoding::size`] bounds their encoded size, [`super::store`] enforces memory
//! limits and lifetimes, and [`overlay_columnar::encoding`] produces the bytes.
//!
//! A chunk is *available* once all its rows have arrived and it is known whether it is the last. While the query runs,
//! that requires one row beyond the chunk. So only the newest chunk ever waits, and `is_last` is always accurate.
//!
//! Boundaries are fixed lazily and never move. A request for chunk `n` fixes the boundaries of the available chunks up
//! to `n`. Unavailable chunks get no boundary, so requests cannot make a result grow.
//!
//! Invariants: chunks are consecutive and disjoint, and cover all rows. Only the single chunk of an empty result is
//! empty. A failed result holds no rows, because it can never be completed.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use overlay_columnar::RowSlice;
use overlay_columnar::encoding::Encoding;
use overlay_columnar::encoding::size::{CHUNK_BYTES_MAX, Portion, Size};
use overlay_columnar::schema_check::{self, ColumnMismatch};
use overlay_core::moment::Moment;
use overlay_scheduler::chunking::{Chunking, ChunkingInput};

use super::GoneReason;
use super::chunk::{ChunkPlan, ChunkState};
use super::reading_speed::ReadingSpeed;
use super::rows::RowBuffer;
use super::spill::SpilledBatch;

/// The factor by which a chunk may exceed the strategy's row count in order to end at a block boundary. A whole block
/// is forwarded without decoding, which saves more than the extra rows cost the client.
const BLOCK_OVERSHOOT_MAX: usize = 8;

/// The parameters for splitting a result into chunks.
#[derive(Clone)]
pub struct ChunkingParams {
    /// The strategy that chooses the rows per chunk.
    pub strategy: Arc<dyn Chunking>,
    /// The initial estimate of the result's row count.
    pub rows_estimate: u64,
    /// The query's row limit.
    pub limit: Option<u64>,
    /// The configured chunk size in rows, at least 1.
    pub chunk_size: usize,
    /// The maximum rows per chunk, at least 1.
    pub chunk_rows_max: usize,
    /// The encoding of the chunks. Its size bound takes precedence over the strategy's row count.
    pub encoding: Arc<dyn Encoding>,
}

#[derive(Debug, Clone, PartialEq)]
enum Phase {
    Running,
    Finished,
    Failed(Arc<str>),
}

/// One query's result. It uses memory for the buffered rows, plus 8 bytes per fixed chunk boundary.
pub struct ResultBuffer {
    schema: SchemaRef,
    chunking: ChunkingParams,
    rows: RowBuffer,
    /// The encoded size of a chunk without its rows.
    frame_bytes: u64,
    phase: Phase,
    /// Offset after the last row of each chunk whose boundary is fixed.
    chunk_ends: Vec<u64>,
    /// Chunks below this index are acknowledged.
    acknowledged_chunks: u64,
    /// Chunks below this index have been requested.
    requested_chunks: u64,
    /// One past the highest chunk index that has been delivered.
    delivered_chunks: u64,
    /// All chunks below this index have been read. It lags `delivered_chunks` if a client starts in the middle.
    read_chunks: u64,
    /// Chunks above `read_chunks` that have been read out of order, as happens when a result is read in parallel parts.
    read_ahead: BTreeSet<u64>,
    speed: ReadingSpeed,
}

/// The reason that a batch cannot be appended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The batch has a different schema.
    #[error(transparent)]
    SchemaMismatch(#[from] ColumnMismatch),
    /// The result has finished or failed.
    #[error("cannot add rows: the result has already ended")]
    Ended,
}

impl ResultBuffer {
    /// Creates the empty result of a running query.
    pub fn new(schema: SchemaRef, chunking: ChunkingParams) -> ResultBuffer {
        let frame_bytes = chunking.encoding.frame_bytes(&schema);
        ResultBuffer {
            schema,
            frame_bytes,
            chunking,
            rows: RowBuffer::default(),
            phase: Phase::Running,
            chunk_ends: Vec::new(),
            acknowledged_chunks: 0,
            requested_chunks: 0,
            delivered_chunks: 0,
            read_chunks: 0,
            read_ahead: BTreeSet::new(),
            speed: ReadingSpeed::default(),
        }
    }

    /// Returns the encoding of the chunks.
    pub fn encoding(&self) -> &Arc<dyn Encoding> {
        &self.chunking.encoding
    }

    /// Returns the schema of every chunk, including the single chunk of an empty result.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Checks that these rows can be appended.
    pub(super) fn check_appendable(&self, rows: &RowSlice) -> Result<(), BatchError> {
        if self.phase != Phase::Running {
            return Err(BatchError::Ended);
        }
        Ok(schema_check::check(&self.schema, &rows.schema())?)
    }

    /// Appends rows. Pass compact batches: a slice keeps its whole parent in memory, but only its own rows are counted.
    ///
    /// # Errors
    /// Fails without appending if the schema differs or the result has ended.
    pub fn append(&mut self, portion: impl Into<Portion>) -> Result<(), BatchError> {
        let portion = portion.into();
        self.check_appendable(&portion.rows)?;
        self.rows.append(portion);
        Ok(())
    }

    /// Appends rows that are on disk. Their schema was checked before they were written.
    ///
    /// # Errors
    /// Fails if the result has ended.
    pub fn append_spilled(&mut self, batch: SpilledBatch) -> Result<(), BatchError> {
        if self.phase != Phase::Running {
            return Err(BatchError::Ended);
        }
        let size = self.spilled_size(&batch);
        self.rows.append_spilled(batch, size);
        Ok(())
    }

    /// Returns how much [`Self::bytes`] would grow if these rows were appended.
    pub fn append_cost(&self, rows: &RowSlice) -> u64 {
        self.rows.append_cost(rows)
    }

    /// Marks the result as complete, unless it has already ended.
    pub fn finish(&mut self) {
        if self.phase == Phase::Running {
            self.phase = Phase::Finished;
        }
    }

    /// Marks the result as failed and frees its rows, unless it has already ended.
    pub fn fail(&mut self, reason: &str) {
        if self.phase == Phase::Running {
            self.phase = Phase::Failed(reason.into());
            self.rows.clear();
        }
    }

    /// Returns a chunk if it is available, and marks it as read but not acknowledged. Fixes the boundaries up to and
    /// including it.
    pub fn read_chunk(&mut self, index: u64, now: Moment) -> ChunkState {
        let state = self.peek_chunk(index, now);
        if matches!(state, ChunkState::Ready(_)) && index >= self.read_chunks {
            self.read_ahead.insert(index);
            self.close_gaps();
        }
        state
    }

    /// Advances `read_chunks` past the chunks in `read_ahead` that directly follow it.
    fn close_gaps(&mut self) {
        while let Some(first) = self.read_ahead.first().copied().filter(|first| *first <= self.read_chunks) {
            self.read_ahead.pop_first();
            self.read_chunks = self.read_chunks.max(first + 1);
        }
    }

    /// Returns a chunk like [`Self::read_chunk`], without marking it as read.
    pub fn peek_chunk(&mut self, index: u64, now: Moment) -> ChunkState {
        if let Phase::Failed(reason) = &self.phase {
            return ChunkState::Failed(Arc::clone(reason));
        }
        if index < self.acknowledged_chunks {
            return ChunkState::Gone(GoneReason::Acknowledged);
        }
        if index >= self.requested_chunks {
            self.speed.on_request(now);
            self.requested_chunks = index.saturating_add(1);
        }
        self.fix_boundaries_until(index.saturating_add(1));
        let Some(chunk) = self.fixed_chunk(index) else {
            return match self.phase {
                Phase::Finished => ChunkState::OutOfRange { total_chunks: self.chunk_ends.len() as u64 },
                _ => ChunkState::NotYet,
            };
        };
        if index >= self.delivered_chunks {
            self.speed.on_delivery(chunk.rows() as u64);
            self.delivered_chunks = index + 1;
        }
        ChunkState::Ready(chunk)
    }

    /// Records that the requested chunks have been encoded and can be read.
    pub fn mark_encoded(&mut self, now: Moment) {
        self.speed.on_encoded(now);
    }

    /// Fixes all boundaries of a finished result and returns the number of chunks. Returns `None` if the query is
    /// running or has failed.
    pub fn fix_all_boundaries(&mut self) -> Option<u64> {
        if self.phase == Phase::Finished {
            self.fix_boundaries_until(u64::MAX);
        }
        self.total_chunks()
    }

    /// Acknowledges all chunks up to and including `index`, and frees the batches that they cover. Later requests for
    /// them return [`GoneReason::Acknowledged`]. `index` is clamped to the last fixed chunk.
    pub fn acknowledge_through(&mut self, index: u64) {
        let chunks = index.saturating_add(1).min(self.chunk_ends.len() as u64);
        if chunks > self.acknowledged_chunks {
            self.acknowledged_chunks = chunks;
            self.read_chunks = self.read_chunks.max(chunks);
            self.close_gaps();
            self.rows.release_before(self.chunk_start(chunks));
        }
    }

    /// Returns whether the result is running, and has too few rows for its first chunk.
    pub fn awaits_first_chunk(&self) -> bool {
        self.phase == Phase::Running && self.chunk_ends.is_empty() && self.next_end(0) >= self.rows.end()
    }

    /// Returns the number of rows appended so far.
    pub fn rows_so_far(&self) -> u64 {
        self.rows.end()
    }

    /// Returns the total number of rows, once the result has finished.
    pub fn total_records(&self) -> Option<u64> {
        (self.phase == Phase::Finished).then(|| self.rows.end())
    }

    /// Returns the total number of chunks, once the result has finished and all boundaries are fixed.
    pub fn total_chunks(&self) -> Option<u64> {
        self.all_boundaries_fixed().then_some(self.chunk_ends.len() as u64)
    }

    /// Returns the bytes of rows in memory, counting each dictionary once.
    pub fn bytes(&self) -> u64 {
        self.rows.bytes()
    }

    /// Returns the bytes of rows on disk.
    pub fn disk_bytes(&self) -> u64 {
        self.rows.disk_bytes()
    }

    /// Returns the error message, if the result has failed.
    pub fn failure(&self) -> Option<&str> {
        match &self.phase {
            Phase::Failed(reason) => Some(reason),
            _ => None,
        }
    }

    /// Returns whether the result is complete and every chunk has been read or acknowledged.
    pub fn is_fully_read(&self) -> bool {
        self.all_boundaries_fixed() && self.read_chunks == self.chunk_ends.len() as u64
    }

    /// Returns the end offset, rows and encoded size of the last in-memory batch of at least `bytes_min` bytes.
    pub(super) fn spill_candidate(&self, bytes_min: u64) -> Option<(u64, &RowSlice, Size)> {
        self.rows.spill_candidate(bytes_min)
    }

    /// Replaces the in-memory batch that ends at `end` with its spilled form. Does nothing if it has been freed
    /// meanwhile.
    pub(super) fn mark_spilled(&mut self, end: u64, batch: SpilledBatch) {
        let size = self.spilled_size(&batch);
        self.rows.replace_with_spilled(end, batch, size);
    }

    /// Returns the encoded size of spilled rows. For an encoding that sends whole blocks, that is the size of their
    /// block.
    fn spilled_size(&self, batch: &SpilledBatch) -> Size {
        match self.chunking.encoding.sends_blocks() {
            true => Size::Whole(batch.bytes()),
            false => batch.size(),
        }
    }

    fn all_boundaries_fixed(&self) -> bool {
        self.phase == Phase::Finished && self.chunk_ends.last() == Some(&self.rows.end())
    }

    fn chunk_start(&self, index: u64) -> u64 {
        index.checked_sub(1).map_or(0, |previous| self.chunk_ends[previous as usize])
    }

    /// Fixes boundaries until there are `count` or the next chunk is unavailable.
    fn fix_boundaries_until(&mut self, count: u64) {
        while (self.chunk_ends.len() as u64) < count && !self.all_boundaries_fixed() {
            let start = self.chunk_ends.last().copied().unwrap_or(0);
            let end = self.next_end(start);
            match self.phase {
                Phase::Finished => self.chunk_ends.push(end.min(self.rows.end())),
                // A row beyond the chunk proves that it is not the last.
                Phase::Running if end < self.rows.end() => self.chunk_ends.push(end),
                _ => return,
            }
        }
    }

    fn next_end(&self, start: u64) -> u64 {
        let input = self.chunking_input();
        let strategy = &self.chunking.strategy;
        let rows = strategy.next_rows(&input);
        assert!(rows >= 1, "strategy {} returned an empty chunk for {input:?}", strategy.name());
        let bytes_max = CHUNK_BYTES_MAX.saturating_sub(self.frame_bytes);
        let end_that_fits = |rows: usize| self.rows.end_within(start, start.saturating_add(rows as u64), bytes_max);
        let Some(rows_min) = strategy.batch_aligned_rows_min(&input) else { return end_that_fits(rows) };
        let Some(first_end) = self.rows.first_batch_end(start.saturating_add(rows_min.min(rows) as u64)) else {
            return end_that_fits(rows);
        };
        if first_end.is_packed {
            let rows_max = rows.saturating_mul(BLOCK_OVERSHOOT_MAX).min(input.chunk_rows_max);
            return if first_end.offset <= end_that_fits(rows_max) { first_end.offset } else { end_that_fits(rows) };
        }
        // Batches may be smaller than the requested chunk size, so a chunk may span several.
        let end = end_that_fits(rows);
        self.rows.last_batch_end(end).filter(|last| *last >= first_end.offset).unwrap_or(end)
    }

    fn chunking_input(&self) -> ChunkingInput {
        let chunks = self.chunk_ends.len() as u64;
        let previous = chunks.checked_sub(1).map(|last| (self.chunk_start(chunks) - self.chunk_start(last)) as usize);
        ChunkingInput {
            estimated_rows: self.total_records().unwrap_or(self.chunking.rows_estimate.max(self.rows.end())),
            limit: self.chunking.limit,
            chunk_size: self.chunking.chunk_size,
            chunk_rows_max: self.chunking.chunk_rows_max,
            previous_rows: previous,
            reader_rows_per_s: self.speed.rows_per_s(),
        }
    }

    fn fixed_chunk(&self, index: u64) -> Option<ChunkPlan> {
        if index >= self.chunk_ends.len() as u64 {
            return None;
        }
        let start = self.chunk_start(index);
        let end = self.chunk_start(index + 1);
        let is_last = self.all_boundaries_fixed() && index + 1 == self.chunk_ends.len() as u64;
        let (standalone, incremental) = self.rows.size(start, end);
        let bytes = self.frame_bytes + standalone;
        let incremental_bytes = self.frame_bytes + incremental;
        Some(ChunkPlan { index, fragments: self.rows.fragments(start, end), is_last, bytes, incremental_bytes })
    }
}

#[cfg(test)]
mod size_tests;
#[cfg(test)]
mod tests;
