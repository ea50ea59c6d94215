//! The disk of a node's state directory: whether it can be written, and which of its files had to be recovered.
//!
//! Starting a node and removing a table both write state, and must work on a full disk. A *reserve* file therefore
//! occupies some space, and shrinks when a state file does not fit. Replicas, uploads and logs never draw on it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use overlay_host::files;
use overlay_storage::disk::{Disk, FileChange};
use parking_lot::Mutex;

use crate::disk_watch::{DiskFault, StallTimer, WriteInProgress};
use crate::problems::{ProblemKind, Problems};

const RESERVE_FILE: &str = "reserve";
const PROBE_FILE: &str = ".probe";
/// The size of the reserve while all state files are small. It covers the changes that journals hold on a full disk.
const RESERVE_BYTES_MIN: u64 = 512 << 10;
/// The space that a write may need beyond its length: a partly used block, and the file system's metadata.
const OVERHEAD_BYTES: u64 = 16 << 10;
/// A disk with less free space counts as full even before a write has failed.
const FREE_BYTES_MIN: u64 = 256 << 10;
/// The number of checks after a failed write for which the disk counts as full in any case, so that the write can move
/// to another node.
const FULL_CHECKS_MIN: u32 = 3;
/// The number of checks for which the disk counts as full if only the write that failed does not fit.
const FULL_CHECKS_MAX: u32 = 60;
/// The maximum number of recoveries in a node's status. The log has all of them.
const RECOVERIES_MAX: usize = 32;

/// Writes the state files of one node. The default has no reserve.
#[derive(Debug, Default)]
pub struct StateDisk {
    disk: Disk,
    reserve: Mutex<Option<Reserve>>,
    shortage: Mutex<Option<Shortage>>,
    /// The cause of the last failed write, and the number of checks since, until a probe succeeds.
    write_error: Mutex<Option<(DiskFault, u32)>>,
    stalls: StallTimer,
    recoveries: Mutex<Vec<String>>,
    problems: Arc<Problems>,
}

#[derive(Debug)]
struct Reserve {
    dir: PathBuf,
    target_bytes: u64,
}

/// The reason why the disk counts as full.
#[derive(Debug, Clone, Copy, Default)]
struct Shortage {
    /// The size of the write that failed.
    needed_bytes: u64,
    /// The number of checks since then.
    checks: u32,
}

impl StateDisk {
    /// Creates a disk whose reserve is in `dir`. The reserve is filled by [`StateDisk::check`].
    pub fn new(disk: Disk, dir: &Path) -> StateDisk {
        let reserve = Reserve { dir: dir.to_owned(), target_bytes: RESERVE_BYTES_MIN };
        StateDisk { disk, reserve: Mutex::new(Some(reserve)), ..StateDisk::default() }
    }

    /// Returns the current problems of the node. They are kept here because the disk is opened first.
    pub fn problems(&self) -> &Arc<Problems> {
        &self.problems
    }

