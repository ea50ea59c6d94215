//! Memory accounting for batches and blocks.
//!
//! Rows that remain encoded cost the size of their block. A batch is often a slice of buffers that it shares with other
//! batches, so Arrow's buffer sizes would count the same bytes many times. This module counts only the batch's own
//! rows. It lists dictionaries separately, so that the caller can count each once however many batches reference it.
//!
//! Invariant: the footprint of a batch never changes.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use overlay_core::lengths::to_u32;

use crate::RowSlice;
use crate::array_size::array_bytes;

/// The overhead per column of a batch, rounded up: the array struct and its reference counts.
const COLUMN_OVERHEAD_BYTES: u64 = 128;

/// The largest batch that is copied out of its parent buffers. For larger ones, copying costs more than it saves.
const COMPACTED_BYTES_MAX: u64 = 64 << 10;

/// The memory cost of one batch.
#[derive(Debug, Clone)]
pub struct Footprint {
    /// The size of the rows in bytes, excluding dictionaries.
    pub rows_bytes: u64,
    /// The dictionaries that the rows reference. May contain duplicates.
    pub dictionaries: Vec<Dictionary>,
}

/// A dictionary, identified by the address of its values. The identity is valid only while those values are alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Dictionary {
    address: usize,
    value_count: usize,
    /// The size of the values in bytes.
    pub bytes: u64,
}

/// Returns the memory cost of `slice`.
pub fn measure(slice: &RowSlice) -> Footprint {
    match slice {
        RowSlice::Batch(batch) => measure_batch(batch),
        // Any slice of a block keeps the whole block in memory.
        RowSlice::Packed { block, .. } => {
            Footprint { rows_bytes: COLUMN_OVERHEAD_BYTES + block.bytes().len() as u64, dictionaries: Vec::new() }
        }
    }
}

/// Copies a small slice out of much larger parent buffers, which it would otherwise keep alive without being charged
/// for them. Large slices are returned unchanged, because the parent's other rows are probably retained too.
pub fn compact_slice(slice: RowSlice) -> RowSlice {
    let RowSlice::Batch(batch) = &slice else { return slice };
    let slice_bytes: u64 = batch.columns().iter().map(|column| COLUMN_OVERHEAD_BYTES + array_bytes(column)).sum();
    let buffer_bytes: usize = batch.columns().iter().map(|column| column.get_buffer_memory_size()).sum();
    if slice_bytes > COMPACTED_BYTES_MAX || buffer_bytes as u64 <= 2 * slice_bytes {
        return slice;
    }
    let rows = UInt32Array::from_iter_values(0..to_u32(batch.num_rows()));
    let copy = |column: &ArrayRef| -> Result<ArrayRef, ArrowError> {
        let copy = take(column, &rows, None)?;
        Ok(match copy.data_type() {
            DataType::Utf8View => Arc::new(copy.as_string_view().gc()),
            DataType::BinaryView => Arc::new(copy.as_binary_view().gc()),
            _ => copy,
        })
    };
    let columns = batch.columns().iter().map(copy).collect::<Result<Vec<_>, _>>();
    match columns.and_then(|columns| RecordBatch::try_new(batch.schema(), columns)) {
        Ok(copy) => RowSlice::from(copy),
        Err(_) => slice,
    }
}

fn measure_batch(batch: &RecordBatch) -> Footprint {
    let mut footprint = Footprint { rows_bytes: 0, dictionaries: Vec::new() };
    for column in batch.columns() {
        let keys: ArrayRef = match column.as_any_dictionary_opt() {
            Some(dictionary) => {
                footprint.dictionaries.extend(identify_dictionary(dictionary.values()));
                dictionary.keys().slice(0, dictionary.len())
            }
            None => Arc::clone(column),
        };
        footprint.rows_bytes += COLUMN_OVERHEAD_BYTES + array_bytes(&keys);
    }
    footprint
}

/// Identifies a dictionary. Returns `None` for an empty one, which costs nothing and has no unique address.
fn identify_dictionary(values: &ArrayRef) -> Option<Dictionary> {
    let address = values.to_data().buffers().first()?.as_ptr() as usize;
    (!values.is_empty()).then(|| Dictionary { address, value_count: values.len(), bytes: array_bytes(values) })
}

#[cfg(test)]
mod tests {
    use arrow::array::{Int64Array, StringViewArray};

    use super::*;

    #[test]
    fn small_slice_releases_parent_buffers() {
        let strings = (0..10_000).map(|number| Some(format!("a text that is too long for its view: {number}")));
        let columns: [(&str, ArrayRef); 2] = [
            ("number", Arc::new(Int64Array::from_iter_values(0..10_000))),
            ("text", Arc::new(StringViewArray::from_iter(strings))),
        ];
        let full_batch = RecordBatch::try_from_iter(columns).unwrap();
        let small_slice = full_batch.slice(5_000, 3);
        let RowSlice::Batch(copy) = compact_slice(RowSlice::from(small_slice.clone())) else {
            panic!("expected a batch")
        };
        assert_eq!(copy, small_slice);
        assert!(copy.get_array_memory_size() < 2_000, "{}", copy.get_array_memory_size());
        let RowSlice::Batch(unchanged) = compact_slice(RowSlice::from(full_batch.clone())) else {
            panic!("expected a batch")
        };
        assert!(Arc::ptr_eq(unchanged.column(0), full_batch.column(0)), "a full batch must not be copied");
    }
}
