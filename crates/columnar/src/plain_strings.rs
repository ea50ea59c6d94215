//! Texts as everybody reads them: neither dictionaries nor views, which not every client knows. Between our own parts
//! they are views ([`crate::decode_dictionaries`]).

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, DictionaryArray, RecordBatch, RecordBatchOptions, StringArray, downcast_dictionary_array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::datatypes::{ArrowDictionaryKeyType, ArrowNativeType, DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;

use crate::array_size::mean_bytes;

/// Whether these are texts by their place in a list of them.
pub fn is_text_dictionary(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Dictionary(_, values) if matches!(**values, DataType::Utf8 | DataType::Utf8View))
}

/// The schema with plain texts, also in lists and structures.
pub fn with_plain_texts(schema: &Schema) -> Schema {
    with_types(schema, &|data_type| {
        (*data_type == DataType::Utf8View || is_text_dictionary(data_type)).then_some(DataType::Utf8)
    })
}

/// The schema with other types in the place of some, also in lists and structures.
pub fn with_types(schema: &Schema, other: &impl Fn(&DataType) -> Option<DataType>) -> Schema {
    fn changed(field: &Arc<Field>, other: &impl Fn(&DataType) -> Option<DataType>) -> Arc<Field> {
        let data_type = match field.data_type() {
            DataType::List(item) => Some(DataType::List(changed(item, other))),
            DataType::LargeList(item) => Some(DataType::LargeList(changed(item, other))),
            DataType::Struct(fields) => {
                Some(DataType::Struct(fields.iter().map(|field| changed(field, other)).collect()))
            }
            plain => other(plain),
        };
        data_type.map_or_else(|| Arc::clone(field), |data_type| Arc::new(Field::clone(field).with_data_type(data_type)))
    }
    Schema::new(schema.fields().iter().map(|field| changed(field, other)).collect::<Vec<_>>())
}

/// The same rows with the types of this schema.
///
/// # Errors
/// For a value that its column has no place for.
pub fn in_schema(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
    let columns = batch.columns().iter().zip(schema.fields());
    let columns = columns.map(|(column, field)| match column.data_type() == field.data_type() {
        true => Ok(Arc::clone(column)),
        false => spelled_out(column, field.data_type()).unwrap_or_else(|| cast(column, field.data_type())),
    });
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(Arc::clone(schema), columns.collect::<Result<Vec<_>, _>>()?, &options)
}

/// Cuts rows so that each part takes about so many bytes with its texts spelled out, at the most, unless it is one row.
/// What is small as it is, because its rows share a long text, may be large when each has its own.
pub fn plain_parts(batch: &RecordBatch, bytes_max: usize) -> Vec<Range<usize>> {
    let mut parts = Vec::new();
    // From the end, so that the first part is the next.
    let mut open: Vec<Range<usize>> = std::iter::once(0..batch.num_rows()).collect();
    while let Some(rows) = open.pop() {
        let row_bytes: usize = batch.columns().iter().map(|column| row_bytes_max(column, rows.clone())).sum();
        if rows.len() <= 1 || row_bytes.saturating_mul(rows.len()) <= bytes_max {
            parts.push(rows);
            continue;
        }
        let middle = rows.start + rows.len() / 2;
        open.extend([middle..rows.end, rows.start..middle]);
    }
    parts
}

/// About what one of these rows takes at the most.
fn row_bytes_max(column: &ArrayRef, rows: Range<usize>) -> usize {
    // Where no text is longer, it is not worth a look which of them the rows have.
    const SHORT_TEXT_BYTES: usize = 128;
    let longest = |texts: &StringArray| texts.offsets().lengths().max().unwrap_or(0);
    downcast_dictionary_array!(
        column => match column.values().as_string_opt::<i32>() {
            Some(texts) if texts.len() < rows.len() && longest(texts) <= SHORT_TEXT_BYTES => size_of::<i32>() + longest(texts),
            Some(texts) => {
                let runs = column.keys().values()[rows].chunk_by(|one, next| one == next);
                let lengths = runs.map(|run| text_at(texts, run[0].as_usize()).len());
                size_of::<i32>() + lengths.max().unwrap_or(0)
            }
            None => mean_bytes(column.values()).ceil() as usize,
        },
        _ => mean_bytes(&column.slice(rows.start, rows.len())).ceil() as usize
    )
}

/// The texts of a dictionary, each where its rows are; `None` for what is something else.
fn spelled_out(column: &ArrayRef, wanted: &DataType) -> Option<Result<ArrayRef, ArrowError>> {
    if *wanted != DataType::Utf8 {
        return None;
    }
    downcast_dictionary_array!(
        column => {
            let texts = column.values().as_string_opt::<i32>()?;
            Some(spell_out(column, texts).map(|column| Arc::new(column) as ArrayRef))
        },
        _ => None
    )
}

