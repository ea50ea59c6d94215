//! Scales the buffers, caches and new partitions of a process to its memory.
//!
//! The memory is a property of the process, like its allocator, so the command line sets it once. Until then, and thus
//! in libraries and their tests, everything has its full size. A size changes only speed, never a result.

use std::sync::atomic::{AtomicU64, Ordering};

/// The memory from which buffers have their full size. Together they can then take about a third of it.
const FULL_SIZE_BYTES: u64 = 4 << 30;
/// The largest divisor, which a machine of 512 MiB has. Smaller buffers would hold less than one partition.
const DIVISOR_MAX: u64 = 8;
/// The memory for each thread that scans or loads. It decodes rows outside any limit.
const THREAD_BYTES: u64 = 256 << 20;

static PROCESS_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);

/// Sets the memory that this process should fit in. Buffers that already exist may keep their size.
pub fn set_process_bytes(bytes: u64) {
    PROCESS_BYTES.store(bytes, Ordering::Relaxed);
}

/// Returns the size of a buffer or a number of concurrent jobs, given its value on a large machine. It is at least 1.
pub fn scaled(full: usize) -> usize {
    usize::try_from(scaled_u64(full as u64)).unwrap_or(full)
}

/// Returns the same as [`scaled`], for a `u64`.
pub fn scaled_u64(full: u64) -> u64 {
    scale(full, PROCESS_BYTES.load(Ordering::Relaxed))
}

/// Returns the intended size of a new partition, given its value on a large machine. A rewrite holds several decoded
/// copies of one. It is at least a quarter of `full`, so that appends do not take compacted partitions for small ones.
pub fn scaled_partition(full: u64) -> u64 {
    scaled_u64(full).max(full / 4)
}

/// Returns the most threads that should decode rows at the same time. It is at least 2.
pub fn threads_max() -> usize {
    usize::try_from(PROCESS_BYTES.load(Ordering::Relaxed) / THREAD_BYTES).unwrap_or(usize::MAX).max(2)
}

fn scale(full: u64, process_bytes: u64) -> u64 {
    let divisor = (FULL_SIZE_BYTES / process_bytes.max(1)).clamp(1, DIVISOR_MAX);
    full.div_ceil(divisor).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_shrink_with_the_memory_to_an_eighth() {
        let sizes = [0, 430, 512, 1024, 2048, 3800, 1 << 30].map(|mebibytes: u64| scale(256, mebibytes << 20));
        assert_eq!(sizes, [32, 32, 32, 64, 128, 256, 256]);
        assert_eq!(scale(4, 512 << 20), 1);
    }
}
