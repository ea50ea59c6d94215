//! What rows take in a message, known before they are encoded, and where they are divided so that every part fits.
//!
//! Every gRPC library refuses messages above 4 MiB unless told otherwise, and so a client of another language would
//! lose its answer in the middle. Rows say nothing about bytes: one may have texts of a megabyte. So rows are measured
//! when they arrive, and divided into *portions*; a chunk takes as many of these, or of their rows, as fit.
//!
//! A portion has no more than [`PORTION_BYTES`], unless its first row has so much that less than [`BESIDE_ROW_BYTES`]
//! are left; then it has these beside. So what many rows share, say a long name of an agency, goes along once a portion
//! and not once a row, however long it is.
//!
//! Invariant: rows never take more in their encoding than their [`Size`] says.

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

/// A row that takes more in its encoding is refused. What is left of 4 MiB is for what goes with it: its neighbours,
/// the schema, the footer.
pub const ROW_BYTES_MAX: u64 = 3 << 20;
/// What a portion may have beside its first row, however large that is.
const BESIDE_ROW_BYTES: u64 = 256 << 10;
/// The most that a chunk takes, and the chunks of one message together.
pub const CHUNK_BYTES_MAX: u64 = ROW_BYTES_MAX + BESIDE_ROW_BYTES;
/// What a portion aims at. Smaller: more to keep account of. Larger: a chunk that ends within one counts more of it
/// than it has. It is what a batch of the table's rows takes.
pub const PORTION_BYTES: u64 = 640 << 10;
/// Rows of a block that take no more each, by its longest texts, are not looked at one by one.
const ORDINARY_ROW_BYTES: u64 = 2 << 10;
/// Where no text is, a word for it may be.
const NULL_BYTES: u64 = 4;
/// Of a column's name in an error.
const NAME_CHARS_MAX: usize = 80;

/// The most that any rows of a portion take in a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Size {
    /// They go as they are, in one piece: few take as much as all, and the next chunk in the same message adds nothing.
    Whole(u64),
    /// They are written anew.
    Rows {
        /// However few they are.
        frame: u64,
        /// Of every row.
        each: u64,
        /// What some rows have beyond that, or share: of all together.
        others: u64,
        /// The same of one row.
        others_of_row: u64,
    },
}

impl Size {
    /// Of rows that nobody measured: nothing, so that only their number divides them.
    pub const UNKNOWN: Size = Size::Rows { frame: 0, each: 0, others: 0, others_of_row: 0 };

    /// So many of the rows.
    pub fn of(self, rows: u64) -> u64 {
        match self {
            Size::Whole(bytes) => bytes,
            Size::Rows { frame, each, others, others_of_row } => {
                let others = others.min(rows.saturating_mul(others_of_row));
                frame.saturating_add(rows.saturating_mul(each)).saturating_add(others)
            }
        }
    }

    /// How many of the rows take no more than so many bytes.
    pub fn fitting(self, rows: u64, bytes: u64) -> u64 {
        let (mut fits, mut too_many) = (0, rows + 1);
        while fits + 1 < too_many {
            let middle = fits + (too_many - fits) / 2;
            match self.of(middle) <= bytes {
                true => fits = middle,
                false => too_many = middle,
            }
        }
        fits
    }
}

/// Rows of a result that fit into one chunk together.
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

/// What an encoding makes of values, in bytes. It may say too much, never too little. The values are Arrow's own unless
/// it says otherwise.
pub trait Measure {
    /// What a chunk takes beside its rows.
    fn frame_bytes(&self, schema: &SchemaRef) -> u64 {
        arrow_frame_bytes(schema)
    }

    /// What a row takes beside its values.
    fn row_bytes(&self, schema: &SchemaRef) -> u64 {
        // A bit for each, whether it is there.
        schema.fields().len().div_ceil(8) as u64
    }

    /// What a value takes, if its type says so.
    fn fixed_bytes(&self, data_type: &DataType) -> Option<u64> {
        arrow_bytes::arrow_fixed_bytes(data_type)
    }

    /// What each of these values takes.
    fn value_bytes(&self, _field: &FieldRef, values: &ArrayRef) -> Result<Vec<u64>, ArrowError> {
        Ok(arrow_bytes::arrow_value_bytes(values))
    }

    /// Whether a text that many rows have is written for each of them.
    fn repeats_texts(&self) -> bool {
        false
    }

    /// What rows that came together take in a chunk beside themselves.
    fn portion_bytes(&self, _schema: &SchemaRef) -> u64 {
        0
    }

