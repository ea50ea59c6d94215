//! Partitions that do not fit in memory and are scanned from their Parquet files.
//!
//! A file's metadata (its zones and their bounds) is cached after the first open, up to [`FOOTER_BYTES_MAX`] per node.
//! Beyond that limit, each job reopens the file. Entries are never evicted while their partition is stored: scans cycle
//! through the partitions, so eviction would discard the entry that is needed next.
//!
//! Files are immutable and named by their content, so cached metadata cannot become stale. Every page is still verified
//! against its state at the time the file was opened.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use overlay_core::{PartitionId, TableSchema};
use overlay_ingest::{Cache, Error, PartitionFile};

use super::cache_metrics::{CacheMetrics, LookupCounters};
use super::statistics::ZoneMap;

/// The maximum size of a node's cached file metadata. A typical partition of the AirNow 2020 dataset needs 27 kB, so
/// this covers about 2,400 partitions.
pub const FOOTER_BYTES_MAX: u64 = 64 << 20;

/// A partition in its Parquet file.
#[derive(Debug)]
pub struct PartitionOnDisk {
    cache: Arc<Cache>,
    id: PartitionId,
    rows: u64,
    zone_rows: usize,
    cached_file: OnceLock<Arc<OpenPartition>>,
    footers: Arc<FooterBudget>,
    is_corrupt: AtomicBool,
}

/// A partition's opened file and its zone map.
#[derive(Debug)]
pub struct OpenPartition {
    pub file: PartitionFile,
    /// Built from the page bounds in the file.
    pub zone_map: ZoneMap,
}

/// The memory budget and counters for one node's cached file metadata (Parquet footers).
#[derive(Debug)]
pub struct FooterBudget {
    bytes_max: u64,
    bytes: AtomicU64,
    entries: AtomicU64,
    lookups: LookupCounters,
}

impl Default for FooterBudget {
    fn default() -> FooterBudget {
        FooterBudget::new(FOOTER_BYTES_MAX)
    }
}

impl FooterBudget {
    /// Creates a budget of `bytes_max` bytes.
    pub fn new(bytes_max: u64) -> FooterBudget {
        let (bytes, entries) = (AtomicU64::new(0), AtomicU64::new(0));
        FooterBudget { bytes_max, bytes, entries, lookups: LookupCounters::default() }
    }

    /// Returns the cache's usage metrics.
    pub fn metrics(&self) -> CacheMetrics {
        self.lookups.metrics(self.entries.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }

    fn try_reserve(&self, bytes: u64) -> bool {
        let reserved = self.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
            used.checked_add(bytes).filter(|total| *total <= self.bytes_max)
        });
        if reserved.is_ok() {
            self.entries.fetch_add(1, Ordering::Relaxed);
        }
        reserved.is_ok()
    }

    fn release(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.entries.fetch_sub(1, Ordering::Relaxed);
    }
}

impl OpenPartition {
    fn new(file: PartitionFile) -> OpenPartition {
        OpenPartition { zone_map: ZoneMap::from_file(&file), file }
    }

    /// Returns the number of zones. An empty partition has one empty zone.
    pub fn zone_count(&self) -> usize {
        self.file.zone_count().max(1)
    }

    fn memory_bytes(&self) -> u64 {
        self.file.memory_bytes() as u64
    }
}

impl PartitionOnDisk {
    /// Looks up partition `id` in the Parquet cache. Returns `None` if the cache does not have it.
    pub fn new(cache: &Arc<Cache>, id: PartitionId) -> Option<PartitionOnDisk> {
        let entry = cache.manifest().entry(&id)?;
        Some(PartitionOnDisk {
            cache: Arc::clone(cache),
            id,
            rows: entry.rows,
            zone_rows: cache.manifest().zone_rows,
            cached_file: OnceLock::new(),
            footers: Arc::default(),
            is_corrupt: AtomicBool::new(false),
        })
    }

    /// Charges this partition's cached metadata to `footers`.
    pub(super) fn with_footer_budget(mut self, footers: &Arc<FooterBudget>) -> PartitionOnDisk {
        assert!(self.cached_file.get().is_none(), "the budget is set before any metadata is cached");
        self.footers = Arc::clone(footers);
        self
    }

    /// Returns the partition's ID.
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// Returns the schema that the partition was written with.
    pub fn schema(&self) -> &TableSchema {
        &self.cache.manifest().schema
    }

    /// Returns the total number of rows.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the number of zones. An empty partition has one empty zone.
    pub fn zone_count(&self) -> u32 {
        let zones = self.rows.div_ceil(self.zone_rows as u64).max(1);
        u32::try_from(zones).expect("a partition's zone count fits in 32 bits")
    }

    /// Records that the file is corrupt or missing.
    pub fn mark_corrupt(&self) {
        self.is_corrupt.store(true, Ordering::Relaxed);
    }

    /// Returns whether the file has been marked as corrupt.
    pub(super) fn is_corrupt(&self) -> bool {
        self.is_corrupt.load(Ordering::Relaxed)
    }

    /// Opens the file, using cached metadata if available. Fails like [`Cache::open_partition`].
    pub fn open(&self) -> Result<Arc<OpenPartition>, Error> {
        if let Some(cached) = self.cached_file.get() {
            self.footers.lookups.record_hit();
            return Ok(Arc::clone(cached));
        }
        self.footers.lookups.record_miss();
        let entry = self.cache.manifest().entry(&self.id).expect("the constructor found the partition in the manifest");
        let opened = Arc::new(OpenPartition::new(self.cache.open_partition(entry)?));
        let bytes = opened.memory_bytes();
        // Two jobs may open the file concurrently. The second job's copy is dropped after use.
        if self.footers.try_reserve(bytes) && self.cached_file.set(Arc::clone(&opened)).is_err() {
            self.footers.release(bytes);
        }
        Ok(opened)
    }
}

impl Drop for PartitionOnDisk {
    fn drop(&mut self) {
        if let Some(cached) = self.cached_file.get() {
            self.footers.release(cached.memory_bytes());
        }
    }
}
