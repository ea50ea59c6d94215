//! Stores a large value that changes in small steps, as a snapshot followed by a log of changes.
//!
//! The file has one JSON value per line. The first line is the snapshot and is replaced atomically; each further line
//! is a change and is appended and synced. Once the changes outgrow the snapshot the file is rewritten, so the
//! amortised cost of a change is proportional to its own size.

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
    remaining_bytes: usize,
    last_write_failed: bool,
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
        let mut journal = Journal { path, disk: disk.clone(), remaining_bytes: 0, last_write_failed: false };
        let contents = match std::fs::read(&journal.path) {
            Ok(contents) => contents,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok((journal, None)),
            Err(source) => return Err(StateError::Io { path: journal.path, source }),
        };
        let mut lines = contents.split_inclusive(|byte| *byte == b'\n');
        let snapshot_line = lines.next().unwrap_or_default();
        let snapshot = serde_json::from_slice(snapshot_line)
            .map_err(|error| journal.corruption_error(format!("line 1: {error}")))?;
        let parse_change = |(line, number)| {
            serde_json::from_slice(line).map_err(|error| journal.corruption_error(format!("line {number}: {error}")))
        };
        let changes =
            lines.filter(|line| line.ends_with(b"\n")).zip(2..).map(parse_change).collect::<Result<_, _>>()?;
        if contents.ends_with(b"\n") {
            journal.remaining_bytes =
                snapshot_line.len().max(CHANGES_BYTES_MIN).saturating_sub(contents.len() - snapshot_line.len());
        }
        Ok((journal, Some((snapshot, changes))))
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
        let line = self.encode_line(change)?;
        let Some(capacity) = self.remaining_bytes.checked_sub(line.len()) else { return self.rewrite(&snapshot()) };
        let write_result = self.disk.append(&self.path, &line);
        self.finish_write(write_result, capacity)
    }

    /// Replaces the file with a snapshot.
    pub fn rewrite(&mut self, snapshot: &impl Serialize) -> Result<(), StateError> {
        let line = self.encode_line(snapshot)?;
        let write_result = self.disk.replace(&self.path, &line);
        self.finish_write(write_result, line.len().max(CHANGES_BYTES_MIN))
    }

    fn encode_line(&self, value: &impl Serialize) -> Result<Vec<u8>, StateError> {
        let mut line = serde_json::to_vec(value).map_err(|error| self.corruption_error(error.to_string()))?;
        line.push(b'\n');
        Ok(line)
    }

    fn finish_write(&mut self, write_result: std::io::Result<()>, capacity: usize) -> Result<(), StateError> {
        self.last_write_failed = write_result.is_err();
        // A failed append may have left part of a line.
        self.remaining_bytes = if self.last_write_failed { 0 } else { capacity };
        write_result.map_err(|source| StateError::Io { path: self.path.clone(), source })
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
            assert_eq!((push(&mut journal, &mut list, item).is_err(), journal.last_write_failed()), (fails, fails));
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
