//! Meters on Linux, mostly from `/proc`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::ThreadUsage;
pub use super::unix::thread_cpu_time;

pub fn resident_bytes(pid: u32) -> Option<u64> {
    read_proc_bytes(&format!("/proc/{pid}/status"), "VmRSS:")
}

pub fn anonymous_memory_bytes() -> Option<u64> {
    read_proc_bytes("/proc/self/status", "RssAnon:")
}

/// Reads the value in KiB that follows `key` in a `/proc` file, and returns it in bytes.
fn read_proc_bytes(path: &str, key: &str) -> Option<u64> {
    let contents = std::fs::read_to_string(path).ok()?;
    let number = contents.lines().find_map(|line| line.strip_prefix(key))?;
    number.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

pub fn memory_available() -> Option<u64> {
    let machine = read_proc_bytes("/proc/meminfo", "MemTotal:")?;
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits = cgroup_limit_files(&groups).filter_map(|path| std::fs::read_to_string(path).ok()?.trim().parse().ok());
    limits.chain([machine]).min()
}

/// Returns the paths of the memory limit files of the given cgroups and their ancestors. `groups` has lines such as
/// `4:memory:/a/b`, or `0::/a/b` for cgroup v2.
fn cgroup_limit_files(groups: &str) -> impl Iterator<Item = PathBuf> {
    groups.lines().flat_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (root, files) = match parts.next() {
            // Above `memory.high`, the kernel throttles the process.
            Some("") => ("/sys/fs/cgroup", vec!["memory.max", "memory.high"]),
            Some(controllers) if controllers.split(',').any(|controller| controller == "memory") => {
                ("/sys/fs/cgroup/memory", vec!["memory.limit_in_bytes"])
            }
            _ => ("", Vec::new()),
        };
        let group = parts.next().filter(|_| !root.is_empty()).unwrap_or_default();
        let ancestors = Path::new(group).ancestors().filter(|group| group.has_root());
        let mut paths = Vec::new();
        for group in ancestors {
            let directory = Path::new(root).join(group.strip_prefix("/").unwrap_or(group));
            paths.extend(files.iter().map(|file| directory.join(file)));
        }
        paths
    })
}

pub fn cpu_time(pid: u32) -> Option<Duration> {
    parse_cpu_time(&std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

fn parse_cpu_time(stat: &str) -> Option<Duration> {
    // The name in parentheses may contain any character. User and system time are the 12th and 13th fields after it, in
    // hundredths of a second on every Linux system.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_whitespace().skip(11);
    let user: u32 = fields.next()?.parse().ok()?;
    let system: u32 = fields.next()?.parse().ok()?;
    Duration::from_millis(10).checked_mul(user.checked_add(system)?)
}

#[allow(unsafe_code)]
pub fn thread_usage() -> Option<ThreadUsage> {
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: the call writes one `rusage` through the pointer and does not retain it. A zeroed `rusage` is also
    // valid.
    let usage = unsafe {
        if libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr()) != 0 {
            return None;
        }
        usage.assume_init()
    };
    let time = |value: libc::timeval| {
        let seconds = u64::try_from(value.tv_sec).ok()?;
        let micros = u64::try_from(value.tv_usec).ok()?;
        Some(Duration::from_secs(seconds) + Duration::from_micros(micros))
    };
    Some(ThreadUsage { cpu: time(usage.ru_utime)? + time(usage.ru_stime)?, voluntary_switches: Some(usage.ru_nvcsw) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_usage_reports_cpu_time_and_waits() {
        let usage = || thread_usage().expect("available on Linux");
        let before = usage();
        while usage().cpu < before.cpu + Duration::from_millis(5) {}
        let waits = usage().voluntary_switches;
        // Waiting for another thread's reply blocks this thread, though not every time if the other has its own core.
        let (request_tx, request_rx) = std::sync::mpsc::channel::<()>();
        let (reply_tx, reply_rx) = std::sync::mpsc::channel();
        let other = std::thread::spawn(move || {
            request_rx.iter().for_each(|()| reply_tx.send(()).expect("the receiver is alive"))
        });
        while usage().voluntary_switches == waits {
            request_tx.send(()).expect("the other thread is running");
            reply_rx.recv().expect("the other thread replies");
        }
        drop(request_tx);
        other.join().expect("the thread exits when its channel closes");
        let after = usage();
        assert!(
            after.voluntary_switches > waits && after.cpu >= before.cpu + Duration::from_millis(5),
            "{before:?}, {after:?}"
        );
    }

    #[test]
    fn lists_limit_files_of_cgroups_and_ancestors() {
        let limits = |groups| cgroup_limit_files(groups).map(|path| path.display().to_string()).collect::<Vec<_>>();
        let root = "/sys/fs/cgroup";
        assert_eq!(
            limits("9:cpu:/x\n4:memory:/a/b\n"),
            ["a/b/", "a/", ""].map(|group| format!("{root}/memory/{group}memory.limit_in_bytes"))
        );
        assert_eq!(
            limits("0::/a"),
            ["a/memory.max", "a/memory.high", "memory.max", "memory.high"].map(|file| format!("{root}/{file}"))
        );
        assert_eq!(limits("malformed\n7:\n"), [""; 0]);
    }

    #[test]
    fn parses_cpu_time_after_any_process_name() {
        let stat = "42 (a (strange) name) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0 20 0 9 0 77 1 2";
        assert_eq!(parse_cpu_time(stat), Some(Duration::from_secs(2)));
        for text in ["", "42 (name", "42 (name) S 1 2", "42 (name) S 1 2 3 4 5 6 7 8 9 10 x 50"] {
            assert_eq!(parse_cpu_time(text), None, "{text:?}");
        }
    }
}
