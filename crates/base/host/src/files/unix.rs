//! Files on Linux and macOS.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use super::{DiskSpace, FileIdentity};

pub type UserId = u32;

pub fn sync(file: &File, full_sync: fn(&File) -> io::Result<()>) -> io::Result<()> {
    match full_sync(file) {
        // Network shares on macOS lack `F_FULLFSYNC`.
        Err(error) if error.raw_os_error() == Some(libc::ENOTSUP) => Ok(rustix::fs::fsync(file)?),
        result => result,
    }
}

pub fn sync_dir(dir: &Path) -> io::Result<()> {
    sync(&File::open(dir)?, File::sync_all)
}

pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

pub fn create_like(path: &Path, original: &Path) -> io::Result<File> {
    let Ok(original) = fs::metadata(original) else { return File::create_new(path) };
    let file = create_private(path)?;
    // Only root may give a file away.
    let _ = fchown(&file, Some(original.uid()), Some(original.gid()));
    file.set_permissions(original.permissions())?;
    Ok(file)
}

pub fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

pub fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

pub fn is_private(file: &File) -> io::Result<bool> {
    Ok(file.metadata()?.mode() & 0o077 == 0)
}

pub fn owner(path: &Path) -> io::Result<UserId> {
    Ok(fs::metadata(path)?.uid())
}

pub fn file_identity(file: &File) -> io::Result<FileIdentity> {
    let metadata = file.metadata()?;
    Ok(FileIdentity { volume: metadata.dev(), index: metadata.ino() })
}

pub fn disk_space(dir: &Path) -> io::Result<DiskSpace> {
    let stats = rustix::fs::statvfs(dir)?;
    let free = stats.f_bavail.saturating_mul(stats.f_frsize);
    let total = stats.f_blocks.saturating_mul(stats.f_frsize);
    Ok(DiskSpace { free, total })
}

pub fn volume(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path)?.dev())
}

#[cfg(target_os = "linux")]
pub fn machine_identity() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// Includes the time of booting, because Macs often have the same name and device numbers.
#[cfg(not(target_os = "linux"))]
pub fn machine_identity() -> io::Result<String> {
    let name = sysinfo::System::host_name().map_err(io::Error::other)?;
    Ok(format!("{name}-{}", sysinfo::System::boot_time().map_err(io::Error::other)?))
}
