//! Processes on Windows. Console events reach only the processes of one console, so a named event replaces SIGTERM.

#![allow(unsafe_code)]

use std::io::{self, ErrorKind};
use std::os::windows::io::{AsRawHandle, OwnedHandle};
use std::os::windows::process::CommandExt;
use std::process::{Child, Command};

use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close};
use tokio::sync::oneshot;
use windows_sys::Win32::Foundation::{
    FALSE, HANDLE, HANDLE_FLAG_INHERIT, NTSTATUS, RtlNtStatusToDosError, SetHandleInformation, TRUE, WAIT_OBJECT_0,
};
use windows_sys::Win32::System::Console::{ENABLE_VIRTUAL_TERMINAL_PROCESSING, GetConsoleMode, SetConsoleMode};
use windows_sys::Win32::System::SystemServices::MAXIMUM_SUSPEND_COUNT;
use windows_sys::Win32::System::Threading::{
    CREATE_BREAKAWAY_FROM_JOB, CREATE_NO_WINDOW, CreateEventW, EVENT_MODIFY_STATE, INFINITE, OpenEventW,
    PROCESS_SUSPEND_RESUME, PROCESS_SYNCHRONIZE, PROCESS_TERMINATE, SetEvent, TerminateProcess, WaitForSingleObject,
};

use super::{Signal, first_of};
pub use crate::os::process_table::command_line;
use crate::os::win32::{check, open_process, own};

/// The exit code of a killed process, as with [`Child::kill`].
const KILLED_EXIT_CODE: u32 = 1;
/// How long a process that has rejected a signal may take to exit before that counts as an error.
const EXIT_WAIT_MS: u32 = 1000;

// These calls are undocumented, but unchanged since Windows XP. Suspending one thread after another would miss new ones.
#[link(name = "ntdll")]
unsafe extern "system" {
    fn NtSuspendProcess(process: HANDLE) -> NTSTATUS;
    fn NtResumeProcess(process: HANDLE) -> NTSTATUS;
}

pub fn spawn_in_background(command: &mut Command) -> io::Result<Child> {
    // A child receives every inheritable handle. `Stdio::inherit` keeps working, because it passes a duplicate.
    for stream in [io::stdin().as_raw_handle(), io::stdout().as_raw_handle(), io::stderr().as_raw_handle()] {
        // SAFETY: the call changes only a flag of the handle. It fails if this process has no such stream.
        let _ignored = unsafe { SetHandleInformation(stream, HANDLE_FLAG_INHERIT, 0) };
    }
    // The child gets a hidden console; without any, its own children would open windows. It leaves the parent's job if
    // that is allowed, because an SSH server kills the job at logout.
    match command.creation_flags(CREATE_NO_WINDOW | CREATE_BREAKAWAY_FROM_JOB).spawn() {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => command.creation_flags(CREATE_NO_WINDOW).spawn(),
        spawned => spawned,
    }
}

pub fn interrupt_signal() -> impl Future<Output = io::Result<()>> {
    let ctrl_c = ctrl_c();
    let ctrl_break = ctrl_break();
    async {
        first_of(ctrl_c?.recv(), ctrl_break?.recv()).await;
        Ok(())
    }
}

pub fn terminate_signal() -> impl Future<Output = io::Result<()>> {
    let request = watch_shutdown_event();
    async { request?.await.map_err(io::Error::other) }
}

pub async fn hangup_signal() -> io::Result<()> {
    ctrl_close()?.recv().await;
    Ok(())
}

/// Creates this process's shutdown event, and a thread that lives until the event is set.
fn watch_shutdown_event() -> io::Result<oneshot::Receiver<()>> {
    let name = shutdown_event_name(std::process::id());
    let stays_set = TRUE;
    // SAFETY: the name ends with a null character. The call returns null or a new handle.
    let event = unsafe { own(CreateEventW(std::ptr::null(), stays_set, FALSE, name.as_ptr())) }?;
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().name("shutdown".to_owned()).spawn(move || {
        if wait(&event, INFINITE) {
            let _ = sender.send(());
        }
        // Keep the event, so that a repeated request succeeds during the shutdown.
        std::mem::forget(event);
    })?;
    Ok(receiver)
}

