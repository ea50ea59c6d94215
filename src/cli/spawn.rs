//! Starts and stops node processes on this host. `overlay up`, the demo and the fault commands all use it, and tests
//! and benchmarks run those commands.

use std::fmt;
use std::fs::File;
use std::net::{IpAddr, TcpListener, ToSocketAddrs};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use overlay_config::ProcessConfig;
use overlay_core::NodeId;
use overlay_core::api::reason::Reason;
use overlay_host::os;
use overlay_runtime::disk_watch::DiskFault;
use overlay_runtime::log::LOG_DIR;
use overlay_runtime::state_dir;
use overlay_runtime::threads::THREADS_VARIABLE;

use super::arguments::{ADVERTISE_VARIABLE, GlobalArgs, ID_VARIABLE, OverrideArgs};
use super::error::{CliError, Exit};
use super::local_state;
use super::target::Target;

/// How long a node may take to stop. It exceeds the time that a node waits for running queries.
const STOP_TIMEOUT: Duration = Duration::from_secs(25);
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A node process that this program started.
pub struct NodeProcess {
    pub id: NodeId,
    pub child: Child,
}

impl NodeProcess {
    /// Kills the process without a graceful shutdown, and waits until it has exited.
    pub fn kill(&mut self) -> std::io::Result<()> {
        self.child.kill()?;
        self.child.wait().map(drop)
    }

