//! Result rows in the form in which the Leader received them: a batch, or a range of an encoded block. Blocks are
//! decoded only on demand, because most are forwarded unchanged.

use std::collections::VecDeque;
use std::ops::Range;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use crate::encoding::row_block::RowBlock;

/// A slice of result rows. Cloning and slicing are cheap because the data is shared.
#[derive(Debug, Clone, PartialEq)]
pub enum RowSlice {
    Batch(RecordBatch),
    /// `rows` rows of an encoded block, starting at row `from`.
    Packed {
        block: RowBlock,
        from: usize,
        rows: usize,
    },
}

impl From<RecordBatch> for RowSlice {
    fn from(batch: RecordBatch) -> RowSlice {
        RowSlice::Batch(batch)
    }
}

impl From<RowBlock> for RowSlice {
    fn from(block: RowBlock) -> RowSlice {
        let rows = block.rows();
        RowSlice::Packed { block, from: 0, rows }
    }
}

impl RowSlice {
    /// Returns the number of rows.
    pub fn rows(&self) -> usize {
        match self {
            RowSlice::Batch(batch) => batch.num_rows(),
            RowSlice::Packed { rows, .. } => *rows,
        }
    }

    /// Returns the schema.
    pub fn schema(&self) -> SchemaRef {
        match self {
            RowSlice::Batch(batch) => batch.schema(),
            RowSlice::Packed { block, .. } => SchemaRef::clone(block.schema()),
        }
    }

    /// Returns `length` rows starting at `offset`.
    ///
    /// # Panics
    /// Panics if the range is out of bounds.
    pub fn slice(&self, offset: usize, length: usize) -> RowSlice {
        assert!(
            offset + length <= self.rows(),
            "{length} rows at offset {offset} are out of bounds for a slice of {} rows",
            self.rows()
        );
        match self {
            RowSlice::Batch(batch) => RowSlice::Batch(batch.slice(offset, length)),
            RowSlice::Packed { block, from, .. } => {
                RowSlice::Packed { block: block.clone(), from: from + offset, rows: length }
            }
        }
    }

    /// Merges this slice with `next` if they are adjacent in the same block.
    pub fn try_merge(&self, next: &RowSlice) -> Option<RowSlice> {
        match (self, next) {
            (
                RowSlice::Packed { block, from, rows },
                RowSlice::Packed { block: other, from: next_from, rows: next_rows },
            ) if block.ptr_eq(other) && from + rows == *next_from => {
                Some(RowSlice::Packed { block: block.clone(), from: *from, rows: rows + next_rows })
            }
            _ => None,
        }
    }

    /// Returns the rows as a batch. This may decode a block, so do not call it on an I/O thread.
    ///
    /// # Errors
    /// Fails only because of an internal bug: every block was validated on arrival or created locally.
    pub fn to_batch(&self) -> Result<RecordBatch, ArrowError> {
        match self {
            RowSlice::Batch(batch) => Ok(batch.clone()),
            RowSlice::Packed { block, from, rows } => decode_range(block, *from..from + rows),
        }
    }
}

fn decode_range(block: &RowBlock, rows: Range<usize>) -> Result<RecordBatch, ArrowError> {
    block.rows_to_batch(rows).map_err(|error| ArrowError::ExternalError(Box::new(error)))
}

/// Builds a batch with an explicit row count, which a batch without columns needs.
pub(crate) fn new_batch(schema: &SchemaRef, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch, ArrowError> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(SchemaRef::clone(schema), columns, &options)
}

/// Decodes a sequence of slices, handling adjacent slices of the same block in one pass.
pub(super) struct BlockReader {
    /// The block ranges to decode, in the order of the slices.
    ranges: VecDeque<(RowBlock, Range<usize>)>,
    /// The decoded rows of the first entry of `ranges`, once they have been needed.
    decoded_front: Option<RecordBatch>,
}

impl BlockReader {
    /// Creates a reader for the given sequence of slices.
    pub fn new<'a>(slices: impl Iterator<Item = &'a RowSlice>) -> BlockReader {
        let mut ranges: VecDeque<(RowBlock, Range<usize>)> = VecDeque::new();
        for slice in slices {
            let RowSlice::Packed { block, from, rows } = slice else { continue };
            match ranges.back_mut() {
                Some((last_block, range)) if last_block.ptr_eq(block) && range.end == *from => range.end += rows,
                _ => ranges.push_back((block.clone(), *from..from + rows)),
            }
        }
        BlockReader { ranges, decoded_front: None }
    }

    /// Returns the rows of a slice. Slices must be requested in the order given to [`BlockReader::new`].
    pub fn batch(&mut self, row_slice: &RowSlice) -> Result<RecordBatch, ArrowError> {
        let RowSlice::Packed { block, from, rows } = row_slice else { return row_slice.to_batch() };
        let contains_slice = |(candidate, range): &(RowBlock, Range<usize>)| {
            candidate.ptr_eq(block) && range.start <= *from && from + rows <= range.end
        };
        while self.ranges.front().is_some_and(|first| !contains_slice(first)) {
            self.ranges.pop_front();
            self.decoded_front = None;
        }
        let Some((block, range)) = self.ranges.front() else { return row_slice.to_batch() };
        let batch = match self.decoded_front.take() {
            Some(batch) => batch,
            None => decode_range(block, range.clone())?,
        };
        let slice = batch.slice(from - range.start, *rows);
        self.decoded_front = Some(batch);
        Ok(slice)
    }
}
