//! Buffers the rows of one result in arrival order. Rows are addressed by offset and freed from the front.
//!
//! The store decides whether a batch is in memory or on disk. A batch can move to disk but never back.
//!
//! Invariant: `bytes` is the total footprint of the in-memory batches, counting each dictionary once, plus
//! [`SPILLED_ENTRY_BYTES`] for each spilled batch.

use std::collections::{HashMap, HashSet, VecDeque};

use overlay_columnar::RowSlice;
use overlay_columnar::encoding::size::{Portion, Size};
use overlay_columnar::footprint::{self, Dictionary, Footprint};

use super::ChunkFragment;
use super::spill::SpilledBatch;

/// The memory needed to track one spilled batch, rounded up.
pub(super) const SPILLED_ENTRY_BYTES: u64 = 160;

/// A queue of batches. Offsets count from the first row ever appended, even after it is released.
#[derive(Debug, Default)]
pub(super) struct RowBuffer {
    batches: VecDeque<BufferedBatch>,
    /// The number of in-memory references to each dictionary.
    dictionaries: HashMap<Dictionary, usize>,
    /// Offset after the last row.
    end: u64,
    bytes: u64,
    disk_bytes: u64,
}

#[derive(Debug)]
struct BufferedBatch {
    content: Content,
    /// The encoded size.
    size: Size,
    rows: u64,
    /// Offset after its last row.
    end: u64,
}

#[derive(Debug)]
enum Content {
    InMemory(RowSlice, Footprint),
    Spilled(SpilledBatch),
}

/// The end of a batch.
#[derive(Debug, PartialEq)]
pub(super) struct BatchEnd {
    /// The offset after the batch's last row.
    pub offset: u64,
    /// Whether the batch is a row block, as all spilled batches are.
    pub is_packed: bool,
}

impl BufferedBatch {
    fn start(&self) -> u64 {
        self.end - self.rows
    }
}

impl RowBuffer {
    /// Returns the number of rows ever appended.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Returns the bytes currently in memory.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the bytes currently on disk.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }

    /// Returns how much `bytes` would grow if these rows were appended now.
    pub fn append_cost(&self, slice: &RowSlice) -> u64 {
        if slice.rows() == 0 {
            return 0;
        }
        let footprint = footprint::measure(slice);
        let new = footprint.dictionaries.iter().filter(|dictionary| !self.dictionaries.contains_key(*dictionary));
        // Two columns may share one dictionary.
        let new: HashSet<&Dictionary> = new.collect();
        footprint.rows_bytes + new.iter().map(|dictionary| dictionary.bytes).sum::<u64>()
    }

    /// Appends a batch. Empty batches are ignored.
    pub fn append(&mut self, portion: impl Into<Portion>) {
        let Portion { rows: slice, size } = portion.into();
        let rows = slice.rows() as u64;
        if rows == 0 {
            return;
        }
        let slice = footprint::compact_slice(slice);
        let footprint = footprint::measure(&slice);
        self.bytes += footprint.rows_bytes;
        for dictionary in &footprint.dictionaries {
            let references = self.dictionaries.entry(*dictionary).or_insert(0);
            *references += 1;
            if *references == 1 {
                self.bytes += dictionary.bytes;
            }
        }
        self.push(Content::InMemory(slice, footprint), size, rows);
    }

    /// Appends a spilled batch whose encoded size is `size`.
    pub fn append_spilled(&mut self, batch: SpilledBatch, size: Size) {
        let rows = batch.rows();
        if rows > 0 {
            self.bytes += SPILLED_ENTRY_BYTES;
            self.disk_bytes += batch.bytes();
            self.push(Content::Spilled(batch), size, rows);
        }
    }

    fn push(&mut self, content: Content, size: Size, rows: u64) {
        self.end += rows;
        self.batches.push_back(BufferedBatch { content, size, rows, end: self.end });
    }

    /// Returns the batches that overlap `from..to`, each with the number of overlapping rows.
    fn overlapping(&self, from: u64, to: u64) -> impl Iterator<Item = (&BufferedBatch, u64)> {
        let first = self.batches.partition_point(|buffered| buffered.end <= from);
        let batches = self.batches.range(first..).take_while(move |buffered| buffered.start() < to);
        batches.map(move |buffered| (buffered, buffered.end.min(to) - buffered.start().max(from)))
    }

