//! The rows of one chunk of an answer.

use crate::RowSlice;

/// A numbered run of a result's rows, all of them in memory. Cheap to clone: the rows are shared with the result.
#[derive(Debug, Clone, PartialEq)]
pub struct Chunk {
    /// From 0, without gaps.
    pub index: u64,
    /// Its rows in order, in one or more pieces; no piece if it has no rows.
    pub pieces: Vec<RowSlice>,
    /// No chunk follows this one.
    pub is_last: bool,
}

impl Chunk {
    /// How many rows it has.
    pub fn rows(&self) -> usize {
        self.pieces.iter().map(RowSlice::rows).sum()
    }
}
