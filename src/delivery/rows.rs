//! The rows of one result, in the order they came, found by their offset and freed from the front.
//!
//! A batch is in memory or on disk, which is the store's decision; it may go from memory to disk, and never back.
//! Invariant: `bytes` is the sum of the footprints of the batches in memory, each dictionary counted once, and
//! [`SPOOLED_BYTES`] for each of the others.

use std::collections::{HashMap, VecDeque};

use overlay_columnar::RowSlice;
use overlay_columnar::encoding::size::{Portion, Size};
use overlay_columnar::footprint::{self, Dictionary, Footprint};

use super::Piece;
use super::spill::SpilledBatch;

/// What a batch on disk costs in memory: where it lies, rounded up.
pub(super) const SPOOLED_BYTES: u64 = 160;

/// Batches one after another; the first row ever appended has offset 0, also after it was released.
#[derive(Debug, Default)]
pub(super) struct RowBuffer {
    batches: VecDeque<BufferedBatch>,
    /// How many batches in memory point to each dictionary.
    dictionaries: HashMap<Dictionary, usize>,
    /// Offset after the last row.
    end: u64,
    bytes: u64,
    disk_bytes: u64,
}

#[derive(Debug)]
struct BufferedBatch {
    content: Content,
    /// In its encoding.
    size: Size,
    rows: u64,
    /// Offset after its last row.
    end: u64,
}

#[derive(Debug)]
enum Content {
    Here(RowSlice, Footprint),
    Spooled(SpilledBatch),
}

/// Where a batch ends.
#[derive(Debug, PartialEq)]
pub(super) struct BatchEnd {
    /// After its last row.
    pub offset: u64,
    /// It is a block, or will be one when it is read from disk.
    pub is_packed: bool,
}

impl BufferedBatch {
    fn start(&self) -> u64 {
        self.end - self.rows
    }
}

impl RowBuffer {
    /// Rows ever appended.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Bytes held in memory now.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes held on disk now.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }

    /// By how much `bytes` would grow if these rows were appended now.
    pub fn cost(&self, arrived: &RowSlice) -> u64 {
        if arrived.rows() == 0 {
            return 0;
        }
        let footprint = footprint::of(arrived);
        let mut new = footprint.dictionaries;
        new.retain(|dictionary| !self.dictionaries.contains_key(dictionary));
        // Two columns may share one dictionary; a batch has few columns, so comparing them all is cheap.
        let mut seen: Vec<Dictionary> = Vec::new();
        for dictionary in new {
            if !seen.contains(&dictionary) {
                seen.push(dictionary);
            }
        }
        footprint.rows_bytes + seen.iter().map(|dictionary| dictionary.bytes).sum::<u64>()
    }

    /// Puts a batch at the end. A batch without rows leaves no trace.
    pub fn append(&mut self, portion: impl Into<Portion>) {
        let Portion { rows: arrived, size } = portion.into();
        let rows = arrived.rows() as u64;
        if rows == 0 {
            return;
        }
        let arrived = footprint::compacted(arrived);
        let footprint = footprint::of(&arrived);
        self.bytes += footprint.rows_bytes;
        for dictionary in &footprint.dictionaries {
            let held_by = self.dictionaries.entry(*dictionary).or_insert(0);
            *held_by += 1;
            if *held_by == 1 {
                self.bytes += dictionary.bytes;
            }
        }
        self.keep(Content::Here(arrived, footprint), size, rows);
    }

    /// Puts a batch at the end that lies on disk, and takes so much in its encoding.
    pub fn append_spooled(&mut self, batch: SpilledBatch, size: Size) {
        let rows = batch.rows();
        if rows > 0 {
            self.bytes += SPOOLED_BYTES;
            self.disk_bytes += batch.bytes();
            self.keep(Content::Spooled(batch), size, rows);
        }
    }

    fn keep(&mut self, content: Content, size: Size, rows: u64) {
        self.end += rows;
        self.batches.push_back(BufferedBatch { content, size, rows, end: self.end });
    }

    /// The batches that have some of these rows, each with how many of them.
    fn reaching_into(&self, from: u64, to: u64) -> impl Iterator<Item = (&BufferedBatch, u64)> {
        let first = self.batches.partition_point(|kept| kept.end <= from);
        let within = self.batches.range(first..).take_while(move |kept| kept.start() < to);
        within.map(move |kept| (kept, kept.end.min(to) - kept.start().max(from)))
    }

    /// The most that the rows `from..to` take in their encoding, and what they add to a message that has the row before
    /// them.
    pub fn size(&self, from: u64, to: u64) -> (u64, u64) {
        let (mut alone, mut after) = (0, 0);
        for (kept, rows) in self.reaching_into(from, to) {
            let bytes = kept.size.of(rows);
            alone += bytes;
            let is_there = kept.start() < from && matches!(kept.size, Size::Whole(_));
            after += if is_there { 0 } else { bytes };
        }
        (alone, after)
    }