    /// Replaces a file as [`Disk::replace`] does, using the reserve if necessary.
    pub fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.with_reserve(content.len() as u64, || self.disk.replace(path, content))
    }

    /// Appends to a file as [`Disk::append`] does, using the reserve if necessary.
    pub fn append(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let length = fs::metadata(path)?.len();
        self.with_reserve(content.len() as u64, || {
            self.disk.append(path, content).or_else(|error| files::truncate(path, length).and(Err(error)))
        })
    }

    /// Makes a change that needs `bytes` of space. While it does not fit, shrinks the reserve and repeats the change.
    pub fn with_reserve(&self, bytes: u64, change: impl Fn() -> io::Result<()>) -> io::Result<()> {
        let reserve = self.reserve.lock();
        let mut result = change().inspect_err(|error| self.record_error(error));
        if result.as_ref().is_err_and(is_unwritable) {
            self.record_shortage(bytes);
        }
        let Some(reserve) = reserve.as_ref().filter(|_| self.is_full()) else { return result };
        while result.as_ref().is_err_and(is_unwritable) && reserve.release(&self.disk, bytes + OVERHEAD_BYTES) {
            result = change();
        }
        // Otherwise the log would take what is left over. An error only means that the disk is still full.
        let _ = reserve.fill(&self.disk);
        result
    }

    /// Enlarges the reserve so that a snapshot of `bytes` can be rewritten after it has doubled in size.
    pub fn reserve_for_snapshot(&self, bytes: usize) {
        if let Some(reserve) = self.reserve.lock().as_mut() {
            let wanted = (1 + 2 * bytes as u64 / RESERVE_BYTES_MIN) * RESERVE_BYTES_MIN;
            reserve.target_bytes = reserve.target_bytes.max(wanted);
        }
    }

    /// Returns whether the disk is full or read-only.
    pub fn is_full(&self) -> bool {
        self.shortage.lock().is_some()
    }

    /// Returns the reason why readings cannot be stored, if there is one. It never waits for the disk.
    pub fn fault(&self) -> Option<DiskFault> {
        if self.stalls.is_hung() {
            return Some(DiskFault::Hung);
        }
        let write_error = *self.write_error.lock();
        match write_error {
            Some((fault, _)) => Some(fault),
            None => self.is_full().then_some(DiskFault::Full),
        }
    }

    /// Raises or clears the problem of the disk. Call it every second, on a thread that does not use the disk.
    pub fn watch(&self) {
        self.stalls.tick();
        match self.fault() {
            Some(fault) => fault.raise(&self.problems),
            None => self.problems.clear(ProblemKind::Storage, ""),
        }
    }

    /// Begins a write of a data file, so that the disk counts as hung if it does not end.
    pub fn begin_write(&self) -> WriteInProgress<'_> {
        self.stalls.begin_write()
    }

    /// Marks the disk as full or failing if that is why a data file of `bytes` could not be written.
    pub fn record_failed_write(&self, error: &overlay_storage::Error, bytes: u64) {
        let overlay_storage::Error::Io { source, .. } = error else { return };
        self.record_error(source);
        if is_unwritable(source) {
            self.record_shortage(bytes);
        }
    }

    /// Records a fault other than a lack of space. It is no shortage, because a shortage makes the node drop history.
    fn record_error(&self, error: &io::Error) {
        let Some(fault) = DiskFault::of(error).filter(|fault| *fault != DiskFault::Full) else { return };
        let previous = self.write_error.lock().replace((fault, 0));
        if previous.is_none() {
            tracing::warn!(%error, "cannot write to the state directory's disk");
        }
    }

    /// Forgets the last failed write if a file can be synced in `dir`. A working disk is not probed, to spare it.
    fn probe_after_error(&self, dir: &Path) {
        {
            let mut write_error = self.write_error.lock();
            let Some((_, checks)) = write_error.as_mut() else { return };
            *checks += 1;
            if *checks <= FULL_CHECKS_MIN {
                return;
            }
            *checks = 0;
        }
        let probe = dir.join(PROBE_FILE);
        if self.disk.replace(&probe, b"probe").and(fs::remove_file(&probe)).is_ok() {
            *self.write_error.lock() = None;
            tracing::info!("the state directory's disk can be written again");
        }
    }

    fn record_shortage(&self, needed_bytes: u64) {
        if self.shortage.lock().replace(Shortage { needed_bytes, checks: 0 }).is_none() {
            tracing::warn!(
                hint = "free some space, or remove a table",
                "the state directory's disk is full or read-only"
            );
        }
    }

    /// Fills the reserve and determines whether the disk is full. Call it every second.
    pub fn check(&self) {
        let reserve = self.reserve.lock();
        let Some(reserve) = reserve.as_ref() else { return };
        let has_room = |bytes: u64| {
            // Some file systems report no size.
            let space = files::disk_space(&reserve.dir).ok().filter(|space| space.total > 0);
            space.is_none_or(|space| space.free >= FREE_BYTES_MIN + bytes)
        };
        let filled = reserve.fill(&self.disk).inspect_err(|error| self.record_error(error));
        let is_usable = !filled.is_err_and(|error| is_unwritable(&error)) && has_room(0);
        if !is_usable && !self.is_full() {
            self.record_shortage(0);
        }
        let has_ended = |shortage: &mut Shortage| {
            shortage.checks = shortage.checks.saturating_add(1);
            is_usable
                && shortage.checks > FULL_CHECKS_MIN
                && (shortage.checks > FULL_CHECKS_MAX || has_room(shortage.needed_bytes))
        };
        let may_have_ended = self.shortage.lock().as_mut().is_some_and(has_ended);
        // The free space does not reveal a quota or a lack of inodes. The probe can hang, so it runs without the lock.
        let probe = reserve.dir.join(PROBE_FILE);
        if may_have_ended && fs::write(&probe, [0; OVERHEAD_BYTES as usize]).and(fs::remove_file(&probe)).is_ok() {
            *self.shortage.lock() = None;
            tracing::info!("the state directory's disk has space again");
        }
        self.probe_after_error(&reserve.dir);
        self.stalls.record_check();
    }

    /// Logs that a file was damaged and what was done about it, and keeps the message for the node's status.
    pub fn report_recovery(&self, message: String) {
        tracing::warn!("{message}");
        let mut recoveries = self.recoveries.lock();
        if recoveries.len() < RECOVERIES_MAX {
            recoveries.push(message);
        }
    }

    /// Returns the messages that were passed to [`StateDisk::report_recovery`].
    pub fn recoveries(&self) -> Vec<String> {
        self.recoveries.lock().clone()
    }
}

