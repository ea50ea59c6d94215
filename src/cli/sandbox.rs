//! A temporary six-node cluster: its processes, and the directory with their data, configuration, state and logs.
//!
//! Dropping a [`Sandbox`] kills the processes and removes the directory, unless [`Sandbox::keep`] was called.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs};

use overlay_client::Client;
use overlay_core::api::status::{MemberStatus, NodeStatus, PartitionStatus};
use overlay_core::{Date, DateRange, NodeId};
use overlay_host::{files, os};
use overlay_ingest::Dataset;
use overlay_ingest::airnow::generate::{GenerateOptions, GeneratedSize, generate};
use overlay_ingest::progress::NoProgress;
use overlay_ingest::run::{RunOptions, run};
use overlay_storage::Layout;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cli::arguments::{GlobalArgs, OverrideArgs};
use crate::cli::commands::status::not_ready_reason;
use crate::cli::error::{CliError, Exit};
use crate::cli::spawn::{self, Lifetime, NodeProcess};
use crate::cli::target::Target;

/// The configuration, except for its ports and paths.
const CONFIG_TEMPLATE: &str = include_str!("../../configs/one_host.json");
const DATASET: &str = "demo";
const CACHE_DIR: &str = "cache";
pub const CONFIG_FILE: &str = "overlay.json";
/// The first date of the second team in the shipped configuration.
const SECOND_TEAM_START: (u16, u8, u8) = (2020, 8, 21);
const FIRST_TEAM_DAYS_MAX: u32 = 11;
/// Longest wait for the cluster to start or repair itself. Starting takes about a second.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A temporary directory and its node processes.
pub struct Sandbox {
    /// Whether the nodes may outlive this process.
    lifetime: Lifetime,
    processes: NodeProcesses,
    /// The nodes that stored partitions at the start.
    data_nodes: Vec<NodeId>,
    /// The configuration, once it is written.
    cluster: Option<(GlobalArgs, Target)>,
    dataset_root: PathBuf,
    /// The absolute path of `directory`.
    path: PathBuf,
    directory: Option<TempDir>,
    /// The working directory at startup.
    original_directory: Option<PathBuf>,
}

/// The nodes that were started and not killed. Dropping this kills them.
#[derive(Default)]
struct NodeProcesses(Vec<NodeProcess>);

impl Drop for NodeProcesses {
    fn drop(&mut self) {
        spawn::kill_all(&mut self.0);
    }
}

/// Statistics of the ingested dataset.
pub struct IngestedData {
    pub rows: u64,
    /// The days that have rows, in ascending order.
    pub dates: Vec<Date>,
    pub parquet_bytes: u64,
    pub rows_rejected: u64,
}

impl Sandbox {
    /// Creates the directory and makes it the working directory, in which the nodes write their logs.
    pub fn new(lifetime: Lifetime) -> Result<Sandbox, CliError> {
        let io_error = |error: io::Error| {
            CliError::with_cause(
                Exit::FAILED,
                "cannot create a temporary directory; check TMPDIR (TMP on Windows)",
                &error,
            )
        };
        let directory = tempfile::Builder::new().prefix("overlay-demo-").tempdir().map_err(io_error)?;
        let path = files::canonicalize(directory.path()).map_err(io_error)?;
        let original_directory = env::current_dir().ok();
        env::set_current_dir(&path).map_err(io_error)?;
        Ok(Sandbox {
            lifetime,
            data_nodes: Vec::new(),
            processes: NodeProcesses::default(),
            cluster: None,
            dataset_root: path.join(DATASET),
            path,
            directory: Some(directory),
            original_directory,
        })
    }

    /// Generates AirNow files for 6 to 46 days, of which both teams of the shipped configuration get some.
    pub async fn generate(&self, days: u32, sites: u32, seed: u64) -> Result<GeneratedSize, CliError> {
        let root = self.path.join(DATASET);
        let options = GenerateOptions { days, sites, seed, from: first_day(days), ..GenerateOptions::default() };
        run_blocking(move || generate(&root, &options)).await
    }

    /// Uses the AirNow files in `root`, an absolute path, instead of generated ones. Nothing is written there.
    pub fn use_dataset(&mut self, root: PathBuf) {
        self.dataset_root = root;
    }

    /// Converts the dataset to Parquet.
    pub async fn ingest(&self) -> Result<IngestedData, CliError> {
        let root = self.dataset_root.clone();
        let cache = self.path.join(CACHE_DIR);
        run_blocking(move || ingest(&root, cache)).await
    }