/// Rows that follow each other often have the same text: it is looked up once for all of them.
fn spell_out<K: ArrowDictionaryKeyType>(
    column: &DictionaryArray<K>,
    texts: &StringArray,
) -> Result<StringArray, ArrowError> {
    let mut offsets: Vec<i32> = Vec::with_capacity(column.len() + 1);
    let mut bytes: Vec<u8> = Vec::with_capacity((mean_bytes(column.values()) * column.len() as f64) as usize);
    offsets.push(0);
    for run in column.keys().values().chunk_by(|one, next| one == next) {
        let text = text_at(texts, run[0].as_usize());
        let (start, end) = (bytes.len(), bytes.len() + text.len() * run.len());
        if i32::try_from(end).is_err() {
            return Err(ArrowError::OffsetOverflowError(end));
        }
        bytes.extend_from_slice(text);
        while bytes.len() < end {
            let more = (bytes.len() - start).min(end - bytes.len());
            bytes.extend_from_within(start..start + more);
        }
        offsets.extend((1..=run.len()).map(|rows| (start + rows * text.len()) as i32));
    }
    StringArray::try_new(OffsetBuffer::new(offsets.into()), bytes.into(), column.logical_nulls())
}

/// Empty for a key that means nothing, as that of a missing value may.
fn text_at(texts: &StringArray, place: usize) -> &[u8] {
    match texts.value_offsets().get(place..).unwrap_or_default() {
        [start, end, ..] => &texts.value_data()[*start as usize..*end as usize],
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::Int64Array;
    use arrow::datatypes::{Int32Type, UInt8Type};

    use super::*;

    #[test]
    fn texts_are_spelled_out_as_arrows_own_cast_does_it() {
        let check = |column: ArrayRef| {
            let batch = RecordBatch::try_from_iter([("t", Arc::clone(&column))]).unwrap();
            let plain = in_schema(&batch, &Arc::new(with_plain_texts(&batch.schema()))).unwrap();
            assert_eq!(plain.column(0), &cast(&column, &DataType::Utf8).unwrap());
        };
        let texts = ["a", "a", "a", "", "", "O'Fallon é", "a", "a", "a", "a", "a", "a", "a"];
        let dictionary: DictionaryArray<Int32Type> = texts.into_iter().collect();
        check(Arc::new(dictionary.slice(2, 6)));
        check(Arc::new(dictionary.slice(5, 0)));
        check(Arc::new(dictionary));
        let nulls: DictionaryArray<UInt8Type> = [None, Some("a"), None, None, Some("b"), None].into_iter().collect();
        check(Arc::new(nulls.slice(1, 4)));
        check(Arc::new(nulls));
        // A value that is missing in the dictionary itself, and one behind a missing key that there is not.
        let values: StringArray = [Some("x"), None].into_iter().collect();
        let keys = arrow::array::Int32Array::new(vec![1, 0, 99, 1].into(), Some(vec![true, true, false, true].into()));
        check(Arc::new(DictionaryArray::new(keys, Arc::new(values))));
    }

    #[test]
    fn parts_count_each_rows_own_texts() {
        let long = "x".repeat(1000);
        let texts = (0..64).map(|row| if row / 8 == 3 { long.as_str() } else { "short" });
        let texts: DictionaryArray<Int32Type> = texts.collect();
        let numbers = Int64Array::from_iter_values(0..64);
        let batch = RecordBatch::try_from_iter([("t", Arc::new(texts) as ArrayRef), ("n", Arc::new(numbers))]).unwrap();
        let bytes = |rows: &Range<usize>| -> usize {
            let long_ones = rows.clone().filter(|row| row / 8 == 3).count();
            long_ones * 1000 + (rows.len() - long_ones) * 5 + rows.len() * 12
        };
        for bytes_max in [1, 1_100, 3_000, 10_000, 100_000] {
            let parts = plain_parts(&batch, bytes_max);
            assert_eq!(parts.iter().cloned().flatten().collect::<Vec<_>>(), (0..64).collect::<Vec<_>>());
            assert!(parts.iter().all(|rows| rows.len() == 1 || bytes(rows) <= bytes_max), "{bytes_max}: {parts:?}");
        }
        assert_eq!(plain_parts(&batch, 100_000).len(), 1);
        assert_eq!(plain_parts(&batch.slice(0, 0), 1).len(), 1);
    }
}
