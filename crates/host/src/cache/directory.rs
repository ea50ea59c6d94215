//! The cache's index: a shared memory segment with counters and the slots that locate entries. It is the only memory
//! that all processes modify.
//!
//! Every writer keeps the segment open and creates an empty marker file named `cache1-NAME.PID.DESCRIPTOR.TOKEN` in the
//! host directory. The segment can therefore be found while any writer is running, and is freed when the last one
//! exits.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::EntryKind;
use crate::HostDirectory;
use crate::memory::{MemoryAddress, SharedWords};
use crate::slots::{Record, SLOT_WORDS, Slot, Slots};

/// The prefix of marker files. The digit is the version of the segment layout.
const MARKER_PREFIX: &str = "cache1-";
/// The number of slots. A lookup scans all of them (32 KiB).
pub const SLOT_COUNT: usize = 512;
/// The size of the header in words: the [`Counter`]s, the size limit, and four words for the data version.
pub const HEADER_WORDS: usize = 16;
const BYTES_MAX_INDEX: usize = 7;
const VERSION_INDEX: usize = 8;
const SEGMENT_WORDS: usize = HEADER_WORDS + SLOT_COUNT * SLOT_WORDS;

/// Writers take a file lock on startup, so that two of them do not create separate segments. After 500 attempts (one
/// second), a writer continues without the lock, because a duplicate segment only reduces the hit rate.
const LOCK_ATTEMPTS: usize = 500;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(2);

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
    /// Opens the segment through the marker of any running writer.
    pub fn find(dir: &HostDirectory, name: &str) -> io::Result<IndexSegment> {
        let mut matching = markers(dir)?.filter(|marker| marker.name == name);
        let words = matching.find_map(|marker| SharedWords::open(marker.address, SEGMENT_WORDS).ok());
        words.map(IndexSegment).ok_or_else(|| {
            io::Error::new(ErrorKind::NotFound, "no running process that holds the host cache is visible")
        })
    }

    /// Opens or creates the segment, and creates this process's marker file. Returns the segment and the marker's path.
    /// Also removes the markers of exited processes.
    pub fn join(dir: &HostDirectory, name: &str, bytes_max: u64) -> io::Result<(IndexSegment, PathBuf)> {
        let lock_file = File::open(dir.path())?;
        for _ in (0..LOCK_ATTEMPTS).take_while(|_| lock_file.try_lock().is_err()) {
            std::thread::sleep(LOCK_RETRY_DELAY);
        }
        for marker in markers(dir)? {
            if SharedWords::open(marker.address, SEGMENT_WORDS).is_err_and(|error| error.kind() == ErrorKind::NotFound)
            {
                // Ignore errors, because stale markers are skipped.
                let _ = fs::remove_file(marker.path);
            }
        }
        let segment =
            IndexSegment::find(dir, name).or_else(|_| SharedWords::create(SEGMENT_WORDS).map(IndexSegment))?;
        segment.word(BYTES_MAX_INDEX).store(bytes_max, Relaxed);
        let MemoryAddress { pid, descriptor, token } = segment.0.address();
        let marker = dir.path().join(format!("{MARKER_PREFIX}{name}.{pid}.{descriptor}.{token}"));
        File::create(&marker)?;
        Ok((segment, marker))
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

/// A marker file, which advertises where a writer has the segment open.
struct Marker {
    path: PathBuf,
    name: String,
    address: MemoryAddress,
}

fn markers(dir: &HostDirectory) -> io::Result<impl Iterator<Item = Marker>> {
    Ok(fs::read_dir(dir.path())?.flatten().filter_map(|file| {
        let file_name = file.file_name();
        let parts: Vec<&str> = file_name.to_str()?.strip_prefix(MARKER_PREFIX)?.rsplitn(4, '.').collect();
        let [token, descriptor, pid, name] = parts[..] else { return None };
        let address =
            MemoryAddress { pid: pid.parse().ok()?, descriptor: descriptor.parse().ok()?, token: token.parse().ok()? };
        Some(Marker { path: file.path(), name: name.to_owned(), address })
    }))
}