    /// Writes the shipped configuration with free ports and the sandbox's paths, after applying `change` to it.
    pub fn configure(&mut self, change: impl FnOnce(&mut Value)) -> Result<(), CliError> {
        let mut config = base_config(&self.path, &self.dataset_root);
        change(&mut config);
        let global = GlobalArgs { config: self.config(), leader: Vec::new() };
        fs::write(&global.config, format!("{config:#}\n"))
            .map_err(CliError::context(format!("cannot write {}", global.config.display())))?;
        let target = Target::read(&global)?;
        self.cluster = Some((global, target));
        Ok(())
    }

    fn cluster(&self) -> Result<&(GlobalArgs, Target), CliError> {
        self.cluster
            .as_ref()
            .ok_or_else(|| CliError::new(Exit::FAILED, "internal error: the cluster has not been configured"))
    }

    /// Returns the directory.
    pub fn directory(&self) -> &Path {
        &self.path
    }

    /// Returns the path of the configuration file.
    pub fn config(&self) -> PathBuf {
        self.directory().join(CONFIG_FILE)
    }

    /// Returns the configured Leader.
    pub fn leader(&self) -> Result<NodeId, CliError> {
        Ok(self.cluster()?.1.config.leader().id.clone())
    }

    /// Returns a client that follows the current Leader. Call this inside the runtime that will use it.
    pub fn client(&self) -> Result<Client, CliError> {
        self.cluster()?.1.client()
    }

    /// Returns the address of the configured Leader.
    pub fn leader_address(&self) -> Result<String, CliError> {
        let (_, target) = self.cluster()?;
        target.address(&target.config.leader().id)
    }

    /// Returns the process id of a running node.
    pub fn pid(&self, id: &NodeId) -> Option<u32> {
        self.processes.0.iter().find(|process| process.id == *id).map(|process| process.child.id())
    }

    /// Starts every configured node and waits until all replicas are loaded.
    pub async fn start(&mut self) -> Result<NodeStatus, CliError> {
        let ids: Vec<NodeId> = self.cluster()?.1.config.processes.keys().cloned().collect();
        for id in &ids {
            self.spawn(id)?;
        }
        self.wait_for_replicas().await?;
        let status = self.wait_for_status("the Leader", Sandbox::leader_address, misplaced_partition).await?;
        let with_data = status.members.iter().filter(|member| member.partitions > 0);
        self.data_nodes = with_data.map(|member| member.process_id.clone()).collect();
        Ok(status)
    }

    /// Restarts killed nodes and waits until the Leader reports them as ready.
    pub async fn restart(&mut self, ids: &[NodeId]) -> Result<(), CliError> {
        for id in ids {
            self.spawn(id)?;
        }
        // The Leader may still list the killed processes, so compare incarnation numbers.
        let mut incarnations = Vec::new();
        for id in ids {
            let pid = self.pid(id);
            let address = |sandbox: &Sandbox| sandbox.cluster().and_then(|(_, target)| target.address(id));
            let is_restarted = |status: &NodeStatus| Some(status.pid) == pid && status.state == "ready";
            let unmet_condition = |status: &NodeStatus| (!is_restarted(status)).then(|| format!("{id} is not ready"));
            incarnations.push((id, self.wait_for_status(id.as_str(), address, unmet_condition).await?.incarnation));
        }
        let data_nodes = self.data_nodes.clone();
        let unmet_condition = |status: &NodeStatus| {
            let has_not_rejoined = |(id, incarnation): &&(&NodeId, u64)| {
                !status.members.iter().any(|member| member.process_id == **id && member.incarnation >= *incarnation)
            };
            let reason =
                incarnations.iter().find(has_not_rejoined).map(|(id, _)| format!("node {id} has not rejoined"));
            // A node is ready without partitions until the Leader has placed some on it again.
            let is_unused = |member: &&MemberStatus| member.partitions == 0 && data_nodes.contains(&member.process_id);
            let unused = status.members.iter().find(is_unused);
            reason.or_else(|| unused.map(|member| format!("node {} has no partition", member.process_id)))
        };
        self.wait_for_status("the Leader", Sandbox::leader_address, unmet_condition).await?;
        self.wait_for_replicas().await.map(drop)
    }

    fn spawn(&mut self, id: &NodeId) -> Result<(), CliError> {
        let (global, target) = self.cluster()?;
        let process = spawn::start(global, &OverrideArgs::default(), target, id, self.lifetime)?;
        self.processes.0.push(process);
        Ok(())
    }

