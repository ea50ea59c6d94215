//! Bytes by a key, once for all processes of a host.
//!
//! An `entry` is sealed memory that its writer keeps open: it ends when that one closes it or dies, and who is reading
//! it then reads on. The `directory` says where entries are. Nothing in it is believed: an entry has its whole key, its
//! end of life and a checksum under its seal, so the worst that comes of a damaged directory is a miss.
//!
//! A [`CacheReader`] looks up. A [`CacheWriter`] also inserts, and keeps the directory in being.

mod directory;
mod entry;
#[cfg(all(test, target_os = "linux"))]
mod tests;
mod writer;

use std::io;
use std::time::Duration;

use bytes::Bytes;

use crate::HostFolder;
use crate::memory::SealedBytes;
use crate::slots::{Phase, Slot};
use crate::system::uptime;
use directory::{Counter, Directory, Listing};
use entry::Entry;
pub use writer::{CacheLimits, CacheWriter};

/// What an entry is of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryKind {
    Answer,
    Scan,
}

/// What an entry is found by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CacheKey {
    kind: EntryKind,
    digest: [u8; 32],
}

impl CacheKey {
    /// Of everything that the entry depends on. Each part counts with its length, so that no two lists make one key.
    pub fn of(kind: EntryKind, parts: &[&[u8]]) -> CacheKey {
        let mut digest = blake3::Hasher::new();
        digest.update(&[kind as u8]);
        for part in parts {
            digest.update(&(part.len() as u64).to_le_bytes()).update(part);
        }
        CacheKey { kind, digest: digest.finalize().into() }
    }

    /// The part of it that the directory has.
    fn tag(&self) -> u64 {
        u64::from_le_bytes(self.digest.as_chunks().0[0])
    }
}

/// How the cache stands. Counts are those of all processes, since the first of them started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheReport {
    pub entries: Vec<EntryReport>,
    /// With those that are being written or let go.
    pub bytes: u64,
    pub bytes_max: u64,
    pub hits: u64,
    pub misses: u64,
    pub evictions: u64,
    /// Checksums that did not match.
    pub damaged: u64,
}

/// One entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryReport {
    pub kind: EntryKind,
    pub bytes: u64,
    pub age: Duration,
    /// Its writer.
    pub pid: u32,
}

/// Looks into the cache, without a word to any other process.
#[derive(Debug)]
pub struct CacheReader {
    directory: Directory,
}

impl CacheReader {
    /// The cache of this name, which is part of a file's. `NotFound` if none of its writers runs, or if their descriptors
    /// cannot be seen from here, as from another container.
    pub fn open(folder: &HostFolder, name: &str) -> io::Result<CacheReader> {
        Directory::find(folder, name).map(|directory| CacheReader { directory })
    }

    /// What was inserted under the key, where it lies, aligned to 64 bytes. Whatever goes wrong is a miss.
    pub fn get(&self, key: &CacheKey) -> Option<Bytes> {
        self.get_with(key, |slot, listing| self.map(slot, listing))
    }

    fn get_with(&self, key: &CacheKey, open: impl Fn(Slot, &Listing) -> Option<Entry>) -> Option<Bytes> {
        let mut listed = self.directory.listings().filter(|(_, listing)| listing.tag == key.tag());
        let found = listed.find_map(|(slot, listing)| {
            let entry = open(slot, &listing).filter(|entry| entry.digest == key.digest && uptime() < entry.expires)?;
            self.directory.slots().set_referenced(slot, true);
            Some(entry.content)
        });
        self.directory.count(if found.is_some() { Counter::Hits } else { Counter::Misses });
        found
    }

    fn map(&self, slot: Slot, listing: &Listing) -> Option<Entry> {
        // Its writer may have let go of it this moment.
        let entry = Entry::check(&SealedBytes::open(listing.address).ok()?, slot.generation);
        if entry.is_none() {
            self.directory.discard_damaged(slot);
        }
        entry
    }

    /// What [`CacheWriter::confirm_version`] said last, unless that is longer ago.
    pub fn confirmed_version(&self, age_max: Duration) -> Option<u128> {
        self.directory.version().filter(|(_, at)| uptime().saturating_sub(*at) <= age_max).map(|(version, _)| version)
    }

    /// No entry is found any more; gives how many there were. Their memory goes with their writers' next sweep.
    pub fn clear(&self) -> usize {
        let slots = self.directory.slots();
        slots.iter().filter(|slot| slots.evict(*slot)).count()
    }

    /// How it stands.
    pub fn report(&self) -> CacheReport {
        let (directory, now) = (&self.directory, uptime());
        let entry = |(_, Listing { kind, bytes, made, address, .. })| EntryReport {
            kind,
            bytes,
            age: now.saturating_sub(made),
            pid: address.pid,
        };
        CacheReport {
            entries: directory.listings().map(entry).collect(),
            bytes: directory.slots().usage(|slot| slot.phase != Phase::Free).1,
            bytes_max: directory.bytes_max(),
            hits: directory.counted(Counter::Hits),
            misses: directory.counted(Counter::Misses),
            evictions: directory.counted(Counter::Evictions),
            damaged: directory.counted(Counter::Damaged),
        }
    }
}
