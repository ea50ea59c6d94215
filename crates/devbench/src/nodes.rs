//! Starts the nodes of a benchmark as `overlay node` processes on loopback, with ports chosen by the operating system.
//!
//! What they are configured with is each bench's own decision; which processes there are is said here, once, as the
//! shipped configurations have them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use overlay::cli::support::{self, Lifetime, machine, tie, wait_until_ready};
use overlay::cli::{CliError, Exit};
use overlay::config::Config;
use overlay::node::runtime::os;
use overlay::node::{THREADS_VARIABLE, dial_address};
use overlay_client::Client;
use serde_json::{Value, json};

/// How long the nodes may take until every partition is held.
const START_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(10);

/// The `processes` of `configs/one_host.json`: six, of the teams green and pink.
pub fn one_host() -> Value {
    json!({
        "A": process("A", "leader", "green", &["B", "E"]),
        "B": process("B", "team_leader", "green", &["A", "C", "D"]),
        "C": process("C", "worker", "green", &["B"]),
        "D": process("D", "worker", "pink", &["B", "E"]),
        "E": process("E", "team_leader", "pink", &["A", "F", "D"]),
        "F": process("F", "worker", "pink", &["E"]),
    })
}

/// The one of `configs/embedded.json`, of the team all.
pub fn embedded() -> Value {
    let mut leader = process("A", "leader", "all", &[]);
    leader["holds_data"] = json!(true);
    json!({ "A": leader })
}

fn process(id: &str, role: &str, team: &str, neighbors: &[&str]) -> Value {
    json!({ "id": id, "role": role, "team": team, "host": "127.0.0.1", "port": 0, "neighbors": neighbors })
}

/// Returns the path of the `overlay` program in the directory of this executable.
///
/// `PATH` is not searched, because it could find a build of another version or profile.
pub fn overlay_program() -> Result<PathBuf, CliError> {
    let executable = std::env::current_exe()
        .map_err(|error| CliError::caused(Exit::FAILED, "cannot determine the path of overlay-devbench", &error))?;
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
    let of_thread = |thread: std::io::Result<fs::DirEntry>| -> Option<u64> {
        let schedstat = fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?;
        schedstat.split_whitespace().next()?.parse().ok()
    };
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    // A thread may exit between the listing and the read.
    let nanoseconds: Vec<u64> = threads.filter_map(of_thread).collect();
    (!nanoseconds.is_empty()).then(|| Duration::from_nanos(nanoseconds.iter().sum()))
}

/// Processes that end with this value.
pub struct Nodes {
    children: Vec<Child>,
    /// Where the Leader is.
    pub leader: String,
    /// A client of every node, the Leader's among them.
    pub clients: Vec<Client>,
    pub config: Config,
}

impl Nodes {
    /// Starts the nodes of a configuration, which is kept in this folder beside what they say, and waits until every
    /// partition is held. To be called within the runtime of the clients.
    pub async fn start(configuration: &Value, folder: &Path) -> Result<Nodes, CliError> {
        let failed = |error: &std::io::Error| CliError::caused(Exit::FAILED, "a node cannot be started", error);
        let text = configuration.to_string();
        let config = Config::parse(&text, "the bench").map_err(|error| CliError::of(Exit::FAILED, &error))?;
        fs::create_dir_all(folder).map_err(|error| failed(&error))?;
        let file = folder.join("cluster.json");
        fs::write(&file, &text).map_err(|error| failed(&error))?;
        let program = overlay_program()?;
        let threads = (machine::cores() / config.processes.len()).max(1).to_string();
        let mut nodes =
            Nodes { children: Vec::new(), leader: String::new(), clients: Vec::new(), config: config.clone() };
        for id in config.processes.keys() {
            let errors = File::create(folder.join(format!("{id}.err"))).map_err(|error| failed(&error))?;
            let mut command = Command::new(&program);
            command.arg("node").arg("--config").arg(&file).args(["--id", id.as_str()]);
            command.env(THREADS_VARIABLE, &threads).current_dir(folder);
            tie(&mut command, Lifetime::OfThisProgram);
            command.stdout(Stdio::null()).stderr(errors);
            nodes.children.push(command.spawn().map_err(|error| failed(&error))?);
        }
        let begun = Instant::now();
        for id in config.processes.keys() {
            let address = loop {
                if let Some(address) = dial_address(&config, id) {
                    break address;
                }
                if begun.elapsed() > START_MAX || nodes.has_lost_one() {
                    let said = fs::read_to_string(folder.join(format!("{id}.err"))).unwrap_or_default();
                    return Err(CliError::new(Exit::FAILED, format!("{id} does not start: {}", said.trim())));
                }
                tokio::time::sleep(POLL).await;
            };
            if *id == config.leader().id {
                nodes.leader.clone_from(&address);
            }
            nodes.clients.push(Client::new(&address));
        }
        wait_until_ready(&Client::new(&nodes.leader), START_MAX).await?;
        Ok(nodes)
    }

    /// A new client of the Leader, connected as `overlay query` would be. To be called within its runtime.
    pub fn client(&self) -> Client {
        Client::over(support::connector(&self.config), &self.leader)
    }

    /// The process ids.
    pub fn pids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    /// Resident bytes of all together, where the system tells.
    pub fn resident_bytes(&self) -> Option<u64> {
        self.pids().into_iter().map(os::resident_bytes).sum()
    }

    /// Processor time of all together, where the system tells.
    pub fn threads_cpu_time(&self) -> Option<Duration> {
        self.pids().into_iter().map(threads_cpu_time).sum()
    }

    fn has_lost_one(&mut self) -> bool {
        self.children.iter_mut().any(|child| !matches!(child.try_wait(), Ok(None)))
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for child in &mut self.children {
            // It may have ended by itself.
            let _ = child.kill();
        }
        for child in &mut self.children {
            let _ = child.wait();
        }
    }
}
