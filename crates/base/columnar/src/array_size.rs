//! Estimates the size of arrays and batches, counting only the sliced part of shared buffers.

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::DataType;

/// Returns the size in bytes of the array's values. For a slice, the rest of the underlying buffers is excluded.
pub(super) fn array_bytes(array: &ArrayRef) -> u64 {
    // Arrow's slice size includes all items of a list array.
    if let Some(lists) = array.as_list_opt::<i32>() {
        let offsets = lists.value_offsets();
        let start = offsets[0] as usize;
        let end = offsets[lists.len()] as usize;
        return size_of_val(offsets) as u64 + array_bytes(&lists.values().slice(start, end - start));
    }
    // Arrow's slice size omits the data buffers of the two view types. For types that it cannot measure, the full
    // buffer size is a safe overestimate.
    let data = array.to_data();
    let slice_bytes = data.get_slice_memory_size().unwrap_or_else(|_| array.get_array_memory_size());
    let view_data_bytes = match array.data_type() {
        DataType::Utf8View => array.as_string_view().total_buffer_bytes_used(),
        DataType::BinaryView => array.as_binary_view().total_buffer_bytes_used(),
        _ => 0,
    };
    (slice_bytes + view_data_bytes) as u64
}

/// Returns the mean size of one value in bytes.
pub(super) fn mean_bytes(array: &ArrayRef) -> f64 {
    if array.is_empty() {
        return 0.0;
    }
    array_bytes(array) as f64 / array.len() as f64
}

/// Estimates the size of a batch in Arrow format, in bytes.
pub fn batch_bytes(batch: &RecordBatch) -> u64 {
    sum_over_columns(batch, |_, column| match column.as_any_dictionary_opt() {
        // Count the keys and each dictionary value once, up to one value per row.
        Some(dictionary) => {
            let keys = dictionary.keys().data_type().primitive_width().unwrap_or(8) as u64 * column.len() as u64;
            let values_used = dictionary.values().len().min(column.len()) as u64;
            keys + (mean_bytes(dictionary.values()) * values_used as f64).ceil() as u64
        }
        None => (mean_bytes(column) * column.len() as f64).ceil() as u64,
    })
}

/// Sums `bytes(name, column)` over all columns.
pub(super) fn sum_over_columns(batch: &RecordBatch, bytes: impl Fn(&str, &ArrayRef) -> u64) -> u64 {
    let schema = batch.schema();
    schema.fields().iter().zip(batch.columns()).map(|(field, column)| bytes(field.name(), column)).sum()
}
