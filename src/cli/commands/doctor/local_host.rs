//! Checks this host: its configuration, the ports of its nodes, directory permissions and free disk space.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::{TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};

use overlay_config::{AcmeConfig, Config, ProcessConfig};
use overlay_core::NodeId;
use overlay_core::plural::{agree, plural};
use overlay_host::files::{DiskSpace, disk_space};
use overlay_host::os::{FORBIDDEN_PORT_HINT, unix_time};
use overlay_host::shell;
use overlay_node::acme::AcmeStore;
use overlay_node::certificates::date_warning;
use overlay_output::table::format_bytes;
use overlay_runtime::key_file::{self, KeyError};
use overlay_runtime::{log, state_dir};
use overlay_transport::tls::verify_directory;

use super::finding::Finding;
use super::probe::{Probe, ProbeOutcome, conflicting_address};
use crate::cli::arguments::GlobalArgs;
use crate::cli::local_state;
use crate::cli::target::Target;

/// Free bytes below which `doctor` warns. A node writes its state and up to 32 MiB of logs.
const FREE_BYTES_LOW: u64 = 1 << 30;
/// Free bytes below which `doctor` reports a problem.
const FREE_BYTES_MIN: u64 = 64 << 20;

/// Summarizes the configuration and reports which nodes belong on this host.
pub fn check_configuration(global_args: &GlobalArgs, target: &Target, local_ids: &[NodeId]) -> Vec<Finding> {
    let config = &target.config;
    let teams = config.teams.keys().map(|team| team.as_str()).collect::<Vec<_>>().join(", ");
    let link_count = config.links().links().count();
    let count = config.processes.len();
    let processes = format!("{count} {}", agree(count, "process", "processes"));
    let file = global_args.config_path().display().to_string();
    let links = plural(link_count, "link");
    let fingerprint = &target.fingerprint;
    let summary = if count == 1 { processes } else { format!("{processes}, {links}, teams {teams}") };
    // A node that joined has no configuration file.
    let (source, place) = match &config.joined {
        Some(id) => (format!("{id} received its configuration when it joined"), "the configuration of the first node"),
        None => (format!("{file}: {summary}"), file.as_str()),
    };
    let mut findings = vec![Finding::ok(format!("{source}; fingerprint {fingerprint}"))];
    for warning in config.warnings() {
        findings.push(Finding::warning(warning, format!("change it in {place}")));
    }
    let (local_nodes, remote_nodes): (Vec<_>, Vec<_>) =
        config.processes.values().partition(|process| local_ids.contains(&process.id));
    findings.push(match (local_nodes.as_slice(), remote_nodes.as_slice()) {
        ([], all) => {
            let message = format!("no node is configured with an address of this host: {}", format_by_host(all));
            let hint = "set processes.ID.host to an address of this host, in the configuration file of every host";
            Finding::problem(message, hint)
        }
        (here, []) => Finding::ok(format!("all processes are on this host: {}", format_by_host(here))),
        (here, elsewhere) => {
            Finding::ok(format!("on this host: {}; elsewhere: {}", format_by_host(here), format_by_host(elsewhere)))
        }
    });
    findings.extend(check_cluster_key(config, local_nodes.iter().any(|process| process.id == config.leader().id)));
    findings.extend(local_nodes.first().filter(|_| config.uses_tls()).map(|process| {
        let dir = config.tls_dir();
        match verify_directory(&dir, &process.host).map(|validity| date_warning(&dir, validity, unix_time())) {
            Ok(Some(warning)) => Finding::warning(
                warning,
                "renew it; `overlay cluster tls init` renews the certificates that it created",
            ),
            Ok(None) => Finding::ok(format!("the TLS certificate is valid for {}", process.host)),
            Err(error) => Finding::warning(
                error.to_string(),
                "run `overlay cluster tls init` on one host, and copy the files that it names",
            ),
        }
    }));
    for acme in local_nodes.iter().filter_map(|process| process.acme.as_ref()) {
        findings.push(check_public_certificate(acme, &config.state_dir));
    }
    findings
}

