//! Converts the results of Windows calls to Rust types.

#![allow(unsafe_code)]

use std::io;
use std::os::windows::io::{FromRawHandle, OwnedHandle};

use windows_sys::Win32::Foundation::{FALSE, HANDLE};
use windows_sys::Win32::System::Threading::{OpenProcess, PROCESS_ACCESS_RIGHTS};
use windows_sys::core::BOOL;

/// Returns the thread's last error if a call has returned `FALSE`.
pub fn check(result: BOOL) -> io::Result<()> {
    if result == FALSE { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Takes ownership of the handle that a call has returned, or returns the thread's last error if it is null.
///
/// # Safety
///
/// `handle` must be null, or open and without another owner.
pub unsafe fn own(handle: HANDLE) -> io::Result<OwnedHandle> {
    if handle.is_null() {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the caller passes on the ownership.
    Ok(unsafe { OwnedHandle::from_raw_handle(handle) })
}

/// Opens a process. Fails with `InvalidInput` if no process has this id.
pub fn open_process(pid: u32, rights: PROCESS_ACCESS_RIGHTS) -> io::Result<OwnedHandle> {
    // SAFETY: the call takes only integers, and returns null or a new handle.
    unsafe { own(OpenProcess(rights, FALSE, pid)) }
}
