//! Cache usage counters, maintained by each cache and reported by the node.

use std::sync::atomic::{AtomicU64, Ordering};

/// The metrics of one cache since the node started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheMetrics {
    /// The current number of entries.
    pub entries: u64,
    /// The memory used by the entries in bytes, or 0 if it is not tracked.
    pub bytes: u64,
    /// The number of lookups that found an entry.
    pub hits: u64,
    /// The number of lookups that had to compute the entry.
    pub misses: u64,
}

/// Hit and miss counters.
#[derive(Debug, Default)]
pub struct LookupCounters {
    hits: AtomicU64,
    misses: AtomicU64,
}

impl LookupCounters {
    /// Records a hit.
    pub fn record_hit(&self) {
        self.hits.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a miss.
    pub fn record_miss(&self) {
        self.misses.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the counters together with the cache's current size.
    pub fn metrics(&self, entries: u64, bytes: u64) -> CacheMetrics {
        let hits = self.hits.load(Ordering::Relaxed);
        let misses = self.misses.load(Ordering::Relaxed);
        CacheMetrics { entries, bytes, hits, misses }
    }
}
