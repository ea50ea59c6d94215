//! The POSIX calls that Linux and macOS share.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};

use rustix::io::Errno;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

use super::Signal;

pub fn spawn_in_background(command: &mut Command) -> io::Result<Child> {
    command.process_group(0).spawn()
}

pub fn interrupt_signal() -> impl Future<Output = io::Result<()>> {
    receive(SignalKind::interrupt())
}

pub fn terminate_signal() -> impl Future<Output = io::Result<()>> {
    receive(SignalKind::terminate())
}

pub async fn hangup_signal() -> io::Result<()> {
    // Check first, because installing a handler stops the signal from being ignored.
    if is_sighup_ignored() {
        return std::future::pending().await;
    }
    receive(SignalKind::hangup()).await
}

fn receive(kind: SignalKind) -> impl Future<Output = io::Result<()>> {
    let listener = signal(kind);
    async {
        listener?.recv().await;
        Ok(())
    }
}

#[allow(unsafe_code)]
fn is_sighup_ignored() -> bool {
    // SAFETY: a zeroed `sigaction` is valid. Without a new action, the call only writes the current one to it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut action) == 0 && action.sa_sigaction == libc::SIG_IGN
    }
}

pub fn may_be_alive(pid: u32) -> bool {
    // A permission error means that the process exists and belongs to another user.
    to_pid(pid).is_some_and(|pid| rustix::process::test_kill_process(pid) != Err(Errno::SRCH))
}

/// Sends a signal to the process that has this id now.
pub fn send_by_id(pid: u32, signal: Signal) -> io::Result<()> {
    let pid = to_pid(pid).ok_or_else(|| io::Error::other("not a process id"))?;
    ignore_missing_process(rustix::process::kill_process(pid, to_posix(signal)))
}

pub fn ignore_missing_process(sent: Result<(), Errno>) -> io::Result<()> {
    match sent {
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub fn to_posix(signal: Signal) -> rustix::process::Signal {
    match signal {
        Signal::Kill => rustix::process::Signal::KILL,
        Signal::Terminate => rustix::process::Signal::TERM,
        Signal::Pause => rustix::process::Signal::STOP,
        Signal::Resume => rustix::process::Signal::CONT,
    }
}

pub fn to_pid(pid: u32) -> Option<Pid> {
    i32::try_from(pid).ok().and_then(Pid::from_raw)
}

pub fn descriptors_max() -> Option<usize> {
    getrlimit(Resource::Nofile).current.map(|max| usize::try_from(max).unwrap_or(usize::MAX))
}

pub fn raise_descriptor_limit() {
    /// The value that setrlimit(2) of macOS prescribes, because it may reject its own hard limit, which is unlimited.
    const OPEN_MAX: u64 = 10_240;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let is_raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_ok();
    if !is_raised && current.is_some_and(|current| current < OPEN_MAX) {
        let _ignored = setrlimit(Resource::Nofile, Rlimit { current: Some(OPEN_MAX), maximum });
    }
}