    /// Up to where the rows from `from` on take no more than so many bytes in their encoding: at least one row further,
    /// and at most to `to`, also where the rows up to there are still to come.
    pub fn end_within(&self, from: u64, to: u64, bytes_max: u64) -> u64 {
        let (mut at, mut left) = (from, bytes_max);
        for (kept, rows) in self.reaching_into(from, to) {
            let fitting = kept.size.fitting(rows, left);
            at += fitting;
            if fitting < rows {
                return at.max(from + 1);
            }
            left -= kept.size.of(rows);
        }
        to
    }

    /// The rows `from..to` as slices of the batches they came in. The caller asks only for rows that were appended and
    /// not released.
    pub fn slices(&self, from: u64, to: u64) -> Vec<Piece> {
        assert!(from <= to && to <= self.end, "rows {from}..{to} of {} asked for", self.end);
        let mut slices = Vec::new();
        let mut at = from;
        let first = self.batches.partition_point(|kept| kept.end <= from);
        for kept in self.batches.iter().skip(first).take_while(|kept| kept.start() < to) {
            assert!(kept.start() <= at, "row {at} was released");
            let offset = (at - kept.start()) as usize;
            let rows = (kept.end.min(to) - at) as usize;
            slices.push(match &kept.content {
                Content::Here(arrived, _) => Piece::Here(arrived.slice(offset, rows)),
                Content::Spooled(batch) => Piece::Spooled { batch: batch.clone(), offset, rows },
            });
            at += rows as u64;
        }
        assert_eq!(at, to, "rows {at}..{to} were released");
        slices
    }

    /// The first place from `offset` on where a batch ends, if there is one.
    pub fn first_batch_end(&self, offset: u64) -> Option<BatchEnd> {
        let first = self.batches.partition_point(|kept| kept.end < offset);
        let is_packed = |kept: &BufferedBatch| !matches!(kept.content, Content::Here(RowSlice::Batch(_), _));
        self.batches.get(first).map(|kept| BatchEnd { offset: kept.end, is_packed: is_packed(kept) })
    }

    /// The last place up to `offset` where a batch ends, of those that are kept.
    pub fn last_batch_end(&self, offset: u64) -> Option<u64> {
        let after = self.batches.partition_point(|kept| kept.end <= offset);
        after.checked_sub(1).and_then(|last| self.batches.get(last)).map(|kept| kept.end)
    }

    /// Frees the batches that lie wholly before `offset`.
    pub fn release_before(&mut self, offset: u64) {
        while let Some(kept) = self.batches.pop_front_if(|kept| kept.end <= offset) {
            self.forget(&kept.content);
        }
        assert!(!self.batches.is_empty() || self.bytes == 0, "{} bytes counted for no batch", self.bytes);
    }

    /// Counts a batch no more.
    fn forget(&mut self, content: &Content) {
        let footprint = match content {
            Content::Here(_, footprint) => footprint,
            Content::Spooled(batch) => {
                self.bytes -= SPOOLED_BYTES;
                self.disk_bytes -= batch.bytes();
                return;
            }
        };
        self.bytes -= footprint.rows_bytes;
        for dictionary in &footprint.dictionaries {
            let held_by = self.dictionaries.get_mut(dictionary).expect("counted when its batch was appended");
            *held_by -= 1;
            if *held_by == 0 {
                self.dictionaries.remove(dictionary);
                self.bytes -= dictionary.bytes;
            }
        }
    }

    /// The last batch in memory whose rows take at least so many bytes there, with the offset of its end: it is read
    /// last.
    pub fn movable(&self, bytes_min: u64) -> Option<(u64, &RowSlice, Size)> {
        self.batches.iter().rev().find_map(|kept| match &kept.content {
            Content::Here(rows, footprint) if footprint.rows_bytes >= bytes_min => Some((kept.end, rows, kept.size)),
            _ => None,
        })
    }