/// Reports how long the certificate that browsers get remains valid, and why the last order failed.
fn check_public_certificate(acme: &AcmeConfig, state_dir: &Path) -> Finding {
    let store = AcmeStore::new(acme, state_dir);
    let host = &acme.host;
    let remaining = store.certificate().and_then(|certificate| certificate.not_after.checked_sub(unix_time()));
    let state = match remaining.map(|remaining| remaining.as_secs() / 86_400) {
        Some(0) => format!("the public certificate of {host} expires within a day"),
        Some(days) => format!("the public certificate of {host} expires in {}", plural(days, "day")),
        None => format!("{host} has no valid public certificate"),
    };
    match (remaining, store.failure()) {
        (Some(_), None) => Finding::ok(format!("{state}; the node renews it")),
        (Some(_), Some(failure)) => Finding::warning(format!("{state}; {}", failure.message), failure.hint),
        (None, Some(failure)) => Finding::problem(format!("{state}; {}", failure.message), failure.hint),
        (None, None) => Finding::warning(state, "start the node, which orders one, and check again in a minute"),
    }
}

/// Checks the cluster key. If all nodes are on loopback, they create the key themselves, so it is reported only if it
/// is unusable.
fn check_cluster_key(config: &Config, has_leader: bool) -> Option<Finding> {
    Some(match key_file::read(config) {
        Ok(_) if config.is_on_loopback() => return None,
        Ok(Some(_)) => Finding::ok("the cluster key is present on this host"),
        Ok(None) if has_leader => Finding::ok("the cluster has no key yet; `overlay up` creates it on this host"),
        Ok(None) => {
            let error = KeyError::missing(config);
            Finding::warning(error.to_string(), error.hint())
        }
        Err(error) => Finding::problem(error.to_string(), error.hint()),
    })
}

/// Formats node ids grouped by host, such as `A B (10.0.0.1), C (10.0.0.2)`.
fn format_by_host(processes: &[&ProcessConfig]) -> String {
    let mut hosts: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for process in processes {
        hosts.entry(&process.host).or_default().push(process.id.as_str());
    }
    hosts.iter().map(|(host, ids)| format!("{} ({host})", ids.join(" "))).collect::<Vec<_>>().join(", ")
}

/// Checks that the port of each local node is free or in use by that node.
pub fn check_ports(target: &Target, local_ids: &[NodeId], probes: &[Probe]) -> Vec<Finding> {
    // A node that runs at another address is reported in the `nodes` section.
    let local_probes =
        probes.iter().filter(|probe| local_ids.contains(&probe.id) && conflicting_address(probes, probe).is_none());
    local_probes.map(|probe| check_port(target, probe)).collect()
}

fn check_port(target: &Target, probe: &Probe) -> Finding {
    let id = &probe.id;
    let is_running = state_dir::is_locked(&target.config, id);
    let pid = state_dir::local_pid(&target.config, id).map(|pid| format!(", pid {pid}")).unwrap_or_default();
    if matches!(probe.outcome, ProbeOutcome::NoAddress) {
        return Finding::ok(format!("{id} is not running; it will use any free port on {}", probe.host));
    }
    let address = probe.address.as_deref().unwrap_or_default();
    let port_number = address.rsplit(':').next().unwrap_or_default();
    let command = shell::find_listener(port_number);
    let hint = format!("find the program with `{command}`, or change processes.{id}.port on every host");
    // The members that a joined node knows from its cluster may have any directory.
    let is_other_member = target.config.joined.as_ref().is_some_and(|joined| joined != id);
    match &probe.outcome {
        ProbeOutcome::Responded { status, .. } if status.process_id == *id && (is_running || is_other_member) => {
            Finding::ok(format!("{id} is running at {address}{pid}"))
        }
        ProbeOutcome::Responded { status, .. } => {
            let message = format!(
                "{id}: {address} is in use by node {}, started from another directory (pid {})",
                status.process_id, status.pid
            );
            Finding::problem(message, "stop it with `overlay down` in the directory where it was started")
        }
        _ if is_running => {
            let message = format!("{id} is running{pid}, but does not respond at {address}");
            Finding::problem(
                message,
                format!("see `overlay inspect logs {id}`; if it hangs, run `overlay down --only {id}`"),
            )
        }
        _ => match try_bind(address) {
            Ok(()) => Finding::ok(format!("{id}: {address} is free; {id} is not running")),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                Finding::problem(format!("{id}: {address} is in use by another program"), hint)
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                Finding::problem(format!("{id} cannot listen on {address}: {error}"), FORBIDDEN_PORT_HINT)
            }
            Err(error) => Finding::problem(format!("{id} cannot listen on {address}: {error}"), hint),
        },
    }
}

