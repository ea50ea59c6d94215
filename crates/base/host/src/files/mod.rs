//! Durable writes, locks, private files and disks, with the same behaviour on every system.
//!
//! Windows refuses to sync a read-only handle, to lock or truncate an append-only one, and to read a locked file. The
//! types here therefore open their own handles, and `clippy.toml` forbids the underlying calls in other crates.
//!
//! A sync is `fsync` or `fdatasync` on Linux, `F_FULLFSYNC` on macOS, and `FlushFileBuffers` on Windows. On a
//! network share that lacks these, macOS uses `fsync`, and Windows leaves directories to the server.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Seek, SeekFrom, Write};
use std::path::{Component, Path, PathBuf, Prefix};

#[cfg_attr(unix, path = "unix.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod system;

/// Replaces or creates a file durably. After an error or a power loss, it has either its old or its new content.
pub fn replace(path: &Path, content: &[u8], access: Access) -> io::Result<()> {
    let mut replacement = Replacement::create(path, access)?;
    replacement.write_all(content)?;
    replacement.commit()
}

/// Selects the permissions of a [`Replacement`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Applies the default permissions for new files in its directory.
    Default,
    /// Like `Default`, but a private file stays private. On Unix, an existing file keeps its mode, and its owner if this
    /// user may assign it.
    Preserved,
    /// Only this user, from the moment of its creation.
    Private,
}

/// The next content of a file, which is written to a temporary file beside it. Dropping it discards the content.
#[derive(Debug)]
pub struct Replacement {
    file: File,
    temporary: TemporaryPath,
    path: PathBuf,
}

impl Replacement {
    /// Creates `.NAME.RANDOM` for `path`, which need not exist.
    pub fn create(path: &Path, access: Access) -> io::Result<Replacement> {
        Replacement::create_at(path, TemporaryPath(temporary_path_beside(path)?), access)
    }

    /// Creates `path` plus `suffix`, which no other writer may be using. It replaces the leftover of a killed writer.
    pub fn with_suffix(path: &Path, suffix: &str, access: Access) -> io::Result<Replacement> {
        let mut temporary = TemporaryPath(path.to_owned());
        temporary.0.as_mut_os_string().push(suffix);
        // If the leftover remains, creating the file fails.
        let _ = fs::remove_file(&temporary.0);
        Replacement::create_at(path, temporary, access)
    }

    fn create_at(path: &Path, temporary: TemporaryPath, access: Access) -> io::Result<Replacement> {
        let file = match access {
            Access::Default => File::create_new(&temporary.0)?,
            Access::Preserved => system::create_like(&temporary.0, path)?,
            Access::Private => system::create_private(&temporary.0)?,
        };
        Ok(Replacement { file, temporary, path: path.to_owned() })
    }

    /// Returns the path of the temporary file.
    pub fn temporary_path(&self) -> &Path {
        &self.temporary.0
    }

    /// Returns another handle to the temporary file, for an encoder that must own its output.
    pub fn writer(&self) -> io::Result<WritableFile> {
        self.file.try_clone().map(WritableFile)
    }

    /// Makes the content durable under its final name.
    pub fn commit(self) -> io::Result<()> {
        let dir = parent_dir(&self.path).to_owned();
        self.sync()?;
        self.publish()?;
        sync_dir(&dir)
    }

    /// Commits unless the file exists. Of several concurrent writers, the first wins.
    pub fn commit_if_absent(self) -> io::Result<()> {
        self.sync()?;
        match fs::hard_link(&self.temporary.0, &self.path) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => sync_dir(parent_dir(&self.path)),
        }
    }

    /// Makes the content durable, but not visible.
    pub fn sync(&self) -> io::Result<()> {
        system::sync(&self.file, File::sync_all)
    }

    /// Gives the file its final name with [`rename`], and syncs nothing.
    pub fn publish(self) -> io::Result<()> {
        drop(self.file);
        rename(&self.temporary.0, &self.path)
    }
}

impl Write for Replacement {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[derive(Debug)]
struct TemporaryPath(PathBuf);

impl Drop for TemporaryPath {
    fn drop(&mut self) {
        // After a rename, there is nothing left under this name.
        let _ = fs::remove_file(&self.0);
    }
}

fn temporary_path_beside(path: &Path) -> io::Result<PathBuf> {
    let mut name = OsString::from(".");
    name.push(path.file_name().ok_or(ErrorKind::InvalidFilename)?);
    name.push(format!(".{:08x}", getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?));
    Ok(path.with_file_name(name))
}

/// A file that is open for writing, and can therefore be synced.
#[derive(Debug)]
pub struct WritableFile(File);

impl WritableFile {
    /// Opens an existing file at its start, and keeps its content.
    pub fn open(path: &Path) -> io::Result<WritableFile> {
        File::options().write(true).open(path).map(WritableFile)
    }

    /// Opens an existing file for appending.
    pub fn append(path: &Path) -> io::Result<WritableFile> {
        File::options().append(true).open(path).map(WritableFile)
    }

    /// Makes the content and the length durable. The name of a new file also needs [`sync_dir`].
    pub fn sync(&self) -> io::Result<()> {
        system::sync(&self.0, File::sync_data)
    }
}

impl Write for WritableFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Seek for WritableFile {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.0.seek(position)
    }
}

