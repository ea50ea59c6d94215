//! Stores a large value that changes in small steps, as a snapshot followed by a log of changes.
//!
//! `docs/reference/disk_formats.md#journal` specifies the two files. They are rewritten before the changes outgrow the
//! snapshot, so the amortised cost of a change is proportional to its own size.
//!
//! Invariant: a crash leaves at least one file intact, and damage to one file loses no write that succeeded.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use overlay_core::plural::plural;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use xxhash_rust::xxh3::xxh3_64;

use super::state_dir::StateError;
use super::state_disk::StateDisk;

/// The room for changes after a small snapshot, so that small values are not rewritten all the time.
const CHANGES_BYTES_MIN: usize = 256 << 10;
/// The maximum size of the changes on a full disk, where they use up the reserve.
const FULL_DISK_CHANGES_BYTES_MAX: usize = 16 << 10;
/// The suffix of a journal's second file.
pub const COPY_SUFFIX: &str = ".copy";
/// The suffix under which a file is kept if neither file was intact.
const DAMAGED_SUFFIX: &str = ".damaged";

/// An open journal.
#[derive(Debug)]
pub struct Journal {
    path: PathBuf,
    disk: Arc<StateDisk>,
    /// The number of the last write.
    number: u64,
    /// The size of the snapshot, or `None` if the next write must be a snapshot.
    snapshot_bytes: Option<usize>,
    changes_bytes: usize,
    last_write_failed: bool,
}

/// The snapshot of a journal and the changes that follow it.
pub type Replay<S, C> = Option<(S, Vec<C>)>;

impl Journal {
    /// Reads the journal at `path`, which need not exist, and repairs its files; see [`JournalFiles::repair`].
    ///
    /// # Errors
    /// [`StateError::Corrupt`] with the line number if an intact line does not have the expected type.
    pub fn open<S: DeserializeOwned, C: DeserializeOwned>(
        path: PathBuf,
        disk: &Arc<StateDisk>,
    ) -> Result<(Journal, Replay<S, C>), StateError> {
        let files = JournalFiles::read(&path)?;
        let replay = files.replay()?;
        if files.exist() {
            files.repair(disk)?;
        }
        let newest = files.newest();
        let mut line_bytes = newest.values.iter().map(|value| encode_line(newest.number, value).len());
        let snapshot_bytes = line_bytes.next().filter(|_| replay.is_some());
        disk.reserve_for_snapshot(snapshot_bytes.unwrap_or(0));
        let changes_bytes = line_bytes.sum();
        let disk = Arc::clone(disk);
        Ok((
            Journal { path, disk, number: newest.number, snapshot_bytes, changes_bytes, last_write_failed: false },
            replay,
        ))
    }

    /// Stores a value that is always replaced as a whole.
    pub fn store(path: PathBuf, disk: &Arc<StateDisk>, value: &impl Serialize) -> Result<(), StateError> {
        Journal::open::<IgnoredAny, IgnoredAny>(path, disk)?.0.rewrite(value)
    }

    /// Returns the error for content that cannot be used.
    pub fn corruption_error(&self, detail: String) -> StateError {
        StateError::Corrupt { path: self.path.clone(), what: detail }
    }

    /// Returns whether the last write failed, in which case the file lacks changes until the next write succeeds.
    pub fn last_write_failed(&self) -> bool {
        self.last_write_failed
    }

    /// Stores a change durably. `snapshot` returns the whole value with the change applied.
    pub fn record<S: Serialize>(
        &mut self,
        change: &impl Serialize,
        snapshot: impl FnOnce() -> S,
    ) -> Result<(), StateError> {
        let line = self.next_line(change)?;
        self.changes_bytes += line.len();
        let capacity = match self.snapshot_bytes {
            None => 0,
            Some(_) if self.disk.is_full() => FULL_DISK_CHANGES_BYTES_MAX,
            Some(bytes) => bytes.max(CHANGES_BYTES_MIN),
        };
        // Leave room for another change of this size. Otherwise a large change could fill the file, and the next small
        // one would pay for the rewrite.
        if self.changes_bytes + line.len() > capacity {
            return self.rewrite(&snapshot());
        }
        self.write(StateDisk::append, &line)
    }

