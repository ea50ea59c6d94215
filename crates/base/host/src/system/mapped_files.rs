//! Shared memory in ordinary files, for Unix systems without `memfd` and `/proc`.
//!
//! A file is written completely before it is mapped, so a full disk causes an error instead of SIGBUS. It is never
//! resized, reused or synced. `shm_open` is not used, because macOS cannot list the objects that killed processes left.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::{Anchor, Backend, write_parts};

#[derive(Debug)]
pub struct MappedFiles;

impl Backend for MappedFiles {
    fn directory_path(&self, _: &File, path: &Path) -> PathBuf {
        path.to_owned()
    }

    fn create(&self, path: &Path, parts: &[&[u8]], is_writable: bool) -> io::Result<(File, Box<dyn Anchor>)> {
        // The mode applies only when the file is opened again.
        let mode = if is_writable { 0o600 } else { 0o400 };
        let file = File::options().read(true).write(true).create_new(true).mode(mode).open(path)?;
        let link = Link(path.to_owned());
        write_parts(&file, parts)?;
        Ok((file, Box::new(link)))
    }

    fn open(&self, path: &Path, _: u32, _: u32, is_writable: bool) -> io::Result<File> {
        File::options().read(true).write(is_writable).open(path)
    }

    fn link(&self, _: &File, path: &Path, own_path: &Path) -> io::Result<Box<dyn Anchor>> {
        fs::hard_link(path, own_path)?;
        Ok(Box::new(Link(own_path.to_owned())))
    }
}

/// One name of a file. It uses no descriptor, because macOS allows a process only 256 by default.
#[derive(Debug)]
struct Link(PathBuf);

impl Anchor for Link {
    fn descriptor(&self) -> u32 {
        0
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        // If this fails, the file is removed with its directory.
        let _ = fs::remove_file(&self.0);
    }
}