/// Makes the creations, renames and deletions in a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    system::sync_dir(dir)
}

/// Renames a directory, or a file over any existing one, atomically. The change is durable after [`sync_dir`].
///
/// # Errors
/// Windows refuses while a file in the directory is open, and may refuse while either file is. The call then blocks for
/// up to 2 s before it fails, which outlasts readers and virus scanners. Close long-lived handles first.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    system::rename(from, to)
}

/// Shortens an existing file to `length` bytes.
pub fn truncate(path: &Path, length: u64) -> io::Result<()> {
    File::options().write(true).open(path)?.set_len(length)
}

/// An exclusive lock among all processes. It is released when it is dropped or its process ends, even by a crash.
///
/// Its file is created if necessary. It must hold no data, because Windows would not let others read it.
#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    /// Waits for the lock.
    pub fn acquire(path: &Path) -> io::Result<FileLock> {
        let file = open_lock_file(path)?;
        file.lock()?;
        Ok(FileLock(file))
    }

    /// Takes the lock, or returns `None` if it is held.
    pub fn try_acquire(path: &Path) -> io::Result<Option<FileLock>> {
        let file = open_lock_file(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(FileLock(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Returns whether the lock is known to be held. The test takes a shared lock, so that another test ignores it.
    pub fn is_held(path: &Path) -> bool {
        let Ok(file) = File::open(path) else { return false };
        let probe = FileLock(file);
        matches!(probe.0.try_lock_shared(), Err(TryLockError::WouldBlock))
    }

    /// Deletes the file of a lock that may still be held, so that its directory can be renamed or deleted.
    pub fn remove(path: &Path) -> io::Result<()> {
        // On Windows, a deleted file may stay in its directory until it is closed.
        let outside = temporary_path_beside(parent_dir(path))?;
        match rename(path, &outside) {
            Ok(()) => fs::remove_file(outside),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // Closing releases the lock only eventually: a child between fork and exec shares the open file, and Windows
        // promises no particular time.
        let _ = self.0.unlock();
    }
}

fn open_lock_file(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).open(path)
}

/// Creates a directory and its missing parents, which only this user may access. Existing ones are left as they are.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    system::create_private_dir(path)
}

/// Creates an empty file that only this user may access. An existing one is left as it is.
pub fn create_private_file(path: &Path) -> io::Result<()> {
    match system::create_private(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Returns whether only the owner and the system's administrators may access a file.
pub fn is_private(file: &File) -> io::Result<bool> {
    system::is_private(file)
}

/// The user to whom a file or a directory belongs.
#[derive(Debug, PartialEq, Eq)]
pub struct Owner(system::UserId);

/// Returns the owner of a file or a directory. Windows assigns a user's profile to the system, and the files of an
/// elevated program to the administrators, so those two count as this user.
pub fn owner(path: &Path) -> io::Result<Owner> {
    system::owner(path).map(Owner)
}

/// Distinguishes the open files of a machine. Renaming a file does not change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileIdentity {
    volume: u64,
    index: u64,
}

/// Returns the identity of an open file.
pub fn file_identity(file: &File) -> io::Result<FileIdentity> {
    system::file_identity(file)
}

/// The size of a file system in bytes. `free` is the space available to this user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    pub free: u64,
    pub total: u64,
}

/// Returns the space on the file system that contains an existing directory.
pub fn disk_space(dir: &Path) -> io::Result<DiskSpace> {
    system::disk_space(dir)
}

/// Returns an identifier for the disk that contains `path`. It is the same for all processes of a machine, including
/// those in Linux containers, and differs between machines.
pub fn disk_identity(path: &Path) -> io::Result<String> {
    Ok(format!("{}-{:x}", system::machine_identity()?, system::volume(path)?))
}

/// Resolves a path as [`fs::canonicalize`] does, but returns `C:\dir` instead of `\\?\C:\dir`, which shells reject.
pub fn canonicalize(path: &Path) -> io::Result<PathBuf> {
    let path = fs::canonicalize(path)?;
    let mut components = path.components();
    if let Some(Component::Prefix(prefix)) = components.next()
        && let Prefix::VerbatimDisk(letter) = prefix.kind()
    {
        return Ok(Path::new(&format!("{}:", char::from(letter))).join(components));
    }
    Ok(path)
}

/// Converts a name to a file name that every system accepts: `aux.csv` becomes `aux_.csv`, and `::1` becomes `__1`.
///
/// The rules are those of Microsoft's "Naming Files, Paths, and Namespaces".
pub fn portable_name(name: &str) -> String {
    let mut name = name.replace(|c: char| c.is_ascii_control() || r#"<>:"/\|?*"#.contains(c), "_");
    let stem_end = name.find('.').unwrap_or(name.len());
    let is_device = match name[..stem_end].to_ascii_lowercase().as_bytes() {
        [port @ .., b'1'..=b'9'] => matches!(port, b"com" | b"lpt"),
        stem => matches!(stem, b"con" | b"prn" | b"aux" | b"nul"),
    };
    if is_device {
        name.insert(stem_end, '_');
    }
    if name.ends_with(['.', ' ']) {
        name.push('_');
    }
    name
}

/// Returns the directory that contains `path`, which is `.` for a bare name.
fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