    /// Replaces the file with a snapshot.
    pub fn rewrite(&mut self, snapshot: &impl Serialize) -> Result<(), StateError> {
        let line = self.next_line(snapshot)?;
        self.snapshot_bytes = Some(line.len());
        self.changes_bytes = 0;
        self.disk.reserve_for_snapshot(line.len());
        self.write(StateDisk::replace, &line)
    }

    fn next_line(&self, value: &impl Serialize) -> Result<Vec<u8>, StateError> {
        let json = serde_json::to_vec(value).map_err(|error| self.corruption_error(error.to_string()))?;
        Ok(encode_line(self.number + 1, &json))
    }

    fn write(
        &mut self,
        write: impl Fn(&StateDisk, &Path, &[u8]) -> io::Result<()>,
        line: &[u8],
    ) -> Result<(), StateError> {
        self.number += 1;
        let write_file =
            |path: PathBuf| write(&self.disk, &path, line).map_err(|source| StateError::Io { path, source });
        let result = file_paths(&self.path).into_iter().try_for_each(write_file);
        self.last_write_failed = result.is_err();
        if self.last_write_failed {
            self.snapshot_bytes = None;
        }
        result
    }
}

/// The contents of a journal's two files. Reading them changes nothing, so any process may do it.
pub struct JournalFiles([JournalFile; 2]);

struct JournalFile {
    path: PathBuf,
    condition: Condition,
    /// The JSON of the lines before the first invalid one. A journal without a value has one empty line.
    values: Vec<Vec<u8>>,
    /// The number of the last of these lines.
    number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Intact,
    /// The last change is incomplete, as after a crash.
    Incomplete,
    Damaged,
    Missing,
}

impl JournalFiles {
    /// Reads both files of the journal at `path`.
    pub fn read(path: &Path) -> Result<JournalFiles, StateError> {
        let [first, copy] = file_paths(path).map(JournalFile::read);
        Ok(JournalFiles([first?, copy?]))
    }

    /// Returns whether either file exists.
    pub fn exist(&self) -> bool {
        self.0.iter().any(|file| file.condition != Condition::Missing)
    }

    /// Returns whether either file is intact.
    pub fn is_recoverable(&self) -> bool {
        self.0.iter().any(|file| file.condition == Condition::Intact)
    }

    /// Returns the value that [`Journal::store`] stored, if there is one.
    pub fn value<T: DeserializeOwned>(&self) -> Result<Option<T>, StateError> {
        Ok(self.replay::<T, IgnoredAny>()?.map(|(value, _)| value))
    }

    /// Gives both files the newest valid content, and reports any damage. If neither is intact, that is the part before
    /// the damage, and the damaged files are kept under other names.
    pub fn repair(&self, disk: &StateDisk) -> Result<(), StateError> {
        let newest = self.newest();
        let outdated = self.0.iter().filter(|file| file.condition != Condition::Intact || file.number != newest.number);
        for file in outdated {
            let io_error = |source| StateError::Io { path: file.path.clone(), source };
            let path = file.path.display();
            if !self.is_recoverable() && file.condition != Condition::Missing {
                let kept = with_suffix(&file.path, DAMAGED_SUFFIX);
                std::fs::read(&file.path).and_then(|content| disk.replace(&kept, &content)).map_err(io_error)?;
                let lines = plural(newest.values.len(), "line");
                disk.report_recovery(format!(
                    "{path} is damaged and has no intact copy; recovered {lines}, and kept the file as {}",
                    kept.display()
                ));
            }
            disk.replace(&file.path, &newest.encode()).map_err(io_error)?;
            if self.is_recoverable() && !self.is_explained_without_damage(file) {
                let state = if file.condition == Condition::Missing { "missing" } else { "damaged" };
                disk.report_recovery(format!("{path} was {state}; recovered it without loss from its other copy"));
            }
        }
        Ok(())
    }

