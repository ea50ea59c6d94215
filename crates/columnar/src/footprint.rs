//! What a batch costs in memory.
//!
//! Rows that came packed and stay so cost their block. A batch is often a slice whose parent it shares with others, so
//! what arrow reports for its buffers would count the same bytes many times. Counted here are the bytes of the batch's
//! own rows, plus its dictionaries, which the caller counts once however many batches point to them. Invariant: the
//! cost of a batch is the same whenever it is asked.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use overlay_core::lengths::in_32_bits;

use crate::RowSlice;
use crate::array_size::array_bytes;

/// Bookkeeping per column of a batch: the array's own structure and its reference counts, rounded up.
const COLUMN_BYTES: u64 = 128;

/// Rows of a batch that are copied out of the buffers they came in. More: copying takes longer than it is worth.
const COMPACTED_BYTES_MAX: u64 = 64 << 10;

/// What one batch costs.
#[derive(Debug, Clone)]
pub struct Footprint {
    /// Bytes of the rows themselves, without dictionaries.
    pub rows_bytes: u64,
    /// The dictionaries the rows point to; the same one may be listed twice.
    pub dictionaries: Vec<Dictionary>,
}

/// A dictionary, told apart by where its values lie. That is good only as long as somebody holds them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Dictionary {
    address: usize,
    values: usize,
    /// Bytes of its values.
    pub bytes: u64,
}

/// The cost of `arrived`.
pub fn of(arrived: &RowSlice) -> Footprint {
    match arrived {
        RowSlice::Batch(batch) => of_batch(batch),
        // Some rows of a block keep the whole of it in memory.
        RowSlice::Packed { block, .. } => {
            Footprint { rows_bytes: COLUMN_BYTES + block.bytes().len() as u64, dictionaries: Vec::new() }
        }
    }
}

/// The same rows without the buffers of which they are a small part: these would stay in memory as long, and nobody
/// counts them. What is larger is left as it is: its parent's other rows are most likely kept as well.
pub fn compacted(arrived: RowSlice) -> RowSlice {
    let RowSlice::Batch(batch) = &arrived else { return arrived };
    let own: u64 = batch.columns().iter().map(|column| COLUMN_BYTES + array_bytes(column)).sum();
    let held: usize = batch.columns().iter().map(|column| column.get_buffer_memory_size()).sum();
    if own > COMPACTED_BYTES_MAX || held as u64 <= 2 * own {
        return arrived;
    }
    let rows = UInt32Array::from_iter_values(0..in_32_bits(batch.num_rows()));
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
        Err(_) => arrived,
    }
}

fn of_batch(batch: &RecordBatch) -> Footprint {
    let mut footprint = Footprint { rows_bytes: 0, dictionaries: Vec::new() };
    for column in batch.columns() {
        let keys: ArrayRef = match column.as_any_dictionary_opt() {
            Some(dictionary) => {
                footprint.dictionaries.extend(dictionary_of(dictionary.values()));
                dictionary_keys(dictionary)
            }
            None => Arc::clone(column),
        };
        footprint.rows_bytes += COLUMN_BYTES + array_bytes(&keys);
    }
    footprint
}

fn dictionary_keys(dictionary: &dyn arrow::array::AnyDictionaryArray) -> ArrayRef {
    dictionary.keys().slice(0, dictionary.len())
}

/// None for an empty dictionary: it costs nothing and has no address of its own.
fn dictionary_of(values: &ArrayRef) -> Option<Dictionary> {
    let address = values.to_data().buffers().first()?.as_ptr() as usize;
    (!values.is_empty()).then(|| Dictionary { address, values: values.len(), bytes: array_bytes(values) })
}

#[cfg(test)]
mod tests {
    use arrow::array::{Int64Array, StringViewArray};

    use super::*;

    #[test]
    fn a_few_rows_keep_no_large_buffers() {
        let texts = (0..10_000).map(|number| Some(format!("a text that is too long for its view: {number}")));
        let columns: [(&str, ArrayRef); 2] = [
            ("number", Arc::new(Int64Array::from_iter_values(0..10_000))),
            ("text", Arc::new(StringViewArray::from_iter(texts))),
        ];
        let all = RecordBatch::try_from_iter(columns).unwrap();
        let few = all.slice(5_000, 3);
        let RowSlice::Batch(copy) = compacted(RowSlice::from(few.clone())) else { panic!("it stays a batch") };
        assert_eq!(copy, few);
        assert!(copy.get_array_memory_size() < 2_000, "{}", copy.get_array_memory_size());
        let RowSlice::Batch(same) = compacted(RowSlice::from(all.clone())) else { panic!("it stays a batch") };
        assert!(Arc::ptr_eq(same.column(0), all.column(0)), "all rows are not copied");
    }
}
