//! Reads a dictionary-encoded Parquet column without looking up its values.
//!
//! Arrow's reader expands every row, although a scan works on codes and runs. This module decodes only the indices, in
//! the formats of the Parquet specification ("Data Pages" and "Encodings"). It supports what this crate writes for flat
//! columns of numbers, times and strings, and leaves every other column to Arrow's reader.

use std::sync::Arc;

use arrow::array::{ArrayRef, Float32Array, Float64Array, Int32Array, Int64Array, StringArray};
use arrow::buffer::{Buffer, OffsetBuffer};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use overlay_columnar::zone_rows::file_column::FileColumn;
use overlay_core::table::dictionary_type;
use parquet::basic::Encoding;
use parquet::column::page::{Page, PageReader};
use parquet::errors::{ParquetError, Result};

use crate::parquet_file::cast_time_unit;

/// The type of a column in the file's Arrow schema and in the table, and whether its pages have definition levels.
pub(crate) struct ColumnType<'a> {
    pub in_file: &'a DataType,
    pub in_table: &'a DataType,
    pub is_optional: bool,
}

impl ColumnType<'_> {
    pub fn is_supported(&self) -> bool {
        use DataType::{Date32, Float32, Float64, Int8, Int16, Int32, Int64, Timestamp};
        matches!(self.in_file, Int8 | Int16 | Int32 | Date32 | Int64 | Timestamp(..) | Float32 | Float64)
            || *self.in_file == dictionary_type()
    }
}

/// Reads the data pages with the ascending numbers `wanted`. Returns `None` if one is not dictionary-encoded, or if the
/// indices need more than 16 bits.
pub(crate) fn read(pages: &mut dyn PageReader, wanted: &[usize], column: &ColumnType) -> Result<Option<FileColumn>> {
    let Some(Page::DictionaryPage { buf, num_values, .. }) = pages.get_next_page()? else { return Ok(None) };
    let Ok(null_index) = u16::try_from(num_values) else { return Ok(None) };
    let values = decode_dictionary(&buf, null_index.into(), column)?;
    let mut indices = Vec::new();
    let mut next_page = 0;
    for page in wanted {
        (next_page..*page).try_for_each(|_| pages.skip_next_page())?;
        next_page = page + 1;
        let Some(Page::DataPage { buf, num_values, encoding: Encoding::RLE_DICTIONARY, .. }) = pages.get_next_page()?
        else {
            return Ok(None);
        };
        decode_page(&buf, num_values as usize, column.is_optional, null_index, &mut indices).ok_or_else(malformed)?;
    }
    Ok(Some(FileColumn::Indexed { values, indices: indices.into() }))
}

fn malformed() -> ParquetError {
    ParquetError::General("a dictionary-encoded page is malformed".to_owned())
}

/// Decodes `count` plain values. Returns the strings of a dictionary type as `Utf8`.
fn decode_dictionary(page: &[u8], count: usize, column: &ColumnType) -> Result<ArrayRef> {
    fn numbers<const N: usize, T>(page: &[u8], count: usize, decode: fn([u8; N]) -> T) -> Result<Vec<T>> {
        Ok(page.as_chunks().0.get(..count).ok_or_else(malformed)?.iter().copied().map(decode).collect())
    }
    let values: ArrayRef = match column.in_file {
        DataType::Dictionary(..) => return decode_strings(page, count),
        DataType::Float32 => Arc::new(Float32Array::from(numbers(page, count, f32::from_le_bytes)?)),
        DataType::Float64 => Arc::new(Float64Array::from(numbers(page, count, f64::from_le_bytes)?)),
        DataType::Int64 | DataType::Timestamp(..) => {
            Arc::new(Int64Array::from(numbers(page, count, i64::from_le_bytes)?))
        }
        _ => Arc::new(Int32Array::from(numbers(page, count, i32::from_le_bytes)?)),
    };
    let values = cast_time_unit(&cast(&values, column.in_file)?, column.in_table)?;
    // The cast yields null for a value that is out of range.
    if values.null_count() == 0 { Ok(values) } else { Err(malformed()) }
}

fn decode_strings(mut page: &[u8], count: usize) -> Result<ArrayRef> {
    let mut text = Vec::with_capacity(page.len());
    let mut lengths = Vec::with_capacity(count);
    for _ in 0..count {
        let string = take_prefixed(&mut page).ok_or_else(malformed)?;
        text.extend_from_slice(string);
        lengths.push(string.len());
    }
    Ok(Arc::new(StringArray::try_new(OffsetBuffer::from_lengths(lengths), Buffer::from_vec(text), None)?))
}

