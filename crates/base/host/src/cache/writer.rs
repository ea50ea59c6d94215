//! Inserts cache entries, evicts them with the CLOCK algorithm, and releases evicted and expired entries.
//!
//! Only an entry's writer can free its memory, and no process waits for another. Each insert therefore evicts in
//! advance, leaving space for one more entry of the maximum size.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::directory::{Counter, IndexSegment, SLOT_COUNT, SlotMetadata};
use super::entry::Entry;
use super::registry::{Registration, Registry, remove_leftovers};
use super::{CacheKey, CacheReader};
use crate::HostDirectory;
use crate::memory::{MemoryOwner, SealedBytes};
use crate::slots::{Phase, Slot};
use crate::system::uptime;

/// One eighth of the cache's bytes and slots is kept free. An entry may be at most as large as this headroom.
const HEADROOM_DIVISOR: u64 = 8;
/// The maximum number of entries per writer. On Linux, each uses a descriptor, and a process may be limited to 1,024.
const OWN_ENTRIES_MAX: usize = 128;

/// The size and age limits of a cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheLimits {
    /// The maximum total size of all writers' entries.
    pub bytes_max: u64,
    /// The lifetime of an entry from its insertion. Reads do not extend it.
    pub ttl: Duration,
}

/// A handle that inserts entries. Dropping it removes its entries.
#[derive(Debug)]
pub struct CacheWriter {
    reader: CacheReader,
    limits: CacheLimits,
    registration: Registration,
    owner: MemoryOwner,
    /// This writer's entries by slot index. The value is `None` while the entry is being written.
    own_entries: Mutex<BTreeMap<usize, Option<OwnEntry>>>,
    /// Locked for reading during each insert, because other writers free this one's slots once it has left.
    has_left: RwLock<bool>,
}

#[derive(Debug)]
struct OwnEntry {
    slot: Slot,
    entry: Entry,
    _memory: SealedBytes,
}

impl CacheWriter {
    /// Joins the cache called `name`, creating it if necessary. May block for up to one second.
    pub fn join(dir: HostDirectory, name: &str, limits: CacheLimits) -> io::Result<CacheWriter> {
        let registry = Registry::new(dir, name);
        let _lock = registry.lock_for_startup()?;
        remove_leftovers(&registry.dir);
        let registration = registry.register()?;
        let owner = registry.owner(registration.id);
        let segment = IndexSegment::join(&registry, &owner, limits.bytes_max)?;
        Ok(CacheWriter {
            reader: CacheReader { segment, registry },
            limits,
            registration,
            owner,
            own_entries: Mutex::default(),
            has_left: RwLock::new(false),
        })
    }

    fn id(&self) -> u32 {
        self.registration.id
    }

    /// Returns a reader for the same cache.
    pub fn reader(&self) -> &CacheReader {
        &self.reader
    }

    /// Returns the maximum size of an entry. Larger entries are not inserted.
    pub fn entry_bytes_max(&self) -> u64 {
        self.limits.bytes_max / HEADROOM_DIVISOR
    }

    /// Looks up `key` like [`CacheReader::get`], but skips mapping and validation for this writer's own entries.
    pub fn get(&self, key: &CacheKey) -> Option<Bytes> {
        self.reader.get_with(key, |slot, metadata| match slot.writer == self.id() {
            true => self.own_entries.lock().get(&slot.index)?.as_ref().map(|own_entry| own_entry.entry.clone()),
            false => self.reader.map_entry(slot, metadata),
        })
    }

    /// Stores the concatenation of `content` under `key`, which takes about a millisecond per megabyte. Returns whether
    /// the cache now contains the key.
    ///
    /// # Errors
    /// Fails if the system is out of memory, disk space or file descriptors. The caller can continue without caching.
    pub fn insert(&self, key: &CacheKey, content: &[Bytes]) -> io::Result<bool> {
        let bytes = Entry::bytes_for(content);
        let has_left = self.has_left.read();
        if *has_left || bytes > self.entry_bytes_max() {
            return Ok(false);
        }
        if self.reader.segment.ready_slots().any(|(_, metadata)| metadata.tag == key.tag()) {
            return Ok(true);
        }
        let claimed_slot = self.claim(bytes);
        // Evict before publishing, so that the new entry cannot be the victim.
        self.evict_for_insert(claimed_slot.map_or(0, |_| bytes));
        let inserted = claimed_slot.map_or(Ok(false), |claimed| self.fill(claimed, key, content));
        self.release_stale();
        inserted
    }

