//! One query's rows, cut into numbered chunks while they are still coming.
//!
//! Decides where each chunk ends and what to say to somebody who asks for one. Leaves the number of rows to
//! [`overlay_scheduler::chunking`], what these take in a message to [`overlay_columnar::encoding::size`], memory limits and lifetimes to
//! [`super::store`], bytes to [`overlay_columnar::encoding`].
//!
//! A boundary is fixed when its chunk, or a later one, is first asked for and is there, and never moves. A chunk is
//! there once all its rows are and it is known whether it is the last: while the query runs that takes one row more
//! than the chunk holds, afterwards nothing. So only the newest chunk ever waits, and `is_last` is always true to fact.
//! An ask for what is not there yet fixes nothing, so nobody can make a result grow by asking.
//!
//! Invariants: chunks are consecutive, disjoint and together are all rows; only the last may be empty, and only in an
//! empty result. A failed result holds no rows: what cannot be completed is not worth memory.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use overlay_columnar::RowSlice;
use overlay_columnar::encoding::Encoding;
use overlay_columnar::encoding::size::{CHUNK_BYTES_MAX, Portion, Size};
use overlay_columnar::schema_check::{self, OtherColumns};
use overlay_core::moment::Moment;
use overlay_scheduler::chunking::{Chunking, ChunkingInput};

use super::GoneReason;
use super::chunk::{ChunkPlan, ChunkState};
use super::reading_speed::ReadingSpeed;
use super::rows::RowBuffer;
use super::spill::SpilledBatch;

/// How many times the rows that the strategy says a chunk may have that ends with a block: a block that goes on whole
/// is not read on its way, which saves more than the rows beyond cost their reader.
const WHOLE_BLOCK: usize = 8;

/// How a result is cut.
#[derive(Clone)]
pub struct ChunkingParams {
    /// Who says how many rows a chunk has.
    pub strategy: Arc<dyn Chunking>,
    /// Rows the result may have, as far as known at the start.
    pub estimate: u64,
    /// The limit of the query.
    pub limit: Option<u64>,
    /// `chunk_size`, in rows, at least 1.
    pub base: usize,
    /// The most rows of a chunk, at least 1.
    pub chunk_rows_max: usize,
    /// What chunks will be written in. Says how many rows fit into one, whatever the strategy would like.
    pub encoding: Arc<dyn Encoding>,
}

#[derive(Debug, Clone, PartialEq)]
enum Phase {
    Running,
    Finished,
    Failed(Arc<str>),
}

/// One query's rows. Memory: the rows held, plus 8 bytes for each chunk that was ever asked for.
pub struct ResultBuffer {
    schema: SchemaRef,
    chunking: ChunkingParams,
    rows: RowBuffer,
    /// What a chunk takes in its encoding beside its rows.
    frame_bytes: u64,
    phase: Phase,
    /// Offset after the last row of each chunk whose boundary is fixed.
    ends: Vec<u64>,
    /// Chunks below this index are acknowledged.
    acknowledged: u64,
    /// Chunks below this index have been asked for.
    asked: u64,
    /// Chunks below this index have been handed out.
    handed_out: u64,
    /// The same without gaps: who begins in the middle has not read what is before.
    read: u64,
    /// Those that were handed out behind the first gap, to readers of other parts.
    read_ahead: BTreeSet<u64>,
    speed: ReadingSpeed,
}

/// A batch that is no part of this result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// Its columns are others.
    #[error(transparent)]
    OtherColumns(#[from] OtherColumns),
    /// The result is complete, or failed.
    #[error("the result has already ended")]
    Ended,
}

