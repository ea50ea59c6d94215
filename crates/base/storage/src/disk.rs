//! A fault-injection hook for changes to the file system.
//!
//! Every persistent change to a cache, a replica or a node's state goes through [`Disk`] first. Tests can thus simulate
//! a full disk, or a power loss between any two changes.
//!
//! Reads are not intercepted, because written data has a digest that detects corruption.

use std::fmt;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use overlay_host::files::{self, Access, Replacement, WritableFile};

/// A file system change that is about to happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileChange {
    /// A directory is created, unless it already exists.
    CreateDir,
    /// A file is created or written to.
    Write,
    /// Written data is flushed so that it survives a power loss.
    Sync,
    Rename,
    Remove,
}

type Gate = dyn Fn(FileChange, &Path) -> io::Result<()> + Send + Sync;

/// A handle to the file system. The default allows every change.
#[derive(Clone, Default)]
pub struct Disk(Option<Arc<Gate>>);

impl Disk {
    /// Creates a disk that performs only the changes that `gate` allows. An error from `gate` is treated as an
    /// operating system error.
    pub fn gated(gate: impl Fn(FileChange, &Path) -> io::Result<()> + Send + Sync + 'static) -> Disk {
        Disk(Some(Arc::new(gate)))
    }

    /// Checks whether a change is allowed. Call this before each change, and do not make the change if it fails.
    pub fn check_allowed(&self, change: FileChange, path: &Path) -> io::Result<()> {
        self.0.as_ref().map_or(Ok(()), |gate| gate(change, path))
    }

    /// Syncs a directory, so that its entries survive a power loss.
    pub fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.check_allowed(FileChange::Sync, dir)?;
        files::sync_dir(dir)
    }

    /// Atomically replaces a file's content. After an error or a power loss, the file has either its old or its new
    /// content.
    pub fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.check_allowed(FileChange::Write, path)?;
        let mut file = Replacement::create(path, Access::Preserved)?;
        file.write_all(content)?;
        self.check_allowed(FileChange::Rename, path)?;
        file.commit()
    }

    /// Appends `content` to an existing file and syncs it. After an error or a power loss, the file may end with a
    /// prefix of `content`.
    pub fn append(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.check_allowed(FileChange::Write, path)?;
        let mut file = WritableFile::append(path)?;
        file.write_all(content)?;
        self.check_allowed(FileChange::Sync, path)?;
        file.sync()
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "a gated disk" } else { "the disk" })
    }
}
