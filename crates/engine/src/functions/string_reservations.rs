//! Memory reservations for the texts that functions make.
//!
//! One text of a batch is bounded by [`super::string_limits`], but a statement can have hundreds of them at the same time:
//! as columns, or as arguments. So each that is large counts as memory of its query, until the last one who has it
//! drops it or the plan is over: what is then left of it is part of the result, which is counted as such. What counts
//! it reaches a function among the options that it is called with.

use std::any::Any;
use std::sync::{Arc, Weak};

use arrow::array::{Array, ArrayData, ArrayRef, make_array};
use arrow::buffer::Buffer;
use bytes::Bytes;
use datafusion::common::config::{ConfigEntry, ConfigExtension, ConfigOptions, ExtensionOptions};
use datafusion::common::{Result, not_impl_err};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};

/// Smaller ones are not worth it: 16 bytes for each row of a batch, and 500 of them are 64 MiB.
const RESERVED_BYTES_MIN: usize = 128 << 10;

/// What the functions of one query have made that is still there. It lives as long as the query's plan.
#[derive(Debug, Clone)]
pub struct FunctionMemory(Arc<MemoryReservation>);

impl FunctionMemory {
    /// Takes from this pool.
    pub fn new(pool: &Arc<dyn MemoryPool>) -> FunctionMemory {
        FunctionMemory(Arc::new(MemoryConsumer::new("texts made by functions").register(pool)))
    }
}

impl ConfigExtension for FunctionMemory {
    const PREFIX: &'static str = "function_memory";
}

/// It is no setting: nothing can be read or written by name.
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

/// What one array takes of its query's memory.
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

/// A part of an array, with what all of it takes.
struct ReservedBuffer {
    buffer: Buffer,
    _reserved: Arc<ReservedBytes>,
}

impl AsRef<[u8]> for ReservedBuffer {
    fn as_ref(&self) -> &[u8] {
        self.buffer.as_slice()
    }
}

/// The same array, reserved for as long as anybody has a part of it and the plan is there. Fails if the pool has no
/// room.
pub fn reserved(made: ArrayRef, options: &ConfigOptions) -> Result<ArrayRef> {
    let bytes = made.get_buffer_memory_size();
    let Some(FunctionMemory(memory)) = options.extensions.get().filter(|_| bytes >= RESERVED_BYTES_MIN) else {
        return Ok(made);
    };
    memory.try_grow(bytes)?;
    let reserved = Arc::new(ReservedBytes { memory: Arc::downgrade(memory), bytes });
    Ok(make_array(held(&made.to_data(), &reserved)?))
}

/// The same data; each buffer holds what all take, those within lists as well.
fn held(data: &ArrayData, reserved: &Arc<ReservedBytes>) -> Result<ArrayData> {
    let buffers = data.buffers().iter().map(|buffer| {
        let owner = ReservedBuffer { buffer: buffer.clone(), _reserved: Arc::clone(reserved) };
        Buffer::from(Bytes::from_owner(owner))
    });
    let children = data.child_data().iter().map(|child| held(child, reserved)).collect::<Result<_>>()?;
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
    fn large_texts_are_reserved_until_they_are_dropped() {
        let pool: Arc<dyn MemoryPool> = Arc::new(GreedyMemoryPool::new(3 << 20));
        let mut options = ConfigOptions::new();
        options.extensions.insert(FunctionMemory::new(&pool));
        let texts: Vec<Option<String>> = (0..8192).map(|row| (row % 7 > 0).then(|| format!("{row:0>100}"))).collect();
        let plain: ArrayRef = Arc::new(StringArray::from(texts.clone()));
        let views: ArrayRef = Arc::new(StringViewArray::from_iter(texts));
        let offsets = OffsetBuffer::from_repeated_length(8, plain.len() / 8);
        let field = Arc::new(Field::new_list_field(DataType::Utf8, true));
        let lists: ArrayRef = Arc::new(ListArray::new(field, offsets, Arc::clone(&plain), None));

        let short: ArrayRef = Arc::new(StringArray::from(vec!["short"; 100]));
        assert!(Arc::ptr_eq(&reserved(Arc::clone(&short), &options).unwrap(), &short));
        assert!(Arc::ptr_eq(&reserved(Arc::clone(&plain), &ConfigOptions::new()).unwrap(), &plain), "there is no pool");

        for made in [plain, views, lists] {
            let held = reserved(Arc::clone(&made), &options).unwrap();
            assert_eq!(&held, &made);
            assert_eq!(pool.reserved(), made.get_buffer_memory_size());
            let part = match held.as_list_opt::<i32>() {
                Some(lists) => lists.value(7),
                None => held.slice(8000, 2),
            };
            drop(held);
            assert_eq!(pool.reserved(), made.get_buffer_memory_size(), "a part of it is still there");
            drop(part);
            assert_eq!(pool.reserved(), 0);
        }

        let large: ArrayRef = Arc::new(StringArray::from(vec!["x".repeat(2 << 20)]));
        let first = reserved(Arc::clone(&large), &options).unwrap();
        assert!(reserved(large, &options).unwrap_err().to_string().contains("texts made by functions"));
        drop(options);
        assert_eq!(pool.reserved(), 0, "the plan is over; what is left belongs to the result");
        assert_eq!(first.as_string::<i32>().value(0).len(), 2 << 20);
    }
}
