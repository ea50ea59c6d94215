//! What changes files. Whatever is to outlast a process, in a cache, in copies and in a node's state, is let through
//! here first, so that a test may have a disk that is full, or whose machine loses its power between any two changes.
//!
//! Reading stays with the system: what was written has a digest, and damage is found by it.

use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use atomic_write_file::AtomicWriteFile;

use crate::cache_writer::sync_names;

/// A change that is about to happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileChange {
    /// A folder is made, or is there already.
    CreateFolder,
    /// A file is made, or written to.
    Write,
    /// What was written is to outlast a loss of power.
    Sync,
    Rename,
    Remove,
}

type Gate = dyn Fn(FileChange, &Path) -> io::Result<()> + Send + Sync;

/// A disk; by default that of this machine, which lets everything through.
#[derive(Clone, Default)]
pub struct Disk(Option<Arc<Gate>>);

impl Disk {
    /// One that does only what `gate` lets through; its error is what the system is taken to have said.
    pub fn gated(gate: impl Fn(FileChange, &Path) -> io::Result<()> + Send + Sync + 'static) -> Disk {
        Disk(Some(Arc::new(gate)))
    }

    /// To be called before each change, which must not happen if this fails.
    pub fn allow(&self, change: FileChange, path: &Path) -> io::Result<()> {
        self.0.as_ref().map_or(Ok(()), |gate| gate(change, path))
    }

    /// Names that were given in a folder outlast a loss of power from then on.
    pub fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        self.allow(FileChange::Sync, folder)?;
        sync_names(folder)
    }

    /// Gives a file this content: all of it, or it stays what it was, also if the machine loses its power.
    pub fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.allow(FileChange::Write, path)?;
        let mut file = AtomicWriteFile::open(path)?;
        file.write_all(content)?;
        self.allow(FileChange::Rename, path)?;
        file.commit()
    }

    /// Appends `content` to an existing file and syncs it. After an error or a power loss, the file may end with a
    /// prefix of `content`.
    pub fn append(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.allow(FileChange::Write, path)?;
        let mut file = File::options().append(true).open(path)?;
        file.write_all(content)?;
        self.allow(FileChange::Sync, path)?;
        file.sync_data()
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "a gated disk" } else { "the disk" })
    }
}
