//! The system calls of the sockets and the cache.
//!
//! Unix systems differ only in their clock and their [`Backend`]:
//!
//! | | Linux: `Memfd` | macOS: `MappedFiles` |
//! |---|---|---|
//! | Written to the file system | never | at the kernel's discretion |
//! | Freed after a kill | by the kernel | by a running node, or the next one to start |
//! | Protected from truncation | by seals | by permissions |
//!
//! Linux runs the tests of both backends. Windows has none.

#[cfg_attr(unix, path = "unix.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod family;
#[cfg(all(unix, any(test, not(target_os = "linux"))))]
pub mod mapped_files;
#[cfg(unix)]
#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "macos.rs")]
pub mod native;

use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

pub use family::*;

/// A way to share memory among the processes of one user. Memory is named by a path in its owner's directory, whose
/// last component is never reused. A backend need not create a file there.
pub trait Backend: Debug + Sync {
    /// Returns the path by which to reach `dir`, which was opened as `path`. It is valid while `dir` is open.
    fn directory_path(&self, dir: &File, path: &Path) -> PathBuf;

    /// Creates memory that contains the concatenation of `parts`. Its size is final, and so is its content unless
    /// `is_writable` is set.
    fn create(&self, path: &Path, parts: &[&[u8]], is_writable: bool) -> io::Result<(File, Box<dyn Anchor>)>;

    /// Opens memory for which the process `pid` has an [`Anchor`] with this `descriptor`.
    fn open(&self, path: &Path, pid: u32, descriptor: u32, is_writable: bool) -> io::Result<File>;

    /// Makes `memory`, which was opened as `path`, available as `own_path` too. The last components must be equal.
    fn link(&self, memory: &File, path: &Path, own_path: &Path) -> io::Result<Box<dyn Anchor>>;
}

/// A guard that lets other processes open memory. The memory is freed with its last anchor and mapping.
pub trait Anchor: Debug + Send + Sync {
    /// Returns the number to pass to [`Backend::open`].
    fn descriptor(&self) -> u32;
}
