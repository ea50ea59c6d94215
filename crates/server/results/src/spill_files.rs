//! Manages the files that hold spilled rows, in directories of the node that only its owner may read. One is for
//! results, and one for `query::operator_spill`.
//!
//! The result store decides which rows to spill, and [`overlay_delivery::spill`] defines the format. This module
//! creates, writes, reads and removes the files, on threads that may block. A result is divided into files of up to
//! [`FILE_BYTES_MAX`], so that acknowledgements free space while the query is still running. No file stays open between
//! accesses, so only the total size limits their number. Files left by a killed process are removed at the next start.
//!
//! Invariant: a file's bytes are reserved before they are written, and released when its last reference is dropped,
//! however the query ended. The file is then removed in the background.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_delivery::spill::{SpillBudget, SpillFile, SpillRows, SpilledBatch};
use overlay_host::files::{self, WritableFile};
use overlay_runtime::state_dir::StateError;
use overlay_storage::disk::{Disk, FileChange};
use tokio::runtime::Handle;
use tokio::sync::Mutex;

/// The size at which a new file is started.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// The directory for results, within the node's state directory.
pub const RESULTS_DIR: &str = "spool";
/// The directory for sorts and groupings, within the node's state directory.
pub const OPERATORS_DIR: &str = "spill";

/// A node's spill directory.
pub struct SpillDirectory {
    pub dir: PathBuf,
    budget: Arc<SpillBudget>,
    disk: Disk,
    /// A runtime whose threads may block.
    pub runtime: Handle,
    next_file_number: AtomicU64,
    /// Held while rows are spilled. Other tasks wait for it, and then find that memory is free.
    pub spill_lock: Mutex<()>,
}

impl SpillDirectory {
    /// Creates an empty spill directory. Existing files are removed, because no result outlives its process.
    pub fn open(dir: PathBuf, bytes_max: u64, runtime: Handle, disk: &Disk) -> Result<SpillDirectory, StateError> {
        remove_dir_if_exists(&dir).map_err(|source| StateError::Io { path: dir.clone(), source })?;
        // A node must start on a full disk. Each write tries again, and reports the error.
        let _ = disk.check_allowed(FileChange::CreateDir, &dir).and_then(|()| files::create_private_dir(&dir));
        let budget = Arc::new(SpillBudget::new(bytes_max));
        Ok(SpillDirectory {
            dir,
            budget,
            disk: disk.clone(),
            runtime,
            next_file_number: AtomicU64::new(0),
            spill_lock: Mutex::default(),
        })
    }

    /// Returns the disk space budget.
    pub fn budget(&self) -> &Arc<SpillBudget> {
        &self.budget
    }

    /// Returns an empty file, which is created on its first write.
    pub fn new_file(&self, id: QueryId) -> Arc<DiskSpillFile> {
        let number = self.next_file_number.fetch_add(1, Ordering::Relaxed);
        Arc::new(DiskSpillFile {
            path: self.dir.join(format!("{id}-{number}.rows")),
            bytes: AtomicU64::new(0),
            budget: Arc::clone(&self.budget),
            disk: self.disk.clone(),
            runtime: self.runtime.clone(),
        })
    }

    /// Removes all files at shutdown. Files that cannot be removed now are removed at the next start.
    pub fn clear(&self) {
        if let Err(error) = remove_dir_if_exists(&self.dir) {
            tracing::warn!(%error, "cannot remove the spill directory");
        }
    }
}

/// Removes a directory if it exists.
pub(crate) fn remove_dir_if_exists(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns the reason code for a failed write.
pub fn write_error_reason(error: &io::Error) -> Reason {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Reason::SpillFull,
        _ => Reason::SpillIo,
    }
}

/// One spill file of one query.
pub struct DiskSpillFile {
    path: PathBuf,
    /// The bytes reserved from `budget`.
    bytes: AtomicU64,
    budget: Arc<SpillBudget>,
    disk: Disk,
    runtime: Handle,
}

impl DiskSpillFile {
    /// Reserves space for the next write and returns its offset, or `None` if the budget is exhausted. A partial write
    /// is thus accounted for in full.
    pub fn reserve(&self, bytes: u64) -> Option<u64> {
        self.budget.try_reserve(bytes).then(|| self.bytes.fetch_add(bytes, Ordering::AcqRel))
    }

    /// Appends bytes for which space has been reserved. Blocks.
    pub fn append(&self, content: &[u8]) -> io::Result<()> {
        self.disk.check_allowed(FileChange::Write, &self.path)?;
        self.path.parent().map_or(Ok(()), files::create_private_dir)?;
        files::create_private_file(&self.path)?;
        WritableFile::append(&self.path)?.write_all(content)
    }
}

impl SpillFile for DiskSpillFile {
    fn read(&self, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(offset))?;
        let mut content = vec![0; bytes];
        file.read_exact(&mut content)?;
        Ok(content)
    }
}

impl Drop for DiskSpillFile {
    fn drop(&mut self) {
        self.budget.release(self.bytes.load(Ordering::Acquire));
        let path = std::mem::take(&mut self.path);
        // Removing a large file is slow, and the last handle may be dropped anywhere, even under a lock.
        self.runtime.spawn_blocking(move || {
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(path = %path.display(), %error, "cannot remove a spill file");
            }
        });
    }
}

/// Writes the rows of one result, one batch after another.
pub struct SpillFileWriter<'a> {
    directory: &'a SpillDirectory,
    pub id: QueryId,
    file: Option<Arc<DiskSpillFile>>,
}

impl<'a> SpillFileWriter<'a> {
    /// Creates a writer. Its first file is created on the first write.
    pub fn new(directory: &'a SpillDirectory, id: QueryId) -> SpillFileWriter<'a> {
        SpillFileWriter { directory, id, file: None }
    }

    /// Returns the current file, or a new one if it is full.
    fn current_file(&mut self) -> Arc<DiskSpillFile> {
        if let Some(file) = self.file.as_ref().filter(|file| file.bytes.load(Ordering::Acquire) < FILE_BYTES_MAX) {
            return Arc::clone(file);
        }
        Arc::clone(self.file.insert(self.directory.new_file(self.id)))
    }

    /// Writes a batch. Returns `None` if the disk budget is exhausted.
    pub async fn write(&mut self, payload: SpillRows) -> io::Result<Option<SpilledBatch>> {
        let file = self.current_file();
        let Some(offset) = file.reserve(payload.bytes().len() as u64) else { return Ok(None) };
        let write_task = self.directory.runtime.spawn_blocking(move || {
            file.append(payload.bytes())?;
            Ok(payload.to_spilled_batch(file, offset))
        });
        write_task.await.map_err(io::Error::other)?.map(Some)
    }
}
