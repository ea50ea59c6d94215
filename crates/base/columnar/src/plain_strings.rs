//! Converts strings to plain `Utf8` arrays, because not every client supports dictionaries or views. Internally,
//! Overlay uses views (see [`crate::decode_dictionaries`]).

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, DictionaryArray, RecordBatch, StringArray, downcast_dictionary_array};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::datatypes::{ArrowDictionaryKeyType, ArrowNativeType, DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;

use crate::array_size::mean_bytes;
use crate::row_slice::new_batch;

/// Returns whether the type is a dictionary of `Utf8` or `Utf8View` values.
pub fn is_string_dictionary(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Dictionary(_, values) if matches!(**values, DataType::Utf8 | DataType::Utf8View))
}

/// Returns `schema` with string dictionaries and views changed to `Utf8`, including inside lists and structs.
pub fn with_plain_strings(schema: &Schema) -> Schema {
    map_types(schema, &|data_type| {
        (*data_type == DataType::Utf8View || is_string_dictionary(data_type)).then_some(DataType::Utf8)
    })
}

/// Returns `schema` with each type replaced for which `replace` returns `Some`, including inside lists and structs.
pub fn map_types(schema: &Schema, replace: &impl Fn(&DataType) -> Option<DataType>) -> Schema {
    fn map_field(field: &Arc<Field>, replace: &impl Fn(&DataType) -> Option<DataType>) -> Arc<Field> {
        let data_type = match field.data_type() {
            DataType::List(item) => Some(DataType::List(map_field(item, replace))),
            DataType::LargeList(item) => Some(DataType::LargeList(map_field(item, replace))),
            DataType::Struct(fields) => {
                Some(DataType::Struct(fields.iter().map(|field| map_field(field, replace)).collect()))
            }
            leaf_type => replace(leaf_type),
        };
        data_type.map_or_else(|| Arc::clone(field), |data_type| Arc::new(Field::clone(field).with_data_type(data_type)))
    }
    Schema::new(schema.fields().iter().map(|field| map_field(field, replace)).collect::<Vec<_>>())
}

/// Casts a batch to the types of `schema`.
///
/// # Errors
/// Fails if a value cannot be represented in its target type.
pub fn cast_to_schema(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
    let columns = batch.columns().iter().zip(schema.fields());
    let columns = columns.map(|(column, field)| match column.data_type() == field.data_type() {
        true => Ok(Arc::clone(column)),
        false => try_decode_dictionary(column, field.data_type()).unwrap_or_else(|| cast(column, field.data_type())),
    });
    new_batch(schema, columns.collect::<Result<_, _>>()?, batch.num_rows())
}

/// Splits a batch into row ranges that each take at most about `bytes_max` with plain strings, or contain a single row.
/// A batch whose rows share a long dictionary string can become much larger when decoded.
pub fn split_by_decoded_size(batch: &RecordBatch, bytes_max: usize) -> Vec<Range<usize>> {
    let mut parts = Vec::new();
    // A stack of ranges, with the earliest on top so that parts are produced in order.
    let mut pending: Vec<Range<usize>> = std::iter::once(0..batch.num_rows()).collect();
    while let Some(rows) = pending.pop() {
        let row_bytes: usize = batch.columns().iter().map(|column| row_bytes_max(column, rows.clone())).sum();
        if rows.len() <= 1 || row_bytes.saturating_mul(rows.len()) <= bytes_max {
            parts.push(rows);
            continue;
        }
        let middle = rows.start + rows.len() / 2;
        pending.extend([middle..rows.end, rows.start..middle]);
    }
    parts
}

/// Estimates the size of the largest value in `rows`, in bytes.
pub(crate) fn row_bytes_max(column: &ArrayRef, rows: Range<usize>) -> usize {
    // If no dictionary string is longer than this, finding out which ones the rows reference is not worthwhile.
    const SHORT_STRING_BYTES: usize = 128;
    let longest = |strings: &StringArray| strings.offsets().lengths().max().unwrap_or(0);
    downcast_dictionary_array!(
        column => match column.values().as_string_opt::<i32>() {
            Some(strings) if strings.len() < rows.len() && longest(strings) <= SHORT_STRING_BYTES => size_of::<i32>() + longest(strings),
            Some(strings) => {
                let runs = column.keys().values()[rows].chunk_by(|key, next| key == next);
                let lengths = runs.map(|run| string_at(strings, run[0].as_usize()).len());
                size_of::<i32>() + lengths.max().unwrap_or(0)
            }
            None => mean_bytes(column.values()).ceil() as usize,
        },
        _ => mean_bytes(&column.slice(rows.start, rows.len())).ceil() as usize
    )
}

