//! The disk of a node's state directory: whether it is full, and which of its files had to be recovered.
//!
//! Starting a node and removing a table both write state, and must work on a full disk. A *reserve* file therefore
//! occupies some space, and shrinks when a state file does not fit. Replicas, uploads and logs never draw on it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use overlay_host::files;
use overlay_storage::disk::{Disk, FileChange};
use parking_lot::Mutex;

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
    recoveries: Mutex<Vec<String>>,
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
        let mut result = change();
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

    /// Marks the disk as full if that is why a data file of `bytes` could not be written.
    pub fn record_failed_write(&self, error: &overlay_storage::Error, bytes: u64) {
        if matches!(error, overlay_storage::Error::Io { source, .. } if is_unwritable(source)) {
            self.record_shortage(bytes);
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
        let is_usable = !reserve.fill(&self.disk).is_err_and(|error| is_unwritable(&error)) && has_room(0);
        if !is_usable && !self.is_full() {
            self.record_shortage(0);
        }
        let has_ended = |shortage: &mut Shortage| {
            shortage.checks = shortage.checks.saturating_add(1);
            let probe = reserve.dir.join(PROBE_FILE);
            is_usable
                && shortage.checks > FULL_CHECKS_MIN
                && (shortage.checks > FULL_CHECKS_MAX || has_room(shortage.needed_bytes))
                // The free space does not reveal a quota or a lack of inodes.
                && fs::write(&probe, [0; OVERHEAD_BYTES as usize]).and(fs::remove_file(&probe)).is_ok()
        };
        if self.shortage.lock().take_if(has_ended).is_some() {
            tracing::info!("the state directory's disk has space again");
        }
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
    fn limits_reported_recoveries() {
        let disk = StateDisk::default();
        (0..=RECOVERIES_MAX).for_each(|number| disk.report_recovery(number.to_string()));
        assert_eq!(disk.recoveries().len(), RECOVERIES_MAX);
    }
}