    fn claim(&self, bytes: u64) -> Option<Slot> {
        let mut own_entries = self.own_entries.lock();
        let claimed = self.reader.segment.slots().claim(self.id(), bytes, self.limits.bytes_max)?;
        own_entries.insert(claimed.index, None);
        Some(claimed)
    }

    fn fill(&self, claimed_slot: Slot, key: &CacheKey, content: &[Bytes]) -> io::Result<bool> {
        let created_at = uptime();
        let write_result =
            Entry::write(&self.owner, key, claimed_slot.generation, created_at + self.limits.ttl, content);
        let mut own_entries = self.own_entries.lock();
        own_entries.remove(&claimed_slot.index);
        let (entry, memory) = write_result?;
        let bytes = Entry::bytes_for(content);
        let metadata = SlotMetadata { tag: key.tag(), kind: key.kind, bytes, created_at, address: memory.address };
        let Some(slot) = self.reader.segment.slots().publish(claimed_slot, &metadata.to_record(claimed_slot)) else {
            return Ok(false);
        };
        own_entries.insert(slot.index, Some(OwnEntry { slot, entry, _memory: memory }));
        Ok(true)
    }

    fn evict_for_insert(&self, incoming_bytes: u64) {
        let count_max = SLOT_COUNT - SLOT_COUNT / HEADROOM_DIVISOR as usize;
        let bytes_max = self.limits.bytes_max - self.entry_bytes_max() - incoming_bytes;
        self.evict_down_to(OWN_ENTRIES_MAX - 1, bytes_max, |slot| {
            slot.phase == Phase::Ready && slot.writer == self.id()
        });
        self.evict_down_to(count_max, bytes_max, |slot| slot.phase == Phase::Ready);
    }

    /// Evicts with the CLOCK algorithm: the hand cycles through the slots and evicts entries that have not been read
    /// since its previous pass.
    fn evict_down_to(&self, count_max: usize, bytes_max: u64, is_candidate: impl Fn(&Slot) -> bool) {
        let segment = &self.reader.segment;
        let slots = self.reader.segment.slots();
        let mut hand = (0..2 * SLOT_COUNT)
            .map(|_| slots.at(segment.increment(Counter::ClockHand) as usize % SLOT_COUNT))
            .filter(&is_candidate);
        while matches!(slots.usage(&is_candidate), (count, bytes) if count > count_max || bytes > bytes_max) {
            let Some(slot) = hand.next() else { return };
            if slots.is_referenced(slot) {
                slots.set_referenced(slot, false);
            } else if slots.evict(slot) {
                segment.increment(Counter::Evictions);
            }
        }
    }

    /// Closes this writer's evicted and expired entries, then frees its slots that no longer have an entry.
    fn release_stale(&self) {
        let slots = self.reader.segment.slots();
        let now = uptime();
        let mut own_entries = self.own_entries.lock();
        own_entries.retain(|index, own| {
            own.as_ref().is_none_or(|own| slots.at(*index) == own.slot && now < own.entry.expires_at)
        });
        let is_orphaned = |slot: &Slot| {
            slot.phase != Phase::Free && slot.writer == self.id() && !own_entries.contains_key(&slot.index)
        };
        slots.iter().filter(is_orphaned).for_each(|slot| slots.free(slot));
    }

    /// Frees entries that were evicted, have expired, or belong to an exited writer. Call this several times per
    /// second.
    pub fn sweep(&self) {
        self.release_stale();
        let slots = self.reader.segment.slots();
        let mut live_writers = BTreeSet::from([self.id()]);
        for slot in slots.iter().filter(|slot| slot.phase != Phase::Free) {
            if live_writers.contains(&slot.writer) || !self.reader.registry.reap(slot.writer) {
                live_writers.insert(slot.writer);
            } else {
                slots.free(slot);
            }
        }
    }

    /// Publishes the current data version to readers, if `current` returns one. The timestamp is taken before `current`
    /// is called, so the age is never underestimated.
    pub fn confirm_version(&self, current: impl FnOnce() -> Option<u128>) {
        let confirmed_at = uptime();
        if let Some(version) = current() {
            self.reader.segment.set_version(version, confirmed_at);
        }
    }

    /// Waits for running inserts, rejects later ones, and removes the files of this writer and of killed ones. Call
    /// this before the process exits.
    pub fn leave(&self) {
        *self.has_left.write() = true;
        // If this fails, the next writer that starts removes the directory.
        let _ = fs::remove_dir_all(&self.owner.dir);
        remove_leftovers(&self.reader.registry.dir);
    }
}

impl Drop for CacheWriter {
    fn drop(&mut self) {
        self.leave();
    }
}