    /// Returns two upper bounds on the encoded size of rows `from..to`: on their own, and when added to a message that
    /// contains the preceding row.
    pub fn size(&self, from: u64, to: u64) -> (u64, u64) {
        let mut standalone = 0;
        let mut incremental = 0;
        for (buffered, rows) in self.overlapping(from, to) {
            let bytes = buffered.size.bytes_for(rows);
            standalone += bytes;
            let is_already_sent = buffered.start() < from && matches!(buffered.size, Size::Whole(_));
            incremental += if is_already_sent { 0 } else { bytes };
        }
        (standalone, incremental)
    }

    /// Returns the largest end offset, up to `to`, at which the rows starting at `from` encode to at most `bytes_max`.
    /// At least one row is always included. The offset may be beyond the rows appended so far.
    pub fn end_within(&self, from: u64, to: u64, bytes_max: u64) -> u64 {
        let mut end = from;
        let mut remaining_bytes = bytes_max;
        for (buffered, rows) in self.overlapping(from, to) {
            let fitting_rows = buffered.size.rows_that_fit(rows, remaining_bytes);
            end += fitting_rows;
            if fitting_rows < rows {
                return end.max(from + 1);
            }
            remaining_bytes -= buffered.size.bytes_for(rows);
        }
        to
    }

    /// Returns rows `from..to` as slices of their batches. The rows must have been appended and not released.
    pub fn fragments(&self, from: u64, to: u64) -> Vec<ChunkFragment> {
        assert!(from <= to && to <= self.end, "requested rows {from}..{to} of {}", self.end);
        let mut fragments = Vec::new();
        let mut position = from;
        let first = self.batches.partition_point(|buffered| buffered.end <= from);
        for buffered in self.batches.iter().skip(first).take_while(|buffered| buffered.start() < to) {
            assert!(buffered.start() <= position, "row {position} was released");
            let offset = (position - buffered.start()) as usize;
            let rows = (buffered.end.min(to) - position) as usize;
            fragments.push(match &buffered.content {
                Content::InMemory(slice, _) => ChunkFragment::InMemory(slice.slice(offset, rows)),
                Content::Spilled(batch) => ChunkFragment::Spilled { batch: batch.clone(), offset, rows },
            });
            position += rows as u64;
        }
        assert_eq!(position, to, "rows {position}..{to} were released");
        fragments
    }

    /// Returns the first batch end at or after `offset`.
    pub fn first_batch_end(&self, offset: u64) -> Option<BatchEnd> {
        let first = self.batches.partition_point(|buffered| buffered.end < offset);
        let is_packed =
            |buffered: &BufferedBatch| !matches!(buffered.content, Content::InMemory(RowSlice::Batch(_), _));
        self.batches.get(first).map(|buffered| BatchEnd { offset: buffered.end, is_packed: is_packed(buffered) })
    }

    /// Returns the last end of a buffered batch at or before `offset`.
    pub fn last_batch_end(&self, offset: u64) -> Option<u64> {
        let after = self.batches.partition_point(|buffered| buffered.end <= offset);
        after.checked_sub(1).and_then(|last| self.batches.get(last)).map(|buffered| buffered.end)
    }

    /// Frees the batches that end at or before `offset`.
    pub fn release_before(&mut self, offset: u64) {
        while let Some(buffered) = self.batches.pop_front_if(|buffered| buffered.end <= offset) {
            self.subtract_usage(&buffered.content);
        }
        assert!(!self.batches.is_empty() || self.bytes == 0, "{} bytes are accounted to an empty buffer", self.bytes);
    }

    /// Subtracts a batch from the byte counts.
    fn subtract_usage(&mut self, content: &Content) {
        let footprint = match content {
            Content::InMemory(_, footprint) => footprint,
            Content::Spilled(batch) => {
                self.bytes -= SPILLED_ENTRY_BYTES;
                self.disk_bytes -= batch.bytes();
                return;
            }
        };
        self.bytes -= footprint.rows_bytes;
        for dictionary in &footprint.dictionaries {
            let references = self.dictionaries.get_mut(dictionary).expect("counted when its batch was appended");
            *references -= 1;
            if *references == 0 {
                self.dictionaries.remove(dictionary);
                self.bytes -= dictionary.bytes;
            }
        }
    }