    /// Returns whether an interrupted write explains the state of `file`.
    fn is_explained_without_damage(&self, file: &JournalFile) -> bool {
        let is_copy = file.path == self.0[1].path;
        let is_recent = file.number + u64::from(is_copy) >= self.newest().number;
        file.condition != Condition::Damaged && is_recent
    }

    fn newest(&self) -> &JournalFile {
        let [first, copy] = &self.0;
        if copy.number > first.number { copy } else { first }
    }

    /// Returns the snapshot and the changes of the newer file.
    pub fn replay<S: DeserializeOwned, C: DeserializeOwned>(&self) -> Result<Replay<S, C>, StateError> {
        let file = self.newest();
        if file.values.first().is_none_or(Vec::is_empty) {
            return Ok(None);
        }
        let changes = (1..file.values.len()).map(|index| file.parse(index));
        Ok(Some((file.parse(0)?, changes.collect::<Result<_, _>>()?)))
    }
}

impl JournalFile {
    fn read(path: PathBuf) -> Result<JournalFile, StateError> {
        let mut file = JournalFile { path, condition: Condition::Missing, values: Vec::new(), number: 0 };
        file.condition = match std::fs::read(&file.path) {
            Ok(content) if content.is_empty() => Condition::Damaged,
            Ok(content) => file.decode(&content),
            Err(error) if error.kind() == ErrorKind::NotFound => Condition::Missing,
            Err(source) => return Err(StateError::Io { path: file.path, source }),
        };
        Ok(file)
    }

    fn decode(&mut self, content: &[u8]) -> Condition {
        for line in content.split_inclusive(|byte| *byte == b'\n') {
            match decode_line(line) {
                Some((number, json)) if self.values.is_empty() || number == self.number + 1 => {
                    self.number = number;
                    self.values.push(json.to_vec());
                }
                _ if self.values.is_empty() || line.ends_with(b"\n") => return Condition::Damaged,
                _ => return Condition::Incomplete,
            }
        }
        Condition::Intact
    }

    fn encode(&self) -> Vec<u8> {
        if self.values.is_empty() {
            return encode_line(0, b"");
        }
        let numbers = self.number + 1 - self.values.len() as u64..;
        numbers.zip(&self.values).flat_map(|(number, json)| encode_line(number, json)).collect()
    }

    fn parse<T: DeserializeOwned>(&self, index: usize) -> Result<T, StateError> {
        serde_json::from_slice(&self.values[index]).map_err(|error| StateError::Corrupt {
            path: self.path.clone(),
            what: format!("line {}: {error}", index + 1),
        })
    }
}