/// Removes and returns bytes that are preceded by their 32-bit length.
fn take_prefixed<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (content, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *bytes = rest;
    Some(content)
}

/// Appends the index of each of `rows` rows, or `null_index` for a null. Returns `None` if the page is malformed.
fn decode_page(mut page: &[u8], rows: usize, is_optional: bool, null_index: u16, output: &mut Vec<u16>) -> Option<()> {
    let mut levels = Vec::new();
    if is_optional {
        decode_hybrid(take_prefixed(&mut page)?, 1, rows, &mut levels)?;
    }
    let start = output.len();
    let nulls = levels.iter().map(|level| u32::from(*level == 0)).sum::<u32>() as usize;
    if nulls < rows {
        let (bit_width, page) = page.split_first()?;
        decode_hybrid(page, usize::from(*bit_width), rows - nulls, output)?;
        (output[start..].iter().copied().fold(0, u16::max) < null_index).then_some(())?;
    }
    // Move the indices to their rows, starting with the last so that none is overwritten.
    let mut source_end = output.len();
    let mut end = rows;
    output.resize(start + rows, null_index);
    while source_end < start + end {
        let null_row = levels[..end].iter().rposition(|level| *level == 0)?;
        let source_start = source_end - (end - null_row - 1);
        output.copy_within(source_start..source_end, start + null_row + 1);
        output[start + null_row] = null_index;
        (source_end, end) = (source_start, null_row);
    }
    Some(())
}

/// Appends `count` numbers in the hybrid of run-length encoding and bit packing.
fn decode_hybrid(mut bytes: &[u8], bit_width: usize, count: usize, output: &mut Vec<u16>) -> Option<()> {
    let mask = u16::MAX.unbounded_shr(u16::BITS.checked_sub(bit_width as u32)?);
    let end = output.len() + count;
    output.reserve(count + 8);
    while output.len() < end {
        let header_bytes = bytes.iter().take(5).position(|byte| *byte < 0x80)? + 1;
        let header = bytes[..header_bytes].iter().rfold(0, |header, byte| header << 7 | usize::from(byte & 0x7f));
        bytes = &bytes[header_bytes..];
        let wanted = end - output.len();
        if header & 1 == 0 {
            output.extend(std::iter::repeat_n(load(bytes) as u16 & mask, (header >> 1).min(wanted)));
            bytes = bytes.get(bit_width.div_ceil(8)..)?;
            continue;
        }
        let groups = (header >> 1).min(wanted.div_ceil(8));
        let start = output.len();
        output.resize(start + groups * 8, 0);
        let rest = bytes.get(groups * bit_width..)?;
        // With a constant width, the shifts are constants too, which is three times as fast.
        macro_rules! unpack {
            ($($width:literal)*) => {
                match bit_width {
                    $($width => unpack::<$width>(bytes, output[start..].as_chunks_mut().0),)*
                    _ => {}
                }
            };
        }
        unpack!(1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16);
        bytes = rest;
    }
    output.truncate(end);
    Some(())
}

/// Unpacks groups of eight numbers, each of which takes `WIDTH` bytes.
fn unpack<const WIDTH: usize>(bytes: &[u8], groups: &mut [[u16; 8]]) {
    for (group, numbers) in groups.iter_mut().enumerate() {
        let bits = load(&bytes[group * WIDTH..]);
        *numbers = std::array::from_fn(|index| (bits >> (index * WIDTH)) as u16 & (u16::MAX >> (16 - WIDTH)));
    }
}

/// Returns the first 16 bytes, padded with zeros.
#[inline]
fn load(bytes: &[u8]) -> u128 {
    let padded = || std::array::from_fn(|index| bytes.get(index).copied().unwrap_or(0));
    u128::from_le_bytes(bytes.first_chunk().copied().unwrap_or_else(padded))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_runs_packed_groups_and_nulls() {
        // Levels: 1 0 1 1 1 1 1 1 packed, then 0 twice, then 1 four times. Indices: 0 to 7 in three bits, then 5 thrice.
        let page = [6, 0, 0, 0, 3, 0b1111_1101, 4, 0, 8, 1, 3, 3, 0x88, 0xc6, 0xfa, 6, 5];
        let decode = |page: &[u8], null_index| {
            let mut output = vec![42];
            decode_page(page, 14, true, null_index, &mut output).map(|()| output)
        };
        assert_eq!(decode(&page, 9), Some(vec![42, 0, 9, 1, 2, 3, 4, 5, 6, 9, 9, 7, 5, 5, 5]));
        assert_eq!(decode(&page, 7), None, "an index is outside the dictionary");
        assert!((0..page.len()).all(|length| decode(&page[..length], 9).is_none()));
    }
}