    /// Whether a block goes as it is, also where some of its rows are not wanted.
    fn sends_blocks(&self) -> bool {
        false
    }

    /// What so many rows of a block take, if that can be told without looking at each.
    fn size_of_block(&self, block: &RowBlock, rows: usize) -> Option<Size>;
}

/// Rows that cannot be delivered; trying again does not help.
#[derive(Debug, thiserror::Error)]
pub enum TooLarge {
    /// One of them does not fit into a message.
    #[error(
        "a row of the answer takes {bytes} bytes as {encoding}, {column_bytes} of them in column {column}; at most {max} \
         can be delivered: leave the column out, or ask for a part of it",
        max = ROW_BYTES_MAX
    )]
    Row { bytes: u64, encoding: &'static str, column_bytes: u64, column: String },
    #[error(transparent)]
    Unreadable(#[from] ArrowError),
    #[error(transparent)]
    NotEncoded(#[from] EncodeError),
}

/// Divides rows for an encoding. To be called where computing is in order.
///
/// # Errors
/// A row above [`ROW_BYTES_MAX`]; no row of these is to be delivered then.
pub fn portions(rows: RowSlice, encoding: &dyn Encoding) -> Result<Vec<Portion>, TooLarge> {
    let unread = match &rows {
        RowSlice::Packed { block, rows: count, .. } => encoding.size_of_block(block, *count),
        RowSlice::Batch(_) => None,
    };
    if let Some(size) = unread {
        return Ok(vec![Portion { rows, size }]);
    }
    let batch = rows.to_batch()?;
    let portions = SizedRows::new(&batch, encoding)?.parts(PORTION_BYTES).into_iter().map(|part| {
        let own = batch.slice(part.rows.start, part.rows.len());
        let size = match part.size.of(1) > ROW_BYTES_MAX {
            true => Size::Whole(row_bytes(&own, encoding)?),
            false => part.size,
        };
        Ok(Portion { rows: own.into(), size })
    });
    portions.collect()
}

/// What a single row takes, found out by encoding it: measuring may have counted too much.
fn row_bytes(row: &RecordBatch, encoding: &dyn Encoding) -> Result<u64, TooLarge> {
    let chunk = Chunk { index: 0, pieces: vec![row.clone().into()], is_last: true };
    let bytes = encoding.chunk(&chunk, &row.schema())?.len() as u64;
    if bytes <= ROW_BYTES_MAX {
        return Ok(bytes);
    }
    let (schema, mut largest) = (row.schema(), (0, ""));
    for (field, values) in schema.fields().iter().zip(row.columns()) {
        let bytes = encoding.value_bytes(field, values)?.first().copied().unwrap_or(0);
        largest = largest.max((bytes, field.name().as_str()));
    }
    let (column_bytes, name) = largest;
    let column = name.chars().take(NAME_CHARS_MAX).collect();
    Err(TooLarge::Row { bytes, encoding: encoding.name(), column_bytes, column })
}

/// Divides rows for an encoding: none of the parts has much more than so many bytes, unless a single row does.
///
/// # Errors
/// None that is not a fault of ours.
pub fn parts(batch: &RecordBatch, encoding: &dyn Encoding, bytes_max: u64) -> Result<Vec<Range<usize>>, ArrowError> {
    let parts = SizedRows::new(batch, encoding)?.parts(bytes_max);
    Ok(parts.into_iter().map(|part| part.rows).collect())
}

/// What the rows of a block take at most, by the longest of its texts; `None` if that is much, or nobody can say.
pub(super) fn of_ordinary_block(block: &RowBlock, encoding: &dyn Encoding) -> Option<Size> {
    let (mut each, mut others, mut others_of_row) = (encoding.row_bytes(block.schema()), 0, 0);
    for (field, texts) in block.schema().fields().iter().zip(block.texts().ok()?) {
        let Some(texts) = texts else {
            each += encoding.fixed_bytes(field.data_type())?;
            continue;
        };
        let plain = Arc::new(field.as_ref().clone().with_data_type(DataType::Utf8));
        let bytes = encoding.value_bytes(&plain, &texts).ok()?;
        let longest = bytes.iter().copied().max().unwrap_or(0).max(NULL_BYTES);
        match encoding.repeats_texts() {
            true => each += longest,
            false => {
                each += match field.data_type() {
                    DataType::Dictionary(key, _) => key_bytes(key),
                    _ => return None,
                };
                others += bytes.iter().sum::<u64>();
                others_of_row += longest;
            }
        }
    }
    (each + others_of_row <= ORDINARY_ROW_BYTES).then_some(Size::Rows { frame: 0, each, others, others_of_row })
}
