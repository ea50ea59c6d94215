//! Encodes and decodes partitions as Parquet files.
//!
//! arrow-rs writes no page checksums and trusts its input, so callers must verify the digest of the whole file before
//! decoding it.
//!
//! Invariant: decoding returns exactly the encoded batch, including its types and dictionaries.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::{CastOptions, cast_with_options, concat_batches};
use arrow::datatypes::{DataType, SchemaRef, TimeUnit};
use arrow::error::ArrowError;
use bytes::Bytes;
use overlay_core::TableSchema;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::basic::{Compression, ZstdLevel};
use parquet::errors::ParquetError;
use parquet::file::metadata::SortingColumn;
use parquet::file::properties::WriterProperties;

use crate::rows::concat_rows;
use crate::schema::{check_file_schema, parquet_schema};

/// The number of values passed to a column writer at a time, if the zone size is a multiple of it.
const WRITE_BATCH_VALUES: usize = 1024;

/// Encodes a batch as one zstd-compressed row group whose pages end at zone boundaries. The file includes statistics,
/// the sort order and the Arrow schema, so that dictionary columns are restored as dictionaries.
pub(crate) fn encode(schema: &TableSchema, batch: &RecordBatch, zone_rows: usize) -> Result<Vec<u8>, ParquetError> {
    // A page can end only at the end of a write batch.
    let write_batch_size = if zone_rows.is_multiple_of(WRITE_BATCH_VALUES) { WRITE_BATCH_VALUES } else { zone_rows };
    let properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::try_new(1)?))
        .set_max_row_group_row_count(Some(batch.num_rows().max(1)))
        .set_data_page_row_count_limit(zone_rows)
        .set_write_batch_size(write_batch_size)
        .set_sorting_columns(sorting_columns(schema))
        .build();
    let batch = with_types_of(batch, &parquet_schema(schema.arrow()))?;
    let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), Some(properties))?;
    writer.write(&batch)?;
    writer.into_inner()
}

/// Returns the sort order. Parquet refers to leaf columns, which are the table's columns only if none is nested.
fn sorting_columns(schema: &TableSchema) -> Option<Vec<SortingColumn>> {
    let ascending = |column: usize| SortingColumn { column_idx: column as i32, descending: false, nulls_first: false };
    let is_flat = schema.columns.iter().all(|column| !column.data_type.is_nested());
    let columns: Vec<_> = schema.sort_columns().into_iter().map(ascending).collect();
    (is_flat && !columns.is_empty()).then_some(columns)
}

/// Converts the batch's timestamps to the units of `schema`.
fn with_types_of(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
    let columns = batch.columns().iter().zip(schema.fields());
    let columns = columns.map(|(column, field)| cast_time_unit(column, field.data_type())).collect::<Result<_, _>>()?;
    RecordBatch::try_new(Arc::clone(schema), columns)
}

/// Converts a time column to the unit of `data_type`, and fails on overflow. Returns other columns unchanged.
pub(crate) fn cast_time_unit(column: &ArrayRef, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    match data_type {
        DataType::Timestamp(TimeUnit::Second | TimeUnit::Millisecond, _) | DataType::Time32(_) => {
            cast_with_options(column, data_type, &CastOptions { safe: false, ..CastOptions::default() })
        }
        _ => Ok(Arc::clone(column)),
    }
}

/// Decodes a file whose digest has been verified. On failure, returns a description of the problem.
pub(crate) fn decode(schema: &TableSchema, file: Vec<u8>) -> Result<RecordBatch, String> {
    // Report a decoder panic as a corrupt file instead of crashing the process.
    let decoded = catch_unwind(AssertUnwindSafe(|| decode_batches(file.into())));
    let batch = decoded.map_err(|_| "the Parquet decoder panicked".to_owned())?.map_err(|error| error.to_string())?;
    check_file_schema(&batch.schema(), schema.arrow())?;
    let rows = with_types_of(&batch, schema.arrow()).and_then(|batch| concat_rows(schema, &[batch]));
    rows.map_err(|error| error.to_string())
}

fn decode_batches(file: Bytes) -> Result<RecordBatch, ParquetError> {
    let builder = ParquetRecordBatchReaderBuilder::try_new(file)?;
    let schema = Arc::clone(builder.schema());
    let rows = usize::try_from(builder.metadata().file_metadata().num_rows()).unwrap_or(1).max(1);
    let mut batches = builder.with_batch_size(rows).build()?.collect::<Result<Vec<_>, _>>()?;
    match batches.len() {
        1 => Ok(batches.remove(0)),
        _ => Ok(concat_batches(&schema, &batches)?),
    }
}