/// Decodes a string dictionary to `Utf8`. Returns `None` for any other source or target type.
fn try_decode_dictionary(column: &ArrayRef, target_type: &DataType) -> Option<Result<ArrayRef, ArrowError>> {
    if *target_type != DataType::Utf8 {
        return None;
    }
    downcast_dictionary_array!(
        column => {
            let strings = column.values().as_string_opt::<i32>()?;
            Some(decode_dictionary(column, strings).map(|column| Arc::new(column) as ArrayRef))
        },
        _ => None
    )
}

/// Decodes a dictionary array. Consecutive rows often have the same key, so each run needs only one lookup.
fn decode_dictionary<K: ArrowDictionaryKeyType>(
    column: &DictionaryArray<K>,
    strings: &StringArray,
) -> Result<StringArray, ArrowError> {
    let mut offsets: Vec<i32> = Vec::with_capacity(column.len() + 1);
    let mut bytes: Vec<u8> = Vec::with_capacity((mean_bytes(column.values()) * column.len() as f64) as usize);
    offsets.push(0);
    for run in column.keys().values().chunk_by(|key, next| key == next) {
        let text = string_at(strings, run[0].as_usize());
        let start = bytes.len();
        let end = bytes.len() + text.len() * run.len();
        if i32::try_from(end).is_err() {
            return Err(ArrowError::OffsetOverflowError(end));
        }
        bytes.extend_from_slice(text);
        while bytes.len() < end {
            let copy_len = (bytes.len() - start).min(end - bytes.len());
            bytes.extend_from_within(start..start + copy_len);
        }
        offsets.extend((1..=run.len()).map(|rows| (start + rows * text.len()) as i32));
    }
    StringArray::try_new(OffsetBuffer::new(offsets.into()), bytes.into(), column.logical_nulls())
}

/// Returns the bytes of the string at `index`, or an empty slice if the index is out of bounds, as the key of a null
/// row may be.
fn string_at(strings: &StringArray, index: usize) -> &[u8] {
    match strings.value_offsets().get(index..).unwrap_or_default() {
        [start, end, ..] => &strings.value_data()[*start as usize..*end as usize],
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::Int64Array;
    use arrow::datatypes::{Int32Type, UInt8Type};

    use super::*;

    #[test]
    fn decoding_matches_arrow_cast() {
        let check = |column: ArrayRef| {
            let batch = RecordBatch::try_from_iter([("t", Arc::clone(&column))]).unwrap();
            let plain = cast_to_schema(&batch, &Arc::new(with_plain_strings(&batch.schema()))).unwrap();
            assert_eq!(plain.column(0), &cast(&column, &DataType::Utf8).unwrap());
        };
        let strings = ["a", "a", "a", "", "", "O'Fallon é", "a", "a", "a", "a", "a", "a", "a"];
        let dictionary: DictionaryArray<Int32Type> = strings.into_iter().collect();
        check(Arc::new(dictionary.slice(2, 6)));
        check(Arc::new(dictionary.slice(5, 0)));
        check(Arc::new(dictionary));
        let nulls: DictionaryArray<UInt8Type> = [None, Some("a"), None, None, Some("b"), None].into_iter().collect();
        check(Arc::new(nulls.slice(1, 4)));
        check(Arc::new(nulls));
        // A null dictionary value, and an out-of-bounds key in a null row.
        let values: StringArray = [Some("x"), None].into_iter().collect();
        let keys = arrow::array::Int32Array::new(vec![1, 0, 99, 1].into(), Some(vec![true, true, false, true].into()));
        check(Arc::new(DictionaryArray::new(keys, Arc::new(values))));
    }

    #[test]
    fn parts_are_sized_by_decoded_strings() {
        let long = "x".repeat(1000);
        let strings = (0..64).map(|row| if row / 8 == 3 { long.as_str() } else { "short" });
        let strings: DictionaryArray<Int32Type> = strings.collect();
        let numbers = Int64Array::from_iter_values(0..64);
        let batch =
            RecordBatch::try_from_iter([("t", Arc::new(strings) as ArrayRef), ("n", Arc::new(numbers))]).unwrap();
        let bytes = |rows: &Range<usize>| -> usize {
            let long_rows = rows.clone().filter(|row| row / 8 == 3).count();
            long_rows * 1000 + (rows.len() - long_rows) * 5 + rows.len() * 12
        };
        for bytes_max in [1, 1_100, 3_000, 10_000, 100_000] {
            let parts = split_by_decoded_size(&batch, bytes_max);
            assert_eq!(parts.iter().cloned().flatten().collect::<Vec<_>>(), (0..64).collect::<Vec<_>>());
            assert!(parts.iter().all(|rows| rows.len() == 1 || bytes(rows) <= bytes_max), "{bytes_max}: {parts:?}");
        }
        assert_eq!(split_by_decoded_size(&batch, 100_000).len(), 1);
        assert_eq!(split_by_decoded_size(&batch.slice(0, 0), 1).len(), 1);
    }
}
