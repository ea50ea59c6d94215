//! Builds and splits the record batches that scans and operators compute with.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, MutableArrayData, RecordBatch, RecordBatchOptions, make_array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use datafusion::common::Result;

/// The number of rows in an output batch. It is DataFusion's default.
pub(crate) const BATCH_ROWS: usize = 8192;

/// Returns a schema of nullable columns that are used only by position.
pub fn schema_of(types: impl Iterator<Item = DataType>) -> SchemaRef {
    Arc::new(Schema::new(types.map(|data_type| Field::new("", data_type, true)).collect::<Vec<_>>()))
}

/// Builds a batch, which may have no columns.
pub fn new_batch(schema: &SchemaRef, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch, ArrowError> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)
}

/// Builds a batch whose columns are used only by position.
pub(crate) fn batch_of(columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
    let schema = schema_of(columns.iter().map(|column| column.data_type().clone()));
    Ok(new_batch(&schema, columns, rows)?)
}

/// Splits rows into batches of their own memory. A consumer that retains a slice is charged for its whole buffer.
pub(crate) fn split_into_batches(rows: RecordBatch) -> impl Iterator<Item = Result<RecordBatch>> + Send {
    (0..rows.num_rows()).step_by(BATCH_ROWS).map(move |start| {
        let len = BATCH_ROWS.min(rows.num_rows() - start);
        let copy = |column: &ArrayRef| -> Result<ArrayRef> {
            let data = column.to_data();
            let mut copy = MutableArrayData::new(vec![&data], false, len);
            copy.try_extend(0, start, start + len)?;
            let copy = make_array(copy.freeze());
            // Views must not keep the strings of other rows alive. If many rows share a long string, however,
            // compacting would copy it for each row without reserving the memory.
            Ok(match copy.as_string_view_opt() {
                Some(views) if views.total_buffer_bytes_used() < views.get_buffer_memory_size() => Arc::new(views.gc()),
                _ => copy,
            })
        };
        let columns = rows.columns().iter().map(copy).collect::<Result<_>>()?;
        Ok(new_batch(rows.schema_ref(), columns, len)?)
    })
}
