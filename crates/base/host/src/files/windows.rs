//! Files on Windows. A private file has an access control list (DACL) that names only this user, and inherits nothing.

#![allow(unsafe_code)]

use std::ffi::c_void;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::windows::ffi::OsStrExt;
use std::os::windows::fs::OpenOptionsExt;
use std::os::windows::io::{AsRawHandle, FromRawHandle, OwnedHandle};
use std::path::{Component, Path, Prefix};
use std::ptr::null_mut;
use std::time::Duration;

use windows_sys::Win32::Foundation::{
    ERROR_ACCESS_DENIED, ERROR_INVALID_FUNCTION, ERROR_NOT_SUPPORTED, ERROR_SHARING_VIOLATION, ERROR_SUCCESS,
    GENERIC_WRITE, INVALID_HANDLE_VALUE, LocalFree,
};
use windows_sys::Win32::Security::Authorization::{
    ConvertSidToStringSidW, ConvertStringSecurityDescriptorToSecurityDescriptorW, GetSecurityInfo, SDDL_REVISION_1,
    SE_FILE_OBJECT,
};
use windows_sys::Win32::Security::{
    ACCESS_ALLOWED_ACE, ACE_HEADER, ACL, DACL_SECURITY_INFORMATION, GetAce, GetTokenInformation,
    OWNER_SECURITY_INFORMATION, PSID, SECURITY_ATTRIBUTES, TOKEN_QUERY, TOKEN_USER, TokenUser,
};
use windows_sys::Win32::Storage::FileSystem::{
    BY_HANDLE_FILE_INFORMATION, CREATE_NEW, CreateDirectoryW, CreateFileW, FILE_ATTRIBUTE_NORMAL,
    FILE_FLAG_BACKUP_SEMANTICS, FILE_READ_ATTRIBUTES, FILE_SHARE_DELETE, FILE_SHARE_READ, FILE_SHARE_WRITE,
    GetDiskFreeSpaceExW, GetFileInformationByHandle, READ_CONTROL,
};
use windows_sys::Win32::System::SystemServices::{ACCESS_ALLOWED_ACE_TYPE, ACCESS_DENIED_ACE_TYPE};
use windows_sys::Win32::System::Threading::{GetCurrentProcess, OpenProcessToken};
use windows_sys::core::BOOL;

use super::{DiskSpace, FileIdentity};

/// A rename waits up to 2 s in total for files to be closed.
const RENAME_RETRIES_MAX: u32 = 100;
const RENAME_PAUSE: Duration = Duration::from_millis(20);

/// The system and the group of administrators, which can take over any file.
const ADMINISTRATORS: [&str; 2] = ["S-1-5-18", "S-1-5-32-544"];
/// Stands for a file's owner in its DACL.
const OWNER_RIGHTS: &str = "S-1-3-4";

/// A security identifier (SID) in its text form.
pub type UserId = String;

pub fn sync(file: &File, full_sync: fn(&File) -> io::Result<()>) -> io::Result<()> {
    full_sync(file)
}

pub fn sync_dir(dir: &Path) -> io::Result<()> {
    match open_file_or_dir(dir, GENERIC_WRITE)?.sync_all() {
        // Network shares may have no such operation for directories.
        Err(error) if matches!(error_code(&error), Some(ERROR_INVALID_FUNCTION | ERROR_NOT_SUPPORTED)) => Ok(()),
        result => result,
    }
}

fn open_file_or_dir(path: &Path, rights: u32) -> io::Result<File> {
    File::options().access_mode(rights).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)
}

pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    for _ in 0..RENAME_RETRIES_MAX {
        match fs::rename(from, to) {
            Err(error) if may_be_in_use(&error) => std::thread::sleep(RENAME_PAUSE),
            result => return result,
        }
    }
    fs::rename(from, to)
}

fn may_be_in_use(error: &io::Error) -> bool {
    matches!(error_code(error), Some(ERROR_ACCESS_DENIED | ERROR_SHARING_VIOLATION))
}

fn error_code(error: &io::Error) -> Option<u32> {
    error.raw_os_error().map(i32::cast_unsigned)
}

/// Creates a file that is private if the original is, and otherwise inherits the DACL of its directory.
pub fn create_like(path: &Path, original: &Path) -> io::Result<File> {
    match open_file_or_dir(original, READ_CONTROL).and_then(|original| is_private(&original)) {
        Ok(true) => create_private(path),
        _ => File::create_new(path),
    }
}

