//! A key-value cache in memory that all processes of a host share.
//!
//! Each `entry` is immutable shared memory that belongs to its writer. The entry disappears when the writer releases it
//! or exits, but existing readers keep their mapping. The `registry` tracks which writers are running.
//!
//! The `directory` is a shared index that locates entries. It is not trusted: each sealed entry contains its full key,
//! its expiry time and a checksum, so a corrupt index can cause only a miss.
//!
//! A [`CacheReader`] looks up entries. A [`CacheWriter`] also inserts them and keeps the index alive.

mod directory;
mod entry;
mod registry;
#[cfg(all(test, unix))]
mod tests;
mod writer;

use std::io;
use std::time::Duration;

use bytes::Bytes;

use crate::HostDirectory;
use crate::memory::SealedBytes;
use crate::slots::{Phase, Slot};
use crate::system::uptime;
use directory::{Counter, IndexSegment, SlotMetadata};
use entry::Entry;
use registry::Registry;
pub use registry::remove_leftovers;
pub use writer::{CacheLimits, CacheWriter};

/// The type of data in an entry: the result of a query or of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryKind {
    Query,
    Scan,
}

/// The key of a cache entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CacheKey {
    kind: EntryKind,
    digest: [u8; 32],
}

impl CacheKey {
    /// Derives a key from all inputs that determine the entry. Each part is hashed with its length, so different lists
    /// produce different keys.
    pub fn new(kind: EntryKind, parts: &[&[u8]]) -> CacheKey {
        let mut digest = blake3::Hasher::new();
        digest.update(&[kind as u8]);
        for part in parts {
            digest.update(&(part.len() as u64).to_le_bytes()).update(part);
        }
        CacheKey { kind, digest: digest.finalize().into() }
    }

    /// Returns the prefix of the digest that is stored in the index.
    fn tag(&self) -> u64 {
        u64::from_le_bytes(self.digest.as_chunks().0[0])
    }
}

/// Cache statistics. The counters cover all processes since the cache was created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheReport {
    pub entries: Vec<EntryReport>,
    /// The memory in use, including entries that are being written or released.
    pub bytes: u64,
    pub bytes_max: u64,
    pub hits: u64,
    pub misses: u64,
    pub evictions: u64,
    /// The number of checksum mismatches.
    pub corrupt: u64,
}

/// The statistics of one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryReport {
    pub kind: EntryKind,
    pub bytes: u64,
    pub age: Duration,
    /// The process id of the entry's writer.
    pub pid: u32,
}

/// Reads the cache without communicating with any other process.
#[derive(Debug)]
pub struct CacheReader {
    segment: IndexSegment,
    registry: Registry,
}

impl CacheReader {
    /// Opens the cache called `name`, which must be valid as part of a file name.
    ///
    /// # Errors
    /// Returns `NotFound` if no writer is running or if the writers' file descriptors are not visible, for example from
    /// another container.
    pub fn open(dir: &HostDirectory, name: &str) -> io::Result<CacheReader> {
        let registry = Registry::new(dir.clone(), name);
        Ok(CacheReader { segment: IndexSegment::find(&registry)?, registry })
    }

    /// Returns the content stored under `key`, without copying and aligned to 64 bytes. Any error counts as a miss.
    pub fn get(&self, key: &CacheKey) -> Option<Bytes> {
        self.get_with(key, |slot, metadata| self.map_entry(slot, metadata))
    }

    fn get_with(&self, key: &CacheKey, open: impl Fn(Slot, &SlotMetadata) -> Option<Entry>) -> Option<Bytes> {
        let mut candidates = self.segment.ready_slots().filter(|(_, metadata)| metadata.tag == key.tag());
        let content = candidates.find_map(|(slot, metadata)| {
            let entry =
                open(slot, &metadata).filter(|entry| entry.digest == key.digest && uptime() < entry.expires_at)?;
            self.segment.slots().set_referenced(slot, true);
            Some(entry.content)
        });
        self.segment.increment(if content.is_some() { Counter::Hits } else { Counter::Misses });
        content
    }

    fn map_entry(&self, slot: Slot, metadata: &SlotMetadata) -> Option<Entry> {
        // Opening fails if the writer has just released the entry.
        let bytes = SealedBytes::open(&self.registry.owner(slot.writer), metadata.address).ok()?;
        let entry = Entry::parse(&bytes, slot.generation);
        if entry.is_none() {
            self.segment.discard_corrupt(slot);
        }
        entry
    }

    /// Returns the version last set by [`CacheWriter::confirm_version`], unless it is older than `age_max`.
    pub fn confirmed_version(&self, age_max: Duration) -> Option<u128> {
        self.segment
            .version()
            .filter(|(_, confirmed_at)| uptime().saturating_sub(*confirmed_at) <= age_max)
            .map(|(version, _)| version)
    }

    /// Evicts all entries and returns their number. Each writer frees the memory at its next sweep.
    pub fn clear(&self) -> usize {
        let slots = self.segment.slots();
        slots.iter().filter(|slot| slots.evict(*slot)).count()
    }

    /// Returns the current statistics.
    pub fn report(&self) -> CacheReport {
        let segment = &self.segment;
        let now = uptime();
        let entry = |(_, SlotMetadata { kind, bytes, created_at, address, .. })| EntryReport {
            kind,
            bytes,
            age: now.saturating_sub(created_at),
            pid: address.pid,
        };
        CacheReport {
            entries: segment.ready_slots().map(entry).collect(),
            bytes: segment.slots().usage(|slot| slot.phase != Phase::Free).1,
            bytes_max: segment.bytes_max(),
            hits: segment.counter_value(Counter::Hits),
            misses: segment.counter_value(Counter::Misses),
            evictions: segment.counter_value(Counter::Evictions),
            corrupt: segment.counter_value(Counter::Corrupt),
        }
    }
}
