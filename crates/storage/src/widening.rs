//! Converts a partition to the wider types of its table, without changing a value.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, make_array, new_null_array};
use arrow::compute::cast;
use arrow::compute::kernels::cmp::distinct;
use arrow::datatypes::{DataType, TimeUnit};
use arrow::error::ArrowError;
use arrow::util::display::array_value_to_string;
use overlay_core::TableSchema;
use overlay_core::table::ColumnDef;

use crate::rows::sort_rows;
use crate::{Error, PartitionReplica};

/// Returns the rows of a partition with the types of `schema`, which [includes](TableSchema::includes) its own.
///
/// # Errors
/// [`Error::CannotWiden`] if a value would change, or two keys would become equal.
pub fn widen(partition: &PartitionReplica, schema: &TableSchema) -> Result<PartitionReplica, Error> {
    let encode_error = |error: ArrowError| Error::Encode { date: partition.id().date, source: error.into() };
    let rows = partition.rows()?;
    let mut columns = Vec::new();
    for ((values, old), new) in rows.columns().iter().zip(&partition.schema().columns).zip(&schema.columns) {
        let widened = widen_column(values, old, &new.data_type).map_err(encode_error)?;
        if let Some(value) = first_changed(values, old, &widened).map_err(encode_error)? {
            let ColumnDef { name, data_type, .. } = new;
            return Err(Error::CannotWiden(format!(
                "column {name:?} has the value {value}, which {data_type} cannot hold"
            )));
        }
        columns.push((&new.name, widened));
    }
    let sorted =
        RecordBatch::try_from_iter(columns).and_then(|rows| sort_rows(schema, &[rows])).map_err(encode_error)?;
    if sorted.num_rows() < rows.num_rows() {
        return Err(Error::CannotWiden("some keys differ only in how they spell a missing value".to_owned()));
    }
    PartitionReplica::from_rows(schema, &sorted, partition.id().digest)
}

fn widen_column(values: &ArrayRef, old: &ColumnDef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    match (values.data_type(), to) {
        (from, _) if from == to => Ok(Arc::clone(values)),
        (_, DataType::Utf8) => cast(values, to),
        _ if old.is_untyped => Ok(new_null_array(to, values.len())),
        // A direct cast would turn 0.1 into 0.10000000149. The importer also converts through text.
        (DataType::Float32 | DataType::Decimal128(..), DataType::Float64) => cast(&cast(values, &DataType::Utf8)?, to),
        // A cast between timestamps checks for overflow.
        (DataType::Date32, DataType::Timestamp(unit, _)) => {
            let seconds = cast(values, &DataType::Timestamp(TimeUnit::Second, None))?;
            let ticks = cast(&seconds, &DataType::Timestamp(*unit, None))?;
            ticks.into_data().into_builder().data_type(to.clone()).build().map(make_array)
        }
        _ => cast(values, to),
    }
}

/// Returns the first value that cannot be restored from `widened`.
fn first_changed(values: &ArrayRef, old: &ColumnDef, widened: &ArrayRef) -> Result<Option<String>, ArrowError> {
    if old.is_untyped || values.data_type() == widened.data_type() {
        return Ok(None);
    }
    let is_changed = distinct(values, &cast(widened, values.data_type())?)?;
    is_changed.values().set_indices().next().map(|row| array_value_to_string(values, row)).transpose()
}
