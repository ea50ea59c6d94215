//! Encodes a block.
//!
//! A block starts with [`MAGIC`], the row count (u32), the run count (u32), the schema digest (u64) and the run
//! lengths, encoded as described in [`super::integers`]. Each column follows as an encoding byte with flags (u8), a
//! validity bitmap if it has nulls (one bit per value, least significant first), and the encoded values. All numbers
//! are little-endian.

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, DictionaryArray, PrimitiveArray, RecordBatch, StringArray, downcast_dictionary_array,
};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{ArrowDictionaryKeyType, ArrowNativeType, DataType, Float64Type, Schema};
use arrow::error::ArrowError;
use overlay_core::lengths::to_u32;

use super::integers::{self, Integer};
use super::{
    BLOCK_ROWS_MAX, BY_RUN, BlockColumn, ColumnEncoding, DictionaryCodes, HAS_NULLS, MAGIC, RowsByRun, columns_digest,
};
use crate::encoding::ipc_stream::write_batch;
use crate::ordered::{self, with_number_type};

/// The decimal places to try, in order. The scaled values must fit in 32 bits, which have nine digits.
const DECIMAL_PLACES: RangeInclusive<u8> = 1..=9;

pub(super) fn encode_block(rows: &RowsByRun) -> Result<Vec<u8>, ArrowError> {
    if rows.rows > BLOCK_ROWS_MAX {
        let message = format!("cannot encode {} rows in one block; the limit is {BLOCK_ROWS_MAX}", rows.rows);
        return Err(ArrowError::InvalidArgumentError(message));
    }
    // The capacity is an estimate; an occasional reallocation is harmless.
    let mut out = Vec::with_capacity(1024 + rows.rows * 12 + rows.runs.len() * 64);
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&to_u32(rows.rows).to_le_bytes());
    out.extend_from_slice(&to_u32(rows.runs.len()).to_le_bytes());
    out.extend_from_slice(&columns_digest(&rows.schema).to_le_bytes());
    integers::write(&rows.runs, None, &mut out);
    for (index, column) in rows.columns.iter().enumerate() {
        match column {
            BlockColumn::Rows(values) => write_column(values, 0, &rows.schema, index, &mut out)?,
            BlockColumn::Runs(values) => write_column(values, BY_RUN, &rows.schema, index, &mut out)?,
            BlockColumn::Codes(codes) if try_write_codes(codes, &mut out) => {}
            BlockColumn::Codes(codes) => write_column(&codes.decode()?, 0, &rows.schema, index, &mut out)?,
        }
    }
    Ok(out)
}

/// Writes a dictionary-encoded column without decoding it. Returns `false`, having written nothing, if that is not
/// possible.
///
/// Only the part of the dictionary between the smallest and largest referenced codes is examined. It may include
/// unreferenced values. If one of those does not fit the encoding that suits the others, the caller must decode the
/// column after all.
fn try_write_codes(column: &DictionaryCodes, out: &mut Vec<u8>) -> bool {
    let null_code = column.dictionary.len();
    let non_null_codes = column.codes.iter().map(|code| usize::from(*code)).filter(|code| *code < null_code);
    let (first, last) = non_null_codes.fold((null_code, 0), |(first, last), code| (first.min(code), last.max(code)));
    if first == null_code {
        return false;
    }
    let used_values = column.dictionary.slice(first, last - first + 1);
    let (encoding, digits, numbers) = match used_values.data_type() {
        DataType::Float64 => {
            let values = used_values.as_primitive::<Float64Type>().values();
            let Some((digits, scaled)) = to_decimals(values) else { return false };
            (ColumnEncoding::Decimals, Some(digits), scaled.into_iter().map(i64::from).collect::<Vec<i64>>())
        }
        // The keys of these types are not their bit patterns.
        DataType::Float32 | DataType::UInt64 => return false,
        _ => match ordered::keys(&used_values) {
            Some(keys) => (ColumnEncoding::Integers, None, keys.values().to_vec()),
            None => return false,
        },
    };
    match column.codes.iter().any(|code| usize::from(*code) >= null_code) {
        false => out.push(encoding as u8),
        true => {
            out.push(encoding as u8 | HAS_NULLS);
            let count = column.codes.len();
            let bits = BooleanBuffer::collect_bool(count, |row| usize::from(column.codes[row]) < null_code);
            out.extend_from_slice(&bits.inner().as_slice()[..count.div_ceil(8)]);
        }
    }
    out.extend(digits);
    // The null code remains out of bounds after the subtraction.
    integers::write_codes(&numbers, column.codes.iter().map(|code| usize::from(*code).wrapping_sub(first)), out);
    true
}

fn write_column(
    values: &ArrayRef,
    flags: u8,
    schema: &Schema,
    index: usize,
    out: &mut Vec<u8>,
) -> Result<(), ArrowError> {
    match values.data_type() {
        DataType::Float64 => write_floats(values.as_primitive(), flags, out),
        _ if try_write_integers(values, flags, out).is_some() => {}
        DataType::Dictionary(_, value_type)
            if **value_type == DataType::Utf8 && !has_null_dictionary_values(values) =>
        {
            downcast_dictionary_array!(
                values => write_dictionary(values, flags, out),
                _ => unreachable!("the data type was matched as a dictionary")
            );
        }
        _ => {
            let single_column = RecordBatch::try_new(Arc::new(schema.project(&[index])?), vec![Arc::clone(values)])?;
            let stream = write_batch(&single_column)?;
            out.push(ColumnEncoding::Ipc as u8 | flags);
            out.extend_from_slice(&to_u32(stream.len()).to_le_bytes());
            out.extend_from_slice(&stream);
        }
    }
    Ok(())
}