impl Reserve {
    /// Extends the file as far as possible towards its target size.
    fn fill(&self, disk: &Disk) -> io::Result<()> {
        let path = self.dir.join(RESERVE_FILE);
        disk.check_allowed(FileChange::Write, &path)?;
        let mut file = File::options().create(true).append(true).open(path)?;
        let missing = self.target_bytes.saturating_sub(file.metadata()?.len());
        // Some file systems store no blocks for zeros.
        io::copy(&mut io::repeat(0xff).take(missing), &mut file).map(drop)
    }

    /// Frees up to `bytes`. Returns whether anything was freed.
    fn release(&self, disk: &Disk, bytes: u64) -> bool {
        let path = self.dir.join(RESERVE_FILE);
        let length = fs::metadata(&path).map_or(0, |metadata| metadata.len());
        length > 0
            && disk.check_allowed(FileChange::Write, &path).is_ok()
            && files::truncate(&path, length.saturating_sub(bytes)).is_ok()
    }
}

fn is_unwritable(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::ReadOnlyFilesystem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_write_marks_the_disk_as_full_for_a_limited_time() {
        let dir = tempfile::tempdir().unwrap();
        let disk = StateDisk::new(Disk::default(), dir.path());
        for (bytes, checks) in [(1, FULL_CHECKS_MIN), (1 << 60, FULL_CHECKS_MAX)] {
            disk.record_shortage(bytes);
            (0..checks).for_each(|_| disk.check());
            assert!(disk.is_full());
            disk.check();
            assert!(!disk.is_full());
        }
        assert_eq!(fs::metadata(dir.path().join(RESERVE_FILE)).unwrap().len(), RESERVE_BYTES_MIN);
    }

    #[test]
    #[cfg(unix)]
    fn input_output_error_is_a_problem_until_a_probe_succeeds() {
        let dir = tempfile::tempdir().unwrap();
        let failing_change = Arc::new(Mutex::new(Some(FileChange::Rename)));
        let gate = Arc::clone(&failing_change);
        let gated =
            Disk::gated(
                move |change, _| {
                    if *gate.lock() == Some(change) { Err(io::Error::from_raw_os_error(5)) } else { Ok(()) }
                },
            );
        let disk = StateDisk::new(gated, dir.path());
        disk.replace(&dir.path().join("file"), b"").unwrap_err();
        for expected in [Some(DiskFault::Failing), None] {
            (0..=FULL_CHECKS_MIN).for_each(|_| disk.check());
            disk.watch();
            assert_eq!((disk.fault(), disk.is_full()), (expected, false));
            assert_eq!(disk.problems().current().is_empty(), expected.is_none());
            *failing_change.lock() = None;
        }
    }

    #[test]
    fn limits_reported_recoveries() {
        let disk = StateDisk::default();
        (0..=RECOVERIES_MAX).for_each(|number| disk.report_recovery(number.to_string()));
        assert_eq!(disk.recoveries().len(), RECOVERIES_MAX);
    }
}
