//! Tracks which writers of a cache are running, and removes the files of the others.
//!
//! Each writer has a directory named `cache2-NAME.ID` in the host directory, and holds an exclusive `flock` on it. The
//! kernel releases the lock when the writer exits, even if it is killed. Other processes test it by taking a shared
//! lock. Unlike an `fcntl` lock, it belongs to the open file, so writers within one process also see each other.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::HostDirectory;
use crate::memory::{MemoryOwner, random_u64};
use crate::slots::WRITER_ID_LIMIT;
use crate::system;

/// The prefix of the writers' directories. The digit is the version of their layout and that of the index.
const DIRECTORY_PREFIX: &str = "cache2-";
/// Registration is retried, because another process can mistake a directory that is not yet locked for a leftover.
const REGISTER_ATTEMPTS: usize = 4;
/// After 500 attempts (one second), a writer starts without the lock, because a second index only reduces the hit rate.
const LOCK_ATTEMPTS: usize = 500;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(2);

/// The writers of one cache.
#[derive(Debug)]
pub struct Registry {
    pub dir: HostDirectory,
    prefix: String,
}

/// A writer's id and the lock on its directory.
#[derive(Debug)]
pub struct Registration {
    pub id: u32,
    _lock: File,
}

impl Registry {
    pub fn new(dir: HostDirectory, name: &str) -> Registry {
        Registry { dir, prefix: format!("{DIRECTORY_PREFIX}{name}.") }
    }

    /// Delays other starting writers until the result is dropped, so that they do not create separate indexes.
    pub fn lock_for_startup(&self) -> io::Result<File> {
        let lock = File::open(self.dir.path())?;
        for _ in (0..LOCK_ATTEMPTS).take_while(|_| lock.try_lock().is_err()) {
            std::thread::sleep(LOCK_RETRY_DELAY);
        }
        Ok(lock)
    }

    /// Creates and locks the directory of a new writer.
    pub fn register(&self) -> io::Result<Registration> {
        for _ in 1..REGISTER_ATTEMPTS {
            if let Ok(registration) = self.try_register() {
                return Ok(registration);
            }
        }
        self.try_register()
    }

    fn try_register(&self) -> io::Result<Registration> {
        let id = random_u64()? as u32 % WRITER_ID_LIMIT;
        let path = self.owner(id).dir;
        system::create_private_dir(&path)?;
        let lock = File::open(&path)?;
        lock.try_lock()?;
        // Others remove a directory only while they hold its lock, so it stays if it still exists now.
        fs::metadata(&path)?;
        Ok(Registration { id, _lock: lock })
    }

    /// Returns the location of a writer's memory.
    pub fn owner(&self, id: u32) -> MemoryOwner {
        MemoryOwner { backend: self.dir.backend, dir: self.dir.path().join(format!("{}{id}", self.prefix)) }
    }

    /// Lists the running writers.
    pub fn running(&self) -> io::Result<impl Iterator<Item = MemoryOwner>> {
        let running = list(&self.dir, &self.prefix)?.filter(|path| lock_abandoned(path).is_err());
        Ok(running.map(|dir| MemoryOwner { backend: self.dir.backend, dir }))
    }

    /// Removes a writer's directory unless the writer is running. Returns whether the directory is gone.
    pub fn reap(&self, id: u32) -> bool {
        match remove_abandoned(&self.owner(id).dir) {
            Ok(()) => true,
            Err(error) => error.kind() == ErrorKind::NotFound,
        }
    }
}

/// Removes the files that killed writers of any cache have left. Files that cannot be removed stay until the next call.
pub fn remove_leftovers(dir: &HostDirectory) {
    let Ok(paths) = list(dir, DIRECTORY_PREFIX) else { return };
    for path in paths {
        let _ = remove_abandoned(&path);
    }
}

fn list(dir: &HostDirectory, prefix: &str) -> io::Result<impl Iterator<Item = PathBuf>> {
    let files = fs::read_dir(dir.path())?.flatten();
    Ok(files.filter(move |file| file.file_name().to_string_lossy().starts_with(prefix)).map(|file| file.path()))
}

/// Takes a shared lock on a writer's directory. Fails with `WouldBlock` if the writer is running.
fn lock_abandoned(path: &Path) -> io::Result<File> {
    let lock = File::open(path)?;
    lock.try_lock_shared()?;
    Ok(lock)
}

fn remove_abandoned(path: &Path) -> io::Result<()> {
    let _lock = lock_abandoned(path)?;
    fs::remove_dir_all(path)
}