impl ResultBuffer {
    /// An empty result of a running query.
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
            asked: 0,
            handed_out: 0,
            read: 0,
            read_ahead: BTreeSet::new(),
            speed: ReadingSpeed::default(),
        }
    }

    /// What its chunks are encoded in.
    pub fn encoding(&self) -> &Arc<dyn Encoding> {
        &self.chunking.encoding
    }

    /// Columns of every chunk, also of the one chunk of an empty result.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Whether this batch may be appended now.
    pub(super) fn accepts(&self, arrived: &RowSlice) -> Result<(), BatchError> {
        if self.phase != Phase::Running {
            return Err(BatchError::Ended);
        }
        Ok(schema_check::check(&self.schema, &arrived.schema())?)
    }

    /// Puts accepted rows at the end. Hand over compact batches: a slice keeps its whole parent in memory, while only
    /// its own rows are counted.
    ///
    /// Errors: the batch has other columns, or the result has ended; nothing is appended then.
    pub fn append(&mut self, portion: impl Into<Portion>) -> Result<(), BatchError> {
        let portion = portion.into();
        self.accepts(&portion.rows)?;
        self.rows.append(portion);
        Ok(())
    }

    /// Puts accepted rows at the end that lie on disk; their columns were looked at before they were written.
    ///
    /// Errors: the result has ended.
    pub fn append_spooled(&mut self, batch: SpilledBatch) -> Result<(), BatchError> {
        if self.phase != Phase::Running {
            return Err(BatchError::Ended);
        }
        let size = self.spooled_size(&batch);
        self.rows.append_spooled(batch, size);
        Ok(())
    }

    /// By how much [`Self::bytes`] would grow if these rows were appended.
    pub fn cost(&self, arrived: &RowSlice) -> u64 {
        self.rows.cost(arrived)
    }

    /// Corrects the estimate while the query runs; boundaries already fixed stay.
    pub fn set_estimate(&mut self, rows: u64) {
        self.chunking.estimate = rows;
    }

    /// All rows are there. Does nothing to a result that has ended.
    pub fn finish(&mut self) {
        if self.phase == Phase::Running {
            self.phase = Phase::Finished;
        }
    }

    /// There will never be all rows: frees those that came. Does nothing to a result that has ended.
    pub fn fail(&mut self, reason: &str) {
        if self.phase == Phase::Running {
            self.phase = Phase::Failed(reason.into());
            self.rows.clear();
        }
    }

    /// The chunk with this index, if it is there. Fixes its boundary and all before it. Reading acknowledges nothing.
    pub fn ask(&mut self, index: u64, now: Moment) -> ChunkState {
        let state = self.look(index, now);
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

    /// The same for who only wants to know whether it is there, and has not read it then.
    pub fn look(&mut self, index: u64, now: Moment) -> ChunkState {
        if let Phase::Failed(reason) = &self.phase {
            return ChunkState::Failed(Arc::clone(reason));
        }
        if index < self.acknowledged {
            return ChunkState::Gone(GoneReason::Acknowledged);
        }
        if index >= self.asked {
            self.speed.asked(now);
            self.asked = index.saturating_add(1);
        }
        self.fix_until(index.saturating_add(1));
        let Some(chunk) = self.fixed_chunk(index) else {
            return match self.phase {
                Phase::Finished => ChunkState::OutOfRange { total_chunks: self.ends.len() as u64 },
                _ => ChunkState::NotYet,
            };
        };
        if index >= self.handed_out {
            self.speed.handed_out(chunk.rows() as u64);
            self.handed_out = index + 1;
        }
        ChunkState::Ready(chunk)
    }

    /// What was asked for is encoded, and can be read from now on.
    pub fn made(&mut self, now: Moment) {
        self.speed.made(now);
    }

    /// Once the query has finished: fixes all boundaries and says how many chunks there are. None before, or after a
    /// failure.
    pub fn fix_all(&mut self) -> Option<u64> {
        if self.phase == Phase::Finished {
            self.fix_until(u64::MAX);
        }
        self.total_chunks()
    }

    /// The client has all chunks up to and including this one: their memory is freed, batch by batch, and later asks
    /// say so. An index past the chunks fixed so far counts as the last of them.
    pub fn acknowledge_through(&mut self, index: u64) {
        let chunks = index.saturating_add(1).min(self.ends.len() as u64);
        if chunks > self.acknowledged {
            self.acknowledged = chunks;
            self.read = self.read.max(chunks);
            self.close_gaps();
            self.rows.release_before(self.start_of(chunks));
        }
    }

    /// Rows appended so far.
    pub fn rows_so_far(&self) -> u64 {
        self.rows.end()
    }

    /// All rows of the result; known once it has finished.
    pub fn total_records(&self) -> Option<u64> {
        (self.phase == Phase::Finished).then(|| self.rows.end())
    }

    /// All chunks of the result; known once it has finished and all boundaries are fixed.
    pub fn total_chunks(&self) -> Option<u64> {
        self.is_cut_to_the_end().then_some(self.ends.len() as u64)
    }

    /// Bytes of the rows held in memory, dictionaries counted once.
    pub fn bytes(&self) -> u64 {
        self.rows.bytes()
    }

    /// Bytes of the rows held on disk.
    pub fn disk_bytes(&self) -> u64 {
        self.rows.disk_bytes()
    }

    /// Finished or failed.
    pub fn has_ended(&self) -> bool {
        self.phase != Phase::Running
    }

    /// Why it failed, if it did.
    pub fn failure(&self) -> Option<&str> {
        match &self.phase {
            Phase::Failed(reason) => Some(reason),
            _ => None,
        }
    }

    /// Every chunk there is or will be has been handed out or acknowledged.
    pub fn is_read_to_the_end(&self) -> bool {
        self.is_cut_to_the_end() && self.read == self.ends.len() as u64
    }

    /// The last rows in memory of which at least so many bytes can go to disk, with the offset of their end.
    pub(super) fn movable(&self, bytes_min: u64) -> Option<(u64, &RowSlice, Size)> {
        self.rows.movable(bytes_min)
    }

    /// Rows that were in memory, up to this offset, are on disk now. Nothing happens if they were let go meanwhile.
    pub(super) fn moved(&mut self, end: u64, batch: SpilledBatch) {
        let size = self.spooled_size(&batch);
        self.rows.replace(end, batch, size);
    }

    /// What rows on disk take in their encoding: where it sends blocks, the one that they are in.
    fn spooled_size(&self, batch: &SpilledBatch) -> Size {
        match self.chunking.encoding.sends_blocks() {
            true => Size::Whole(batch.bytes()),
            false => batch.size(),
        }
    }

    fn is_cut_to_the_end(&self) -> bool {
        self.phase == Phase::Finished && self.ends.last() == Some(&self.rows.end())
    }

    fn start_of(&self, index: u64) -> u64 {
        index.checked_sub(1).map_or(0, |before| self.ends[before as usize])
    }

    /// Fixes boundaries until there are `count`, or the next chunk is not there.
    fn fix_until(&mut self, count: u64) {
        while (self.ends.len() as u64) < count && !self.is_cut_to_the_end() {
            let start = self.ends.last().copied().unwrap_or(0);
            let end = self.next_end(start);
            match self.phase {
                Phase::Finished => self.ends.push(end.min(self.rows.end())),
                // One row more than the chunk holds: now it is known not to be the last.
                Phase::Running if end < self.rows.end() => self.ends.push(end),
                _ => return,
            }
        }
    }

    fn next_end(&self, start: u64) -> u64 {
        let input = self.chunking_input();
        let strategy = &self.chunking.strategy;
        let rows = strategy.next_rows(&input);
        assert!(rows >= 1, "{} gave a chunk without rows for {input:?}", strategy.name());
        let bytes_max = CHUNK_BYTES_MAX.saturating_sub(self.frame_bytes);
        let fitting = |rows: usize| self.rows.end_within(start, start.saturating_add(rows as u64), bytes_max);
        let Some(least) = strategy.rows_to_end_with_a_batch(&input) else { return fitting(rows) };
        let Some(first) = self.rows.first_batch_end(start.saturating_add(least.min(rows) as u64)) else {
            return fitting(rows);
        };
        if first.is_packed {
            let rows_max = rows.saturating_mul(WHOLE_BLOCK).min(input.chunk_rows_max);
            return if first.offset <= fitting(rows_max) { first.offset } else { fitting(rows) };
        }
        // Batches may be smaller than a reader wants: then a chunk has several.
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
        let is_last = self.is_cut_to_the_end() && index + 1 == self.ends.len() as u64;
        let (alone, after) = self.rows.size(start, end);
        let (bytes, bytes_after_another) = (self.frame_bytes + alone, self.frame_bytes + after);
        Some(ChunkPlan { index, pieces: self.rows.slices(start, end), is_last, bytes, bytes_after_another })
    }
}

#[cfg(test)]
mod size_tests;
#[cfg(test)]
mod tests;
