//! Combines and filters batches that have the columns of [`readings`], with plain strings.

use std::sync::Arc;

use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::compute::{concat_batches, filter_record_batch};
use arrow::datatypes::Float64Type;
use arrow::error::ArrowError;
use overlay_cluster::jobs::Area;
use overlay_columnar::plain_strings::{cast_to_schema, with_plain_strings};
use overlay_core::readings;
use overlay_core::table::Granularity;

/// Concatenates readings, and decodes their dictionaries.
pub fn concat(batches: &[RecordBatch]) -> Result<RecordBatch, ArrowError> {
    let schema = Arc::new(with_plain_strings(readings::table(Granularity::Day).arrow()));
    concat_batches(&schema, &batches.iter().map(|batch| cast_to_schema(batch, &schema)).collect::<Result<Vec<_>, _>>()?)
}

/// Keeps the readings that have a position in `area`.
pub fn within(rows: &RecordBatch, area: Area) -> Result<RecordBatch, ArrowError> {
    let latitudes = rows["latitude"].as_primitive::<Float64Type>();
    let longitudes = rows["longitude"].as_primitive::<Float64Type>();
    let is_inside = BooleanArray::from_binary(latitudes, longitudes, |north, east| area.contains(north, east));
    filter_record_batch(rows, &is_inside)
}

/// Quotes a field of a CSV file.
pub(super) fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "\"\"").replace(char::is_control, " "))
}

/// Keeps the valid readings.
pub fn valid(rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    filter_record_batch(rows, rows["valid"].as_boolean())
}
