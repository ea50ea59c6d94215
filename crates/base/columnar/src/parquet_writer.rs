//! Writes rows as a portable Parquet file.
//!
//! Strings are plain, and timestamps in seconds are converted to milliseconds. Parquet has no unit for seconds, so a
//! reader that ignores the embedded Arrow schema would treat such timestamps as integers.

use std::io::Write;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, IntervalUnit, Schema, SchemaRef, TimeUnit};
use parquet::arrow::ArrowWriter;
use parquet::basic::{Compression, ZstdLevel};
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;

use crate::plain_strings::{cast_to_schema, map_types, with_plain_strings};

/// The maximum number of rows buffered for one row group, on the order of ten megabytes.
const ROW_GROUP_ROWS: usize = 1 << 17;
/// The maximum size of a row group in bytes, which applies when rows are long.
const ROW_GROUP_BYTES: usize = 32 << 20;

/// Writes rows as row groups.
pub struct ParquetRowWriter<W: Write + Send> {
    file_schema: SchemaRef,
    writer: ArrowWriter<W>,
}

impl<W: Write + Send> ParquetRowWriter<W> {
    /// Creates a writer for this schema. Fails if Parquet cannot store one of its types.
    pub fn new(out: W, schema: &Schema) -> Result<ParquetRowWriter<W>, ParquetError> {
        // The writer would fail only at the first row, after the response has begun.
        if let Some(field) = schema.fields().iter().find(|field| has_intervals(field.data_type())) {
            return Err(ParquetError::General(format!(
                "column {:?} has intervals, which Parquet cannot store; cast them to text or use extract(epoch FROM ...)",
                field.name()
            )));
        }
        let file_schema = Arc::new(with_millisecond_timestamps(&with_plain_strings(schema)));
        let properties = WriterProperties::builder()
            .set_max_row_group_row_count(Some(ROW_GROUP_ROWS))
            .set_max_row_group_bytes(Some(ROW_GROUP_BYTES))
            .set_compression(Compression::ZSTD(ZstdLevel::default()))
            .build();
        let writer = ArrowWriter::try_new(out, Arc::clone(&file_schema), Some(properties))?;
        Ok(ParquetRowWriter { file_schema, writer })
    }

    /// Writes a batch. Fails if a value is out of range, such as a timestamp in the far future.
    pub fn write(&mut self, batch: &RecordBatch) -> Result<(), ParquetError> {
        self.writer.write(&cast_to_schema(batch, &self.file_schema)?)
    }

    /// Writes the buffered rows and the footer, without which the file is invalid. Returns the underlying writer.
    pub fn finish(self) -> Result<W, ParquetError> {
        self.writer.into_inner()
    }
}

/// Returns whether a type contains intervals with nanoseconds. Parquet's own intervals are unsigned milliseconds.
fn has_intervals(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) | DataType::LargeList(item) => has_intervals(item.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| has_intervals(field.data_type())),
        other => *other == DataType::Interval(IntervalUnit::MonthDayNano),
    }
}

fn with_millisecond_timestamps(schema: &Schema) -> Schema {
    map_types(schema, &|data_type| match data_type {
        DataType::Timestamp(TimeUnit::Second, zone) => Some(DataType::Timestamp(TimeUnit::Millisecond, zone.clone())),
        _ => None,
    })
}