fn has_null_dictionary_values(values: &ArrayRef) -> bool {
    values.as_any_dictionary().values().null_count() > 0
}

/// Writes the encoding byte and, if there are nulls, the validity bitmap.
fn write_column_header(encoding: ColumnEncoding, flags: u8, values: &dyn Array, out: &mut Vec<u8>) {
    match values.nulls().filter(|nulls| nulls.null_count() > 0) {
        None => out.push(encoding as u8 | flags),
        Some(nulls) => {
            out.push(encoding as u8 | flags | HAS_NULLS);
            let bits = nulls.inner().sliced();
            out.extend_from_slice(&bits.as_slice()[..nulls.len().div_ceil(8)]);
        }
    }
}

/// Writes an [`ordered`] column. Returns `None`, having written nothing, for any other.
fn try_write_integers(values: &ArrayRef, flags: u8, out: &mut Vec<u8>) -> Option<()> {
    with_number_type!(values.data_type(), N => {
        let numbers = ordered::numbers::<N>(values)?;
        write_column_header(ColumnEncoding::Integers, flags, values, out);
        write_non_null(values, &numbers, out);
        Some(())
    }, _ => None)
}

/// Writes `numbers`, ignoring the positions at which `values` is null.
fn write_non_null<T: Integer>(values: &dyn Array, numbers: &[T], out: &mut Vec<u8>) {
    match values.nulls().filter(|nulls| nulls.null_count() > 0) {
        None => integers::write(numbers, None, out),
        Some(nulls) => integers::write(numbers, Some(&|index| nulls.is_null(index)), out),
    }
}

fn write_floats(values: &PrimitiveArray<Float64Type>, flags: u8, out: &mut Vec<u8>) {
    let nulls = values.nulls().filter(|nulls| nulls.null_count() > 0);
    let decimals = match nulls {
        None => to_decimals(values.values()),
        Some(_) => to_decimals(&values.iter().map(Option::unwrap_or_default).collect::<Vec<_>>()),
    };
    if let Some((digits, scaled)) = decimals {
        write_column_header(ColumnEncoding::Decimals, flags, values, out);
        out.push(digits);
        write_non_null(values, &scaled, out);
        return;
    }
    write_column_header(ColumnEncoding::Floats, flags, values, out);
    for value in values.values() {
        out.extend_from_slice(&value.to_bits().to_le_bytes());
    }
}

/// Returns the smallest number of decimal places that represents all values exactly, and the scaled values.
fn to_decimals(values: &[f64]) -> Option<(u8, Vec<i32>)> {
    DECIMAL_PLACES.into_iter().find_map(|digits| Some((digits, scale_to_integers(values, 10_f64.powi(digits.into()))?)))
}

/// Multiplies the values by `scale` and rounds them to integers. Returns `None` unless dividing by `scale` restores
/// every value exactly.
///
/// Rounding adds a constant so large that the sum has no fractional bits, an operation that vectorizes. Values that are
/// too large for this method fail the comparison.
fn scale_to_integers(values: &[f64], scale: f64) -> Option<Vec<i32>> {
    /// 1.5 * 2^52. At this magnitude, consecutive floats are exactly 1 apart.
    const ROUNDING_BIAS: f64 = 6_755_399_441_055_744.0;
    // A wrong scale is detected after one batch.
    const BATCH_VALUES: usize = 64;
    let mut scaled = Vec::with_capacity(values.len());
    for part in values.chunks(BATCH_VALUES) {
        let start = scaled.len();
        // The low 32 bits of the sum hold the rounded value.
        scaled.extend(part.iter().map(|value| (value * scale + ROUNDING_BIAS).to_bits() as i32));
        let differs =
            |(integer, value): (&i32, &f64)| u64::from((f64::from(*integer) / scale).to_bits() != value.to_bits());
        if scaled[start..].iter().zip(part).map(differs).sum::<u64>() > 0 {
            return None;
        }
    }
    Some(scaled)
}

/// Writes a string dictionary column: the number of strings (u32), their lengths as encoded integers, their bytes, and
/// one key per value. Only referenced strings are written, in order of first use.
fn write_dictionary<K: ArrowDictionaryKeyType>(values: &DictionaryArray<K>, flags: u8, out: &mut Vec<u8>) {
    const UNUSED: u32 = u32::MAX;
    write_column_header(ColumnEncoding::Strings, flags, values, out);
    let strings: &StringArray = values.values().as_string();
    let mut new_keys = vec![UNUSED; strings.len()];
    let mut used_keys = Vec::new();
    let keys = values.keys();
    let mut remap = |key: usize| {
        if new_keys[key] == UNUSED {
            new_keys[key] = to_u32(used_keys.len());
            used_keys.push(key);
        }
        new_keys[key]
    };
    // The key of a null row is arbitrary and may be out of bounds.
    let keys: Vec<u32> = match keys.nulls().filter(|nulls| nulls.null_count() > 0) {
        None => keys.values().iter().map(|key| remap(key.as_usize())).collect(),
        Some(_) => keys.iter().map(|key| key.map_or(0, |key| remap(key.as_usize()))).collect(),
    };
    let lengths: Vec<u32> = used_keys.iter().map(|index| to_u32(strings.value(*index).len())).collect();
    out.extend_from_slice(&to_u32(used_keys.len()).to_le_bytes());
    integers::write(&lengths, None, out);
    for index in used_keys {
        out.extend_from_slice(strings.value(index).as_bytes());
    }
    write_non_null(values, &keys, out);
}