    /// Returns the end offset, rows and encoded size of the last in-memory batch of at least `bytes_min` bytes. The
    /// last one is chosen because it will be read last.
    pub fn spill_candidate(&self, bytes_min: u64) -> Option<(u64, &RowSlice, Size)> {
        self.batches.iter().rev().find_map(|buffered| match &buffered.content {
            Content::InMemory(rows, footprint) if footprint.rows_bytes >= bytes_min => {
                Some((buffered.end, rows, buffered.size))
            }
            _ => None,
        })
    }

    /// Replaces the batch that ends at `end` with its spilled form, unless it has been released or spilled already.
    pub fn replace_with_spilled(&mut self, end: u64, batch: SpilledBatch, size: Size) {
        let Ok(index) = self.batches.binary_search_by_key(&end, |buffered| buffered.end) else { return };
        let buffered = &mut self.batches[index];
        if buffered.rows != batch.rows() || matches!(buffered.content, Content::Spilled(_)) {
            return;
        }
        self.bytes += SPILLED_ENTRY_BYTES;
        self.disk_bytes += batch.bytes();
        buffered.size = size;
        let in_memory = std::mem::replace(&mut buffered.content, Content::Spilled(batch));
        self.subtract_usage(&in_memory);
    }

    /// Frees everything.
    pub fn clear(&mut self) {
        self.release_before(u64::MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{AsArray, DictionaryArray, Int64Array, RecordBatch, StringArray};
    use arrow::datatypes::{Int32Type, Int64Type};
    use overlay_columnar::encoding::row_block::RowBlock;

    use super::*;
    use crate::spill::tests::{InMemorySpillFile, write};
    use crate::{ChunkPlan, SpillReadCache};

    fn numbers(range: std::ops::Range<i64>) -> RecordBatch {
        let column = Int64Array::from_iter_values(range);
        RecordBatch::try_from_iter([("n", Arc::new(column) as _)]).expect("one column")
    }

    fn packed(batch: &RecordBatch) -> RowBlock {
        let bytes = RowBlock::from_batch(batch).expect("numbers can be packed").bytes().clone();
        RowBlock::open(bytes, &batch.schema()).expect("the block is valid")
    }

    fn strings(values: &StringArray, keys: Vec<i32>) -> RecordBatch {
        let column = DictionaryArray::<Int32Type>::try_new(keys.into(), Arc::new(values.clone())).expect("valid keys");
        RecordBatch::try_from_iter([("t", Arc::new(column) as _)]).expect("one column")
    }

    fn read(rows: &RowBuffer, from: u64, to: u64) -> Vec<i64> {
        let plan =
            ChunkPlan { index: 0, fragments: rows.fragments(from, to), is_last: true, bytes: 0, incremental_bytes: 0 };
        let chunk = plan.load(&mut SpillReadCache::default()).expect("the rows are readable");
        let batches = chunk.slices.iter().map(|slice| slice.to_batch().expect("the slice can be decoded"));
        batches.flat_map(|batch| batch.column(0).as_primitive::<Int64Type>().values().to_vec()).collect()
    }

    #[test]
    fn offsets_remain_valid_after_release() {
        let mut rows = RowBuffer::default();
        for (from, to) in [(0, 3), (3, 3), (3, 4), (4, 9)] {
            rows.append(numbers(from..to));
        }
        for (released, first) in [(0, 0), (2, 0), (3, 3), (8, 4)] {
            rows.release_before(released);
            for from in first..=9 {
                for to in from..=9 {
                    assert_eq!(read(&rows, from, to), (from as i64..to as i64).collect::<Vec<_>>());
                }
            }
        }
        rows.release_before(9);
        assert_eq!((rows.bytes(), rows.end()), (0, 9));
        assert_eq!(read(&rows, 9, 9), Vec::<i64>::new());
    }

    #[test]
    fn spilled_rows_are_readable_and_use_little_memory() {
        let file = Arc::new(InMemorySpillFile::default());
        let mut rows = RowBuffer::default();
        for (n, (from, to)) in [(0, 3), (3, 400), (400, 404), (404, 900)].into_iter().enumerate() {
            if n % 2 == 1 {
                rows.append_spilled(write(&file, &numbers(from..to).into()), Size::UNKNOWN);
            } else {
                rows.append(numbers(from..to));
            }
        }
        rows.append_spilled(write(&file, &numbers(900..900).into()), Size::UNKNOWN);
        assert_eq!((rows.end(), rows.batches.len()), (900, 4));
        for (from, to) in [(0, 900), (2, 4), (3, 400), (100, 101), (399, 405), (899, 900), (900, 900)] {
            assert_eq!(read(&rows, from, to), (from as i64..to as i64).collect::<Vec<_>>());
        }
        let in_memory = rows.bytes() - 2 * SPILLED_ENTRY_BYTES;
        assert!(in_memory < 1_000, "{in_memory}");
        rows.release_before(400);
        assert_eq!(Arc::strong_count(&file), 2, "the first spilled batch has been released");
        rows.clear();
        assert_eq!((rows.bytes(), Arc::strong_count(&file)), (0, 1));
    }

    #[test]
    fn finds_batch_ends_around_offset() {
        let mut rows = RowBuffer::default();
        rows.append(numbers(0..3));
        rows.append(packed(&numbers(3..7)));
        let end = |offset, is_packed| Some(BatchEnd { offset, is_packed });
        for (offset, end) in [(0, end(3, false)), (3, end(3, false)), (4, end(7, true)), (7, end(7, true)), (8, None)] {
            assert_eq!(rows.first_batch_end(offset), end, "from {offset}");
        }
        for (offset, end) in [(0, None), (2, None), (3, Some(3)), (6, Some(3)), (7, Some(7)), (100, Some(7))] {
            assert_eq!(rows.last_batch_end(offset), end, "up to {offset}");
        }
    }

    #[test]
    fn packed_rows_stay_packed_and_cost_their_block_size() {
        let mut rows = RowBuffer::default();
        let original = packed(&numbers(0..1_000));
        let bytes = original.bytes().len() as u64;
        rows.append(original.clone());
        assert!(bytes <= rows.bytes() && rows.bytes() < bytes + 1_000, "{} for {bytes}", rows.bytes());
        rows.append(numbers(1_000..1_002));
        match rows.fragments(990, 1_001).as_slice() {
            [
                ChunkFragment::InMemory(RowSlice::Packed { block, from: 990, rows: 10 }),
                ChunkFragment::InMemory(RowSlice::Batch(_)),
            ] => {
                assert!(block.ptr_eq(&original));
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(read(&rows, 990, 1_001), (990..1_001).collect::<Vec<_>>());
    }

    #[test]
    fn shared_dictionary_is_counted_once_until_released() {
        let values = StringArray::from(vec!["a value long enough to be noticed in the count"; 100]);
        let mut rows = RowBuffer::default();
        let first = rows.append_cost(&strings(&values, vec![0, 1, 2]).into());
        rows.append(strings(&values, vec![0, 1, 2]));
        assert_eq!(rows.bytes(), first);
        let second = rows.append_cost(&strings(&values, vec![3, 4, 5]).into());
        assert!(second + 4_000 < first, "{second} bytes after {first}");
        rows.append(strings(&values, vec![3, 4, 5]));
        assert_eq!(rows.bytes(), first + second);
        rows.release_before(3);
        assert_eq!(rows.bytes(), first);
        rows.clear();
        assert_eq!(rows.bytes(), 0);
    }

    #[test]
    fn a_slice_costs_its_rows_and_not_its_parent() {
        let parent = numbers(0..100_000);
        let rows = RowBuffer::default();
        assert!(rows.append_cost(&parent.clone().into()) >= 800_000);
        assert!(rows.append_cost(&parent.slice(50, 10).into()) < 1_000);
        assert_eq!(rows.append_cost(&parent.slice(50, 0).into()), 0);
    }
}
