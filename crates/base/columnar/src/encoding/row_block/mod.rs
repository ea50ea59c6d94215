//! Row blocks: the compact format in which rows are sent between nodes and to Overlay's own client.
//!
//! A *block* is self-contained and holds rows of one schema. It combines four techniques:
//! - Run-end encoding: values that are constant over a *run* (adjacent rows of one series) are stored
//!   once.
//! - Frame of reference: integers and other [ordered](crate::ordered) values are small offsets from their minimum.
//! - Decimals are stored as scaled integers.
//! - Dictionary encoding: each string is stored once per block.
//!
//! An observation row takes about 10 bytes instead of 67, which matters when it crosses three links, and nodes can
//! forward a block without decoding it. Columns of other types are embedded as Arrow IPC, so every type is supported.
//!
//! [`write`] encodes blocks, [`read`] parses and validates them with a [`cursor`], and [`decode`] converts them to
//! batches. [`integers`] encodes integer columns, and [`message`] implements the `packed` encoding of chunks.
//!
//! Invariant: decoding is bit-exact and restores the schema's types. A block that was encoded locally or accepted by
//! [`RowBlock::open`] contains the number of rows it declares and always decodes successfully.

mod cursor;
mod decode;
mod integers;
pub mod message;
mod read;
#[cfg(test)]
mod tests;
mod write;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, UInt32Array, new_null_array};
use arrow::compute::take;
use arrow::datatypes::{FieldRef, Schema, SchemaRef};
use arrow::error::ArrowError;
use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::{DecodeError, EncodeError};
pub(crate) use decode::{decode_ranges, flat_columns};

/// The name of the encoding.
pub const NAME: &str = "packed";

/// The magic number at the start of a block. Its last byte is the format version.
const MAGIC: [u8; 4] = *b"ovp\x01";

/// The maximum number of rows in a block. Senders split larger inputs. Receivers reject larger counts, because a few
/// bytes can expand to that many rows.
pub const BLOCK_ROWS_MAX: usize = 1 << 20;

/// The input for encoding a block, in which columns that are constant over a run hold one value per run.
pub(crate) struct RowsByRun {
    pub schema: SchemaRef,
    pub rows: usize,
    /// The length of each run. Every length is at least 1, and they sum to `rows`. Empty if no column is run-end
    /// encoded.
    pub runs: Vec<u32>,
    pub columns: Vec<BlockColumn>,
}

/// One column of [`RowsByRun`].
pub(crate) enum BlockColumn {
    /// One value per row.
    Rows(ArrayRef),
    /// One value per run.
    Runs(ArrayRef),
    /// One dictionary code per row.
    Codes(DictionaryCodes),
}

/// A dictionary-encoded numeric column. It can usually be written to a block without being decoded.
pub(crate) struct DictionaryCodes {
    /// The distinct values in ascending order. Some may be unreferenced.
    pub dictionary: ArrayRef,
    /// One index into `dictionary` per row. The index `dictionary.len()` means null.
    pub codes: Vec<u16>,
}

impl DictionaryCodes {
    /// Decodes the column.
    ///
    /// # Errors
    /// Fails if a code is greater than the length of the dictionary.
    pub fn decode(&self) -> Result<ArrayRef, ArrowError> {
        let null_code = self.dictionary.len();
        if null_code == 0 {
            // Arrow's `take` rejects an empty array, even if all indices are null.
            return Ok(new_null_array(self.dictionary.data_type(), self.codes.len()));
        }
        let indices = self.codes.iter().map(|code| Some(u32::from(*code)).filter(|code| *code as usize != null_code));
        take(&self.dictionary, &indices.collect::<UInt32Array>(), None)
    }
}

impl RowsByRun {
    /// Wraps a batch without run-end encoding any column.
    pub fn from_batch(batch: &RecordBatch) -> RowsByRun {
        let columns = batch.columns().iter().map(|column| BlockColumn::Rows(Arc::clone(column))).collect();
        RowsByRun { schema: batch.schema(), rows: batch.num_rows(), runs: Vec::new(), columns }
    }

    /// Encodes the rows as a block. Fails in the same cases as [`RowBlock::from_batch`].
    pub fn pack(&self) -> Result<RowBlock, EncodeError> {
        let bytes = write::encode_block(self).map_err(encode_error)?;
        Ok(RowBlock { bytes: bytes.into(), schema: Arc::clone(&self.schema), rows: self.rows })
    }
}

/// Wraps an Arrow error that occurred while encoding a block.
pub(crate) fn encode_error(source: ArrowError) -> EncodeError {
    EncodeError { encoding: NAME, source }
}

/// An encoded block that was validated or created locally. Cloning is cheap.
#[derive(Debug, Clone, PartialEq)]
pub struct RowBlock {
    bytes: Bytes,
    schema: SchemaRef,
    rows: usize,
}

