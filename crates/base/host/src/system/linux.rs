//! The backend and the clock of Linux.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, fcntl_get_seals, memfd_create};

use super::{Anchor, Backend, check_private, permission_denied, write_parts};

pub const BACKEND: &dyn Backend = &Memfd;
pub const UPTIME_CLOCK: libc::clockid_t = libc::CLOCK_BOOTTIME;

/// Sealed anonymous memory, which other processes open through `/proc`.
#[derive(Debug)]
struct Memfd;

impl Backend for Memfd {
    fn directory_path(&self, dir: &File, _: &Path) -> PathBuf {
        path_of(dir)
    }

    fn create(&self, path: &Path, parts: &[&[u8]], is_writable: bool) -> io::Result<(File, Box<dyn Anchor>)> {
        let name = path.file_name().unwrap_or_default();
        let memory = File::from(memfd_create(name, MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
        memory.set_permissions(Permissions::from_mode(0o600))?;
        write_parts(&memory, parts)?;
        fcntl_add_seals(&memory, seals(is_writable))?;
        Ok((memory.try_clone()?, Box::new(memory)))
    }

    fn open(&self, path: &Path, pid: u32, descriptor: u32, is_writable: bool) -> io::Result<File> {
        // The PID and descriptor may have been reused for anything, even a device, so inspect the target first.
        let target =
            File::options().read(true).custom_flags(libc::O_PATH).open(format!("/proc/{pid}/fd/{descriptor}"))?;
        let name = path.file_name().unwrap_or_default().display();
        if fs::read_link(path_of(&target))? != Path::new(&format!("/memfd:{name} (deleted)")) {
            return Err(ErrorKind::NotFound.into());
        }
        let memory = File::options().read(true).write(is_writable).open(path_of(&target))?;
        check_private(&memory)?;
        if fcntl_get_seals(&memory)?.contains(seals(is_writable)) {
            Ok(memory)
        } else {
            Err(permission_denied("the shared memory file is not sealed"))
        }
    }

    fn link(&self, memory: &File, _: &Path, _: &Path) -> io::Result<Box<dyn Anchor>> {
        Ok(Box::new(memory.try_clone()?))
    }
}

impl Anchor for File {
    fn descriptor(&self) -> u32 {
        self.as_raw_fd().cast_unsigned()
    }
}

/// Returns a short path to an open file that stays valid if the file is renamed or removed. Socket paths are limited to
/// 107 bytes.
fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.descriptor()).into()
}

fn seals(is_writable: bool) -> SealFlags {
    let size_seals = SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL;
    if is_writable { size_seals } else { size_seals | SealFlags::WRITE }
}
