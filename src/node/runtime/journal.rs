//! Stores a large value that changes in small steps, as a snapshot followed by a log of changes.
//!
//! The file has one JSON value per line. The first line is the snapshot and is replaced atomically; each further line is
//! a change and is appended and synced. Once the changes outgrow the snapshot the file is rewritten, so the amortised
//! cost of a change is proportional to its own size.

use std::io::ErrorKind;
use std::path::PathBuf;

use overlay_ingest::Disk;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::state_dir::StateError;

/// Changes up to this many bytes never trigger a rewrite, so that small values are not rewritten all the time.
const CHANGES_BYTES_MIN: usize = 256 << 10;

/// An open journal file.
#[derive(Debug)]
pub struct Journal {
    path: PathBuf,
    disk: Disk,
    /// Bytes that may still be appended; 0 if the next write must be a snapshot.
    capacity: usize,
    is_behind: bool,
}

/// The snapshot of a journal and the changes that follow it.
pub type Replay<S, C> = Option<(S, Vec<C>)>;

impl Journal {
    /// Reads the journal at `path`, which need not exist. A last change that is incomplete was interrupted by a crash
    /// before it was acknowledged, and is ignored. A file that holds a single JSON value is read as a snapshot.
    ///
    /// # Errors
    /// [`StateError::Corrupt`] with the line number if any other line is invalid.
    pub fn open<S: DeserializeOwned, C: DeserializeOwned>(
        path: PathBuf,
        disk: &Disk,
    ) -> Result<(Journal, Replay<S, C>), StateError> {
        let mut journal = Journal { path, disk: disk.clone(), capacity: 0, is_behind: false };
        let text = match std::fs::read(&journal.path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok((journal, None)),
            Err(source) => return Err(StateError::Io { path: journal.path, source }),
        };
        let mut lines = text.split_inclusive(|byte| *byte == b'\n');
        let first = lines.next().unwrap_or_default();
        let snapshot = serde_json::from_slice(first).map_err(|error| journal.corrupt(format!("line 1: {error}")))?;
        let change = |(line, number)| {
            serde_json::from_slice(line).map_err(|error| journal.corrupt(format!("line {number}: {error}")))
        };
        let changes = lines.filter(|line| line.ends_with(b"\n")).zip(2..).map(change).collect::<Result<_, _>>()?;
        if text.ends_with(b"\n") {
            journal.capacity = first.len().max(CHANGES_BYTES_MIN).saturating_sub(text.len() - first.len());
        }
        Ok((journal, Some((snapshot, changes))))
    }

    /// Returns the error for content that cannot be used.
    pub fn corrupt(&self, what: String) -> StateError {
        StateError::Corrupt { path: self.path.clone(), what }
    }

    /// Returns whether the last write failed, so that the file lacks changes until the next write succeeds.
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Stores a change durably. `snapshot` returns the whole value with the change applied.
    pub fn record<S: Serialize>(
        &mut self,
        change: &impl Serialize,
        snapshot: impl FnOnce() -> S,
    ) -> Result<(), StateError> {
        let line = self.line(change)?;
        let Some(capacity) = self.capacity.checked_sub(line.len()) else { return self.rewrite(&snapshot()) };
        let appended = self.disk.append(&self.path, &line);
        self.finish(appended, capacity)
    }

    /// Replaces the file with a snapshot.
    pub fn rewrite(&mut self, snapshot: &impl Serialize) -> Result<(), StateError> {
        let line = self.line(snapshot)?;
        let replaced = self.disk.replace(&self.path, &line);
        self.finish(replaced, line.len().max(CHANGES_BYTES_MIN))
    }

    fn line(&self, value: &impl Serialize) -> Result<Vec<u8>, StateError> {
        let mut line = serde_json::to_vec(value).map_err(|error| self.corrupt(error.to_string()))?;
        line.push(b'\n');
        Ok(line)
    }

    fn finish(&mut self, written: std::io::Result<()>, capacity: usize) -> Result<(), StateError> {
        self.is_behind = written.is_err();
        // A failed append may have left part of a line.
        self.capacity = if self.is_behind { 0 } else { capacity };
        written.map_err(|source| StateError::Io { path: self.path.clone(), source })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// Opens a journal whose value is a list and whose changes are appended items.
    fn open(path: &Path, disk: &Disk) -> Result<(Journal, Vec<String>), StateError> {
        let (journal, replay) = Journal::open::<Vec<String>, String>(path.to_owned(), disk)?;
        Ok((journal, replay.map(|(snapshot, changes)| [snapshot, changes].concat()).unwrap_or_default()))
    }

    fn push(journal: &mut Journal, list: &mut Vec<String>, item: &str) -> Result<(), StateError> {
        list.push(item.to_owned());
        journal.record(&item, || &*list)
    }

    #[test]
    fn recovers_a_prefix_after_a_crash_at_any_byte() {
        let directory = tempfile::tempdir().unwrap();
        let (path, disk) = (directory.path().join("list.json"), Disk::default());
        let (mut journal, mut list) = open(&path, &disk).unwrap();
        ["one", "two", "three"].iter().for_each(|item| push(&mut journal, &mut list, item).unwrap());
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(text, "[\"one\"]\n\"two\"\n\"three\"\n");
        for length in "[\"one\"]".len()..=text.len() {
            fs::write(&path, &text[..length]).unwrap();
            let (mut journal, mut recovered) = open(&path, &disk).unwrap();
            assert_eq!(recovered, list[..text[..length].matches('\n').count().max(1)], "{length} bytes");
            push(&mut journal, &mut recovered, "next").unwrap();
            assert_eq!(open(&path, &disk).unwrap().1, recovered, "{length} bytes");
        }
        fs::write(&path, text.replace("\"two", "two")).unwrap();
        assert!(open(&path, &disk).unwrap_err().to_string().contains("line 2"));
    }

    #[test]
    fn catches_up_after_a_failed_write() {
        let directory = tempfile::tempdir().unwrap();
        let (path, is_full) = (directory.path().join("list.json"), Arc::new(AtomicBool::new(false)));
        let gate = Arc::clone(&is_full);
        let disk = Disk::gated(
            move |_, _| if gate.load(Ordering::Relaxed) { Err(ErrorKind::StorageFull.into()) } else { Ok(()) },
        );
        let (mut journal, mut list) = open(&path, &disk).unwrap();
        for (item, fails) in [("one", false), ("two", true), ("three", false)] {
            is_full.store(fails, Ordering::Relaxed);
            assert_eq!((push(&mut journal, &mut list, item).is_err(), journal.is_behind()), (fails, fails));
        }
        assert_eq!(open(&path, &disk).unwrap().1, list);
    }

    #[test]
    fn file_size_is_bounded_across_restarts() {
        let directory = tempfile::tempdir().unwrap();
        let (path, item) = (directory.path().join("list.json"), "x".repeat(CHANGES_BYTES_MIN / 10));
        for _ in 0..30 {
            open(&path, &Disk::default()).unwrap().0.record(&item, || ["small"]).unwrap();
            assert!(fs::metadata(&path).unwrap().len() <= CHANGES_BYTES_MIN as u64 + 10);
        }
    }
}
