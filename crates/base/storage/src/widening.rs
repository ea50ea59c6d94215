//! Converts a partition to the wider types of its table, and new values to those types, without changing a value.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, make_array, new_null_array};
use arrow::compute::kernels::cmp::distinct;
use arrow::compute::{cast, nullif, or};
use arrow::datatypes::{DataType, TimeUnit};
use arrow::error::ArrowError;
use arrow::util::display::array_value_to_string;
use overlay_columnar::float_order::canonical_floats;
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

/// Converts values to the type `to`, with null in place of each that cannot be restored from the result. Different
/// values therefore stay different: the string `7` becomes an integer, and `007` does not.
pub fn convert_exactly(values: &ArrayRef, to: &DataType) -> ArrayRef {
    try_convert_exactly(values, to).unwrap_or_else(|_| new_null_array(to, values.len()))
}

fn try_convert_exactly(values: &ArrayRef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    use DataType::{Decimal128, Dictionary, Float32, Float64, Utf8};
    let from = values.data_type();
    let converted = match (from, to) {
        _ if from == to => return Ok(Arc::clone(values)),
        (Utf8 | Dictionary(..), Utf8 | Dictionary(..)) => return cast(values, to),
        (Dictionary(..), _) => return try_convert_exactly(&cast(values, &Utf8)?, to),
        (_, Float32) if from.is_integer() => return try_convert_exactly(&try_convert_exactly(values, &Float64)?, to),
        // A direct cast multiplies by a power of ten, which adds digits.
        (Float64, Decimal128(..)) => cast(&cast(values, &Utf8)?, to)?,
        _ => canonical_floats(&convert(values, to)?),
    };
    let values = canonical_floats(values);
    let mut is_changed = distinct(&values, &convert(&converted, from)?)?;
    if *to == Float32 {
        // Widening reads a REAL by its digits, and a query by its bits. Both must give the value.
        is_changed = or(&is_changed, &distinct(&values, &cast(&converted, from)?)?)?;
    }
    nullif(&converted, &is_changed)
}

/// Converts stored values of the column `old` to its wider type, without checking that they stay the same.
pub fn widen_column(values: &ArrayRef, old: &ColumnDef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    if old.is_untyped && values.data_type() != to && *to != DataType::Utf8 {
        return Ok(new_null_array(to, values.len()));
    }
    convert(values, to)
}

fn convert(values: &ArrayRef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    match (values.data_type(), to) {
        (from, _) if from == to => Ok(Arc::clone(values)),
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

#[cfg(test)]
mod tests {
    use arrow::array::{Float64Array, Int64Array, StringArray, TimestampNanosecondArray, UInt64Array};
    use overlay_core::table::dictionary_type;

    use super::*;

    /// Returns the converted values, separated by spaces and with `-` for null.
    fn converted(values: &dyn Array, to: DataType) -> String {
        let values = convert_exactly(&make_array(values.to_data()), &to);
        assert_eq!(*values.data_type(), to);
        let format = |row| if values.is_null(row) { "-".into() } else { array_value_to_string(&values, row).unwrap() };
        (0..values.len()).map(format).collect::<Vec<String>>().join(" ")
    }

    #[test]
    fn numbers_are_never_rounded() {
        let floats = Float64Array::from(vec![7.0, -0.0, 0.5, 7.33, 300.0, f64::from(0.1_f32)]);
        assert_eq!(converted(&floats, DataType::Int8), "7 0 - - - -");
        assert_eq!(converted(&floats, DataType::Float32), "7.0 0.0 0.5 - 300.0 -");
        assert_eq!(converted(&floats, DataType::Decimal128(4, 2)), "7.00 0.00 0.50 7.33 - -");
        let integers = Int64Array::from(vec![-7, (1 << 24) + 1, (1 << 53) + 1, i64::MAX]);
        assert_eq!(converted(&integers, DataType::Float64), "-7.0 16777217.0 - -");
        assert_eq!(converted(&integers, DataType::Float32), "-7.0 - - -");
        assert_eq!(converted(&UInt64Array::from(vec![7, u64::MAX]), DataType::Int64), "7 -");
    }

    #[test]
    fn different_strings_and_times_stay_different() {
        let tags = cast(&StringArray::from(vec!["7", "007", "+7", "7.0", "x"]), &dictionary_type()).unwrap();
        assert_eq!(converted(&tags, DataType::Int64), "7 - - - -");
        assert_eq!(converted(&tags, DataType::Float64), "- - - 7.0 -");
        assert_eq!(converted(&tags, DataType::Utf8), "7 007 +7 7.0 x");
        let times = TimestampNanosecondArray::from(vec![0, 1, 1_000_000_000]).with_timezone("UTC");
        assert_eq!(converted(&times, DataType::Date32), "1970-01-01 - -");
        let seconds = DataType::Timestamp(TimeUnit::Second, None);
        assert_eq!(converted(&times, seconds), "1970-01-01T00:00:00 - 1970-01-01T00:00:01");
    }
}
