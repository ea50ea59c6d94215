//! Starts the nodes of a benchmark as `overlay node` processes on loopback, with ports chosen by the operating system.
//!
//! Each benchmark builds its own configuration. This module provides the node lists, which mirror the shipped
//! configurations.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use overlay::cli::support::{self, Lifetime, machine, set_lifetime, wait_until_ready};
use overlay::cli::{CliError, Exit};
use overlay_client::Client;
use overlay_config::Config;
use overlay_node::runtime::os;
use overlay_node::{THREADS_VARIABLE, dial_address};
use serde_json::{Value, json};

/// Maximum time until every partition is loaded.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the `processes` of `configs/one_host.json`: six nodes in the teams green and pink.
pub fn one_host_nodes() -> Value {
    json!({
        "A": node_config("A", "leader", "green", &["B", "E"]),
        "B": node_config("B", "team_leader", "green", &["A", "C", "D"]),
        "C": node_config("C", "worker", "green", &["B"]),
        "D": node_config("D", "worker", "pink", &["B", "E"]),
        "E": node_config("E", "team_leader", "pink", &["A", "F", "D"]),
        "F": node_config("F", "worker", "pink", &["E"]),
    })
}

/// Returns the `processes` of `configs/embedded.json`: one node in the team `all`.
pub fn embedded_nodes() -> Value {
    let mut leader = node_config("A", "leader", "all", &[]);
    leader["holds_data"] = json!(true);
    json!({ "A": leader })
}

fn node_config(id: &str, role: &str, team: &str, neighbors: &[&str]) -> Value {
    json!({ "id": id, "role": role, "team": team, "host": "127.0.0.1", "port": 0, "neighbors": neighbors })
}

/// Returns the path of the `overlay` program in the directory of this executable.
///
/// `PATH` is not searched, because it could find a build of another version or profile.
pub fn overlay_program() -> Result<PathBuf, CliError> {
    let executable = std::env::current_exe()
        .map_err(|error| CliError::with_cause(Exit::FAILED, "cannot determine the path of overlay-devbench", &error))?;
    let program = executable.with_file_name(format!("overlay{}", std::env::consts::EXE_SUFFIX));
    if !program.is_file() {
        return Err(CliError::new(Exit::FAILED, format!("cannot find the overlay program at {}", program.display()))
            .hint("build both programs with the same profile, for example `cargo build --release --workspace`"));
    }
    Ok(program)
}

/// Returns the CPU time of the live threads of a process, or `None` on systems other than Linux.
///
/// Unlike [`os::cpu_time`], which advances in steps of 10 ms, this is precise enough for a single query.
pub fn threads_cpu_time(pid: u32) -> Option<Duration> {
    let thread_cpu_ns = |thread: std::io::Result<fs::DirEntry>| -> Option<u64> {
        let schedstat = fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?;
        schedstat.split_whitespace().next()?.parse().ok()
    };
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    // A thread may exit between the listing and the read.
    let nanoseconds: Vec<u64> = threads.filter_map(thread_cpu_ns).collect();
    (!nanoseconds.is_empty()).then(|| Duration::from_nanos(nanoseconds.iter().sum()))
}

/// A set of node processes, which are killed on drop.
pub struct Nodes {
    children: Vec<Child>,
    /// The Leader's address.
    pub leader: String,
    /// One client per node, including the Leader.
    pub clients: Vec<Client>,
    pub config: Config,
}

impl Nodes {
    /// Starts the configured nodes and waits until every partition is loaded. The configuration and logs are written to
    /// `directory`. Must be called within the runtime that will drive the clients.
    pub async fn start(configuration: &Value, directory: &Path) -> Result<Nodes, CliError> {
        let start_error = |error: &std::io::Error| CliError::with_cause(Exit::FAILED, "cannot start a node", error);
        let text = configuration.to_string();
        let config = Config::parse(&text, "the benchmark configuration")
            .map_err(|error| CliError::from_error(Exit::FAILED, &error))?;
        fs::create_dir_all(directory).map_err(|error| start_error(&error))?;
        let file = directory.join("cluster.json");
        fs::write(&file, &text).map_err(|error| start_error(&error))?;
        let program = overlay_program()?;
        let threads = (machine::cores() / config.processes.len()).max(1).to_string();
        let mut nodes =
            Nodes { children: Vec::new(), leader: String::new(), clients: Vec::new(), config: config.clone() };
        for id in config.processes.keys() {
            let stderr_file = File::create(directory.join(format!("{id}.err"))).map_err(|error| start_error(&error))?;
            let mut command = Command::new(&program);
            command.arg("node").arg("--config").arg(&file).args(["--id", id.as_str()]);
            command.env(THREADS_VARIABLE, &threads).current_dir(directory);
            set_lifetime(&mut command, Lifetime::TiedToParent);
            command.stdout(Stdio::null()).stderr(stderr_file);
            nodes.children.push(command.spawn().map_err(|error| start_error(&error))?);
        }
        let started = Instant::now();
        for id in config.processes.keys() {
            let address = loop {
                if let Some(address) = dial_address(&config, id) {
                    break address;
                }
                if started.elapsed() > START_TIMEOUT || nodes.has_any_exited() {
                    let stderr = fs::read_to_string(directory.join(format!("{id}.err"))).unwrap_or_default();
                    return Err(CliError::new(Exit::FAILED, format!("{id} failed to start: {}", stderr.trim())));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            };
            if *id == config.leader().id {
                nodes.leader.clone_from(&address);
            }
            nodes.clients.push(Client::new(&address));
        }
        wait_until_ready(&Client::new(&nodes.leader), START_TIMEOUT).await?;
        Ok(nodes)
    }

    /// Returns a new client of the Leader that connects as `overlay query` does. Must be called within a runtime.
    pub fn client(&self) -> Client {
        Client::with_connector(support::connector(&self.config), &self.leader)
    }

    /// Returns the process ids.
    pub fn pids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    /// Returns the total resident bytes of all nodes, if the platform reports them.
    pub fn resident_bytes(&self) -> Option<u64> {
        self.pids().into_iter().map(os::resident_bytes).sum()
    }

    /// Returns the total CPU time of all nodes, if the platform reports it.
    pub fn threads_cpu_time(&self) -> Option<Duration> {
        self.pids().into_iter().map(threads_cpu_time).sum()
    }

    fn has_any_exited(&mut self) -> bool {
        self.children.iter_mut().any(|child| !matches!(child.try_wait(), Ok(None)))
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for child in &mut self.children {
            // The process may have exited already.
            let _ = child.kill();
        }
        for child in &mut self.children {
            let _ = child.wait();
        }
    }
}
