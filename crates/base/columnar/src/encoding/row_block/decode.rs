//! Decodes the columns that [`super::read`] parsed into one batch, from one block or several.
//!
//! A chunk often contains rows from several blocks. Each output column is built in one pass, with every value written
//! directly to its final position. Decoding each block to a batch and concatenating them would copy every value again
//! and allocate each array twice.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanBufferBuilder, DictionaryArray, Float64Array, PrimitiveArray, RecordBatch, StringArray,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{concat, take};
use arrow::datatypes::{
    ArrowDictionaryKeyType, DataType, Int8Type, Int16Type, Int32Type, Int64Type, SchemaRef, UInt8Type, UInt16Type,
    UInt32Type, UInt64Type,
};
use arrow::error::ArrowError;
use arrow::util::bit_util::get_bit;
use overlay_core::lengths::to_u32;

use super::RowBlock;
use super::integers::{EncodedIntegers, Integer};
use super::read::{Block, Body, ColumnView};
use crate::encoding::flat_ipc::column::{FlatColumn, StringRun, Values, padded_buffer};
use crate::ordered::{self, Number, with_number_type};
use crate::row_slice::new_batch;

/// A range of rows in a block.
pub(super) struct BlockPart<'a> {
    block: &'a Block<'a>,
    rows: Range<usize>,
    /// The runs that overlap `rows`. `run_rows` holds the number of overlapping rows in each.
    runs: Range<usize>,
    run_rows: Cow<'a, [u32]>,
}

impl<'a> Block<'a> {
    /// Selects a range of rows.
    ///
    /// # Panics
    /// Panics if the range is out of bounds.
    pub fn part(&'a self, rows: Range<usize>) -> BlockPart<'a> {
        assert!(
            rows.start <= rows.end && rows.end <= self.header.rows,
            "row range {rows:?} is out of bounds for a block of {} rows",
            self.header.rows
        );
        let run_lengths = self.header.run_lengths.as_slice();
        if rows == (0..self.header.rows) {
            return BlockPart { block: self, rows, runs: 0..run_lengths.len(), run_rows: Cow::Borrowed(run_lengths) };
        }
        let mut first_run = 0;
        let mut run_rows = Vec::new();
        let mut start = 0;
        for (run, count) in run_lengths.iter().enumerate() {
            let end = start + *count as usize;
            let overlap = rows.end.min(end).saturating_sub(rows.start.max(start));
            if overlap > 0 {
                first_run = if run_rows.is_empty() { run } else { first_run };
                run_rows.push(to_u32(overlap));
            }
            start = end;
        }
        BlockPart { block: self, rows, runs: first_run..first_run + run_rows.len(), run_rows: Cow::Owned(run_rows) }
    }
}

/// Decodes a range of rows from an encoded block.
pub(super) fn decode_range(bytes: &[u8], schema: &SchemaRef, rows: Range<usize>) -> Result<RecordBatch, String> {
    let block = Block::parse(bytes, schema)?;
    decode_parts(&[block.part(rows)], schema)
}

/// Decodes ranges of rows of several blocks into one batch.
pub(crate) fn decode_ranges(ranges: &[(RowBlock, Range<usize>)], schema: &SchemaRef) -> Result<RecordBatch, String> {
    let blocks = ranges.iter().map(|(block, _)| Block::parse(block.bytes(), schema));
    let blocks = blocks.collect::<Result<Vec<_>, _>>()?;
    let parts: Vec<_> = blocks.iter().zip(ranges).map(|(block, (_, rows))| block.part(rows.clone())).collect();
    decode_parts(&parts, schema)
}

/// Returns the columns of a range of flat rows, without expanding the runs of strings. Omits numbers unless `with_numbers`.
pub(crate) fn flat_columns(
    block: &RowBlock,
    rows: Range<usize>,
    schema: &SchemaRef,
    with_numbers: bool,
) -> Result<Vec<FlatColumn>, String> {
    let block = Block::parse(block.bytes(), schema)?;
    let part = block.part(rows);
    let rows = part.rows.len();
    let mut columns = Vec::with_capacity(block.columns.len());
    for (index, view) in block.columns.iter().enumerate() {
        let column = JoinedColumn { parts: std::slice::from_ref(&part), index, rows };
        columns.push(match &view.body {
            Body::Strings { lengths, bytes, keys } => {
                let values = Values::Runs(padded_buffer(bytes), string_runs(&part, view, lengths, keys));
                FlatColumn { rows, nulls: column.nulls(), values }
            }
            Body::Integers(_) | Body::Floats(_) | Body::Decimals(..) if !with_numbers => {
                FlatColumn { rows, nulls: column.nulls(), values: Values::Omitted }
            }
            _ => {
                let array = column.read(schema.field(index).data_type())?;
                FlatColumn::from_array(&array).map_err(|error| error.to_string())?
            }
        });
    }
    Ok(columns)
}

/// Locates the strings of `part` in a dictionary whose strings have the given `lengths`.
fn string_runs(
    part: &BlockPart<'_>,
    view: &ColumnView<'_>,
    lengths: &EncodedIntegers<'_>,
    keys: &EncodedIntegers<'_>,
) -> Vec<StringRun> {
    let mut dictionary: Vec<StringRun> = Vec::new();
    lengths.decode_into(|len: u32| StringRun { start: 0, len, rows: 1 }, &mut dictionary);
    if let ([only], None) = (dictionary.as_slice(), view.nulls) {
        return vec![StringRun { rows: to_u32(part.rows.len()), ..*only }];
    }
    let mut start = 0;
    for string in &mut dictionary {
        string.start = start;
        start += string.len;
    }
    let stored = if view.by_run { part.runs.clone() } else { part.rows.clone() };
    // The dictionary is empty if all values are null.
    let empty = StringRun { start: 0, len: 0, rows: 1 };
    let mut runs: Vec<StringRun> = Vec::new();
    keys.slice(stored.clone()).decode_into(|key: u32| *dictionary.get(key as usize).unwrap_or(&empty), &mut runs);
    if let Some(validity) = view.nulls {
        for (run, index) in runs.iter_mut().zip(stored) {
            if !get_bit(validity, index) {
                *run = empty;
            }
        }
    }
    if view.by_run {
        for (run, rows) in runs.iter_mut().zip(part.run_rows.iter()) {
            run.rows = *rows;
        }
    }
    runs
}

/// Decodes `parts` in order into one batch, without intermediate batches.
pub(super) fn decode_parts(parts: &[BlockPart<'_>], schema: &SchemaRef) -> Result<RecordBatch, String> {
    if parts.is_empty() {
        return Ok(RecordBatch::new_empty(Arc::clone(schema)));
    }
    let rows = parts.iter().map(|part| part.rows.len()).sum();
    let fields = schema.fields().iter().enumerate();
    let columns = fields.map(|(index, field)| JoinedColumn { parts, index, rows }.read(field.data_type()));
    let columns = columns.collect::<Result<Vec<_>, _>>()?;
    new_batch(schema, columns, rows).map_err(|error| error.to_string())
}

/// One column across several block parts.
struct JoinedColumn<'a> {
    parts: &'a [BlockPart<'a>],
    index: usize,
    /// The total number of rows in all parts.
    rows: usize,
}

