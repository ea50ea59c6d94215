//! Makes records of several logs durable with one sync.
//!
//! Each record is written to its segment without a sync, and also to a *redo file* that all logs share. A *checkpoint*
//! writes the records of the redo files to their segments again, syncs those, and deletes the redo files. It also
//! repairs the segments after a power loss.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use overlay_host::files::WritableFile;
use parking_lot::Mutex;

use super::segment::{HEADER_BYTES, first_payload, write_header};
use super::{copy_dir, list, segment_path};
use crate::Error;
use crate::disk::{Disk, FileChange};
use crate::locked_dir::sync_dir;

/// The size of the redo files from which each record is synced in its segment instead.
const REDO_BYTES_MAX: usize = 64 << 20;

/// A record, and its place in a copy.
pub struct Placed<'a> {
    pub log: u64,
    pub segment: u64,
    pub offset: u64,
    pub record: &'a [u8],
}

/// The redo files in the directory of a [`super::LogStore`].
#[derive(Debug)]
pub struct RedoFiles {
    dir: PathBuf,
    disk: Disk,
    /// Held during a write.
    state: Mutex<State>,
    /// Held during a checkpoint.
    incomplete: Mutex<Incomplete>,
}

/// The logs whose segments may lack records, or `None` until the files of an earlier process have been read.
type Incomplete = Option<BTreeSet<u64>>;

#[derive(Debug)]
struct State {
    /// The bytes that this process has written to each file, by its number.
    sizes: BTreeMap<u64, usize>,
    /// The file that takes the next records. It exists if it is in `sizes`.
    current: u64,
}

impl RedoFiles {
    pub fn open(dir: &Path, disk: &Disk) -> Result<RedoFiles, Error> {
        let files = list(dir, |name| name.strip_suffix(".redo")?.parse().ok())?;
        let current = files.last_key_value().map_or(0, |(last, _)| last.saturating_add(1));
        Ok(RedoFiles {
            dir: dir.to_owned(),
            disk: disk.clone(),
            incomplete: Mutex::new(files.is_empty().then(BTreeSet::new)),
            state: Mutex::new(State { sizes: files.into_keys().map(|number| (number, 0)).collect(), current }),
        })
    }