    /// The batch that ends there is on disk from now on; not if it was released, or is there already.
    pub fn replace(&mut self, end: u64, batch: SpilledBatch, size: Size) {
        let Ok(place) = self.batches.binary_search_by_key(&end, |kept| kept.end) else { return };
        let kept = &mut self.batches[place];
        if kept.rows != batch.rows() || matches!(kept.content, Content::Spooled(_)) {
            return;
        }
        self.bytes += SPOOLED_BYTES;
        self.disk_bytes += batch.bytes();
        kept.size = size;
        let in_memory = std::mem::replace(&mut kept.content, Content::Spooled(batch));
        self.forget(&in_memory);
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
    use crate::delivery::spill::tests::{InMemory, write};
    use crate::delivery::{ChunkPlan, SpillReadCache};

    fn numbers(range: std::ops::Range<i64>) -> RecordBatch {
        let column = Int64Array::from_iter_values(range);
        RecordBatch::try_from_iter([("n", Arc::new(column) as _)]).expect("one column")
    }

    fn packed(batch: &RecordBatch) -> RowBlock {
        let bytes = RowBlock::of_batch(batch).expect("numbers can be packed").bytes().clone();
        RowBlock::open(bytes, &batch.schema()).expect("a block")
    }

    fn texts(values: &StringArray, keys: Vec<i32>) -> RecordBatch {
        let column = DictionaryArray::<Int32Type>::try_new(keys.into(), Arc::new(values.clone())).expect("valid keys");
        RecordBatch::try_from_iter([("t", Arc::new(column) as _)]).expect("one column")
    }

    fn read(rows: &RowBuffer, from: u64, to: u64) -> Vec<i64> {
        let cut =
            ChunkPlan { index: 0, pieces: rows.slices(from, to), is_last: true, bytes: 0, bytes_after_another: 0 };
        let chunk = cut.load(&mut SpillReadCache::default()).expect("it is there");
        let batches = chunk.pieces.iter().map(|slice| slice.to_batch().expect("readable"));
        batches.flat_map(|batch| batch.column(0).as_primitive::<Int64Type>().values().to_vec()).collect()
    }

    #[test]
    fn rows_are_found_by_offset_also_after_a_release() {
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
    fn rows_on_disk_are_found_like_those_in_memory_and_cost_next_to_nothing() {
        let file = Arc::new(InMemory::default());
        let mut rows = RowBuffer::default();
        for (n, (from, to)) in [(0, 3), (3, 400), (400, 404), (404, 900)].into_iter().enumerate() {
            if n % 2 == 1 {
                rows.append_spooled(write(&file, &numbers(from..to).into()), Size::UNKNOWN);
            } else {
                rows.append(numbers(from..to));
            }
        }
        rows.append_spooled(write(&file, &numbers(900..900).into()), Size::UNKNOWN);
        assert_eq!((rows.end(), rows.batches.len()), (900, 4));
        for (from, to) in [(0, 900), (2, 4), (3, 400), (100, 101), (399, 405), (899, 900), (900, 900)] {
            assert_eq!(read(&rows, from, to), (from as i64..to as i64).collect::<Vec<_>>());
        }
        let in_memory = rows.bytes() - 2 * SPOOLED_BYTES;
        assert!(in_memory < 1_000, "{in_memory}");
        rows.release_before(400);
        assert_eq!(Arc::strong_count(&file), 2, "the first batch on disk is not held any more");
        rows.clear();
        assert_eq!((rows.bytes(), Arc::strong_count(&file)), (0, 1));
    }

    #[test]
    fn batches_are_known_by_where_they_end() {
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
    fn rows_that_came_packed_stay_packed_and_cost_what_they_came_in() {
        let mut rows = RowBuffer::default();
        let came = packed(&numbers(0..1_000));
        let bytes = came.bytes().len() as u64;
        rows.append(came.clone());
        assert!(bytes <= rows.bytes() && rows.bytes() < bytes + 1_000, "{} for {bytes}", rows.bytes());
        rows.append(numbers(1_000..1_002));
        match rows.slices(990, 1_001).as_slice() {
            [Piece::Here(RowSlice::Packed { block, from: 990, rows: 10 }), Piece::Here(RowSlice::Batch(_))] => {
                assert!(block.is_same(&came));
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(read(&rows, 990, 1_001), (990..1_001).collect::<Vec<_>>());
    }

    #[test]
    fn a_shared_dictionary_is_counted_once_and_until_its_last_batch_goes() {
        let values = StringArray::from(vec!["a value long enough to be noticed in the count"; 100]);
        let mut rows = RowBuffer::default();
        let first = rows.cost(&texts(&values, vec![0, 1, 2]).into());
        rows.append(texts(&values, vec![0, 1, 2]));
        assert_eq!(rows.bytes(), first);
        let second = rows.cost(&texts(&values, vec![3, 4, 5]).into());
        assert!(second + 4_000 < first, "{second} bytes after {first}");
        rows.append(texts(&values, vec![3, 4, 5]));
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
        assert!(rows.cost(&parent.clone().into()) >= 800_000);
        assert!(rows.cost(&parent.slice(50, 10).into()) < 1_000);
        assert_eq!(rows.cost(&parent.slice(50, 0).into()), 0);
    }
}
