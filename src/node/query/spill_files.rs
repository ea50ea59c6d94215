//! The files in which rows of results wait on disk for their readers, in a folder of the node's own that only its owner
//! may read.
//!
//! Which rows go there is the store's decision, what is written [`crate::delivery::spill`]'s. Here files are made,
//! written and read on threads that may block, and removed. A result has files of up to [`FILE_BYTES_MAX`], so that a
//! reader who acknowledges gives space back while the query still runs. No file is open between two accesses, so their
//! number is bounded by the bytes alone; what a kill left behind is removed at the next start.
//!
//! Invariant: a file's bytes are taken before they are written and given back when nobody can reach it any more, in
//! whatever way its query ended; it is removed a moment later, in the background.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use overlay_core::api::query_id::QueryId;
use overlay_ingest::disk::{Disk, FileChange};
use tokio::runtime::Handle;
use tokio::sync::Mutex;

use crate::delivery::spill::{SpillRows, SpilledBatch, SpoolFile, SpoolSpace};
use crate::node::runtime::os;
use crate::node::runtime::state_dir::StateError;

/// A file that is larger is not continued.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// The folder's name in a node's state.
const FOLDER: &str = "spool";

/// Where the files are.
pub struct Spool {
    pub folder: PathBuf,
    space: Arc<SpoolSpace>,
    disk: Disk,
    /// Whose threads may block.
    pub runtime: Handle,
    files: AtomicU64,
    /// Held by who moves rows out of memory: others wait and find room then.
    pub moving: Mutex<()>,
}

impl Spool {
    /// An empty folder, whatever was in it before: no result outlives its process.
    pub fn open(state: &Path, bytes_max: u64, runtime: Handle, disk: &Disk) -> Result<Spool, StateError> {
        let folder = state.join(FOLDER);
        remove(&folder)
            .and_then(|()| disk.allow(FileChange::CreateFolder, &folder))
            .and_then(|()| os::create_private_folder(&folder))
            .map_err(|source| StateError::Io { path: folder.clone(), source })?;
        let space = Arc::new(SpoolSpace::new(bytes_max));
        Ok(Spool { folder, space, disk: disk.clone(), runtime, files: AtomicU64::new(0), moving: Mutex::default() })
    }

    /// How much may be in the files, and is.
    pub fn space(&self) -> &Arc<SpoolSpace> {
        &self.space
    }

    /// Removes every file; the node ends. What cannot be removed now is at the next start.
    pub fn clear(&self) {
        if let Err(error) = remove(&self.folder) {
            tracing::warn!(%error, "rows on disk could not be removed");
        }
    }
}

/// Removes a folder; fine if there is none.
pub(crate) fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// One file of one result.
struct SpooledFile {
    path: PathBuf,
    /// Taken from the space.
    bytes: AtomicU64,
    space: Arc<SpoolSpace>,
    runtime: Handle,
}

impl SpoolFile for SpooledFile {
    fn read(&self, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(offset))?;
        let mut content = vec![0; bytes];
        file.read_exact(&mut content)?;
        Ok(content)
    }
}

impl Drop for SpooledFile {
    fn drop(&mut self) {
        self.space.give_back(self.bytes.load(Ordering::Acquire));
        let path = std::mem::take(&mut self.path);
        // The last handle may go anywhere, also under a lock; to remove a large file takes a while.
        self.runtime.spawn_blocking(move || {
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(path = %path.display(), %error, "a file of rows could not be removed");
            }
        });
    }
}

/// Writes the rows of one result, one batch after another.
pub struct SpoolWriter<'a> {
    spool: &'a Spool,
    pub id: QueryId,
    file: Option<Arc<SpooledFile>>,
}

impl<'a> SpoolWriter<'a> {
    /// No file is made before there are rows.
    pub fn new(spool: &'a Spool, id: QueryId) -> SpoolWriter<'a> {
        SpoolWriter { spool, id, file: None }
    }

    /// The file to continue, or a new one.
    fn file(&mut self) -> Arc<SpooledFile> {
        if let Some(file) = self.file.as_ref().filter(|file| file.bytes.load(Ordering::Acquire) < FILE_BYTES_MAX) {
            return Arc::clone(file);
        }
        let number = self.spool.files.fetch_add(1, Ordering::Relaxed);
        let file = Arc::new(SpooledFile {
            path: self.spool.folder.join(format!("{}-{number}.rows", self.id)),
            bytes: AtomicU64::new(0),
            space: Arc::clone(&self.spool.space),
            runtime: self.spool.runtime.clone(),
        });
        self.file = Some(Arc::clone(&file));
        file
    }

    /// Writes a batch; `None` if there is no space for it.
    pub async fn write(&mut self, payload: SpillRows) -> io::Result<Option<SpilledBatch>> {
        let length = payload.bytes().len() as u64;
        if !self.spool.space.take(length) {
            return Ok(None);
        }
        let file = self.file();
        // Counted before it is there: a file that is written half is paid for in full.
        let offset = file.bytes.fetch_add(length, Ordering::AcqRel);
        let disk = self.spool.disk.clone();
        let written = self.spool.runtime.spawn_blocking(move || {
            disk.allow(FileChange::Write, &file.path)?;
            let mut open = os::append_to_private_file(&file.path)?;
            open.write_all(payload.bytes())?;
            Ok(payload.written(file, offset))
        });
        written.await.map_err(io::Error::other)?.map(Some)
    }
}
