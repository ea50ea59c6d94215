//! The `json` encoding. A chunk is an array of objects, and a message is the concatenation of its chunks' arrays.
//!
//! - Every object contains every column; missing values are `null`.
//! - Timestamps use RFC 3339 (`2020-08-18T09:00:00Z`), and dates look like `2020-08-18`.
//! - Floats have enough digits to round-trip. JSON cannot represent infinities and NaN, so they become `null`.
//! - Intervals are strings such as `3 days 02:00:00`.
//!
//! The `write` submodule serializes rows, and [`times`] handles temporal values that Arrow does not round-trip.

mod times;
mod write;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, SchemaRef};
use arrow::error::ArrowError;
use arrow::json::reader::ReaderBuilder;

use super::size::{CHUNK_BYTES_MAX, Measure};
use super::{ChunkMeta, DecodeError, EncodeError, EncodedBytes, Encoding, catch_decode_panic, check_counts, packing};
use crate::row_slice::{BlockReader, new_batch};
use crate::{Chunk, RowSlice};

const NAME: &str = "json";

pub(super) struct JsonEncoding;

impl Encoding for JsonEncoding {
    fn name(&self) -> &'static str {
        NAME
    }

    fn encode_message(
        &self,
        chunks: &[Chunk],
        _schema: &SchemaRef,
    ) -> Result<(EncodedBytes, Vec<ChunkMeta>), EncodeError> {
        assert!(!chunks.is_empty(), "a message must contain at least one chunk");
        let estimate: u64 = chunks.iter().map(|chunk| self.estimate_bytes(&chunk.slices)).sum();
        let mut bytes = Vec::with_capacity(estimate.min(CHUNK_BYTES_MAX) as usize);
        let mut metas = Vec::with_capacity(chunks.len());
        let mut reader = BlockReader::new(chunks.iter().flat_map(|chunk| &chunk.slices));
        for chunk in chunks {
            let start = bytes.len();
            write_array(&chunk.slices, &mut reader, &mut bytes)
                .map_err(|source| EncodeError { encoding: NAME, source })?;
            metas.push(ChunkMeta::new(chunk, (bytes.len() - start) as u64));
        }
        Ok((bytes.into(), metas))
    }

    fn decode(&self, bytes: &[u8], metas: &[ChunkMeta], schema: &SchemaRef) -> Result<Vec<RecordBatch>, DecodeError> {
        let mut batches = Vec::with_capacity(metas.len());
        let mut rest = bytes;
        for meta in metas {
            let length = usize::try_from(meta.bytes).unwrap_or(usize::MAX);
            let Some((array, after)) = rest.split_at_checked(length) else { break };
            batches.push(catch_decode_panic(NAME, array, || read_array(array, schema))?);
            rest = after;
        }
        check_counts(bytes, &batches, metas)?;
        Ok(batches)
    }

    fn estimate_bytes(&self, rows: &[RowSlice]) -> u64 {
        packing::json_bytes(rows)
    }
}

impl Measure for JsonEncoding {
    /// Counts the array's two brackets.
    fn frame_bytes(&self, _: &SchemaRef) -> u64 {
        2
    }

    /// Counts the braces, the separator and the name of each column.
    fn row_bytes(&self, schema: &SchemaRef) -> u64 {
        3 + schema.fields().iter().map(|field| write::name_bytes(field.name())).sum::<u64>()
    }

    fn fixed_bytes(&self, data_type: &DataType) -> Option<u64> {
        Some(match data_type {
            DataType::Int8 | DataType::UInt8 => 4,
            DataType::Int16 | DataType::UInt16 => 6,
            DataType::Int32 | DataType::UInt32 => 11,
            DataType::Int64 | DataType::UInt64 => 20,
            // A float has up to 17 digits plus sign, point and exponent. The longest timestamp has a year after 9999, a
            // UTC offset and quotes.
            DataType::Float32 | DataType::Float64 | DataType::Date32 => 25,
            DataType::Timestamp(..) => 42,
            _ => return None,
        })
    }

    fn value_bytes(&self, field: &FieldRef, values: &ArrayRef) -> Result<Vec<u64>, ArrowError> {
        write::value_bytes(field, values)
    }

    fn repeats_strings(&self) -> bool {
        true
    }
}

fn write_array(slices: &[RowSlice], reader: &mut BlockReader, bytes: &mut Vec<u8>) -> Result<(), ArrowError> {
    bytes.push(b'[');
    let mut is_first = true;
    for slice in slices {
        write::append_rows(&reader.batch(slice)?, &mut is_first, bytes)?;
    }
    bytes.push(b']');
    Ok(())
}

/// Parses one JSON array of objects into a batch.
///
/// Arrow's reader expects objects without enclosing brackets. It is therefore configured to read the array as a single
/// list value whose items are the rows.
fn read_array(array: &[u8], schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
    let plain_fields: Vec<Field> = schema.fields().iter().map(|field| without_dictionary(field)).collect();
    let row = Field::new("row", DataType::Struct(plain_fields.into()), false);
    let mut decoder = ReaderBuilder::new_with_field(Field::new_list("rows", row, false)).build_decoder()?;
    let bytes_read = decoder.decode(array)?;
    if bytes_read != array.len() || decoder.len() != 1 {
        return Err(ArrowError::JsonError(format!(
            "{} unexpected bytes after the JSON array",
            array.len() - bytes_read
        )));
    }
    let lists = decoder.flush()?.ok_or_else(|| ArrowError::JsonError("expected a JSON array".to_owned()))?;
    let rows = lists.column(0).as_list::<i32>().value(0);
    let columns = rows.as_struct().columns().iter().zip(schema.fields());
    let columns = columns.map(|(column, field)| match field.data_type() {
        interval if times::is_interval(interval) => times::parse_intervals(column, interval),
        other => cast(column, other),
    });
    new_batch(schema, columns.collect::<Result<_, _>>()?, rows.len())
}

/// Returns the field that the JSON reader should parse. It is always nullable, because nullability is checked when the
/// batch is built.
fn without_dictionary(field: &Field) -> Field {
    let data_type = match field.data_type() {
        DataType::Dictionary(_, values) => values.as_ref(),
        interval if times::is_interval(interval) => &DataType::Utf8,
        other => other,
    };
    Field::new(field.name(), data_type.clone(), true)
}
