//! Rows as they came to the Leader: as a batch, or as some rows of a block, which stays closed until somebody wants to
//! see rows. Most are only passed on.

use std::collections::VecDeque;
use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use crate::encoding::row_block::RowBlock;

/// Accepted rows. Cheap to clone and to cut: the rows are shared.
#[derive(Debug, Clone, PartialEq)]
pub enum RowSlice {
    Batch(RecordBatch),
    /// `rows` rows of the block, the first `from` left out.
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
    /// How many rows there are.
    pub fn rows(&self) -> usize {
        match self {
            RowSlice::Batch(batch) => batch.num_rows(),
            RowSlice::Packed { rows, .. } => *rows,
        }
    }

    /// Their columns.
    pub fn schema(&self) -> SchemaRef {
        match self {
            RowSlice::Batch(batch) => batch.schema(),
            RowSlice::Packed { block, .. } => SchemaRef::clone(block.schema()),
        }
    }

    /// Some of these rows.
    ///
    /// # Panics
    /// If there are not so many.
    pub fn slice(&self, offset: usize, length: usize) -> RowSlice {
        assert!(offset + length <= self.rows(), "rows {offset} and {length} more of {}", self.rows());
        match self {
            RowSlice::Batch(batch) => RowSlice::Batch(batch.slice(offset, length)),
            RowSlice::Packed { block, from, .. } => {
                RowSlice::Packed { block: block.clone(), from: from + offset, rows: length }
            }
        }
    }

    /// These rows and those after them as one, if they follow each other in one block.
    pub fn joined(&self, next: &RowSlice) -> Option<RowSlice> {
        match (self, next) {
            (
                RowSlice::Packed { block, from, rows },
                RowSlice::Packed { block: other, from: next_from, rows: next_rows },
            ) if block.is_same(other) && from + rows == *next_from => {
                Some(RowSlice::Packed { block: block.clone(), from: *from, rows: rows + next_rows })
            }
            _ => None,
        }
    }

    /// The rows as a batch. To be called where computing is in order: a block is read for it.
    ///
    /// # Errors
    /// None that is not a fault of ours: blocks were proven readable when they came, or made here.
    pub fn to_batch(&self) -> Result<RecordBatch, ArrowError> {
        match self {
            RowSlice::Batch(batch) => Ok(batch.clone()),
            RowSlice::Packed { block, from, rows } => read(block, *from..from + rows),
        }
    }
}

fn read(block: &RowBlock, rows: Range<usize>) -> Result<RecordBatch, ArrowError> {
    block.rows_to_batch(rows).map_err(|error| ArrowError::ExternalError(Box::new(error)))
}

/// Reads the blocks of some pieces: of each the rows that are wanted, once.
pub(super) struct BlockReader {
    /// In the order of the pieces.
    wanted: VecDeque<(RowBlock, Range<usize>)>,
    /// The first of them, once it was read.
    first: Option<RecordBatch>,
}

impl BlockReader {
    /// For these pieces, in their order.
    pub fn of<'a>(pieces: impl Iterator<Item = &'a RowSlice>) -> BlockReader {
        let mut wanted: VecDeque<(RowBlock, Range<usize>)> = VecDeque::new();
        for piece in pieces {
            let RowSlice::Packed { block, from, rows } = piece else { continue };
            match wanted.back_mut() {
                Some((known, range)) if known.is_same(block) && range.end == *from => range.end += rows,
                _ => wanted.push_back((block.clone(), *from..from + rows)),
            }
        }
        BlockReader { wanted, first: None }
    }

    /// The rows of a piece. To be asked for in their order.
    pub fn batch(&mut self, piece: &RowSlice) -> Result<RecordBatch, ArrowError> {
        let RowSlice::Packed { block, from, rows } = piece else { return piece.to_batch() };
        let is_in = |(known, range): &(RowBlock, Range<usize>)| {
            known.is_same(block) && range.start <= *from && from + rows <= range.end
        };
        while self.wanted.front().is_some_and(|first| !is_in(first)) {
            self.wanted.pop_front();
            self.first = None;
        }
        let Some((block, range)) = self.wanted.front() else { return piece.to_batch() };
        let batch = match self.first.take() {
            Some(batch) => batch,
            None => read(block, range.clone())?,
        };
        let slice = batch.slice(from - range.start, *rows);
        self.first = Some(batch);
        Ok(slice)
    }
}
