//! Memory reservations for the strings that functions return.
//!
//! [`crate::string_limits`] bounds each result array, but a statement can hold hundreds of them at once as columns or
//! arguments. Each large array is therefore charged to the query's memory until its last reference is dropped or the
//! plan ends. Arrays that outlive the plan are part of the result, which is accounted for separately. Functions receive
//! the reservation through their configuration options.

use std::any::Any;
use std::sync::{Arc, Weak};

use arrow::array::{Array, ArrayData, ArrayRef, make_array};
use arrow::buffer::Buffer;
use bytes::Bytes;
use datafusion::common::config::{ConfigEntry, ConfigExtension, ConfigOptions, ExtensionOptions};
use datafusion::common::{Result, not_impl_err};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};

/// Arrays below this size (16 bytes per row of a full batch) are not tracked. Even 500 of them take only about 64 MiB.
const RESERVED_BYTES_MIN: usize = 128 << 10;

/// The reservation for the live function results of one query. It lives as long as the query's plan.
#[derive(Debug, Clone)]
pub struct FunctionMemory(Arc<MemoryReservation>);

impl FunctionMemory {
    /// Creates an empty reservation in `pool`.
    pub fn new(pool: &Arc<dyn MemoryPool>) -> FunctionMemory {
        FunctionMemory(Arc::new(MemoryConsumer::new("string function evaluation").register(pool)))
    }
}

impl ConfigExtension for FunctionMemory {
    const PREFIX: &'static str = "function_memory";
}

/// The extension has no settings that can be read or written by name.
impl ExtensionOptions for FunctionMemory {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }

    fn cloned(&self) -> Box<dyn ExtensionOptions> {
        Box::new(self.clone())
    }

    fn set(&mut self, key: &str, _: &str) -> Result<()> {
        not_impl_err!("{key} cannot be set")
    }

    fn entries(&self) -> Vec<ConfigEntry> {
        Vec::new()
    }
}

/// One array's part of the reservation, released on drop.
struct ReservedBytes {
    memory: Weak<MemoryReservation>,
    bytes: usize,
}

impl Drop for ReservedBytes {
    fn drop(&mut self) {
        if let Some(memory) = self.memory.upgrade() {
            memory.shrink(self.bytes);
        }
    }
}

/// One buffer of an array, which keeps the whole array's reservation alive.
struct ReservedBuffer {
    buffer: Buffer,
    _reserved: Arc<ReservedBytes>,
}

impl AsRef<[u8]> for ReservedBuffer {
    fn as_ref(&self) -> &[u8] {
        self.buffer.as_slice()
    }
}

/// Charges `array` to the query's memory until all slices of it are dropped or the plan ends. Fails if the pool is
/// exhausted.
pub fn reserve_array(array: ArrayRef, options: &ConfigOptions) -> Result<ArrayRef> {
    let bytes = array.get_buffer_memory_size();
    let Some(FunctionMemory(memory)) = options.extensions.get().filter(|_| bytes >= RESERVED_BYTES_MIN) else {
        return Ok(array);
    };
    memory.try_grow(bytes)?;
    let reserved = Arc::new(ReservedBytes { memory: Arc::downgrade(memory), bytes });
    Ok(make_array(attach_reservation(&array.to_data(), &reserved)?))
}

/// Rebuilds `data` so that every buffer, including those of list children, keeps the reservation alive.
fn attach_reservation(data: &ArrayData, reserved: &Arc<ReservedBytes>) -> Result<ArrayData> {
    let buffers = data.buffers().iter().map(|buffer| {
        let owner = ReservedBuffer { buffer: buffer.clone(), _reserved: Arc::clone(reserved) };
        Buffer::from(Bytes::from_owner(owner))
    });
    let children = data.child_data().iter().map(|child| attach_reservation(child, reserved)).collect::<Result<_>>()?;
    Ok(data.clone().into_builder().buffers(buffers.collect()).child_data(children).build()?)
}

#[cfg(test)]
mod tests {
    use arrow::array::{AsArray, ListArray, StringArray, StringViewArray};
    use arrow::buffer::OffsetBuffer;
    use arrow::datatypes::{DataType, Field};
    use datafusion::execution::memory_pool::GreedyMemoryPool;

    use super::*;

    #[test]
    fn reserves_large_arrays_until_dropped() {
        let pool: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(3 << 20));
        let mut options = ConfigOptions::new();
        options.extensions.insert(FunctionMemory::new(&pool));
        let strings: Vec<Option<String>> = (0..8192).map(|row| (row % 7 > 0).then(|| format!("{row:0>100}"))).collect();
        let plain: ArrayRef = Arc::new(StringArray::from(strings.clone()));
        let views: ArrayRef = Arc::new(StringViewArray::from_iter(strings));
        let offsets = OffsetBuffer::from_repeated_length(8, plain.len() / 8);
        let field = Arc::new(Field::new_list_field(DataType::Utf8, true));
        let lists: ArrayRef = Arc::new(ListArray::new(field, offsets, Arc::clone(&plain), None));

        let short: ArrayRef = Arc::new(StringArray::from(vec!["short"; 100]));
        assert!(Arc::ptr_eq(&reserve_array(Arc::clone(&short), &options).unwrap(), &short));
        assert!(
            Arc::ptr_eq(&reserve_array(Arc::clone(&plain), &ConfigOptions::new()).unwrap(), &plain),
            "nothing is reserved without a pool"
        );

        for array in [plain, views, lists] {
            let tracked = reserve_array(Arc::clone(&array), &options).unwrap();
            assert_eq!(&tracked, &array);
            assert_eq!(pool.reserved(), array.get_buffer_memory_size());
            let part = match tracked.as_list_opt::<i32>() {
                Some(lists) => lists.value(7),
                None => tracked.slice(8000, 2),
            };
            drop(tracked);
            assert_eq!(pool.reserved(), array.get_buffer_memory_size(), "a slice of the array is still alive");
            drop(part);
            assert_eq!(pool.reserved(), 0);
        }

        let large: ArrayRef = Arc::new(StringArray::from(vec!["x".repeat(2 << 20)]));
        let first = reserve_array(Arc::clone(&large), &options).unwrap();
        assert!(reserve_array(large, &options).unwrap_err().to_string().contains("string function evaluation"));
        drop(options);
        assert_eq!(pool.reserved(), 0, "arrays that outlive the plan belong to the result");
        assert_eq!(first.as_string::<i32>().value(0).len(), 2 << 20);
    }
}
