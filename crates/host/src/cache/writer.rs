//! Inserts, evicts by CLOCK, and lets go of what was evicted or has expired.
//!
//! Memory is freed by its writer alone, which nobody waits for. So room is made ahead: with each insert for one more of
//! the largest size.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use parking_lot::Mutex;

use super::directory::{Counter, Directory, Listing, SLOTS};
use super::entry::Entry;
use super::{CacheKey, CacheReader};
use crate::HostFolder;
use crate::memory::{SealedBytes, random};
use crate::slots::{Phase, Slot, WRITERS_END};
use crate::system::{hold_number, is_number_held, uptime};

/// One in so many bytes of the budget, and of the slots, is kept free; no entry is larger.
const HEAD_ROOM: u64 = 8;
/// Each entry takes a descriptor of its writer, and a process may have no more than 1,024.
const OWN_ENTRIES_MAX: usize = 128;

/// What a cache may keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheLimits {
    /// Of all writers together.
    pub bytes_max: u64,
    /// From when an entry was written, however often it is read.
    pub ttl: Duration,
}

/// One who inserts. Its entries end with it.
#[derive(Debug)]
pub struct CacheWriter {
    reader: CacheReader,
    limits: CacheLimits,
    /// Held as a lock on the directory, by which others know that it lives.
    number: u32,
    /// By slot; `None` while it is written.
    own: Mutex<BTreeMap<usize, Option<OwnEntry>>>,
    note: PathBuf,
    /// The path of the note leads through it.
    _folder: HostFolder,
}

#[derive(Debug)]
struct OwnEntry {
    slot: Slot,
    entry: Entry,
    _memory: SealedBytes,
}

impl CacheWriter {
    /// Takes part in the cache of this name, or begins it. May wait for a second.
    pub fn join(folder: HostFolder, name: &str, limits: CacheLimits) -> io::Result<CacheWriter> {
        let (directory, note) = Directory::join(&folder, name, limits.bytes_max)?;
        let number = random()? as u32 % WRITERS_END;
        hold_number(&directory.0.file, number)?;
        Ok(CacheWriter {
            reader: CacheReader { directory },
            limits,
            number,
            own: Mutex::default(),
            note,
            _folder: folder,
        })
    }

    /// The same cache.
    pub fn reader(&self) -> &CacheReader {
        &self.reader
    }

    /// What is larger is not inserted.
    pub fn entry_bytes_max(&self) -> u64 {
        self.limits.bytes_max / HEAD_ROOM
    }

    /// Like [`CacheReader::get`]; what this writer has sealed itself is neither mapped nor checked again.
    pub fn get(&self, key: &CacheKey) -> Option<Bytes> {
        self.reader.get_with(key, |slot, listing| match slot.writer == self.number {
            true => self.own.lock().get(&slot.index)?.as_ref().map(|own| own.entry.clone()),
            false => self.reader.map(slot, listing),
        })
    }

    /// Keeps a copy of these pieces as one; about a millisecond for each megabyte. Gives whether it is there now.
    /// Fails if the system has no memory or no descriptor; nothing is lost by going on without.
    pub fn insert(&self, key: &CacheKey, content: &[Bytes]) -> io::Result<bool> {
        let bytes = Entry::bytes_for(content);
        if bytes > self.entry_bytes_max() {
            return Ok(false);
        }
        if self.reader.directory.listings().any(|(_, listing)| listing.tag == key.tag()) {
            return Ok(true);
        }
        let claimed = self.claim(bytes);
        // Before it can be found, or it might be the one that goes.
        self.make_room(claimed.map_or(0, |_| bytes));
        let inserted = claimed.map_or(Ok(false), |claimed| self.fill(claimed, key, content));
        self.let_go();
        inserted
    }

    fn claim(&self, bytes: u64) -> Option<Slot> {
        let mut own = self.own.lock();
        let claimed = self.reader.directory.slots().claim(self.number, bytes, self.limits.bytes_max)?;
        own.insert(claimed.index, None);
        Some(claimed)
    }

