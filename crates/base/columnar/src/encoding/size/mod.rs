//! Bounds the encoded size of rows before they are encoded, and splits them so that every portion fits in a message.
//!
//! gRPC libraries reject messages above 4 MiB by default, so a larger message would abort the result for a client in
//! another language. A row count does not bound the size, because one row can hold megabytes of strings. Rows are
//! therefore measured on arrival and split into *portions*: ranges of rows with a known upper bound on their size. A
//! chunk is filled with whole or partial portions up to its size limit.
//!
//! The size limit of a portion is the larger of [`PORTION_BYTES`] and the size of its first row plus
//! [`EXTRA_PORTION_BYTES`]. The second limit lets many rows share one very long value, such as an agency name, so that
//! it is sent once per portion instead of once per row.
//!
//! Invariant: the encoded size of rows never exceeds their [`Size`].
//!
//! [`arrow_bytes`] measures Arrow values, and [`row_sizes`] splits a batch by the sizes of its rows.

mod arrow_bytes;
mod row_sizes;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, FieldRef, SchemaRef};
use arrow::error::ArrowError;

use super::row_block::RowBlock;
use super::{EncodeError, Encoding};
use crate::{Chunk, RowSlice};
pub(super) use arrow_bytes::arrow_frame_bytes;
use arrow_bytes::key_bytes;
use row_sizes::SizedRows;

/// The maximum encoded size of a row; larger rows are rejected. The rest of the 4 MiB message limit is reserved for
/// neighboring rows, the schema and the footer.
pub const ROW_BYTES_MAX: u64 = 3 << 20;
/// The bytes that a portion may hold in addition to its first row, however large that row is.
const EXTRA_PORTION_BYTES: u64 = 256 << 10;
/// The maximum encoded size of a chunk, and of all chunks of one message together.
pub const CHUNK_BYTES_MAX: u64 = ROW_BYTES_MAX + EXTRA_PORTION_BYTES;
/// The target size of a portion, about that of one batch of table rows. Smaller portions need more bookkeeping. Larger
/// ones overestimate the size of a chunk that ends inside a portion.
pub const PORTION_BYTES: u64 = 640 << 10;
/// The row size up to which an estimate is good enough. The estimate assumes that every row of a block has its longest
/// strings. If it exceeds this size, the rows are measured individually.
const ORDINARY_ROW_BYTES: u64 = 2 << 10;
/// The size of `null`, which may be written in place of a string.
const NULL_BYTES: u64 = 4;
/// The maximum length of a column name in an error message.
const NAME_CHARS_MAX: usize = 80;

/// An upper bound on the encoded size of any subset of a portion's rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Size {
    /// The rows are sent unchanged as one unit, so any subset has the full size. If several chunks of one message
    /// contain rows of the same unit, it is sent only once.
    Whole(u64),
    /// The rows are re-encoded.
    Rows {
        /// The fixed overhead in bytes, independent of the number of rows.
        frame: u64,
        /// The fixed bytes per row.
        per_row: u64,
        /// The total bytes of variable-width and shared values in all rows.
        variable_total: u64,
        /// The maximum bytes of variable-width and shared values in one row.
        variable_row_max: u64,
    },
}

impl Size {
    /// The size of unmeasured rows. It is zero, so only the row count limits their chunks.
    pub const UNKNOWN: Size = Size::Rows { frame: 0, per_row: 0, variable_total: 0, variable_row_max: 0 };

    /// Returns the upper bound in bytes for `rows` rows.
    pub fn bytes_for(self, rows: u64) -> u64 {
        match self {
            Size::Whole(bytes) => bytes,
            Size::Rows { frame, per_row, variable_total, variable_row_max } => {
                let variable = variable_total.min(rows.saturating_mul(variable_row_max));
                frame.saturating_add(rows.saturating_mul(per_row)).saturating_add(variable)
            }
        }
    }

    /// Returns how many of `rows` rows fit in `bytes`, by binary search.
    pub fn rows_that_fit(self, rows: u64, bytes: u64) -> u64 {
        let mut fits = 0;
        let mut too_many = rows + 1;
        while fits + 1 < too_many {
            let middle = fits + (too_many - fits) / 2;
            match self.bytes_for(middle) <= bytes {
                true => fits = middle,
                false => too_many = middle,
            }
        }
        fits
    }
}

/// Result rows that fit in one chunk, with a bound on their encoded size.
#[derive(Debug, Clone, PartialEq)]
pub struct Portion {
    pub rows: RowSlice,
    pub size: Size,
}

impl From<RowSlice> for Portion {
    fn from(rows: RowSlice) -> Portion {
        Portion { rows, size: Size::UNKNOWN }
    }
}

impl From<RecordBatch> for Portion {
    fn from(rows: RecordBatch) -> Portion {
        RowSlice::from(rows).into()
    }
}

impl From<RowBlock> for Portion {
    fn from(rows: RowBlock) -> Portion {
        RowSlice::from(rows).into()
    }
}

/// Upper bounds on the sizes that an encoding produces, in bytes. Implementations may overestimate but must never
/// underestimate. The default methods describe Arrow's format.
pub trait Measure {
    /// Returns the overhead per chunk.
    fn frame_bytes(&self, schema: &SchemaRef) -> u64 {
        arrow_frame_bytes(schema)
    }

    /// Returns the overhead per row.
    fn row_bytes(&self, schema: &SchemaRef) -> u64 {
        // One validity bit per column.
        schema.fields().len().div_ceil(8) as u64
    }

    /// Returns the size of one value, or `None` if it varies.
    fn fixed_bytes(&self, data_type: &DataType) -> Option<u64> {
        arrow_bytes::arrow_fixed_bytes(data_type)
    }