    /// Waits up to [`EXIT_TIMEOUT`] for a stopped node, which unlocks its state directory before its last work.
    pub async fn wait_for_exit(&mut self) {
        let start = Instant::now();
        while matches!(self.child.try_wait(), Ok(None)) && start.elapsed() < EXIT_TIMEOUT {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Whether a node outlives the program that started it, even if that program is killed with `kill -9`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    /// The node keeps running.
    Detached,
    /// The node stops when the pipe to its stdin closes. Keep its [`Child`] for as long as it should run.
    TiedToParent,
}

/// Returns the configured nodes whose address belongs to this host.
pub fn local_ids(target: &Target) -> Vec<NodeId> {
    let processes = &target.config.processes;
    // A single node may advertise the address of a router, or one that this host has since lost.
    let may_run_anywhere = |process: &ProcessConfig| processes.len() == 1 && binds_wildcard(process);
    let local = processes.values().filter(|process| may_run_anywhere(process) || is_on_this_host(process));
    local.map(|process| process.id.clone()).collect()
}

/// Returns whether a node is configured to run on this host. If the node binds a wildcard address, its advertised
/// address is checked instead.
pub fn is_on_this_host(process: &ProcessConfig) -> bool {
    is_local(if binds_wildcard(process) { &process.host } else { process.bind_address().0 })
}

fn binds_wildcard(process: &ProcessConfig) -> bool {
    process.bind_address().0.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

/// Returns whether an address belongs to this host, by trying to bind it.
fn is_local(host: &str) -> bool {
    (host, 0).to_socket_addrs().is_ok_and(|mut addresses| addresses.any(|address| TcpListener::bind(address).is_ok()))
}

/// Starts `overlay node --id ID` with the same configuration and overrides. Its stderr goes to `logs/ID.err`.
pub fn start(
    global_args: &GlobalArgs,
    overrides: &OverrideArgs,
    target: &Target,
    id: &NodeId,
    lifetime: Lifetime,
) -> Result<NodeProcess, CliError> {
    let to_cli_error =
        |message: &str, error: &std::io::Error| CliError::with_cause(Exit::FAILED, format!("{id}: {message}"), error);
    let program =
        std::env::current_exe().map_err(|error| to_cli_error("cannot locate the overlay executable", &error))?;
    let project = local_state::project();
    std::fs::create_dir_all(project.directory.join(LOG_DIR))
        .map_err(|error| to_cli_error("cannot create the log directory", &error))?;
    let stderr = match File::create(stderr_path(id)) {
        Ok(file) => Stdio::from(file),
        // The node must run to report the fault.
        Err(error) if DiskFault::of(&error).is_some_and(|fault| fault != DiskFault::Forbidden) => {
            eprintln!("warning: {id}: cannot create the log file: {error}");
            Stdio::null()
        }
        Err(error) => return Err(to_cli_error("cannot create the log file", &error)),
    };
    let mut command = Command::new(program);
    command.arg("node");
    if global_args.has_config_file() {
        let file = global_args.config.strip_prefix(&project.directory).unwrap_or(&global_args.config);
        command.arg("--config").arg(file).args(["--id", id.as_str()]);
    } else {
        command.env_remove(ID_VARIABLE);
    }
    let mut overrides = overrides.clone();
    // Run the node in the project directory, where its log belongs. The current directory may be a subdirectory that is
    // removed later.
    if !project.directory.as_os_str().is_empty() {
        command.current_dir(&project.directory);
        overrides.dataset_root = overrides.dataset_root.map(|root| std::path::absolute(&root).unwrap_or(root));
    }
    if target.config.limits.threads == 0 {
        // Divide the host's cores evenly among its nodes.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let node_count = local_ids(target).len().max(1);
        command.env(THREADS_VARIABLE, (cores / node_count).max(1).to_string());
    }
    for (flag, value) in override_flags(&overrides) {
        command.arg(flag).arg(value);
    }
    // The advertised address applies to a single node, and several may be started.
    command.env_remove(ADVERTISE_VARIABLE);
    match lifetime {
        Lifetime::Detached => command.stdin(Stdio::null()),
        Lifetime::TiedToParent => command.arg("--while-stdin-open").stdin(Stdio::piped()),
    };
    command.stdout(Stdio::null()).stderr(stderr);
    let child = os::spawn_in_background(&mut command).map_err(|error| to_cli_error("cannot start the node", &error))?;
    Ok(NodeProcess { id: id.clone(), child })
}

/// Kills the processes that are still running.
pub fn kill_all(processes: &mut [NodeProcess]) {
    for process in processes {
        // An error means that the process has already exited.
        let _ = process.kill();
    }
}

/// Describes the first process that has exited, with its last lines of stderr. `when` follows the word "exited".
pub fn first_exit(processes: &mut [NodeProcess], when: &str) -> Option<String> {
    processes.iter_mut().find_map(|process| {
        let status = process.child.try_wait().ok()??;
        let message = format!("{} exited {when} ({status})\n  {}", process.id, stderr_tail(&process.id));
        Some(message.trim_end().to_owned())
    })
}

fn override_flags(overrides: &OverrideArgs) -> Vec<(&'static str, String)> {
    let mut flags = Vec::new();
    let mut add = |flag: &'static str, value: Option<String>| flags.extend(value.map(|value| (flag, value)));
    add("--forwarding-strategy", overrides.forwarding_strategy.clone());
    add("--async-forwarding", overrides.async_forwarding.map(|flag| flag.to_string()));
    add("--chunking-strategy", overrides.chunking_strategy.clone());
    add("--fairness-strategy", overrides.fairness_strategy.clone());
    add("--chunk-size", overrides.chunk_size.map(|rows| rows.to_string()));
    add("--postgres-port", overrides.postgres_port.map(|port| port.to_string()));
    add("--device-address", overrides.device_address.map(|address| address.to_string()));
    add("--result-ttl", overrides.result_ttl.map(|seconds| seconds.to_string()));
    add("--host-cache", overrides.host_cache.clone());
    add("--dataset-root", overrides.dataset_root.as_ref().map(|root| root.display().to_string()));
    flags
}

fn stderr_path(id: &NodeId) -> PathBuf {
    local_state::project().directory.join(LOG_DIR).join(format!("{id}.err"))
}

/// Returns the last six non-empty lines that a node wrote to stderr.
pub fn stderr_tail(id: &NodeId) -> String {
    let contents = std::fs::read_to_string(stderr_path(id)).unwrap_or_default();
    let lines: Vec<&str> = contents.lines().filter(|line| !line.trim().is_empty()).collect();
    lines[lines.len().saturating_sub(6)..].join("\n  ")
}

/// Stops a node whose state directory was removed but which still responds at its address.
async fn stop_without_state_dir(target: &Target, id: &NodeId) -> StopOutcome {
    const CALL_TIMEOUT: Duration = Duration::from_millis(500);
    let Ok(client) = target.owner_client(id) else { return StopOutcome::NotRunning };
    let fetch_pid =
        async || Some(client.status(CALL_TIMEOUT).await.ok().filter(|status| status.process_id == *id)?.pid);
    let is_responding = async || fetch_pid().await.is_some();
    let Some(reported_pid) = fetch_pid().await else { return StopOutcome::NotRunning };
    match client.node().shutdown(true, CALL_TIMEOUT).await {
        Ok(()) => {}
        // The cluster key was removed with the directory, so fall back to a signal. Verify the reported process id
        // first, because any program could have sent it.
        Err(failure) if failure.reason == Some(Reason::ClusterKey) => {
            let process = os::Process::open(reported_pid);
            if !is_node_process(reported_pid, id) || process.terminate().is_err() {
                return StopOutcome::Failed(
                    "did not stop: its cluster key is not in this state directory; stop it with a signal",
                );
            }
        }
        Err(_) => return StopOutcome::NotRunning,
    }
    let start = Instant::now();
    while is_responding().await && start.elapsed() < STOP_TIMEOUT {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    if is_responding().await { StopOutcome::Failed("did not stop in time") } else { StopOutcome::Stopped }
}

/// Returns whether the process was started as `node --id ID`.
fn is_node_process(pid: u32, id: &NodeId) -> bool {
    let arguments = os::command_line(pid);
    arguments.iter().any(|argument| argument == "node")
        && arguments.windows(2).any(|pair| pair == ["--id", id.as_str()])
}

/// The result of stopping one node. It is displayed after the node's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopOutcome {
    Stopped,
    NotRunning,
    /// The node did not shut down gracefully; the text describes what happened.
    Failed(&'static str),
}

impl fmt::Display for StopOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StopOutcome::Stopped => "stopped",
            StopOutcome::NotRunning => "was not running",
            StopOutcome::Failed(description) => description,
        })
    }
}

