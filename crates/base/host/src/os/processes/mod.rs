//! Starts, identifies and signals processes, and configures the current one.

#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(target_os = "macos", path = "macos.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod system;
#[cfg(unix)]
mod unix;

use std::io;
use std::process::{Child, Command};

/// Starts a process that is independent of this terminal. Ctrl-C and closing the terminal reach only the parent, which
/// may then stop the child gracefully. No window opens.
///
/// Redirect all three standard streams of `command`. The child then keeps none of the parent's open, so a program that
/// reads the parent's output does not wait for the child.
pub fn spawn_in_background(command: &mut Command) -> io::Result<Child> {
    system::spawn_in_background(command)
}

/// Waits for Ctrl-C or, on Windows, Ctrl-Break. Must be called within a Tokio runtime.
///
/// The handlers are installed by the call, not on the first poll, because an unhandled signal terminates the process
/// immediately.
pub fn interrupt_signal() -> impl Future<Output = io::Result<()>> {
    system::interrupt_signal()
}

/// Like [`interrupt_signal`], but also completes on [`Process::terminate`], which is SIGTERM on Unix.
pub fn shutdown_signal() -> impl Future<Output = io::Result<()>> {
    first_of(interrupt_signal(), system::terminate_signal())
}

/// Like [`shutdown_signal`], but also completes when the terminal is closed, for programs that must clean up. Windows
/// allows five seconds for that. A process started with `nohup` still outlives the terminal.
pub async fn shutdown_or_hangup_signal() -> io::Result<()> {
    first_of(shutdown_signal(), system::hangup_signal()).await
}

async fn first_of<T>(a: impl Future<Output = T>, b: impl Future<Output = T>) -> T {
    tokio::select! {
        output = a => output,
        output = b => output,
    }
}

/// A process of this user, to which signals can be sent. Sending succeeds if it no longer exists.
///
/// On Windows and on Linux since 5.3, the handle keeps referring to the same process even if its id is reused. To signal
/// a particular process, open the handle first, and then verify that the id is still that of the process.
#[derive(Debug)]
pub struct Process {
    pid: u32,
    handle: system::Handle,
}

#[derive(Debug, Clone, Copy)]
enum Signal {
    Kill,
    Terminate,
    Pause,
    Resume,
}

impl Process {
    /// Returns the handle of the process that has this id now.
    pub fn open(pid: u32) -> Process {
        Process { pid, handle: system::Handle::open(pid) }
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.pid
    }

    /// Kills the process, without waiting until it has exited.
    pub fn kill(&self) -> io::Result<()> {
        self.handle.send(self.pid, Signal::Kill)
    }

    /// Requests a graceful shutdown.
    ///
    /// # Errors
    ///
    /// On Windows, `NotFound` if the process has not called [`shutdown_signal`] or belongs to another logon session.
    pub fn terminate(&self) -> io::Result<()> {
        self.handle.send(self.pid, Signal::Terminate)
    }

    /// Pauses or resumes the process. Repeating a call has no further effect.
    pub fn pause(&self, is_paused: bool) -> io::Result<()> {
        self.handle.send(self.pid, if is_paused { Signal::Pause } else { Signal::Resume })
    }
}

/// Returns false only if the process is known not to exist.
pub fn may_be_alive(pid: u32) -> bool {
    system::may_be_alive(pid)
}

/// Returns a number that is equal in two processes if a process id means the same to both. It differs between hosts,
/// between containers, and between Wine and the system that runs it.
pub fn pid_scope() -> u64 {
    xxhash_rust::xxh3::xxh3_64(&system::pid_scope())
}

/// Returns the program and the arguments of a process, or nothing if they cannot be read, as under Wine.
pub fn command_line(pid: u32) -> Vec<String> {
    system::command_line(pid)
}

/// Returns this process's limit on open files and connections, or `None` if there is none, as on Windows.
pub fn descriptors_max() -> Option<usize> {
    system::descriptors_max()
}

/// Changes the defaults of the system that do not suit Overlay. A setting that the system rejects stays as it is.
///
/// - Unix: raises the limit on open files and connections; see [`raise_descriptor_limit`].
/// - Linux: disables transparent huge pages.
/// - Windows: makes the console interpret ANSI escape sequences.
pub fn configure_process() {
    raise_descriptor_limit();
    system::configure_process();
}

/// Raises the soft limit on open files and connections, usually 1,024 on Linux and 256 on macOS, as far as allowed.
pub fn raise_descriptor_limit() {
    system::raise_descriptor_limit();
}

/// Returns the effective user id, as a systemd unit needs it, or `None` on systems other than Linux.
pub fn systemd_user_id() -> Option<u32> {
    system::systemd_user_id()
}

/// Sends a state in the format of `sd_notify(3)` to systemd, if this process runs as a `Type=notify` service.
pub fn notify_service_manager(state: &str) {
    system::notify_service_manager(state);
}
