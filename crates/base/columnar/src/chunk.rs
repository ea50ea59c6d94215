//! The rows of one chunk of a query result.

use crate::RowSlice;

/// A numbered slice of a result, fully in memory. Cloning is cheap because the rows are shared with the result.
#[derive(Debug, Clone, PartialEq)]
pub struct Chunk {
    /// The position in the result. Chunks are numbered consecutively from 0.
    pub index: u64,
    /// The rows in order, as one or more slices. Empty if the chunk has no rows.
    pub slices: Vec<RowSlice>,
    /// Whether this is the last chunk of the result.
    pub is_last: bool,
}

impl Chunk {
    /// Returns the number of rows.
    pub fn rows(&self) -> usize {
        self.slices.iter().map(RowSlice::rows).sum()
    }
}