pub fn create_private(path: &Path) -> io::Result<File> {
    let path = wide(path)?;
    let descriptor = private_descriptor("")?;
    let attributes = security_attributes(&descriptor);
    let sharing = FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE;
    // SAFETY: the path ends with a zero, and the descriptor outlives the call.
    let handle = unsafe {
        CreateFileW(path.as_ptr(), GENERIC_WRITE, sharing, &attributes, CREATE_NEW, FILE_ATTRIBUTE_NORMAL, null_mut())
    };
    if handle == INVALID_HANDLE_VALUE {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the handle is open, and has no other owner.
    Ok(unsafe { File::from_raw_handle(handle) })
}

pub fn create_private_dir(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing: Vec<&Path> = path.ancestors().take_while(|dir| !dir.is_dir()).collect();
    for dir in missing.into_iter().rev() {
        let name = wide(dir)?;
        // Files (OI) and subdirectories (CI) inherit the DACL.
        let descriptor = private_descriptor("OICI")?;
        // SAFETY: the name ends with a zero, and the descriptor outlives the call.
        let created = check(unsafe { CreateDirectoryW(name.as_ptr(), &security_attributes(&descriptor)) });
        // Another process may have been faster.
        if created.is_err() && !dir.is_dir() {
            return created;
        }
    }
    Ok(())
}

/// Builds a security descriptor whose protected DACL (D:P) allows (A) this user full access (FA).
fn private_descriptor(inheritance: &str) -> io::Result<LocalMemory> {
    let user = current_user()?;
    let text: Vec<u16> = format!("O:{user}D:P(A;{inheritance};FA;;;{user})\0").encode_utf16().collect();
    let mut memory = LocalMemory(null_mut());
    // SAFETY: the text ends with a zero, and the size is optional.
    check(unsafe {
        ConvertStringSecurityDescriptorToSecurityDescriptorW(text.as_ptr(), SDDL_REVISION_1, &mut memory.0, null_mut())
    })?;
    Ok(memory)
}

fn security_attributes(descriptor: &LocalMemory) -> SECURITY_ATTRIBUTES {
    let length = size_of::<SECURITY_ATTRIBUTES>() as u32;
    SECURITY_ATTRIBUTES { nLength: length, lpSecurityDescriptor: descriptor.0, bInheritHandle: 0 }
}

pub fn is_private(file: &File) -> io::Result<bool> {
    let security = Security::read(file)?;
    // Without a DACL, as on FAT, everyone has access.
    if security.dacl.is_null() {
        return Ok(false);
    }
    let user = current_user()?;
    let owners = [security.owner.as_str(), user.as_str(), OWNER_RIGHTS];
    // SAFETY: `security` keeps the list and its entries alive. An entry is read as the type that its header names.
    unsafe {
        for index in 0..(*security.dacl).AceCount {
            let mut entry = null_mut();
            check(GetAce(security.dacl, index.into(), &mut entry))?;
            let allowed = match u32::from((*entry.cast::<ACE_HEADER>()).AceType) {
                ACCESS_ALLOWED_ACE_TYPE => sid_text((&raw mut (*entry.cast::<ACCESS_ALLOWED_ACE>()).SidStart).cast())?,
                ACCESS_DENIED_ACE_TYPE => continue,
                _ => return Ok(false),
            };
            if !owners.contains(&allowed.as_str()) && !ADMINISTRATORS.contains(&allowed.as_str()) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

pub fn owner(path: &Path) -> io::Result<UserId> {
    let owner = Security::read(&open_file_or_dir(path, READ_CONTROL)?)?.owner;
    if ADMINISTRATORS.contains(&owner.as_str()) { current_user() } else { Ok(owner) }
}

/// The security descriptor of a file.
struct Security {
    owner: UserId,
    /// Null, or a pointer into `_descriptor`.
    dacl: *mut ACL,
    _descriptor: LocalMemory,
}

impl Security {
    fn read(file: &File) -> io::Result<Security> {
        let handle = file.as_raw_handle();
        let parts = OWNER_SECURITY_INFORMATION | DACL_SECURITY_INFORMATION;
        let mut owner = null_mut();
        let mut dacl = null_mut();
        let mut memory = LocalMemory(null_mut());
        // SAFETY: the handle is open, and each requested part has a variable.
        let status = unsafe {
            GetSecurityInfo(handle, SE_FILE_OBJECT, parts, &mut owner, null_mut(), &mut dacl, null_mut(), &mut memory.0)
        };
        if status != ERROR_SUCCESS {
            return Err(io::Error::from_raw_os_error(status.cast_signed()));
        }
        if owner.is_null() {
            return Err(io::Error::new(ErrorKind::Unsupported, "the file system records no owners"));
        }
        // SAFETY: the owner is a SID in `memory`.
        Ok(Security { owner: unsafe { sid_text(owner) }?, dacl, _descriptor: memory })
    }
}

fn current_user() -> io::Result<UserId> {
    let mut token = null_mut();
    // This is aligned for a `TOKEN_USER`, and has room for the SID after it, which takes at most 68 bytes.
    let mut buffer = [0_u64; 16];
    let mut bytes = size_of_val(&buffer) as u32;
    // SAFETY: the token has no other owner, and the buffer has the given size. Both are used only after a success.
    unsafe {
        check(OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY, &mut token))?;
        let token = OwnedHandle::from_raw_handle(token);
        check(GetTokenInformation(token.as_raw_handle(), TokenUser, buffer.as_mut_ptr().cast(), bytes, &mut bytes))?;
        sid_text((*buffer.as_ptr().cast::<TOKEN_USER>()).User.Sid)
    }
}

/// Converts a SID to its text form.
///
/// # Safety
/// `sid` must point to a valid SID.
unsafe fn sid_text(sid: PSID) -> io::Result<UserId> {
    let mut text = null_mut();
    // SAFETY: on success, `text` is a new string that ends with a zero.
    unsafe {
        check(ConvertSidToStringSidW(sid, &mut text))?;
        let _memory = LocalMemory(text.cast());
        let length = (0..).take_while(|index| *text.add(*index) != 0).count();
        Ok(String::from_utf16_lossy(std::slice::from_raw_parts(text, length)))
    }
}

/// Memory that Windows has allocated for a result, or null.
struct LocalMemory(*mut c_void);

impl Drop for LocalMemory {
    fn drop(&mut self) {
        // SAFETY: the memory has no other owner, and null is ignored.
        unsafe { LocalFree(self.0) };
    }
}

pub fn file_identity(file: &File) -> io::Result<FileIdentity> {
    let mut info = BY_HANDLE_FILE_INFORMATION::default();
    // SAFETY: the handle is open, and the call writes one structure.
    check(unsafe { GetFileInformationByHandle(file.as_raw_handle(), &mut info) })?;
    let index = (u64::from(info.nFileIndexHigh) << 32) | u64::from(info.nFileIndexLow);
    Ok(FileIdentity { volume: info.dwVolumeSerialNumber.into(), index })
}

pub fn disk_space(dir: &Path) -> io::Result<DiskSpace> {
    // The path of a network share must end with a separator.
    let dir = wide(&dir.join(""))?;
    let mut space = DiskSpace { free: 0, total: 0 };
    // SAFETY: the path ends with a zero, and the last result is optional.
    check(unsafe { GetDiskFreeSpaceExW(dir.as_ptr(), &mut space.free, &mut space.total, null_mut()) })?;
    Ok(space)
}

pub fn volume(path: &Path) -> io::Result<u64> {
    Ok(file_identity(&open_file_or_dir(path, FILE_READ_ATTRIBUTES)?)?.volume)
}

pub fn machine_identity() -> io::Result<String> {
    sysinfo::System::host_name().map_err(io::Error::other)
}

/// Encodes a path as UTF-16 with a final zero. The prefix lifts the limit of 260 characters on a local disk.
fn wide(path: &Path) -> io::Result<Vec<u16>> {
    let path = std::path::absolute(path)?;
    let prefix = match path.components().next() {
        Some(Component::Prefix(start)) if matches!(start.kind(), Prefix::Disk(_)) => r"\\?\",
        _ => "",
    };
    let mut units: Vec<u16> = prefix.encode_utf16().chain(path.as_os_str().encode_wide()).collect();
    if units.contains(&0) {
        return Err(ErrorKind::InvalidFilename.into());
    }
    units.push(0);
    Ok(units)
}

fn check(success: BOOL) -> io::Result<()> {
    if success == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
