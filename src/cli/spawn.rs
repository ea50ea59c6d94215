//! Starting and ending node processes of this machine.

use std::fs::File;
use std::net::{IpAddr, TcpListener, ToSocketAddrs};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use overlay_core::NodeId;
use overlay_core::api::reason::Reason;

use super::arguments::{ADVERTISE_VARIABLE, Common, ID_VARIABLE, OverrideArgs};
use super::error::{CliError, Exit};
use super::local_state;
use super::target::Target;
use crate::config::ProcessConfig;
use crate::node::THREADS_VARIABLE;
use crate::node::runtime::log::LOG_DIR;
use crate::node::runtime::{os, state_dir};

/// How long a node that was asked to end may take, above the time it gives to running queries.
const END_MAX: Duration = Duration::from_secs(25);

/// A node process that this program started.
pub struct NodeProcess {
    pub id: NodeId,
    pub child: Child,
}

/// What happens to a node when the program that started it ends, and be it by `kill -9`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    /// It goes on.
    ItsOwn,
    /// It ends too: it sees that the pipe to its stdin is closed. For as long as it is to run, its [`Child`] is kept.
    OfThisProgram,
}

/// The processes of the configuration whose host is an address of this machine.
pub fn local_ids(target: &Target) -> Vec<NodeId> {
    target.config.processes.values().filter(|process| is_here(process)).map(|process| process.id.clone()).collect()
}

/// Whether a process belongs on this machine. One that listens at all addresses does so where it can be dialled.
pub fn is_here(process: &ProcessConfig) -> bool {
    let (host, _) = process.listening();
    is_local(if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) { &process.host } else { host })
}

/// Whether an address belongs to this machine: a listener can be bound to it.
fn is_local(host: &str) -> bool {
    (host, 0).to_socket_addrs().is_ok_and(|mut addresses| addresses.any(|address| TcpListener::bind(address).is_ok()))
}

/// Starts `overlay node --id ID` with the same configuration and overrides. Its stderr goes to `logs/ID.err`.
pub fn start(
    common: &Common,
    overrides: &OverrideArgs,
    target: &Target,
    id: &NodeId,
    lifetime: Lifetime,
) -> Result<NodeProcess, CliError> {
    let failed = |what: &str, error: &std::io::Error| CliError::caused(Exit::FAILED, format!("{id}: {what}"), error);
    let program = std::env::current_exe().map_err(|error| failed("this program cannot be found", &error))?;
    let project = local_state::project();
    std::fs::create_dir_all(project.directory.join(LOG_DIR))
        .map_err(|error| failed("the folder logs cannot be made", &error))?;
    let stderr = File::create(stderr_path(id)).map_err(|error| failed("its log cannot be written", &error))?;
    let mut command = Command::new(program);
    command.arg("node");
    if common.names_configuration() {
        let file = common.config.strip_prefix(&project.directory).unwrap_or(&common.config);
        command.arg("--config").arg(file).args(["--id", id.as_str()]);
    } else {
        command.env_remove(ID_VARIABLE);
    }
    let mut overrides = overrides.clone();
    // The node runs in the project directory: it writes its log there, and the subdirectory may be removed.
    if !project.directory.as_os_str().is_empty() {
        command.current_dir(&project.directory);
        overrides.dataset_root = overrides.dataset_root.map(|root| std::path::absolute(&root).unwrap_or(root));
    }
    if target.config.limits.threads == 0 {
        // One budget for the machine: its cores, shared among the nodes that run on it.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let nodes = local_ids(target).len().max(1);
        command.env(THREADS_VARIABLE, (cores / nodes).max(1).to_string());
    }
    for (flag, value) in override_flags(&overrides) {
        command.arg(flag).arg(value);
    }
    os::in_own_group(&mut command);
    tie(&mut command, lifetime);
    command.stdout(Stdio::null()).stderr(stderr);
    let child = command.spawn().map_err(|error| failed("it cannot be started", &error))?;
    Ok(NodeProcess { id: id.clone(), child })
}

/// Gives the node the stdin that its lifetime needs, and nothing that is said of one node alone: these are several.
pub fn tie(command: &mut Command, lifetime: Lifetime) {
    command.env_remove(ADVERTISE_VARIABLE);
    match lifetime {
        Lifetime::ItsOwn => command.stdin(Stdio::null()),
        Lifetime::OfThisProgram => command.arg("--while-stdin-open").stdin(Stdio::piped()),
    };
}

