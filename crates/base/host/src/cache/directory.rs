//! The cache's index: a shared memory segment with counters and the slots that locate entries. It is the only memory
//! that all processes modify.
//!
//! Every writer links the segment and stores its address in the writer's directory. The segment can therefore be found
//! while any writer is running. It is never reused after that, so no expiry time survives a restart of the host.

use std::fs;
use std::io::{self, ErrorKind};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::EntryKind;
use super::registry::Registry;
use crate::memory::{MemoryAddress, MemoryOwner, SharedWords};
use crate::slots::{Record, SLOT_WORDS, Slot, Slots};

/// The file in a writer's directory that contains the segment's address as `PID DESCRIPTOR TOKEN`.
const ADDRESS_FILE: &str = "index-address";
/// The number of slots. A lookup scans all of them (32 KiB).
pub const SLOT_COUNT: usize = 512;
/// The size of the header in words: the [`Counter`]s, the size limit, and four words for the data version.
pub const HEADER_WORDS: usize = 16;
const BYTES_MAX_INDEX: usize = 7;
const VERSION_INDEX: usize = 8;
const SEGMENT_WORDS: usize = HEADER_WORDS + SLOT_COUNT * SLOT_WORDS;

#[derive(Debug, Clone, Copy)]
pub enum Counter {
    Hits,
    Misses,
    Evictions,
    Corrupt,
    /// The position of the hand in the CLOCK eviction algorithm.
    ClockHand,
}

/// The metadata that a slot stores about an entry.
#[derive(Debug, Clone, Copy)]
pub struct SlotMetadata {
    /// The first eight bytes of the key digest.
    pub tag: u64,
    pub kind: EntryKind,
    pub bytes: u64,
    /// The creation time, measured from the boot of the host.
    pub created_at: Duration,
    pub address: MemoryAddress,
}

impl SlotMetadata {
    pub fn to_record(self, slot: Slot) -> Record {
        let MemoryAddress { pid, descriptor, token } = self.address;
        let location = u64::from(pid) << 32 | u64::from(descriptor);
        let created_and_kind = (self.created_at.as_millis() as u64) << 1 | self.kind as u64;
        let writer = slot.writer.into();
        let generation = slot.generation.into();
        let check = checksum([self.tag, location, token, created_and_kind, self.bytes, writer, generation]);
        [self.tag, location, token, created_and_kind, check]
    }

    fn from_record(slot: Slot, bytes: u64, record: Record) -> Option<SlotMetadata> {
        let [tag, location, token, created_and_kind, _] = record;
        let metadata = SlotMetadata {
            tag,
            kind: [EntryKind::Query, EntryKind::Scan][created_and_kind as usize & 1],
            bytes,
            created_at: Duration::from_millis(created_and_kind >> 1),
            address: MemoryAddress { pid: (location >> 32) as u32, descriptor: location as u32, token },
        };
        (metadata.to_record(slot) == record).then_some(metadata)
    }
}

fn checksum<const N: usize>(words: [u64; N]) -> u64 {
    xxh3_64(words.map(u64::to_le_bytes).as_flattened())
}

/// The shared memory segment that contains the index.
#[derive(Debug)]
pub struct IndexSegment(pub SharedWords);

impl IndexSegment {
    /// Opens the segment through any running writer.
    pub fn find(registry: &Registry) -> io::Result<IndexSegment> {
        let words = registry.running()?.find_map(|writer| open_words(&writer));
        words.map(IndexSegment).ok_or_else(|| {
            io::Error::new(ErrorKind::NotFound, "no running process that holds the host cache is visible")
        })
    }

    /// Opens or creates the segment, and makes it available through `new_writer`.
    pub fn join(registry: &Registry, new_writer: &MemoryOwner, bytes_max: u64) -> io::Result<IndexSegment> {
        let existing = registry.running()?.find_map(|writer| open_words(&writer)?.link(&writer, new_writer).ok());
        let segment = match existing {
            Some(words) => IndexSegment(words),
            None => IndexSegment(SharedWords::create(new_writer, SEGMENT_WORDS)?),
        };
        segment.word(BYTES_MAX_INDEX).store(bytes_max, Relaxed);
        let MemoryAddress { pid, descriptor, token } = segment.0.address;
        fs::write(new_writer.dir.join(ADDRESS_FILE), format!("{pid} {descriptor} {token}"))?;
        Ok(segment)
    }

    fn word(&self, index: usize) -> &AtomicU64 {
        &self.0.words()[index]
    }

    pub fn slots(&self) -> Slots<'_, AtomicU64> {
        Slots(&self.0.words()[HEADER_WORDS..])
    }

    /// Iterates over the slots that are ready. Corrupt slots are discarded as they are found.
    pub fn ready_slots(&self) -> impl Iterator<Item = (Slot, SlotMetadata)> {
        let slots = self.slots();
        (0..SLOT_COUNT).filter_map(move |index| {
            let slot = slots.at(index);
            let (bytes, record) = slots.read(slot)?;
            let metadata = SlotMetadata::from_record(slot, bytes, record);
            if metadata.is_none() {
                self.discard_corrupt(slot);
            }
            Some((slot, metadata?))
        })
    }

    pub fn discard_corrupt(&self, slot: Slot) {
        if self.slots().evict(slot) {
            self.increment(Counter::Corrupt);
            tracing::warn!(slot = slot.index, "dropped a host cache entry with an invalid checksum");
        }
    }

    /// Increments a counter and returns its previous value.
    pub fn increment(&self, counter: Counter) -> u64 {
        self.word(counter as usize).fetch_add(1, Relaxed)
    }

    pub fn counter_value(&self, counter: Counter) -> u64 {
        self.word(counter as usize).load(Relaxed)
    }

    /// Returns the size limit of the most recently started writer. For display only; each writer enforces its own
    /// limit.
    pub fn bytes_max(&self) -> u64 {
        self.word(BYTES_MAX_INDEX).load(Relaxed)
    }

    pub fn set_version(&self, version: u128, confirmed_at: Duration) {
        let words = [(version >> 64) as u64, version as u64, confirmed_at.as_micros() as u64];
        for (index, value) in words.into_iter().chain([checksum(words)]).enumerate() {
            self.word(VERSION_INDEX + index).store(value, Relaxed);
        }
    }

    /// Returns the data version and the time at which it was confirmed. Returns `None` if it was never set or is being
    /// written.
    pub fn version(&self) -> Option<(u128, Duration)> {
        let [high, low, confirmed_at, stored_checksum] =
            std::array::from_fn(|index| self.word(VERSION_INDEX + index).load(Relaxed));
        (checksum([high, low, confirmed_at]) == stored_checksum)
            .then(|| (u128::from(high) << 64 | u128::from(low), Duration::from_micros(confirmed_at)))
    }
}

/// Maps a writer's segment. Returns `None` if the writer is starting, exiting or in another container.
fn open_words(writer: &MemoryOwner) -> Option<SharedWords> {
    let text = fs::read_to_string(writer.dir.join(ADDRESS_FILE)).ok()?;
    let parts: Vec<&str> = text.split(' ').collect();
    let [pid, descriptor, token] = parts[..] else { return None };
    let address =
        MemoryAddress { pid: pid.parse().ok()?, descriptor: descriptor.parse().ok()?, token: token.parse().ok()? };
    SharedWords::open(writer, address, SEGMENT_WORDS).ok()
}
