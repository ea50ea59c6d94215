//! Join records, stored as journals in `STATE_DIR/joined/ID.json`.
//!
//! A record contains the Leader's response to a join. It lets a restarted node keep its identity, find its peers, and
//! start even if none of them is reachable.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use overlay_cluster::identity::ClusterId;
use overlay_config::{Config, HttpPort, JoiningProcess, ProcessConfig, join_host_port};
use overlay_core::{NodeId, Role, Team};
use overlay_host::files::FileLock;
use overlay_runtime::journal::{COPY_SUFFIX, Journal, JournalFiles, file_paths};
use overlay_runtime::key_file;
use overlay_runtime::state_dir;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{NodeAddress, state_path};
use crate::cli::error::{CliError, Exit};

/// The identity and configuration of a local node that joined a cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JoinRecord {
    pub id: NodeId,
    pub team: Team,
    pub host: String,
    pub port: u16,
    /// The host and port to bind, if they differ from the advertised `host` and `port`.
    #[serde(default)]
    pub listens_at: Option<(String, u16)>,
    pub neighbors: Vec<NodeId>,
    /// The serialized configuration that all members share.
    #[serde(rename = "agreed")]
    pub shared_config: String,
}

impl JoinRecord {
    /// Builds the node's configuration. `dataset_root` is its optional CSV directory.
    pub fn config(&self, dataset_root: Option<&Path>) -> Result<Config, CliError> {
        let process = ProcessConfig {
            id: self.id.clone(),
            role: Role::Worker,
            team: self.team.clone(),
            host: self.host.clone(),
            port: self.port,
            listen_address: self.listens_at.clone(),
            http_port: HttpPort::Default,
            postgres_port: None,
            device_address: None,
            acme: None,
            gossip_port: None,
            neighbors: self.neighbors.clone(),
            holds_data: true,
        };
        let joining_process = JoiningProcess { process: &process, state_dir: &state_path(), dataset_root };
        Config::from_shared_json(&self.shared_config, joining_process).map_err(CliError::failed)
    }

    /// Returns the last known addresses of the other members, in order of succession.
    pub fn peers(&self) -> Vec<String> {
        let Ok(config) = self.config(None) else { return Vec::new() };
        let members = super::members(&config);
        let address = |id: &NodeId| match members.get(id) {
            Some(entry) => Some((&entry.host, entry.port)),
            None => config.process(id).map(|process| (&process.host, process.port)),
        };
        let topology = members.extend_topology(&config.topology(), 0);
        let peer_addresses = topology.succession.iter().filter(|id| **id != self.id).filter_map(address);
        peer_addresses.filter(|(_, port)| *port != 0).map(|(host, port)| join_host_port(host, port)).collect()
    }

    /// Returns when the node was admitted; see [`overlay_cluster::routing::JoinedNode::admitted_ms`].
    pub fn admitted_ms(&self) -> u64 {
        self.config(None).ok().and_then(|config| Some(config.members.get(&self.id)?.admitted_ms)).unwrap_or(0)
    }

    /// Returns the id of the node's cluster.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        overlay_membership::stored_cluster_id(&self.config(None).ok()?, &self.id)
    }

    /// Returns the port that the node listens on.
    pub fn listening_port(&self) -> u16 {
        self.listens_at.as_ref().map_or(self.port, |(_, port)| *port)
    }

    /// Returns the record with a new address.
    pub fn with_address(self, address: &NodeAddress) -> JoinRecord {
        let NodeAddress { host, port, bind_address } = address;
        JoinRecord { host: host.clone(), port: *port, listens_at: bind_address.clone(), ..self }
    }

    /// Writes the record to disk, along with the cluster key if one is given.
    pub fn save(&self, key: Option<&str>) -> Result<(), CliError> {
        let to_cli_error = |error: &dyn std::error::Error| {
            let message = format!("cannot save the join record of {} in {}", self.id, state_path().display());
            CliError::with_cause(Exit::FAILED, message, error)
        };
        if let Some(key) = key {
            // Overwrite any existing key, because the cluster key may have been rotated since it was stored.
            key_file::replace(&state_path(), key).map_err(|error| to_cli_error(&error))?;
        }
        fs::create_dir_all(records_dir()).map_err(|error| to_cli_error(&error))?;
        let disk = Arc::default();
        Journal::store(record_path(&self.id), &disk, self).map_err(|error| to_cli_error(&error))?;
        disk.recoveries().iter().for_each(|recovery| eprintln!("warning: {recovery}"));
        Ok(())
    }
}

fn record_path(id: &NodeId) -> PathBuf {
    records_dir().join(format!("{id}.json"))
}

fn records_dir() -> PathBuf {
    state_path().join("joined")
}

/// Returns the paths of the records of which either copy exists.
fn record_paths() -> BTreeSet<PathBuf> {
    let names = fs::read_dir(records_dir()).into_iter().flatten().flatten().map(|file| file.file_name());
    let paths = names.map(|name| records_dir().join(name.to_string_lossy().trim_end_matches(COPY_SUFFIX)));
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "json")).collect()
}

fn read(path: &Path) -> Option<JoinRecord> {
    JournalFiles::read(path).ok()?.value().ok()?
}

/// Returns all readable records of this host, ordered by id.
fn read_all() -> impl Iterator<Item = JoinRecord> {
    record_paths().into_iter().filter_map(|path| read(&path))
}

/// Fails if a record has no intact copy. Ignoring it would start a new, empty cluster in the node's directory.
pub fn check_readable() -> Result<(), CliError> {
    let Some(path) = record_paths().into_iter().find(|path| read(path).is_none()) else { return Ok(()) };
    let error = CliError::new(Exit::FAILED, format!("the join record {} has no intact copy", path.display()));
    Err(error.hint("join the cluster again with `overlay node --join HOST:PORT`"))
}

/// Returns whether any node of this host has joined a cluster and not left it.
pub fn exists() -> bool {
    read_all().next().is_some()
}

/// Returns the configuration from the first usable record.
pub fn load_config() -> Option<Config> {
    read_all().find_map(|record| record.config(None).ok())
}

/// Returns the matching records whose nodes this process may restart, claiming each one as it is yielded. Skips nodes
/// that are running or that another process has claimed.
pub fn claim_resumable(matches: impl Fn(&JoinRecord) -> bool) -> impl Iterator<Item = JoinRecord> {
    read_all().filter(matches).filter(|record| {
        let is_running = record.config(None).map_or(true, |config| state_dir::is_locked(&config, &record.id));
        !is_running && claim(&record.id)
    })
}

/// The locked files of the ids that this process has claimed.
static CLAIMS: Mutex<Vec<FileLock>> = Mutex::new(Vec::new());

/// Tries to lock a node id for this process. Returns whether it succeeded.
pub fn claim(id: &NodeId) -> bool {
    let Ok(Some(lock)) = FileLock::try_acquire(&records_dir().join(format!("{id}.lock"))) else { return false };
    // The OS releases the lock when the process exits.
    CLAIMS.lock().push(lock);
    true
}

/// Releases the ids that this process has claimed.
pub fn release_claims() {
    CLAIMS.lock().clear();
}

/// Deletes the record of a node that has left, so that the next join creates a new node.
pub fn delete(id: &NodeId) {
    // If the deletion fails, the next join detects the stale record.
    for path in file_paths(&record_path(id)) {
        let _ = fs::remove_file(path);
    }
    let _ = fs::remove_file(records_dir().join(format!("{id}.lock")));
}