fn override_flags(overrides: &OverrideArgs) -> Vec<(&'static str, String)> {
    let mut flags = Vec::new();
    let mut add = |flag: &'static str, value: Option<String>| flags.extend(value.map(|value| (flag, value)));
    add("--forwarding-strategy", overrides.forwarding_strategy.clone());
    add("--async-forwarding", overrides.async_forwarding.map(|flag| flag.to_string()));
    add("--chunking-strategy", overrides.chunking_strategy.clone());
    add("--fairness-strategy", overrides.fairness_strategy.clone());
    add("--chunk-size", overrides.chunk_size.map(|rows| rows.to_string()));
    add("--result-ttl", overrides.result_ttl.map(|seconds| seconds.to_string()));
    add("--host-cache", overrides.host_cache.clone());
    add("--dataset-root", overrides.dataset_root.as_ref().map(|root| root.display().to_string()));
    flags
}

fn stderr_path(id: &NodeId) -> PathBuf {
    local_state::project().directory.join(LOG_DIR).join(format!("{id}.err"))
}

/// What a process that ended said last.
pub fn last_words(id: &NodeId) -> String {
    let said = std::fs::read_to_string(stderr_path(id)).unwrap_or_default();
    let lines: Vec<&str> = said.lines().filter(|line| !line.trim().is_empty()).collect();
    lines[lines.len().saturating_sub(6)..].join("\n  ")
}

/// A node whose state folder was removed still answers at its address.
async fn end_without_folder(target: &Target, id: &NodeId) -> &'static str {
    const LOOK_TIMEOUT: Duration = Duration::from_millis(500);
    let Ok(address) = target.address(id) else { return "was not running" };
    let client = target.client_of(&address);
    let pid = async || Some(client.status(LOOK_TIMEOUT).await.ok().filter(|status| status.process_id == *id)?.pid);
    let answers = async || pid().await.is_some();
    let Some(reported) = pid().await else { return "was not running" };
    match client.node().shutdown(true, LOOK_TIMEOUT).await {
        Ok(()) => {}
        // The key was removed with the directory. Any program can report any process id, so it is verified first.
        Err(failure) if failure.reason == Some(Reason::ClusterKey) => {
            if !is_node_process(reported, id) || os::ask_to_end(reported).is_err() {
                return "did not end: its cluster key is not in this state directory; stop it with a signal";
            }
        }
        Err(_) => return "was not running",
    }
    let start = Instant::now();
    while answers().await && start.elapsed() < END_MAX {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    if answers().await { "did not end in time" } else { "ended" }
}

/// Returns whether the process was started as `node --id ID`.
fn is_node_process(pid: u32, id: &NodeId) -> bool {
    let arguments = os::command_line(pid);
    arguments.iter().any(|argument| argument == "node")
        && arguments.windows(2).any(|pair| pair == ["--id", id.as_str()])
}

/// Asks processes to end, all at once, and waits until they have; kills what does not end.
pub async fn end(target: &Target, ids: &[NodeId]) -> Vec<(NodeId, &'static str)> {
    let local = &local_ids(target);
    let asked = ids.iter().map(|id| async move {
        let running = || state_dir::is_locked(&target.config, id);
        if !running() {
            // Other hosts' processes are theirs to end.
            let how = if local.contains(id) { end_without_folder(target, id).await } else { "was not running" };
            return (id.clone(), how);
        }
        let pid = || state_dir::local_pid(&target.config, id);
        let asked = pid();
        if target.config.lessons {
            // One that stands still could not end.
            let _ = asked.map(|pid| os::pause(pid, false));
        }
        if let Ok(address) = target.address(id) {
            let told = target.client_of(&address).node().shutdown(true, Duration::from_secs(2)).await;
            // Who may end it otherwise needs no key. That it cannot be reached shows below: it keeps running.
            if told.is_err_and(|failure| failure.reason == Some(Reason::ClusterKey)) {
                let _ = asked.map(os::ask_to_end);
            }
        }
        let start = Instant::now();
        while running() && start.elapsed() < END_MAX {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if !running() {
            return (id.clone(), "ended");
        }
        // Another may have been started meanwhile, and the number of the first may be anybody's by now.
        match pid().filter(|pid| Some(*pid) == asked).map(os::kill) {
            Some(Ok(())) => (id.clone(), "did not end in time and was killed"),
            _ => (id.clone(), "did not end in time"),
        }
    });
    futures::future::join_all(asked).await
}
