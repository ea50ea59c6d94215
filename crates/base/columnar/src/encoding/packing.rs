//! Decides how many chunks go into one message.
//!
//! Sending small chunks individually is wasteful, because each Arrow message repeats the schema and dictionaries.
//! Chunks are therefore added while another of the same size as the last would still fit. A chunk is never split: one
//! that exceeds the target becomes its own message, whose size [`super::size`] bounds.

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Field};

use crate::RowSlice;
use crate::array_size::{batch_bytes, mean_bytes, sum_over_columns};

/// The target size of an encoded message, large enough to make the per-message overhead negligible.
pub const TARGET_MESSAGE_BYTES: u64 = 1 << 20;

/// The maximum size of a number or timestamp in JSON. The longest float has 24 characters; a timestamp with its UTC
/// offset is about as long and needs two quotes.
const JSON_NUMBER_BYTES: f64 = 26.0;

/// Tracks the estimated size of a message while chunks are added.
pub struct MessagePacker {
    target_bytes: u64,
    bytes: u64,
}

impl MessagePacker {
    /// Starts an empty message with the given target size.
    pub fn new(target_bytes: u64) -> MessagePacker {
        MessagePacker { target_bytes, bytes: 0 }
    }

    /// Adds a chunk of the given estimated size and returns whether another of that size would fit. The chunk is always
    /// accepted, because a message needs at least one.
    pub fn add(&mut self, chunk_bytes: u64) -> bool {
        self.bytes = self.bytes.saturating_add(chunk_bytes);
        self.bytes.saturating_add(chunk_bytes) <= self.target_bytes
    }

    /// Returns the estimated size of the message in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// Estimates the size of these rows in Arrow format, in bytes.
pub(super) fn arrow_bytes(slices: &[RowSlice]) -> u64 {
    let value_width = |field: &Field| match field.data_type() {
        DataType::Dictionary(key, _) => key.primitive_width().unwrap_or(8),
        other => other.primitive_width().unwrap_or(16),
    };
    sum_over_slices(slices, batch_bytes, |field| value_width(field) as u64)
}

/// Estimates the size of these rows as JSON, including the quotes, name, colon and comma of each value.
pub(super) fn json_bytes(slices: &[RowSlice]) -> u64 {
    sum_over_slices(slices, json_batch_bytes, |field| field.name().len() as u64 + 4 + JSON_NUMBER_BYTES as u64)
}

/// Estimates the JSON size of a batch. A string needs 2 bytes for its quotes, and each value needs 4 bytes for the
/// quotes around its name, the colon and the comma.
fn json_batch_bytes(batch: &RecordBatch) -> u64 {
    sum_over_columns(batch, |name, column| {
        let value_bytes = match column.as_any_dictionary_opt() {
            Some(dictionary) => mean_bytes(dictionary.values()) + 2.0,
            None if is_string(column.data_type()) => mean_bytes(column) + 2.0,
            None => JSON_NUMBER_BYTES.max(mean_bytes(column) * 3.0),
        };
        ((value_bytes + name.len() as f64 + 4.0) * column.len() as f64).ceil() as u64
    })
}

/// Sums the estimated sizes of `slices`. For a block that is still encoded, its encoded size approximates its strings,
/// and `value_width` adds a fixed number of bytes per row for each column.
fn sum_over_slices(
    slices: &[RowSlice],
    batch_size: impl Fn(&RecordBatch) -> u64,
    value_width: impl Fn(&Field) -> u64,
) -> u64 {
    let bytes = |slice: &RowSlice| match slice {
        RowSlice::Batch(batch) => batch_size(batch),
        RowSlice::Packed { block, rows, .. } => {
            let row_bytes: u64 = block.schema().fields().iter().map(|field| value_width(field)).sum();
            row_bytes * *rows as u64 + packed_bytes(slice)
        }
    };
    slices.iter().map(bytes).sum()
}

/// Estimates the size of these rows in a row block, in bytes.
pub(super) fn packed_bytes(slice: &RowSlice) -> u64 {
    match slice {
        RowSlice::Batch(batch) => batch_bytes(batch),
        RowSlice::Packed { block, rows, .. } => block.bytes().len() as u64 * *rows as u64 / block.rows().max(1) as u64,
    }
}

fn is_string(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
}
