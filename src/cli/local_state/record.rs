//! What a host was told when a node of it joined: `STATE_DIR/joined/ID.json`. So the node is the same when it is started
//! again, knows whom to ask, and starts with that if nobody can be asked.

use std::fs;
use std::path::{Path, PathBuf};

use overlay_core::{NodeId, Role, Team};
use overlay_ingest::Disk;
use serde::{Deserialize, Serialize};

use super::{OwnAddress, state_path};
use crate::cli::error::{CliError, Exit};
use crate::config::{Config, HttpPort, Newcomer, ProcessConfig, join_host_port};
use crate::node::membership::key_file;
use crate::node::runtime::state_dir;

/// A node of this host that joined.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JoinRecord {
    pub id: NodeId,
    pub team: Team,
    pub host: String,
    pub port: u16,
    #[serde(default)]
    pub listens_at: Option<(String, u16)>,
    pub neighbors: Vec<NodeId>,
    /// What all members agree on.
    pub agreed: String,
}

impl JoinRecord {
    pub fn config(&self, data: Option<&Path>) -> Result<Config, CliError> {
        let process = ProcessConfig {
            id: self.id.clone(),
            role: Role::Worker,
            team: self.team.clone(),
            host: self.host.clone(),
            port: self.port,
            listens_at: self.listens_at.clone(),
            http_port: HttpPort::Default,
            gossip_port: None,
            neighbors: self.neighbors.clone(),
            holds_data: true,
        };
        let newcomer = Newcomer { process: &process, state_dir: &state_path(), data };
        Config::of_newcomer(&self.agreed, newcomer).map_err(|error| CliError::of(Exit::FAILED, &error))
    }

    /// The addresses of all others that it knew when it ran last.
    pub fn peers(&self) -> Vec<String> {
        let Ok(config) = self.config(None) else { return Vec::new() };
        let members = super::members(&config);
        let address = |id: &NodeId| match members.get(id) {
            Some(entry) => Some((&entry.host, entry.port)),
            None => config.process(id).map(|process| (&process.host, process.port)),
        };
        let topology = members.within(&config.topology(), 0);
        let others = topology.succession().into_iter().filter(|id| **id != self.id).filter_map(address);
        others.filter(|(_, port)| *port != 0).map(|(host, port)| join_host_port(host, port)).collect()
    }

    /// Returns when the node was admitted; see [`overlay_cluster::routing::JoinedNode::admitted_ms`].
    pub fn admitted_ms(&self) -> u64 {
        self.config(None).ok().and_then(|config| Some(config.members.get(&self.id)?.admitted_ms)).unwrap_or(0)
    }

    /// Returns the port that it listens on.
    pub fn listening_port(&self) -> u16 {
        self.listens_at.as_ref().map_or(self.port, |(_, port)| *port)
    }

    /// It is at that address from now on.
    pub fn at(self, place: &OwnAddress) -> JoinRecord {
        let OwnAddress { host, port, listens_at } = place;
        JoinRecord { host: host.clone(), port: *port, listens_at: listens_at.clone(), ..self }
    }

    /// Keeps it, with the cluster's key.
    pub fn keep(&self, key: Option<&str>) -> Result<(), CliError> {
        let failed = |error: &dyn std::error::Error| {
            let what = format!("what {} was told cannot be kept below {}", self.id, state_path().display());
            CliError::caused(Exit::FAILED, what, error)
        };
        if let Some(key) = key {
            // A key that is already here may predate a rotation.
            key_file::replace(&state_path(), key).map_err(|error| failed(&error))?;
        }
        fs::create_dir_all(folder()).map_err(|error| failed(&error))?;
        let text = serde_json::to_vec_pretty(self).map_err(|error| failed(&error))?;
        Disk::default().replace(&path_of(&self.id), &text).map_err(|error| failed(&error))
    }
}

fn path_of(id: &NodeId) -> PathBuf {
    folder().join(format!("{id}.json"))
}

fn folder() -> PathBuf {
    state_path().join("joined")
}

/// All of this host, by id.
fn all() -> impl Iterator<Item = JoinRecord> {
    let mut files: Vec<PathBuf> =
        fs::read_dir(folder()).into_iter().flatten().flatten().map(|file| file.path()).collect();
    files.sort();
    let records = files.into_iter().filter(|file| file.extension().is_some_and(|extension| extension == "json"));
    records.filter_map(|file| serde_json::from_slice(&fs::read(file).ok()?).ok())
}

/// Whether a node of this host has ever joined, and not left.
pub fn any() -> bool {
    all().next().is_some()
}

/// As the first of them sees the overlay.
pub fn configuration() -> Option<Config> {
    all().find_map(|record| record.config(None).ok())
}

/// Those of these that this process may be: they do not run, and no other process is about to start them.
pub fn to_be_again(is_meant: impl Fn(&JoinRecord) -> bool) -> impl Iterator<Item = JoinRecord> {
    all().filter(is_meant).filter(|before| {
        let is_running = before.config(None).map_or(true, |config| state_dir::is_locked(&config, &before.id));
        !is_running && claim(&before.id)
    })
}

/// Whether this process is the node from now on, to its end.
pub fn claim(id: &NodeId) -> bool {
    let lock = fs::File::create(folder().join(format!("{id}.lock")));
    let Some(lock) = lock.ok().filter(|lock| lock.try_lock().is_ok()) else { return false };
    // The system lets go of it when the process ends.
    std::mem::forget(lock);
    true
}

/// A node of this host has left: the next one that joins is another.
pub fn forget(id: &NodeId) {
    // One that stays is found out when it joins again.
    let _ = fs::remove_file(path_of(id));
    let _ = fs::remove_file(folder().join(format!("{id}.lock")));
}
