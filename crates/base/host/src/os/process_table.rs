//! Facts that `sysinfo` provides on systems without `/proc`.

use sysinfo::{MemoryRefreshKind, Pid, Process, ProcessRefreshKind, ProcessesToUpdate, System, UpdateKind};

pub fn memory_available() -> Option<u64> {
    let mut system = System::new().ok()?;
    system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
    Some(system.total_memory()).filter(|bytes| *bytes > 0)
}

pub fn command_line(pid: u32) -> Vec<String> {
    let fields = ProcessRefreshKind::nothing().with_cmd(UpdateKind::Always);
    let arguments = read_process(pid, fields, |process| process.cmd().to_vec()).unwrap_or_default();
    arguments.iter().map(|argument| argument.to_string_lossy().into_owned()).collect()
}

/// Loads `fields` of one process. This lists all processes, which takes milliseconds on Windows.
pub fn read_process<T>(pid: u32, fields: ProcessRefreshKind, read: fn(&Process) -> T) -> Option<T> {
    let pid = Pid::from_u32(pid);
    let mut system = System::new().ok()?;
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, fields);
    system.process(pid).map(read)
}
