//! Parses and validates blocks. [`super::write`] describes the layout, and [`super::decode`] converts parsed columns to
//! rows.
//!
//! Validation and decoding share the same parser. Validation checks only the properties that could make decoding fail
//! or return wrong data: lengths, counts, UTF-8 validity and dictionary keys.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, StringArray};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Field, SchemaRef};
use overlay_core::plural::plural;

use super::cursor::Input;
use super::integers::EncodedIntegers;
use super::{BLOCK_ROWS_MAX, BY_RUN, ColumnEncoding, HAS_NULLS, MAGIC, columns_digest};
use crate::encoding::ipc_stream::read_stream;
use crate::ordered;

/// The header of a block.
pub(super) struct BlockHeader {
    pub rows: usize,
    /// The length of each run.
    pub run_lengths: Vec<u32>,
}

/// A column that has been parsed but not decoded.
pub(super) struct ColumnView<'a> {
    data_type: &'a DataType,
    nullable: bool,
    pub by_run: bool,
    /// The number of stored values: one per run if `by_run` is set, otherwise one per row.
    count: usize,
    /// The validity bitmap, if the column has nulls.
    pub nulls: Option<&'a [u8]>,
    pub body: Body<'a>,
}

/// The encoded values of a column; see [`ColumnEncoding`].
pub(super) enum Body<'a> {
    Ipc(&'a [u8]),
    Integers(EncodedIntegers<'a>),
    Floats(&'a [u8]),
    /// The scale factor and the scaled integers.
    Decimals(f64, EncodedIntegers<'a>),
    Strings {
        lengths: EncodedIntegers<'a>,
        bytes: &'a [u8],
        keys: EncodedIntegers<'a>,
    },
}

/// A block whose columns have been parsed but not decoded.
pub(super) struct Block<'a> {
    pub header: BlockHeader,
    pub columns: Vec<ColumnView<'a>>,
}

impl<'a> Block<'a> {
    pub fn parse(bytes: &'a [u8], schema: &'a SchemaRef) -> Result<Block<'a>, String> {
        let mut input = Input::new(bytes);
        if input.read_array()? != MAGIC {
            return Err("not a row block, or written by another version of the format".to_owned());
        }
        let rows = input.read_count()?;
        let run_count = input.read_count()?;
        if rows > BLOCK_ROWS_MAX || run_count > rows {
            return Err(format!("invalid block header: {} in {run_count} runs", plural(rows, "row")));
        }
        if u64::from_le_bytes(input.read_array()?) != columns_digest(schema) {
            return Err("the block's columns do not match the expected schema".to_owned());
        }
        let run_lengths: Vec<u32> = EncodedIntegers::parse(&mut input, run_count)?.to_vec();
        let run_total: u64 = run_lengths.iter().map(|rows| u64::from(*rows)).sum();
        if run_count > 0 && run_total != rows as u64 {
            return Err(format!("the block has {}, but its run lengths sum to {run_total}", plural(rows, "row")));
        }
        let header = BlockHeader { rows, run_lengths };
        let columns = schema.fields().iter().map(|field| ColumnView::parse(&mut input, field, &header));
        let columns = columns.collect::<Result<Vec<_>, String>>()?;
        match input.len() {
            0 => Ok(Block { header, columns }),
            trailing => Err(format!("{trailing} unexpected bytes after the last column")),
        }
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> usize {
        self.header.rows
    }
}

/// Validates a whole block and returns its number of rows.
pub(super) fn validate(bytes: &[u8], schema: &SchemaRef) -> Result<usize, String> {
    let block = Block::parse(bytes, schema)?;
    block.columns.iter().try_for_each(ColumnView::validate)?;
    Ok(block.rows())
}

impl<'a> ColumnView<'a> {
    fn parse(input: &mut Input<'a>, field: &'a Field, header: &BlockHeader) -> Result<ColumnView<'a>, String> {
        let [tag] = input.read_array()?;
        let by_run = tag & BY_RUN != 0;
        let count = if by_run { header.run_lengths.len() } else { header.rows };
        if by_run && header.run_lengths.is_empty() && header.rows > 0 {
            return Err("a column is run-end encoded, but the block has no runs".to_owned());
        }
        let nulls = match tag & HAS_NULLS != 0 {
            true => Some(input.read_bytes(count.div_ceil(8))?),
            false => None,
        };
        let encoding = ColumnEncoding::from_byte(tag & !(BY_RUN | HAS_NULLS))
            .ok_or_else(|| format!("unknown column encoding {tag}"))?;
        let body = match encoding {
            ColumnEncoding::Ipc => {
                let length = input.read_count()?;
                Body::Ipc(input.read_bytes(length)?)
            }
            ColumnEncoding::Integers => Body::Integers(EncodedIntegers::parse(input, count)?),
            ColumnEncoding::Floats => Body::Floats(input.read_bytes(count * size_of::<f64>())?),
            ColumnEncoding::Decimals => {
                let [digits] = input.read_array()?;
                Body::Decimals(10_f64.powi(i32::from(digits)), EncodedIntegers::parse(input, count)?)
            }
            ColumnEncoding::Strings => {
                let string_count = input.read_count()?;
                // Empty strings take no bytes, so the input length does not bound this count. Check it against the
                // number of values.
                if string_count > count {
                    return Err(format!(
                        "the dictionary has {} but the column has only {}",
                        plural(string_count, "string"),
                        plural(count, "value")
                    ));
                }
                let lengths = EncodedIntegers::parse(input, string_count)?;
                let total_bytes = lengths.to_vec::<u32>().iter().map(|length| u64::from(*length)).sum::<u64>();
                let bytes = input.read_bytes(
                    usize::try_from(total_bytes)
                        .map_err(|_| "the total length of the dictionary's strings overflows usize")?,
                )?;
                Body::Strings { lengths, bytes, keys: EncodedIntegers::parse(input, count)? }
            }
        };
        let view =
            ColumnView { data_type: field.data_type(), nullable: field.is_nullable(), by_run, count, nulls, body };
        match view.encoding_matches_type() {
            true => Ok(view),
            false => Err(format!("a column of type {} cannot have the encoding {encoding:?}", field.data_type())),
        }
    }

    /// Returns the maximum number of dictionary entries that the column's key type can address.
    pub fn strings_max(&self) -> u64 {
        match self.data_type {
            DataType::Dictionary(key, _) => match key.as_ref() {
                DataType::Int8 => i8::MAX as u64 + 1,
                DataType::Int16 => i16::MAX as u64 + 1,
                DataType::UInt8 => u8::MAX as u64 + 1,
                DataType::UInt16 => u16::MAX as u64 + 1,
                // Wider key types can address more entries than a block has rows.
                _ => u64::MAX,
            },
            _ => 0,
        }
    }

    fn encoding_matches_type(&self) -> bool {
        match (&self.body, self.data_type) {
            (Body::Ipc(_), _) => true,
            (Body::Integers(_), data_type) => ordered::is_ordered(data_type) && *data_type != DataType::Float64,
            (Body::Floats(_) | Body::Decimals(..), DataType::Float64) => true,
            (Body::Strings { .. }, DataType::Dictionary(_, values)) => **values == DataType::Utf8,
            _ => false,
        }
    }

    fn validate(&self) -> Result<(), String> {
        if self.nulls.is_some() && !self.nullable {
            return Err("a non-nullable column contains nulls".to_owned());
        }
        match &self.body {
            Body::Ipc(stream) => self.read_ipc(stream).map(drop),
            Body::Integers(_) | Body::Floats(_) | Body::Decimals(..) => Ok(()),
            Body::Strings { lengths, bytes, keys } => {
                let strings = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
                let mut end = 0;
                let lengths: Vec<u32> = lengths.to_vec();
                if !lengths.iter().all(|length| {
                    end += *length as usize;
                    strings.is_char_boundary(end)
                }) {
                    return Err("a string ends in the middle of a UTF-8 character".to_owned());
                }
                // If every value is null, the dictionary is empty and all keys are 0.
                let key_limit = (lengths.len() as u64).max(u64::from(self.nulls.is_some())).min(self.strings_max());
                match keys.to_vec::<u64>().into_iter().max() {
                    Some(last) if last >= key_limit => {
                        Err(format!("dictionary key {last} is out of bounds for {key_limit} strings"))
                    }
                    _ => Ok(()),
                }
            }
        }
    }

    /// Decodes the string dictionary, or returns `None` if the column is not dictionary-encoded.
    pub fn dictionary(&self) -> Option<Result<ArrayRef, String>> {
        let Body::Strings { lengths, bytes, .. } = &self.body else { return None };
        let mut string_lengths = Vec::with_capacity(lengths.len());
        lengths.decode_into(|length: u32| length as usize, &mut string_lengths);
        let strings = StringArray::try_new(OffsetBuffer::from_lengths(string_lengths), bytes.to_vec().into(), None);
        Some(strings.map(|array| Arc::new(array) as ArrayRef).map_err(|error| error.to_string()))
    }

    pub fn read_ipc(&self, stream: &[u8]) -> Result<ArrayRef, String> {
        let (_, batches) = read_stream(stream).map_err(|error| error.to_string())?;
        match batches.as_slice() {
            [batch] if batch.num_columns() == 1 && batch.num_rows() == self.count => {
                let column = batch.column(0);
                match column.data_type() == self.data_type && (self.nullable || column.null_count() == 0) {
                    true => Ok(Arc::clone(column)),
                    false => Err(format!(
                        "an Arrow IPC column has the wrong type or unexpected nulls: found {}, expected {}",
                        column.data_type(),
                        self.data_type
                    )),
                }
            }
            _ => Err("an Arrow IPC column has the wrong number of batches, columns or rows".to_owned()),
        }
    }
}