    /// Makes records durable that their segments already have. Returns `false` instead if the files are full.
    pub fn write(&self, records: &[Placed<'_>]) -> Result<bool, Error> {
        let mut bytes = Vec::new();
        for Placed { log, segment, offset, record } in records {
            let start = bytes.len();
            bytes.resize(start + HEADER_BYTES, 0);
            bytes.extend([log, segment, offset].map(|number| number.to_le_bytes()).as_flattened());
            bytes.extend(*record);
            write_header(&mut bytes[start..]);
        }
        let mut state = self.state.lock();
        if state.sizes.values().sum::<usize>() + bytes.len() > REDO_BYTES_MAX {
            return Ok(false);
        }
        let number = state.current;
        let path = self.path(number);
        let is_new = !state.sizes.contains_key(&number);
        *state.sizes.entry(number).or_default() += bytes.len();
        // After a failure, the file may end with a torn record, and must take no further ones.
        state.current += 1;
        if is_new {
            let creation = self.disk.check_allowed(FileChange::Write, &path).and_then(|()| File::create_new(&path));
            creation.map_err(Error::io("create", &path))?;
            sync_dir(&self.dir, &self.disk)?;
        }
        self.disk.append(&path, &bytes).map_err(Error::io("append to", &path))?;
        state.current = number;
        Ok(true)
    }

    /// Makes a checkpoint if the segments of `log` may lack records. Fails if they still may.
    pub fn repair(&self, log: u64) -> Result<(), Error> {
        let is_complete = || self.incomplete.lock().as_ref().is_some_and(|logs| !logs.contains(&log));
        if is_complete() {
            return Ok(());
        }
        let outcome = self.checkpoint();
        if is_complete() { Ok(()) } else { outcome }
    }

    /// Syncs the records of all files in their segments, and deletes the files. Writes continue in a new one.
    ///
    /// A file is kept if one of its segments fails. The other segments are synced nonetheless.
    pub fn checkpoint(&self) -> Result<(), Error> {
        let mut last_incomplete = self.incomplete.lock();
        let mut state = self.state.lock();
        let numbers = Vec::from_iter(state.sizes.keys().copied());
        if state.sizes.contains_key(&state.current) {
            state.current += 1;
        }
        drop(state);
        let mut incomplete = BTreeSet::new();
        let mut outcome = Ok(());
        for number in numbers {
            let path = self.path(number);
            let replayed = match fs::read(&path) {
                // Its creation has failed.
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                Err(error) => return Err(Error::io("read", &path)(error)),
                Ok(bytes) => self.replay(&bytes, &mut incomplete).and_then(|()| self.delete(&path)),
            };
            if replayed.is_ok() {
                self.state.lock().sizes.remove(&number);
            }
            outcome = outcome.and(replayed);
        }
        *last_incomplete = Some(incomplete);
        outcome
    }

    /// Writes the intact records of a file to their segments. A lost one leaves its copy damaged or too short.
    fn replay(&self, mut bytes: &[u8], incomplete: &mut BTreeSet<u64>) -> Result<(), Error> {
        let mut by_segment: BTreeMap<(u64, u64), Vec<Placed<'_>>> = BTreeMap::new();
        while !bytes.is_empty() {
            let payload = first_payload(bytes);
            bytes = &bytes[payload.map_or(1, |payload| HEADER_BYTES + payload.len())..];
            if let Some(placed) = payload.and_then(decode) {
                by_segment.entry((placed.log, placed.segment)).or_default().push(placed);
            }
        }
        let mut outcome = Ok(());
        for ((log, segment), records) in by_segment {
            let path = segment_path(&copy_dir(&self.dir, log), segment);
            let Err(error) = self.rewrite(&path, &records) else { continue };
            // It was flushed.
            if error.kind() == ErrorKind::NotFound {
                continue;
            }
            // A copy on a disk that has become read-only can still be read.
            if !has_records(&path, &records) {
                incomplete.insert(log);
            }
            outcome = Err(Error::io("write", &path)(error));
        }
        outcome
    }

    fn delete(&self, path: &Path) -> Result<(), Error> {
        let removal = self.disk.check_allowed(FileChange::Remove, path).and_then(|()| fs::remove_file(path));
        removal.map_err(Error::io("delete", path))
    }

    /// A sync alone would not do: after a failed writeback, the kernel reports the error once and forgets the pages.
    fn rewrite(&self, path: &Path, records: &[Placed<'_>]) -> io::Result<()> {
        let mut file = WritableFile::open(path)?;
        self.disk.check_allowed(FileChange::Write, path)?;
        for adjacent in records.chunk_by(|a, b| a.offset.checked_add(a.record.len() as u64) == Some(b.offset)) {
            file.seek(SeekFrom::Start(adjacent[0].offset))?;
            file.write_all(&Vec::from_iter(adjacent.iter().map(|placed| placed.record)).concat())?;
        }
        self.disk.check_allowed(FileChange::Sync, path)?;
        file.sync()
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{number}.redo"))
    }
}

fn has_records(segment: &Path, records: &[Placed<'_>]) -> bool {
    let Ok(bytes) = fs::read(segment) else { return false };
    records.iter().all(|placed| bytes.get(placed.offset as usize..).is_some_and(|rest| rest.starts_with(placed.record)))
}

fn decode(payload: &[u8]) -> Option<Placed<'_>> {
    let (log, rest) = payload.split_first_chunk()?;
    let (segment, rest) = rest.split_first_chunk()?;
    let (offset, record) = rest.split_first_chunk()?;
    let [log, segment, offset] = [*log, *segment, *offset].map(u64::from_le_bytes);
    Some(Placed { log, segment, offset, record })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_no_records_beyond_its_limit_until_a_checkpoint() {
        let dir = tempfile::tempdir().unwrap();
        let redo = RedoFiles::open(dir.path(), &Disk::default()).unwrap();
        let write = |record: &[u8]| redo.write(&[Placed { log: 1, segment: 0, offset: 0, record }]).unwrap();
        assert!(write(&[0; 100]));
        let large = vec![0; REDO_BYTES_MAX - 100];
        assert!(!write(&large));
        redo.checkpoint().unwrap();
        assert!(write(&large));
    }
}