impl RowBlock {
    /// Encodes a batch.
    ///
    /// # Errors
    /// Fails if Arrow IPC does not support a column's type, or if there are more than [`BLOCK_ROWS_MAX`] rows. Retrying
    /// does not help.
    pub fn from_batch(batch: &RecordBatch) -> Result<RowBlock, EncodeError> {
        RowsByRun::from_batch(batch).pack()
    }

    /// Validates that `bytes` are a block of this schema, without decoding the rows. The caller must have verified
    /// their checksum: validation guards against a faulty sender, not against corruption.
    pub fn open(bytes: Bytes, schema: &SchemaRef) -> Result<RowBlock, DecodeError> {
        let rows = read::validate(&bytes, schema).map_err(|reason| decode_error(&bytes, reason))?;
        Ok(RowBlock { bytes, schema: Arc::clone(schema), rows })
    }

    /// Wraps a block of `rows` rows without validating it. The block must have been validated or created with this
    /// schema earlier, and its checksum must show that it is unchanged.
    pub fn open_unchecked(bytes: Bytes, schema: &SchemaRef, rows: usize) -> RowBlock {
        RowBlock { bytes, schema: Arc::clone(schema), rows }
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Replaces the schema with a compatible one, or returns `None` if it is incompatible. Column names and types must
    /// match, and nullable columns must remain nullable. Metadata may differ.
    pub fn with_schema(mut self, schema: &SchemaRef) -> Option<RowBlock> {
        if !Arc::ptr_eq(&self.schema, schema) {
            let is_compatible = |(own, other): (&FieldRef, &FieldRef)| {
                (own.name(), own.data_type()) == (other.name(), other.data_type())
                    && (other.is_nullable() || !own.is_nullable())
            };
            let own = self.schema.fields();
            let other = schema.fields();
            if own.len() != other.len() || !own.iter().zip(other).all(is_compatible) {
                return None;
            }
            self.schema = Arc::clone(schema);
        }
        Some(self)
    }

    /// Returns the schema of the rows.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Returns the encoded bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns whether both blocks refer to the same memory.
    pub fn ptr_eq(&self, other: &RowBlock) -> bool {
        std::ptr::eq(self.bytes.as_ref(), other.bytes.as_ref())
    }

    /// Returns the string dictionary of each column, or `None` for a column that is not dictionary-encoded.
    pub(super) fn dictionaries(&self) -> Result<Vec<Option<ArrayRef>>, DecodeError> {
        let dictionaries = read::Block::parse(&self.bytes, &self.schema)
            .and_then(|block| block.columns.iter().map(|column| column.dictionary().transpose()).collect());
        dictionaries.map_err(|reason| decode_error(&self.bytes, reason))
    }

    /// Decodes all rows.
    pub fn to_batch(&self) -> Result<RecordBatch, DecodeError> {
        self.rows_to_batch(0..self.rows)
    }

    /// Decodes a range of rows.
    ///
    /// # Panics
    /// Panics if the range is out of bounds.
    pub fn rows_to_batch(&self, rows: Range<usize>) -> Result<RecordBatch, DecodeError> {
        decode::decode_range(&self.bytes, &self.schema, rows).map_err(|reason| decode_error(&self.bytes, reason))
    }
}

fn decode_error(bytes: &[u8], reason: String) -> DecodeError {
    DecodeError::Unreadable { encoding: NAME, bytes: bytes.len(), reason }
}

/// Hashes the column names and types, on which the writer and the reader of a block must agree.
fn columns_digest(schema: &Schema) -> u64 {
    let mut digest = Xxh3::new();
    for field in schema.fields() {
        digest.update(field.name().as_bytes());
        digest.update(&[0]);
        digest.update(field.data_type().to_string().as_bytes());
        digest.update(&[0]);
    }
    digest.digest()
}

/// The encoding of a column, stored in the column's first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ColumnEncoding {
    /// An Arrow IPC stream with one column.
    Ipc = 0,
    /// Ordered values other than 64-bit floats, with frame-of-reference encoding.
    Integers = 1,
    /// 64-bit floats, stored unchanged.
    Floats = 2,
    /// 64-bit floats, stored as integers scaled by a power of ten.
    Decimals = 3,
    /// A string dictionary and one key per value.
    Strings = 4,
}

impl ColumnEncoding {
    fn from_byte(byte: u8) -> Option<ColumnEncoding> {
        use ColumnEncoding::{Decimals, Floats, Integers, Ipc, Strings};
        [Ipc, Integers, Floats, Decimals, Strings].into_iter().find(|encoding| *encoding as u8 == byte)
    }
}

/// Flag in the encoding byte: the column has one value per run.
const BY_RUN: u8 = 0x80;
/// Flag in the encoding byte: the column has nulls, and a validity bitmap precedes its values.
const HAS_NULLS: u8 = 0x40;