fn try_bind(address: &str) -> io::Result<()> {
    let mut result = Err(io::Error::other("the host name resolves to no address"));
    for address in address.to_socket_addrs()? {
        result = TcpListener::bind(address).map(drop);
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Checks that the state and log directories are writable, and that they and the caches have free space.
pub fn check_disks(config: &Config) -> Vec<Finding> {
    let log_dir = local_state::project().directory.join(log::LOG_DIR);
    let mut findings: Vec<Finding> = [("state_dir", config.state_dir.as_path()), ("log directory", log_dir.as_path())]
        .into_iter()
        .map(|(label, path)| match try_write(path) {
            Ok(()) => check_disk_of(&format!("{label} {} is writable", path.display()), path),
            Err(error) => {
                let message = format!("{label} {} is not writable: {error}", path.display());
                Finding::problem(message, "grant this user write permission, or run in another directory")
            }
        })
        .collect();
    let caches = config.datasets.iter().map(|dataset| &dataset.cache);
    findings.extend(caches.map(|cache| check_disk_of(&format!("cache {}", cache.display()), cache)));
    findings
}

/// Returns a finding that appends the free space of the disk containing `path` to `text`.
fn check_disk_of(text: &str, path: &Path) -> Finding {
    let Some(existing_path) = nearest_existing(path) else { return Finding::ok(format!("{text}; disk space unknown")) };
    match disk_space(&existing_path) {
        Ok(space) => evaluate_free_space(text, space),
        Err(error) => Finding::warning(format!("{text}; disk space unknown: {error}"), "check it with `df`"),
    }
}

fn evaluate_free_space(text: &str, space: DiskSpace) -> Finding {
    let text = format!("{text}; {} of {} free", format_bytes(space.free), format_bytes(space.total));
    match space.free {
        ..FREE_BYTES_MIN => {
            Finding::problem(text, "free some disk space: nodes cannot save their state on a full disk")
        }
        FREE_BYTES_MIN..FREE_BYTES_LOW => Finding::warning(
            text,
            "free some disk space soon: each node needs up to 100 MiB for state and logs, and the Leader up to \
                 result_disk_bytes_max for results",
        ),
        _ => Finding::ok(text),
    }
}

/// Creates and removes a file in `directory`, or in its nearest existing ancestor.
fn try_write(directory: &Path) -> io::Result<()> {
    let existing_dir = nearest_existing(directory).ok_or_else(|| io::Error::other("no parent directory exists"))?;
    let test_file = existing_dir.join(format!(".overlay-doctor-{}", std::process::id()));
    File::create_new(&test_file)?;
    fs::remove_file(&test_file)
}

/// Returns `path` if it exists, or else its nearest existing ancestor.
fn nearest_existing(path: &Path) -> Option<PathBuf> {
    let absolute = std::path::absolute(path).ok()?;
    absolute.ancestors().find(|path| path.exists()).map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::commands::doctor::finding::Severity;

    #[test]
    fn severity_depends_on_free_space() {
        for (free, level) in [
            (0, Severity::Problem),
            (FREE_BYTES_MIN - 1, Severity::Problem),
            (FREE_BYTES_MIN, Severity::Warning),
            (FREE_BYTES_LOW - 1, Severity::Warning),
            (FREE_BYTES_LOW, Severity::Ok),
        ] {
            assert_eq!(evaluate_free_space("x", DiskSpace { free, total: 1 << 40 }).level, level, "{free}");
        }
    }

    #[test]
    fn write_check_uses_nearest_existing_directory() {
        let directory = tempfile::tempdir().unwrap();
        try_write(&directory.path().join("a/b")).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "the test file is removed");
        fs::write(directory.path().join("file"), "").unwrap();
        assert!(try_write(&directory.path().join("file/state")).is_err(), "a file cannot be a parent directory");
    }
}