    /// Returns the size of each value.
    fn value_bytes(&self, _field: &FieldRef, values: &ArrayRef) -> Result<Vec<u64>, ArrowError> {
        Ok(arrow_bytes::arrow_value_bytes(values))
    }

    /// Returns whether a dictionary string is written again for every row that references it.
    fn repeats_strings(&self) -> bool {
        false
    }

    /// Returns the overhead per portion in a chunk.
    fn portion_bytes(&self, _schema: &SchemaRef) -> u64 {
        0
    }

    /// Returns whether blocks are forwarded unchanged, even if only some of their rows are selected.
    fn sends_blocks(&self) -> bool {
        false
    }

    /// Returns the size of `rows` rows of a block, or `None` if they must be measured individually.
    fn size_of_block(&self, block: &RowBlock, _rows: usize) -> Option<Size> {
        estimate_block(block, self)
    }
}

/// Rows cannot be delivered to the client. Retrying does not help.
#[derive(Debug, thiserror::Error)]
pub enum PortionError {
    /// A single row does not fit in a message.
    #[error(
        "a result row takes {bytes} bytes as {encoding}, {column_bytes} of them in column {column}; the limit is \
             {max} bytes: omit the column or select only part of its value",
        max = ROW_BYTES_MAX
    )]
    Row { bytes: u64, encoding: &'static str, column_bytes: u64, column: String },
    #[error(transparent)]
    Unreadable(#[from] ArrowError),
    #[error(transparent)]
    NotEncoded(#[from] EncodeError),
}

/// Splits rows into portions for an encoding. This is CPU-intensive, so do not call it on an I/O thread.
///
/// # Errors
/// Fails if a row exceeds [`ROW_BYTES_MAX`]. None of the rows may then be delivered.
pub fn split_into_portions(rows: RowSlice, encoding: &dyn Encoding) -> Result<Vec<Portion>, PortionError> {
    let block_size = match &rows {
        RowSlice::Packed { block, rows: count, .. } => encoding.size_of_block(block, *count),
        RowSlice::Batch(_) => None,
    };
    if let Some(size) = block_size {
        return Ok(vec![Portion { rows, size }]);
    }
    let batch = rows.to_batch()?;
    let portions = SizedRows::new(&batch, encoding)?.split(PORTION_BYTES).into_iter().map(|portion| {
        let slice = batch.slice(portion.rows.start, portion.rows.len());
        let size = match portion.size.bytes_for(1) > ROW_BYTES_MAX {
            true => Size::Whole(exact_row_bytes(&slice, encoding)?),
            false => portion.size,
        };
        Ok(Portion { rows: slice.into(), size })
    });
    portions.collect()
}

/// Returns the exact size of a single row by encoding it, because the measured bound may be an overestimate.
fn exact_row_bytes(row: &RecordBatch, encoding: &dyn Encoding) -> Result<u64, PortionError> {
    let chunk = Chunk { index: 0, slices: vec![row.clone().into()], is_last: true };
    let bytes = encoding.encode_chunk(&chunk, &row.schema())?.len() as u64;
    if bytes <= ROW_BYTES_MAX {
        return Ok(bytes);
    }
    let schema = row.schema();
    let mut largest = (0, "");
    for (field, values) in schema.fields().iter().zip(row.columns()) {
        let bytes = encoding.value_bytes(field, values)?.first().copied().unwrap_or(0);
        largest = largest.max((bytes, field.name().as_str()));
    }
    let (column_bytes, name) = largest;
    let column = name.chars().take(NAME_CHARS_MAX).collect();
    Err(PortionError::Row { bytes, encoding: encoding.name(), column_bytes, column })
}

/// Splits a batch into row ranges whose encoded size is not much above `bytes_max`, unless a single row is larger.
///
/// # Errors
/// Fails only because of an internal bug.
pub fn split_by_size(
    batch: &RecordBatch,
    encoding: &dyn Encoding,
    bytes_max: u64,
) -> Result<Vec<Range<usize>>, ArrowError> {
    let portions = SizedRows::new(batch, encoding)?.split(bytes_max);
    Ok(portions.into_iter().map(|portion| portion.rows).collect())
}

/// Bounds the size of a block's rows from its longest strings. Returns `None` if the bound is unknown or exceeds
/// [`ORDINARY_ROW_BYTES`] per row.
fn estimate_block(block: &RowBlock, encoding: &(impl Measure + ?Sized)) -> Option<Size> {
    let mut per_row = encoding.row_bytes(block.schema());
    let mut variable_total = 0;
    let mut variable_row_max = 0;
    for (field, dictionary) in block.schema().fields().iter().zip(block.dictionaries().ok()?) {
        let Some(strings) = dictionary else {
            per_row += encoding.fixed_bytes(field.data_type())?;
            continue;
        };
        let plain_field = Arc::new(field.as_ref().clone().with_data_type(DataType::Utf8));
        let bytes = encoding.value_bytes(&plain_field, &strings).ok()?;
        let longest = bytes.iter().copied().max().unwrap_or(0).max(NULL_BYTES);
        match encoding.repeats_strings() {
            true => per_row += longest,
            false => {
                let DataType::Dictionary(key, _) = field.data_type() else { return None };
                per_row += key_bytes(key);
                variable_total += bytes.iter().sum::<u64>();
                variable_row_max += longest;
            }
        }
    }
    let size = Size::Rows { frame: 0, per_row, variable_total, variable_row_max };
    (per_row + variable_row_max <= ORDINARY_ROW_BYTES).then_some(size)
}