    fn fill(&self, claimed: Slot, key: &CacheKey, content: &[Bytes]) -> io::Result<bool> {
        let made = uptime();
        let written = Entry::write(key, claimed.generation, made + self.limits.ttl, content);
        let mut own = self.own.lock();
        own.remove(&claimed.index);
        let (entry, memory) = written?;
        let listing =
            Listing { tag: key.tag(), kind: key.kind, bytes: Entry::bytes_for(content), made, address: memory.address };
        let Some(slot) = self.reader.directory.slots().publish(claimed, &listing.record(claimed)) else {
            return Ok(false);
        };
        own.insert(slot.index, Some(OwnEntry { slot, entry, _memory: memory }));
        Ok(true)
    }

    fn make_room(&self, coming_bytes: u64) {
        let (count_max, bytes_max) =
            (SLOTS - SLOTS / HEAD_ROOM as usize, self.limits.bytes_max - self.entry_bytes_max() - coming_bytes);
        self.evict_down_to(OWN_ENTRIES_MAX - 1, bytes_max, |slot| {
            slot.phase == Phase::Ready && slot.writer == self.number
        });
        self.evict_down_to(count_max, bytes_max, |slot| slot.phase == Phase::Ready);
    }

    /// CLOCK: the hand goes round, and takes what was not read since it came by last.
    fn evict_down_to(&self, count_max: usize, bytes_max: u64, is_meant: impl Fn(&Slot) -> bool) {
        let (directory, slots) = (&self.reader.directory, self.reader.directory.slots());
        let mut hand =
            (0..2 * SLOTS).map(|_| slots.at(directory.count(Counter::Hand) as usize % SLOTS)).filter(&is_meant);
        while matches!(slots.usage(&is_meant), (count, bytes) if count > count_max || bytes > bytes_max) {
            let Some(slot) = hand.next() else { return };
            if slots.is_referenced(slot) {
                slots.set_referenced(slot, false);
            } else if slots.evict(slot) {
                directory.count(Counter::Evictions);
            }
        }
    }

    /// Closes what was evicted or has expired, and then frees every slot that bears this writer's number for nothing.
    fn let_go(&self) {
        let (slots, now) = (self.reader.directory.slots(), uptime());
        let mut own = self.own.lock();
        own.retain(|index, own| own.as_ref().is_none_or(|own| slots.at(*index) == own.slot && now < own.entry.expires));
        let is_for_nothing =
            |slot: &Slot| slot.phase != Phase::Free && slot.writer == self.number && !own.contains_key(&slot.index);
        slots.iter().filter(is_for_nothing).for_each(|slot| slots.free(slot));
    }

    /// Frees what was evicted, has expired, or was a dead writer's. To be called a few times a second.
    pub fn sweep(&self) {
        self.let_go();
        let (directory, slots) = (&self.reader.directory, self.reader.directory.slots());
        let mut alive = BTreeSet::from([self.number]);
        for slot in slots.iter().filter(|slot| slot.phase != Phase::Free) {
            if alive.contains(&slot.writer) || is_number_held(&directory.0.file, slot.writer) {
                alive.insert(slot.writer);
            } else {
                slots.free(slot);
            }
        }
    }

    /// Tells readers which version of the data is the current one, if `current` knows it. It counts from before that was
    /// asked.
    pub fn confirm_version(&self, current: impl FnOnce() -> Option<u128>) {
        let at = uptime();
        if let Some(version) = current() {
            self.reader.directory.set_version(version, at);
        }
    }

    /// Takes back the note by which others find the cache here: the process is about to end.
    pub fn withdraw(&self) {
        // Else the next writer that starts does it.
        let _ = fs::remove_file(&self.note);
    }
}

impl Drop for CacheWriter {
    fn drop(&mut self) {
        self.withdraw();
    }
}
