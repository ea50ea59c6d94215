//! How many bytes the values of arrays and batches take, without those of the buffers that they are slices of.

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::DataType;

/// Bytes of the array's own values, without the rest of what it may be a slice of.
pub(super) fn array_bytes(array: &ArrayRef) -> u64 {
    // Arrow's count of a slice leaves out the bytes behind the views of the two view types. Where it cannot count a
    // type at all, the whole of its buffers is the safe side.
    let data = array.to_data();
    let own = data.get_slice_memory_size().unwrap_or_else(|_| array.get_array_memory_size());
    let behind_views = match array.data_type() {
        DataType::Utf8View => array.as_string_view().total_buffer_bytes_used(),
        DataType::BinaryView => array.as_binary_view().total_buffer_bytes_used(),
        _ => 0,
    };
    (own + behind_views) as u64
}

/// The same of one value, on average.
pub(super) fn mean_bytes(array: &ArrayRef) -> f64 {
    if array.is_empty() {
        return 0.0;
    }
    array_bytes(array) as f64 / array.len() as f64
}

/// About how many bytes a batch takes as Arrow.
pub(super) fn batch_bytes(batch: &RecordBatch) -> u64 {
    sum_over_columns(batch, |_, column| match column.as_any_dictionary_opt() {
        // The keys, and each value once; but not more values than there are rows.
        Some(dictionary) => {
            let keys = dictionary.keys().data_type().primitive_width().unwrap_or(8) as u64 * column.len() as u64;
            let values_used = dictionary.values().len().min(column.len()) as u64;
            keys + (mean_bytes(dictionary.values()) * values_used as f64).ceil() as u64
        }
        None => (mean_bytes(column) * column.len() as f64).ceil() as u64,
    })
}

/// Adds up what each column takes, by its name and its values.
pub(super) fn sum_over_columns(batch: &RecordBatch, bytes: impl Fn(&str, &ArrayRef) -> u64) -> u64 {
    let schema = batch.schema();
    schema.fields().iter().zip(batch.columns()).map(|(field, column)| bytes(field.name(), column)).sum()
}
