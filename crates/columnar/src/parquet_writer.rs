//! Rows as a Parquet file that everybody reads: plain texts, and times in milliseconds, because Parquet has none in
//! seconds and a reader that does not know Arrow's own schema would take them for numbers.

use std::io::Write;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, IntervalUnit, Schema, SchemaRef, TimeUnit};
use parquet::arrow::ArrowWriter;
use parquet::basic::{Compression, ZstdLevel};
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;

use crate::plain_strings::{in_schema, with_plain_texts, with_types};

/// Rows that are in memory until they are written: some ten megabytes.
const ROW_GROUP_ROWS: usize = 1 << 17;
/// The same where rows are long.
const ROW_GROUP_BYTES: usize = 32 << 20;

/// Writes rows as row groups.
pub struct ParquetRows<W: Write + Send> {
    written: SchemaRef,
    writer: ArrowWriter<W>,
}

impl<W: Write + Send> ParquetRows<W> {
    /// For rows of this schema. Fails if Parquet has no place for one of its types.
    pub fn new(out: W, schema: &Schema) -> Result<ParquetRows<W>, ParquetError> {
        // The writer would fail only at the first row, after the response has begun.
        if let Some(field) = schema.fields().iter().find(|field| has_intervals(field.data_type())) {
            return Err(ParquetError::General(format!(
                "column {:?} has intervals, which Parquet cannot store; cast them to text or use extract(epoch FROM ...)",
                field.name()
            )));
        }
        let written = Arc::new(in_millis(&with_plain_texts(schema)));
        let properties = WriterProperties::builder()
            .set_max_row_group_row_count(Some(ROW_GROUP_ROWS))
            .set_max_row_group_bytes(Some(ROW_GROUP_BYTES))
            .set_compression(Compression::ZSTD(ZstdLevel::default()))
            .build();
        let writer = ArrowWriter::try_new(out, Arc::clone(&written), Some(properties))?;
        Ok(ParquetRows { written, writer })
    }

    /// Takes rows. An error for a value that has no place, as a time too far from now.
    pub fn write(&mut self, batch: &RecordBatch) -> Result<(), ParquetError> {
        self.writer.write(&in_schema(batch, &self.written)?)
    }

    /// Writes what is left and the footer, without which it is no Parquet. Gives the place back.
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

fn in_millis(schema: &Schema) -> Schema {
    with_types(schema, &|data_type| match data_type {
        DataType::Timestamp(TimeUnit::Second, zone) => Some(DataType::Timestamp(TimeUnit::Millisecond, zone.clone())),
        _ => None,
    })
}