/// Returns the paths of a journal's files, in the order in which they are written.
pub fn file_paths(path: &Path) -> [PathBuf; 2] {
    [path.to_owned(), with_suffix(path, COPY_SUFFIX)]
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn encode_line(number: u64, json: &[u8]) -> Vec<u8> {
    let body = [format!("{number} ").as_bytes(), json, b"\n"].concat();
    [format!("#{:016x} ", xxh3_64(&body)).into_bytes(), body].concat()
}

/// Returns the number and the JSON of a line whose checksum is correct.
fn decode_line(line: &[u8]) -> Option<(u64, &[u8])> {
    let mut fields = line.strip_suffix(b"\n")?.splitn(3, |byte| *byte == b' ');
    let number = std::str::from_utf8(fields.nth(1)?).ok()?.parse().ok()?;
    let json = fields.next()?;
    (encode_line(number, json) == line).then_some((number, json))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::atomic::{AtomicBool, Ordering};

    use overlay_storage::Disk;

    use super::*;

    /// Opens a journal whose value is a list and whose changes are appended items.
    fn open(path: &Path, disk: &Arc<StateDisk>) -> Result<(Journal, Vec<String>), StateError> {
        let (journal, replay) = Journal::open::<Vec<String>, String>(path.to_owned(), disk)?;
        Ok((journal, replay.map(|(snapshot, changes)| [snapshot, changes].concat()).unwrap_or_default()))
    }

    fn push(journal: &mut Journal, list: &mut Vec<String>, item: &str) -> Result<(), StateError> {
        list.push(item.to_owned());
        journal.record(&item, || &*list)
    }

    /// Writes three items, and returns them with the content of each file.
    fn write_list(path: &Path) -> (Vec<String>, Vec<u8>) {
        let (mut journal, mut list) = open(path, &Arc::default()).unwrap();
        ["one", "two", "three"].iter().for_each(|item| push(&mut journal, &mut list, item).unwrap());
        (list, fs::read(path).unwrap())
    }

    #[test]
    fn damage_to_one_file_loses_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("list.json");
        let (list, content) = write_list(&path);
        for file in file_paths(&path) {
            let truncated = (0..content.len()).map(|length| content[..length].to_vec());
            let flipped = (0..8 * content.len()).map(|bit| {
                let mut damaged = content.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                damaged
            });
            for damaged in truncated.chain(flipped) {
                fs::write(&file, &damaged).unwrap();
                let files = JournalFiles::read(&path).unwrap();
                assert!(files.is_recoverable() && files.newest().encode() == content, "{}", damaged.escape_ascii());
            }
            fs::remove_file(&file).unwrap();
            let disk = Arc::default();
            assert_eq!(open(&path, &disk).unwrap().1, list);
            assert_eq!(fs::read(&file).unwrap(), content);
            assert_eq!(disk.recoveries().len(), 1);
        }
    }

    #[test]
    fn recovers_a_prefix_after_a_crash_at_any_byte() {
        let directory = tempfile::tempdir().unwrap();
        let [path, copy] = file_paths(&directory.path().join("list.json"));
        let (list, content) = write_list(&path);
        let last_line = content.len() - encode_line(3, b"\"three\"").len();
        for length in last_line..=content.len() {
            fs::write(&path, &content[..length]).unwrap();
            fs::write(&copy, &content[..last_line]).unwrap();
            let disk = Arc::default();
            let (mut journal, mut recovered) = open(&path, &disk).unwrap();
            assert_eq!(recovered, list[..2 + usize::from(length == content.len())], "{length} bytes");
            push(&mut journal, &mut recovered, "next").unwrap();
            assert_eq!(open(&path, &disk).unwrap().1, recovered, "{length} bytes");
            assert!(disk.recoveries().is_empty(), "a crash is not reported as damage");
        }
    }

    #[test]
    fn catches_up_after_a_failed_write() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("list.json");
        let is_full = Arc::new(AtomicBool::new(false));
        let gate = Arc::clone(&is_full);
        let disk = Disk::gated(
            move |_, _| if gate.load(Ordering::Relaxed) { Err(ErrorKind::StorageFull.into()) } else { Ok(()) },
        );
        let disk = Arc::new(StateDisk::new(disk, directory.path()));
        let (mut journal, mut list) = open(&path, &disk).unwrap();
        for (item, fails) in [("one", false), ("two", true), ("three", false)] {
            is_full.store(fails, Ordering::Relaxed);
            assert_eq!((push(&mut journal, &mut list, item).is_err(), journal.last_write_failed()), (fails, fails));
        }
        assert_eq!(open(&path, &disk).unwrap().1, list);
    }

    /// An import is stored twice at nearly the same size: as a proposal, and then as a commit.
    #[test]
    fn small_change_is_appended_after_large_ones() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("list.json");
        let (mut journal, _) = open(&path, &Arc::default()).unwrap();
        let large = "x".repeat(2 * CHANGES_BYTES_MIN);
        for _ in 0..2 {
            journal.record(&large, || [&large]).unwrap();
        }
        let before = fs::read(&path).unwrap();
        journal.record(&"small", || [large.as_str(), "small"]).unwrap();
        assert!(fs::read(&path).unwrap().starts_with(&before), "the file was rewritten");
    }

    #[test]
    fn file_size_is_bounded_across_restarts() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("list.json");
        let item = "x".repeat(CHANGES_BYTES_MIN / 10);
        for _ in 0..30 {
            open(&path, &Arc::default()).unwrap().0.record(&item, || ["small"]).unwrap();
            assert!(fs::metadata(&path).unwrap().len() <= CHANGES_BYTES_MIN as u64 + 40);
        }
    }
}