impl<'a> JoinedColumn<'a> {
    fn views(&self) -> impl Iterator<Item = (&'a BlockPart<'a>, &'a ColumnView<'a>)> {
        let index = self.index;
        self.parts.iter().map(move |part| (part, &part.block.columns[index]))
    }

    fn read(&self, data_type: &DataType) -> Result<ArrayRef, String> {
        if self.views().any(|(_, view)| matches!(view.body, Body::Ipc(_))) {
            return self.read_separately(data_type);
        }
        let to_message = |error: ArrowError| error.to_string();
        Ok(match data_type {
            DataType::Float64 => {
                let values = self.values(|view, range, out| match &view.body {
                    Body::Floats(bytes) => {
                        let bits = &bytes.as_chunks::<8>().0[range];
                        out.extend(bits.iter().map(|bits| f64::from_le_bytes(*bits)));
                    }
                    Body::Decimals(scale, numbers) => {
                        numbers.slice(range).decode_into(|number: i32| f64::from(number) / scale, out);
                    }
                    _ => {}
                });
                Arc::new(Float64Array::try_new(values.into(), self.nulls()).map_err(to_message)?)
            }
            DataType::Dictionary(key, _) => match key.as_ref() {
                DataType::Int8 => self.read_strings::<Int8Type>(data_type)?,
                DataType::Int16 => self.read_strings::<Int16Type>(data_type)?,
                DataType::Int32 => self.read_strings::<Int32Type>(data_type)?,
                DataType::Int64 => self.read_strings::<Int64Type>(data_type)?,
                DataType::UInt8 => self.read_strings::<UInt8Type>(data_type)?,
                DataType::UInt16 => self.read_strings::<UInt16Type>(data_type)?,
                DataType::UInt32 => self.read_strings::<UInt32Type>(data_type)?,
                DataType::UInt64 => self.read_strings::<UInt64Type>(data_type)?,
                other => return Err(format!("unsupported dictionary key type {other}")),
            },
            _ => with_number_type!(data_type, N => self.read_integers::<N>(data_type), _ => {
                return Err(format!("invalid column encoding for type {data_type}"));
            }),
        })
    }