    /// Waits until every partition has a replica outside the `killed` nodes.
    pub async fn wait_for_repair(&mut self, killed: &[NodeId]) -> Result<(), CliError> {
        let unmet_condition = |status: &NodeStatus| {
            let is_lost =
                |partition: &&PartitionStatus| partition.replica_nodes.iter().all(|node| killed.contains(node));
            let lost = status.partitions.iter().find(is_lost);
            lost.map(|partition| format!("partition {} has no live replica", partition.date))
        };
        self.wait_for_status("the Leader", Sandbox::leader_address, unmet_condition).await.map(drop)
    }

    async fn wait_for_replicas(&mut self) -> Result<NodeStatus, CliError> {
        let unmet_condition = |status: &NodeStatus| {
            let is_fully_replicated = |partition: &&PartitionStatus| {
                partition.target_nodes.iter().all(|node| partition.replica_nodes.contains(node))
            };
            let under_replicated = status.partitions.iter().find(|partition| !is_fully_replicated(partition));
            not_ready_reason(status)
                .or_else(|| under_replicated.map(|partition| format!("a replica of {} is missing", partition.date)))
        };
        self.wait_for_status("the Leader", Sandbox::leader_address, unmet_condition).await
    }

    /// Polls a node's status until `unmet_condition` returns `None`. On timeout, the error includes the last
    /// description that it returned.
    async fn wait_for_status(
        &mut self,
        node: &str,
        address: impl Fn(&Sandbox) -> Result<String, CliError>,
        unmet_condition: impl Fn(&NodeStatus) -> Option<String>,
    ) -> Result<NodeStatus, CliError> {
        let start = Instant::now();
        loop {
            self.check_alive()?;
            let mut reason = format!("{node} has no address yet");
            if let Ok(address) = address(self) {
                match Client::new(&address).status(STATUS_TIMEOUT).await {
                    Ok(status) => match unmet_condition(&status) {
                        None => return Ok(status),
                        Some(condition) => reason = condition,
                    },
                    Err(failure) => reason = failure.message,
                }
            }
            if start.elapsed() > READY_TIMEOUT {
                let message = format!("the cluster is not ready after {} s: {reason}", READY_TIMEOUT.as_secs());
                return Err(CliError::new(Exit::FAILED, message));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Kills a node without a graceful shutdown and returns its process id.
    pub fn kill(&mut self, id: &NodeId) -> Result<u32, CliError> {
        let index = self.processes.0.iter().position(|process| process.id == *id);
        let index = index.ok_or_else(|| CliError::new(Exit::FAILED, format!("node {id} is not running")))?;
        let mut process = self.processes.0.remove(index);
        process.kill().map_err(CliError::context(format!("cannot kill node {id}")))?;
        Ok(process.child.id())
    }

    /// Pauses or resumes a node.
    pub fn set_paused(&self, id: &NodeId, is_paused: bool) -> Result<(), CliError> {
        let Some(pid) = self.pid(id) else {
            return Err(CliError::new(Exit::FAILED, format!("node {id} is not running")));
        };
        let sent = os::Process::open(pid).pause(is_paused);
        sent.map_err(CliError::context(format!("cannot pause node {id}")))
    }

    /// Fails with the last log lines of the first node that exited unexpectedly.
    pub fn check_alive(&mut self) -> Result<(), CliError> {
        let Some(message) = spawn::first_exit(&mut self.processes.0, "unexpectedly") else { return Ok(()) };
        Err(CliError::new(Exit::FAILED, format!("node {message}")))
    }

    /// Stops all nodes gracefully and returns their names.
    pub async fn stop(&mut self) -> Result<String, CliError> {
        let (_, target) = self.cluster()?;
        let ids: Vec<NodeId> = self.processes.0.iter().map(|process| process.id.clone()).collect();
        let outcomes = spawn::stop(target, &ids).await;
        let failures: Vec<String> = outcomes
            .iter()
            .filter(|(_, outcome)| *outcome != spawn::StopOutcome::Stopped)
            .map(|(id, outcome)| format!("{id} {outcome}"))
            .collect();
        // Kill any node that did not respond to the shutdown request.
        drop(std::mem::take(&mut self.processes));
        match failures.as_slice() {
            [] => {
                let mut ids = ids;
                ids.sort();
                Ok(overlay_core::ids::join_ids(&ids, " "))
            }
            failures => Err(CliError::new(Exit::FAILED, failures.join("; "))),
        }
    }

    /// Removes the directory. The nodes must have exited.
    pub fn remove(&mut self) -> io::Result<()> {
        self.leave_directory();
        self.directory.take().map_or(Ok(()), TempDir::close)
    }

    /// Leaves the nodes running and the directory in place.
    pub fn keep(mut self) {
        std::mem::take(&mut self.processes.0);
        if let Some(directory) = self.directory.take() {
            let _path = directory.keep();
        }
    }

    /// Restores the working directory, because some platforms cannot remove a directory that is in use.
    fn leave_directory(&mut self) {
        if let Some(original_directory) = self.original_directory.take() {
            // The original directory may have been removed or become inaccessible.
            let _ = env::set_current_dir(original_directory).or_else(|_| env::set_current_dir(env::temp_dir()));
        }
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // Stop the nodes and leave the directory first; dropping the `directory` field then removes it.
        drop(std::mem::take(&mut self.processes));
        self.leave_directory();
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, overlay_storage::Error> + Send + 'static,
) -> Result<T, CliError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result.map_err(CliError::failed),
        Err(error) => Err(CliError::with_cause(Exit::FAILED, "cannot prepare the data", &error)),
    }
}

fn ingest(root: &Path, cache: PathBuf) -> Result<IngestedData, overlay_storage::Error> {
    let dataset = Dataset::open(root)?.with_name(DATASET);
    let options = RunOptions { cache, range: DateRange::ALL, layout: Layout::default(), force: false };
    let manifest = run(&dataset, &options, &NoProgress)?.manifest;
    Ok(IngestedData {
        rows: manifest.partitions.iter().map(|entry| entry.rows).sum(),
        dates: manifest.partitions.iter().map(|entry| entry.id.date).collect(),
        parquet_bytes: manifest.partitions.iter().map(|entry| entry.file_bytes).sum(),
        rows_rejected: manifest.partitions.iter().filter_map(|entry| entry.rejects).map(|span| span.rows).sum(),
    })
}

/// Returns the start date that gives the first team a third of the days, up to its maximum.
fn first_day(days: u32) -> Date {
    const DAY_SECONDS: i64 = 86_400;
    let (year, month, day) = SECOND_TEAM_START;
    let second_team_start = Date::new(year, month, day).expect("SECOND_TEAM_START is a valid date");
    let first_team_days = i64::from((days / 3).min(FIRST_TEAM_DAYS_MAX));
    Date::from_unix_seconds(second_team_start.unix_seconds() - first_team_days * DAY_SECONDS)
        .expect("the date is in 2020")
}

/// Describes a partition that is not on exactly its target nodes. If a node starts later than `repair_after_s`, others
/// hold its replicas until it has taken them over.
fn misplaced_partition(status: &NodeStatus) -> Option<String> {
    for PartitionStatus { date, replica_nodes, target_nodes, .. } in &status.partitions {
        if BTreeSet::from_iter(replica_nodes) != BTreeSet::from_iter(target_nodes) {
            return Some(format!("a replica of {date} is still moving"));
        }
    }
    None
}

fn base_config(directory: &Path, dataset_root: &Path) -> Value {
    let mut config: Value = serde_json::from_str(CONFIG_TEMPLATE).expect("the shipped configuration is valid JSON");
    let path = |name: &str| json!(directory.join(name).display().to_string());
    config["dataset"]["name"] = json!(DATASET);
    config["dataset"]["root"] = json!(dataset_root.display().to_string());
    config["dataset"]["cache"] = path(CACHE_DIR);
    config["state_dir"] = path("state");
    for process in config["processes"].as_object_mut().into_iter().flat_map(|processes| processes.values_mut()) {
        process["port"] = json!(0);
    }
    config
}

#[cfg(test)]
mod tests {
    use overlay_config::Config;

    use super::*;

    #[test]
    fn configuration_uses_own_directory_and_covers_all_dates() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(CONFIG_FILE);
        fs::write(&path, base_config(directory.path(), &directory.path().join(DATASET)).to_string()).unwrap();
        let config = Config::load(&path).unwrap();
        let teams: Vec<DateRange> = config.teams.values().filter_map(|team| team.range).collect();
        assert!(config.processes.values().all(|process| process.port == 0));
        let explicit = config.limits.explicit;
        assert!(!explicit.data && !explicit.memory && !explicit.result, "{explicit:?}");
        assert!(
            config.state_dir.starts_with(directory.path())
                && config.default_dataset().root.starts_with(directory.path())
        );
        // For any number of days, both teams have data and every date belongs to a team.
        for days in [6, 7, 24, 46] {
            let first = first_day(days);
            let mut dates = vec![first];
            (1..days).for_each(|_| dates.push(dates[dates.len() - 1].next()));
            assert!(dates.iter().all(|date| teams.iter().any(|team| team.contains(*date))), "{days}");
            assert!(teams.iter().all(|team| dates.iter().filter(|date| team.contains(**date)).count() >= 2), "{days}");
        }
    }
}
