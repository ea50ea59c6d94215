//! The one segment that all processes change: some counters, and the slots that say where entries are.
//!
//! Every writer keeps it open and leaves an empty file in the host's folder whose name says where:
//! `cache1-NAME.PID.DESCRIPTOR.TOKEN`. So it can be found as long as any of them lives, and is gone with the last.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::EntryKind;
use crate::HostFolder;
use crate::memory::{MemoryAddress, SharedWords};
use crate::slots::{Record, SLOT_WORDS, Slot, Slots};

/// The digit counts the layouts of the segment.
const NOTE_PREFIX: &str = "cache1-";
/// A lookup reads them all: 32 KiB.
pub const SLOTS: usize = 512;
/// Before the slots: the [`Counter`]s, the budget, and four words for the version.
pub const HEAD_WORDS: usize = 16;
const BYTES_MAX: usize = 7;
const VERSION: usize = 8;
const WORDS: usize = HEAD_WORDS + SLOTS * SLOT_WORDS;

/// Writers that start together take turns, or each would make a segment. One that stands still in its turn is waited
/// for for a second; two segments cost hits, and nothing else.
const TURN_TRIES: usize = 500;
const TURN_PAUSE: Duration = Duration::from_millis(2);

#[derive(Debug, Clone, Copy)]
pub enum Counter {
    Hits,
    Misses,
    Evictions,
    Damaged,
    /// The hand of the CLOCK.
    Hand,
}

/// What a slot says of an entry.
#[derive(Debug, Clone, Copy)]
pub struct Listing {
    pub tag: u64,
    pub kind: EntryKind,
    pub bytes: u64,
    /// Since the host started.
    pub made: Duration,
    pub address: MemoryAddress,
}

impl Listing {
    pub fn record(&self, slot: Slot) -> Record {
        let MemoryAddress { pid, descriptor, token } = self.address;
        let place = u64::from(pid) << 32 | u64::from(descriptor);
        let made = (self.made.as_millis() as u64) << 1 | self.kind as u64;
        let check = checksum([self.tag, place, token, made, self.bytes, slot.writer.into(), slot.generation.into()]);
        [self.tag, place, token, made, check]
    }

    fn read(slot: Slot, bytes: u64, record: Record) -> Option<Listing> {
        let [tag, place, token, made, _] = record;
        let listing = Listing {
            tag,
            kind: [EntryKind::Answer, EntryKind::Scan][made as usize & 1],
            bytes,
            made: Duration::from_millis(made >> 1),
            address: MemoryAddress { pid: (place >> 32) as u32, descriptor: place as u32, token },
        };
        (listing.record(slot) == record).then_some(listing)
    }
}

fn checksum<const N: usize>(words: [u64; N]) -> u64 {
    xxh3_64(words.map(u64::to_le_bytes).as_flattened())
}

#[derive(Debug)]
pub struct Directory(pub SharedWords);

impl Directory {
    /// That of any writer that lives.
    pub fn find(folder: &HostFolder, name: &str) -> io::Result<Directory> {
        let mut ours = notes(folder)?.filter(|note| note.name == name);
        let found = ours.find_map(|note| SharedWords::open(note.address, WORDS).ok());
        found.map(Directory).ok_or_else(|| io::Error::new(ErrorKind::NotFound, "no process that keeps it can be seen"))
    }

    /// The same, or a new one; with the note by which others find it here. Notes of the dead are removed.
    pub fn join(folder: &HostFolder, name: &str, bytes_max: u64) -> io::Result<(Directory, PathBuf)> {
        let turn = File::open(folder.path())?;
        for _ in (0..TURN_TRIES).take_while(|_| turn.try_lock().is_err()) {
            std::thread::sleep(TURN_PAUSE);
        }
        for note in notes(folder)? {
            if SharedWords::open(note.address, WORDS).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
                // One that stays is passed over.
                let _ = fs::remove_file(note.path);
            }
        }
        let directory = Directory::find(folder, name).or_else(|_| SharedWords::create(WORDS).map(Directory))?;
        directory.word(BYTES_MAX).store(bytes_max, Relaxed);
        let MemoryAddress { pid, descriptor, token } = directory.0.address();
        let note = folder.path().join(format!("{NOTE_PREFIX}{name}.{pid}.{descriptor}.{token}"));
        File::create(&note)?;
        Ok((directory, note))
    }

    fn word(&self, place: usize) -> &AtomicU64 {
        &self.0.words()[place]
    }

    pub fn slots(&self) -> Slots<'_, AtomicU64> {
        Slots(&self.0.words()[HEAD_WORDS..])
    }

    /// All that are ready. What is found damaged on the way is discarded.
    pub fn listings(&self) -> impl Iterator<Item = (Slot, Listing)> {
        let slots = self.slots();
        (0..SLOTS).filter_map(move |index| {
            let slot = slots.at(index);
            let (bytes, record) = slots.read(slot)?;
            let listing = Listing::read(slot, bytes, record);
            if listing.is_none() {
                self.discard_damaged(slot);
            }
            Some((slot, listing?))
        })
    }

    pub fn discard_damaged(&self, slot: Slot) {
        if self.slots().evict(slot) {
            self.count(Counter::Damaged);
            tracing::warn!(
                slot = slot.index,
                "an entry of the host's cache does not match its checksum, and is dropped"
            );
        }
    }

    /// One more; gives the count before.
    pub fn count(&self, counter: Counter) -> u64 {
        self.word(counter as usize).fetch_add(1, Relaxed)
    }

    pub fn counted(&self, counter: Counter) -> u64 {
        self.word(counter as usize).load(Relaxed)
    }

    /// As the writer has it that came last. For people: each writer goes by its own.
    pub fn bytes_max(&self) -> u64 {
        self.word(BYTES_MAX).load(Relaxed)
    }

    pub fn set_version(&self, version: u128, at: Duration) {
        let said = [(version >> 64) as u64, version as u64, at.as_micros() as u64];
        for (place, value) in said.into_iter().chain([checksum(said)]).enumerate() {
            self.word(VERSION + place).store(value, Relaxed);
        }
    }

    /// `None` before the first, and while one is half written.
    pub fn version(&self) -> Option<(u128, Duration)> {
        let [high, low, at, check] = std::array::from_fn(|place| self.word(VERSION + place).load(Relaxed));
        (checksum([high, low, at]) == check)
            .then(|| (u128::from(high) << 64 | u128::from(low), Duration::from_micros(at)))
    }
}

struct Note {
    path: PathBuf,
    name: String,
    address: MemoryAddress,
}

fn notes(folder: &HostFolder) -> io::Result<impl Iterator<Item = Note>> {
    Ok(fs::read_dir(folder.path())?.flatten().filter_map(|file| {
        let file_name = file.file_name();
        let parts: Vec<&str> = file_name.to_str()?.strip_prefix(NOTE_PREFIX)?.rsplitn(4, '.').collect();
        let [token, descriptor, pid, name] = parts[..] else { return None };
        let address =
            MemoryAddress { pid: pid.parse().ok()?, descriptor: descriptor.parse().ok()?, token: token.parse().ok()? };
        Some(Note { path: file.path(), name: name.to_owned(), address })
    }))
}