    /// Decodes each part separately and concatenates the arrays with Arrow.
    fn read_separately(&self, data_type: &DataType) -> Result<ArrayRef, String> {
        let arrays = self.views().map(|(part, view)| match &view.body {
            Body::Ipc(stream) => {
                let values = view.read_ipc(stream)?;
                if !view.by_run {
                    return Ok(values.slice(part.rows.start, part.rows.len()));
                }
                let mut run_indices = Vec::with_capacity(part.rows.len());
                expand_runs((part.runs.start as u32..).zip(part.run_rows.as_ref()), &mut run_indices);
                take(&values, &PrimitiveArray::<UInt32Type>::from(run_indices), None).map_err(|error| error.to_string())
            }
            _ => {
                let single_part = std::slice::from_ref(part);
                JoinedColumn { parts: single_part, index: self.index, rows: part.rows.len() }.read(data_type)
            }
        });
        let arrays = arrays.collect::<Result<Vec<ArrayRef>, String>>()?;
        match arrays.as_slice() {
            [array] => Ok(Arc::clone(array)),
            _ => concat(&arrays.iter().map(AsRef::as_ref).collect::<Vec<_>>()).map_err(|error| error.to_string()),
        }
    }

    /// Returns one value per row, expanding runs. `read` appends a range of the stored values of one block's column.
    fn values<U: Clone>(&self, mut read: impl FnMut(&ColumnView<'_>, Range<usize>, &mut Vec<U>)) -> Vec<U> {
        let mut values = Vec::with_capacity(self.rows);
        let mut run_values = Vec::new();
        for (part, view) in self.views() {
            match view.by_run {
                false => read(view, part.rows.clone(), &mut values),
                true => {
                    run_values.clear();
                    read(view, part.runs.clone(), &mut run_values);
                    expand_runs(run_values.iter().cloned().zip(part.run_rows.as_ref()), &mut values);
                }
            }
        }
        values
    }

    fn read_integers<N: Number + Integer>(&self, data_type: &DataType) -> ArrayRef {
        let values = self.values(|view, range, out| {
            if let Body::Integers(numbers) = &view.body {
                numbers.slice(range).decode_into(|number: N| number, out);
            }
        });
        ordered::from_numbers(values, self.nulls(), data_type)
    }

    /// Decodes a dictionary column by concatenating the dictionaries of all blocks. Strings that occur in several
    /// blocks are repeated, because deduplicating them costs more than it saves.
    fn read_strings<K: ArrowDictionaryKeyType>(&self, data_type: &DataType) -> Result<ArrayRef, String>
    where
        K::Native: Integer,
    {
        let mut string_bytes = Vec::new();
        let mut all_lengths = Vec::new();
        let mut strings_max = u64::MAX;
        for (_, view) in self.views() {
            if let Body::Strings { lengths, bytes, .. } = &view.body {
                string_bytes.extend_from_slice(bytes);
                lengths.decode_into(|length: u32| length as usize, &mut all_lengths);
                strings_max = view.strings_max();
            }
        }
        if self.parts.len() > 1 && all_lengths.len() as u64 > strings_max {
            return self.read_separately(data_type);
        }
        // `values` visits each block once and in order, so a block's keys are offset by the number of strings before
        // it.
        let mut strings_before = 0;
        let keys = self.values(|view, range, out| {
            if let Body::Strings { lengths, keys, .. } = &view.body {
                keys.shifted(strings_before).slice(range).decode_into(|key: K::Native| key, out);
                strings_before += lengths.len() as i64;
            }
        });
        let strings = StringArray::try_new(OffsetBuffer::from_lengths(all_lengths), string_bytes.into(), None);
        let strings = Arc::new(strings.map_err(|error| error.to_string())?);
        let keys: PrimitiveArray<K> =
            PrimitiveArray::try_new(keys.into(), self.nulls()).map_err(|error| error.to_string())?;
        // This validates every key again, a cheap guard against an out-of-bounds key.
        Ok(Arc::new(DictionaryArray::try_new(keys, strings).map_err(|error| error.to_string())?))
    }

    /// Returns the validity bitmap, or `None` if no part has nulls.
    fn nulls(&self) -> Option<NullBuffer> {
        if self.views().all(|(_, view)| view.nulls.is_none()) {
            return None;
        }
        let mut bits = BooleanBufferBuilder::new(self.rows);
        for (part, view) in self.views() {
            match view.nulls {
                None => bits.append_n(part.rows.len(), true),
                Some(validity) if !view.by_run => bits.append_packed_range(part.rows.clone(), validity),
                Some(validity) => {
                    for (run, rows) in part.runs.clone().zip(part.run_rows.as_ref()) {
                        bits.append_n(*rows as usize, validity[run / 8] >> (run % 8) & 1 == 1);
                    }
                }
            }
        }
        Some(NullBuffer::new(bits.finish()))
    }
}

/// Appends each value once for every row of its run.
fn expand_runs<'a, T: Clone>(values: impl Iterator<Item = (T, &'a u32)>, out: &mut Vec<T>) {
    for (value, rows) in values {
        out.extend(std::iter::repeat_n(value, *rows as usize));
    }
}
