//! Upper bounds on the size of values in Arrow format.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, OffsetSizeTrait};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, FieldRef, SchemaRef};

/// Returns the size in bytes of one value, or `None` if the type has a variable width.
pub(in crate::encoding) fn arrow_fixed_bytes(data_type: &DataType) -> Option<u64> {
    match data_type {
        DataType::Null => Some(0),
        DataType::Boolean => Some(1),
        DataType::FixedSizeBinary(bytes) => u64::try_from(*bytes).ok(),
        other => other.primitive_width().map(|bytes| bytes as u64),
    }
}

/// Returns the size in bytes of each value, including nested values.
pub(in crate::encoding) fn arrow_value_bytes(values: &ArrayRef) -> Vec<u64> {
    if let Some(bytes) = arrow_fixed_bytes(values.data_type()) {
        return vec![bytes; values.len()];
    }
    match values.data_type() {
        DataType::Utf8 => string_sizes(values.as_string::<i32>().offsets()),
        DataType::LargeUtf8 => string_sizes(values.as_string::<i64>().offsets()),
        DataType::Binary => string_sizes(values.as_binary::<i32>().offsets()),
        DataType::LargeBinary => string_sizes(values.as_binary::<i64>().offsets()),
        // Each value takes a 16-byte view, one byte for validity, and its data. The low four bytes of a view hold the
        // data's length.
        DataType::Utf8View => values.as_string_view().views().iter().map(|view| 17 + u64::from(*view as u32)).collect(),
        DataType::BinaryView => {
            values.as_binary_view().views().iter().map(|view| 17 + u64::from(*view as u32)).collect()
        }
        DataType::Dictionary(key, _) => {
            let dictionary = values.as_any_dictionary();
            let key_bytes = 1 + key_bytes(key);
            if dictionary.values().is_empty() {
                return vec![key_bytes; values.len()];
            }
            let bytes = arrow_value_bytes(dictionary.values());
            dictionary.normalized_keys().into_iter().map(|key| key_bytes + bytes[key]).collect()
        }
        DataType::List(_) => list_sizes(values.as_list::<i32>().offsets(), values.as_list::<i32>().values()),
        DataType::LargeList(_) => list_sizes(values.as_list::<i64>().offsets(), values.as_list::<i64>().values()),
        DataType::Map(..) => {
            let entries: ArrayRef = Arc::new(values.as_map().entries().clone());
            list_sizes(values.as_map().offsets(), &entries)
        }
        DataType::FixedSizeList(_, size) => {
            let item_bytes = arrow_value_bytes(values.as_fixed_size_list().values());
            match usize::try_from(*size) {
                Ok(size @ 1..) => item_bytes.chunks(size).map(|items| 1 + items.iter().sum::<u64>()).collect(),
                _ => vec![1; values.len()],
            }
        }
        DataType::Struct(_) => {
            let mut bytes = vec![1; values.len()];
            for column in values.as_struct().columns() {
                bytes.iter_mut().zip(arrow_value_bytes(column)).for_each(|(sum, field_bytes)| *sum += field_bytes);
            }
            bytes
        }
        // The IPC writer does not slice these rare types, so each row is charged for the whole array.
        _ => vec![values.get_array_memory_size() as u64; values.len()],
    }
}

/// Returns the size in bytes of a dictionary key.
pub(super) fn key_bytes(key: &DataType) -> u64 {
    key.primitive_width().unwrap_or(8) as u64
}

fn string_sizes<O: OffsetSizeTrait>(offsets: &OffsetBuffer<O>) -> Vec<u64> {
    offsets.lengths().map(|length| 1 + size_of::<O>() as u64 + length as u64).collect()
}

fn list_sizes<O: OffsetSizeTrait>(offsets: &OffsetBuffer<O>, values: &ArrayRef) -> Vec<u64> {
    let item_bytes = arrow_value_bytes(values);
    let list_bytes = |ends: &[O]| item_bytes[ends[0].as_usize()..ends[1].as_usize()].iter().sum::<u64>();
    offsets.windows(2).map(|ends| 1 + size_of::<O>() as u64 + list_bytes(ends)).collect()
}

/// Returns the overhead of a chunk in an Arrow stream: metadata and padding for each buffer, and a separate message for
/// each dictionary. The bound allows 512 bytes per chunk and 96 per buffer.
pub(in crate::encoding) fn arrow_frame_bytes(schema: &SchemaRef) -> u64 {
    fn buffer_count(data_type: &DataType) -> u64 {
        match data_type {
            DataType::Dictionary(_, values) => 8 + buffer_count(values),
            DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
                3 + buffer_count(item.data_type())
            }
            DataType::Map(item, _) => 3 + buffer_count(item.data_type()),
            DataType::Struct(fields) => fields.iter().map(|field| buffer_count(field.data_type())).sum::<u64>() + 2,
            _ => 3,
        }
    }
    let column_overhead = |field: &FieldRef| field.name().len() as u64 + 96 * buffer_count(field.data_type());
    512 + schema.fields().iter().map(column_overhead).sum::<u64>()
}