fn set_shutdown_event(pid: u32) -> io::Result<()> {
    let name = shutdown_event_name(pid);
    // SAFETY: the name ends with a null character. The call returns null or a new handle.
    let event = unsafe { own(OpenEventW(EVENT_MODIFY_STATE, FALSE, name.as_ptr())) }.map_err(|error| {
        io::Error::new(error.kind(), format!("process {pid} does not accept a shutdown request: {error}"))
    })?;
    // SAFETY: the handle is open.
    check(unsafe { SetEvent(event.as_raw_handle()) })
}

/// Returns a name in the logon session's namespace. In the global one, another user could create the event first.
fn shutdown_event_name(pid: u32) -> Vec<u16> {
    format!("Local\\overlay-shutdown-{pid}\0").encode_utf16().collect()
}

/// Returns whether an event is set, or a process exits, within the timeout.
fn wait(object: &OwnedHandle, timeout_ms: u32) -> bool {
    // SAFETY: the handle is open.
    unsafe { WaitForSingleObject(object.as_raw_handle(), timeout_ms) == WAIT_OBJECT_0 }
}

/// The result of opening a process. Its id is not reused while it is open.
#[derive(Debug)]
pub struct Handle(io::Result<OwnedHandle>);

impl Handle {
    pub fn open(pid: u32) -> Handle {
        Handle(open_process(pid, PROCESS_TERMINATE | PROCESS_SUSPEND_RESUME | PROCESS_SYNCHRONIZE))
    }

    pub fn send(&self, pid: u32, signal: Signal) -> io::Result<()> {
        let process = match &self.0 {
            Ok(process) => process,
            Err(error) if error.kind() == ErrorKind::InvalidInput => return Ok(()),
            Err(error) => return Err(io::Error::new(error.kind(), format!("cannot open process {pid}: {error}"))),
        };
        let sent = match signal {
            // SAFETY: the handle is open.
            Signal::Kill => check(unsafe { TerminateProcess(process.as_raw_handle(), KILLED_EXIT_CODE) }),
            Signal::Terminate => set_shutdown_event(pid),
            // SAFETY: the handle is open.
            Signal::Pause => check_status(unsafe { NtSuspendProcess(process.as_raw_handle()) }),
            Signal::Resume => resume(process),
        };
        if sent.is_err() && wait(process, EXIT_WAIT_MS) {
            return Ok(());
        }
        sent
    }
}

/// Undoes all suspensions. Windows counts them, and resuming a running process has no effect.
fn resume(process: &OwnedHandle) -> io::Result<()> {
    for _ in 0..MAXIMUM_SUSPEND_COUNT {
        // SAFETY: the handle is open.
        check_status(unsafe { NtResumeProcess(process.as_raw_handle()) })?;
    }
    Ok(())
}

fn check_status(status: NTSTATUS) -> io::Result<()> {
    if status >= 0 {
        return Ok(());
    }
    // SAFETY: the call takes and returns only integers.
    Err(io::Error::from_raw_os_error(unsafe { RtlNtStatusToDosError(status) }.cast_signed()))
}

pub fn may_be_alive(pid: u32) -> bool {
    match open_process(pid, PROCESS_SYNCHRONIZE) {
        Ok(process) => !wait(&process, 0),
        Err(error) => error.kind() != ErrorKind::InvalidInput,
    }
}

/// Returns the host name, which changes only with a restart.
pub fn pid_scope() -> Vec<u8> {
    sysinfo::System::host_name().unwrap_or_default().into_bytes()
}

pub fn configure_process() {
    for stream in [io::stdout().as_raw_handle(), io::stderr().as_raw_handle()] {
        let mut mode = 0;
        // SAFETY: the first call writes one integer, and fails unless the stream is a console.
        unsafe {
            if GetConsoleMode(stream, &raw mut mode) != FALSE {
                let _ignored = SetConsoleMode(stream, mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING);
            }
        }
    }
}

pub fn descriptors_max() -> Option<usize> {
    None
}

pub fn raise_descriptor_limit() {}

pub fn systemd_user_id() -> Option<u32> {
    None
}

pub fn notify_service_manager(_state: &str) {}
