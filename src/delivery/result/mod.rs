//! Splits one query's rows into numbered chunks while they are still arriving.
//!
//! This module places chunk boundaries and responds to chunk requests. [`overlay_scheduler::chunking`] chooses the
//! number of rows, [`overlay_columnar::encoding::size`] bounds their encoded size, [`super::store`] enforces memory
//! limits and lifetimes, and [`overlay_columnar::encoding`] produces the bytes.
//!
//! A boundary is fixed, permanently, when its chunk is available and that chunk or a later one is requested. A chunk is
//! available once all its rows have arrived and it is known whether it is the last. While the query runs, that requires
//! one row beyond the chunk. So only the newest chunk ever waits, and `is_last` is always accurate. A request fixes no
//! boundary for an unavailable chunk, so requests cannot make a result grow.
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
    pub estimate: u64,
    /// The query's row limit.
    pub limit: Option<u64>,
    /// `chunk_size`, in rows, at least 1.
    pub base: usize,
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
    ends: Vec<u64>,
    /// Chunks below this index are acknowledged.
    acknowledged: u64,
    /// Chunks below this index have been requested.
    requested: u64,
    /// One past the highest chunk index that has been delivered.
    delivered: u64,
    /// All chunks below this index have been read. It lags `delivered` if a client starts in the middle.
    read: u64,
    /// Chunks beyond the first gap that were delivered to readers of other parts.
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
    #[error("the result has already ended")]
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
            ends: Vec::new(),
            acknowledged: 0,
            requested: 0,
            delivered: 0,
            read: 0,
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
    pub(super) fn accepts(&self, rows: &RowSlice) -> Result<(), BatchError> {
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
        self.accepts(&portion.rows)?;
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
    pub fn cost(&self, rows: &RowSlice) -> u64 {
        self.rows.cost(rows)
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
        if matches!(state, ChunkState::Ready(_)) && index >= self.read {
            self.read_ahead.insert(index);
            self.close_gaps();
        }
        state
    }

    fn close_gaps(&mut self) {
        while let Some(first) = self.read_ahead.first().copied().filter(|first| *first <= self.read) {
            self.read_ahead.pop_first();
            self.read = self.read.max(first + 1);
        }
    }

    /// Returns a chunk like [`Self::read_chunk`], without marking it as read.
    pub fn peek_chunk(&mut self, index: u64, now: Moment) -> ChunkState {
        if let Phase::Failed(reason) = &self.phase {
            return ChunkState::Failed(Arc::clone(reason));
        }
        if index < self.acknowledged {
            return ChunkState::Gone(GoneReason::Acknowledged);
        }
        if index >= self.requested {
            self.speed.on_request(now);
            self.requested = index.saturating_add(1);
        }
        self.fix_until(index.saturating_add(1));
        let Some(chunk) = self.fixed_chunk(index) else {
            return match self.phase {
                Phase::Finished => ChunkState::OutOfRange { total_chunks: self.ends.len() as u64 },
                _ => ChunkState::NotYet,
            };
        };
        if index >= self.delivered {
            self.speed.on_delivery(chunk.rows() as u64);
            self.delivered = index + 1;
        }
        ChunkState::Ready(chunk)
    }

    /// Records that the requested chunks have been encoded and can be read.
    pub fn mark_encoded(&mut self, now: Moment) {
        self.speed.on_encoded(now);
    }

    /// Fixes all boundaries of a finished result and returns the number of chunks. Returns `None` if the query is
    /// running or has failed.
    pub fn fix_all(&mut self) -> Option<u64> {
        if self.phase == Phase::Finished {
            self.fix_until(u64::MAX);
        }
        self.total_chunks()
    }

    /// Acknowledges all chunks up to and including `index`, and frees the batches that they cover. Later requests for
    /// them return [`GoneReason::Acknowledged`]. `index` is clamped to the last fixed chunk.
    pub fn acknowledge_through(&mut self, index: u64) {
        let chunks = index.saturating_add(1).min(self.ends.len() as u64);
        if chunks > self.acknowledged {
            self.acknowledged = chunks;
            self.read = self.read.max(chunks);
            self.close_gaps();
            self.rows.release_before(self.start_of(chunks));
        }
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
        self.all_boundaries_fixed().then_some(self.ends.len() as u64)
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
        self.all_boundaries_fixed() && self.read == self.ends.len() as u64
    }

    /// Returns the end offset, rows and encoded size of the last in-memory batch of at least `bytes_min` bytes.
    pub(super) fn spill_candidate(&self, bytes_min: u64) -> Option<(u64, &RowSlice, Size)> {
        self.rows.spill_candidate(bytes_min)
    }

    /// Replaces the in-memory batch that ends at `end` with its spilled form. Does nothing if it has been freed
    /// meanwhile.
    pub(super) fn mark_spilled(&mut self, end: u64, batch: SpilledBatch) {
        let size = self.spilled_size(&batch);
        self.rows.replace(end, batch, size);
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
        self.phase == Phase::Finished && self.ends.last() == Some(&self.rows.end())
    }

    fn start_of(&self, index: u64) -> u64 {
        index.checked_sub(1).map_or(0, |before| self.ends[before as usize])
    }

    /// Fixes boundaries until there are `count` or the next chunk is unavailable.
    fn fix_until(&mut self, count: u64) {
        while (self.ends.len() as u64) < count && !self.all_boundaries_fixed() {
            let start = self.ends.last().copied().unwrap_or(0);
            let end = self.next_end(start);
            match self.phase {
                Phase::Finished => self.ends.push(end.min(self.rows.end())),
                // A row beyond the chunk proves that it is not the last.
                Phase::Running if end < self.rows.end() => self.ends.push(end),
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
        let fitting = |rows: usize| self.rows.end_within(start, start.saturating_add(rows as u64), bytes_max);
        let Some(rows_min) = strategy.batch_aligned_rows_min(&input) else { return fitting(rows) };
        let Some(first) = self.rows.first_batch_end(start.saturating_add(rows_min.min(rows) as u64)) else {
            return fitting(rows);
        };
        if first.is_packed {
            let rows_max = rows.saturating_mul(BLOCK_OVERSHOOT_MAX).min(input.chunk_rows_max);
            return if first.offset <= fitting(rows_max) { first.offset } else { fitting(rows) };
        }
        // Batches may be smaller than the requested chunk size, so a chunk may span several.
        let end = fitting(rows);
        self.rows.last_batch_end(end).filter(|last| *last >= first.offset).unwrap_or(end)
    }

    fn chunking_input(&self) -> ChunkingInput {
        let chunks = self.ends.len() as u64;
        let previous = chunks.checked_sub(1).map(|last| (self.start_of(chunks) - self.start_of(last)) as usize);
        ChunkingInput {
            estimate: self.total_records().unwrap_or(self.chunking.estimate.max(self.rows.end())),
            limit: self.chunking.limit,
            base: self.chunking.base,
            chunk_rows_max: self.chunking.chunk_rows_max,
            previous_rows: previous,
            reader_rows_per_s: self.speed.rows_per_s(),
        }
    }

    fn fixed_chunk(&self, index: u64) -> Option<ChunkPlan> {
        if index >= self.ends.len() as u64 {
            return None;
        }
        let (start, end) = (self.start_of(index), self.start_of(index + 1));
        let is_last = self.all_boundaries_fixed() && index + 1 == self.ends.len() as u64;
        let (alone, incremental) = self.rows.size(start, end);
        let (bytes, incremental_bytes) = (self.frame_bytes + alone, self.frame_bytes + incremental);
        Some(ChunkPlan { index, fragments: self.rows.slices(start, end), is_last, bytes, incremental_bytes })
    }
}

#[cfg(test)]
mod size_tests;
#[cfg(test)]
mod tests;