/// Stops the nodes concurrently and waits for them, killing any that exceed the timeout.
pub async fn stop(target: &Target, ids: &[NodeId]) -> Vec<(NodeId, StopOutcome)> {
    let local_nodes = &local_ids(target);
    let stops = ids.iter().map(|id| async move {
        let is_running = || state_dir::is_locked(&target.config, id);
        if !is_running() {
            // Nodes on other hosts must be stopped from there.
            let outcome = if local_nodes.contains(id) {
                stop_without_state_dir(target, id).await
            } else {
                StopOutcome::NotRunning
            };
            return (id.clone(), outcome);
        }
        let original_pid = state_dir::local_pid(&target.config, id);
        // Verify the process before each signal, because the node may exit or be restarted meanwhile.
        let process = || state_dir::local_process(&target.config, id).filter(|it| Some(it.id()) == original_pid);
        if target.config.faults {
            // A paused node cannot handle the shutdown request.
            let _ = process().map(|process| process.pause(false));
        }
        let is_accepted = match target.owner_client(id) {
            Ok(client) => client.node().shutdown(true, Duration::from_secs(2)).await.is_ok(),
            Err(_) => false,
        };
        // The key or the TLS settings may differ from the node's. The signal also makes it drain.
        if !is_accepted {
            let _ = process().map(|process| process.terminate());
        }
        let start = Instant::now();
        while is_running() && start.elapsed() < STOP_TIMEOUT {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if !is_running() {
            return (id.clone(), StopOutcome::Stopped);
        }
        match process().map(|process| process.kill()) {
            Some(Ok(())) => (id.clone(), StopOutcome::Failed("did not stop in time and was killed")),
            _ => (id.clone(), StopOutcome::Failed("did not stop in time")),
        }
    });
    futures::future::join_all(stops).await
}
