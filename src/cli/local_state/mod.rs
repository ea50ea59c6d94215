//! What the folder has in which a command is typed, where no configuration file says anything: the overlay that began here,
//! nodes that joined others from here, and the cluster's key.

pub mod record;

use std::fs;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use overlay_cluster::routing::JoinedNodes;
use overlay_core::NodeId;
use overlay_ingest::config_file::{Project, STATE_DIR};
use overlay_transport::cluster_key::ClusterKey;

use super::error::{CliError, Exit};
use crate::config::{Config, join_host_port};
use crate::node::membership::key_file::{self, KeyError};
use crate::node::membership::retirement::RetiredDirectory;
use crate::node::runtime::state_dir;

/// The cluster's key, for containers, where nobody copies files.
const KEY_VARIABLE: &str = "OVERLAY_KEY";

/// How long a connection on loopback may take.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

static PROJECT: OnceLock<Project> = OnceLock::new();

/// Makes the nearest project the subject of this process's command, and returns its configuration file.
pub fn discover() -> Option<PathBuf> {
    PROJECT.get_or_init(|| Project::find().unwrap_or_default()).path()
}

/// Returns the discovered project, or the working directory if `--config` names a file or nothing was found.
pub fn project() -> &'static Project {
    PROJECT.get_or_init(Project::default)
}

/// Returns the state directory of nodes without a configuration file.
pub fn state_path() -> PathBuf {
    project().directory.join(STATE_DIR)
}

/// Returns whether a single node on loopback is stopped and another program, such as the node of another directory,
/// listens on its port.
pub fn is_displaced(config: &Config) -> bool {
    let node = config.leader();
    let is_taken = |ip| TcpStream::connect_timeout(&SocketAddr::new(ip, node.port), CONNECT_TIMEOUT).is_ok();
    let is_stopped = || !state_dir::is_locked(config, &node.id);
    let is_alone = || config.joined.is_none() && members(config).members().all(|(id, _)| *id == node.id);
    // The node may have started in between, so the lock is checked again.
    config.is_on_loopback() && is_stopped() && is_alone() && node.host.parse().is_ok_and(is_taken) && is_stopped()
}

/// The configuration of the overlay that began here, if one did.
pub fn founded() -> PathBuf {
    state_path().join("overlay.json")
}

/// The configuration of what runs here without a file of its own, for commands that name none.
pub fn configuration() -> Option<Config> {
    if let Ok(config) = Config::load(&founded()) {
        return Some(config);
    }
    let mut config = record::configuration()?;
    // The record has the addresses of when the node was last admitted.
    let members = members(&config);
    for process in config.processes.values_mut().filter(|process| config.joined.as_ref() != Some(&process.id)) {
        if let Some(entry) = members.get(&process.id) {
            (process.host, process.port) = (entry.host.clone(), entry.port);
        }
    }
    Some(config)
}

/// Returns the member table as the nodes of this host last knew it.
pub fn members(config: &Config) -> JoinedNodes {
    let mut members = config.members.clone();
    for id in config.processes.keys() {
        members.merge_all(&state_dir::local_joined(config, id));
    }
    members
}

/// Disposes of the files of a removed node, so that the next start in this directory is a new node.
pub fn retire(config: &Config, id: &NodeId, directory: RetiredDirectory) -> Result<(), CliError> {
    eprintln!("{id} has left the overlay");
    let failed = |error: std::io::Error| {
        CliError::caused(Exit::FAILED, format!("the files of {id} cannot be cleaned up"), &error)
    };
    if let Some(kept) = directory.dispose().map_err(failed)? {
        eprintln!("replicas that {id} has not seen on other members are kept in {}", kept.display());
    }
    record::forget(id);
    let is_founder = config.joined.is_none() && config.state_dir == state_path();
    if is_founder && Config::load(&founded()).is_ok_and(|founded| founded.processes == config.processes) {
        fs::remove_file(founded()).map_err(failed)?;
    }
    Ok(())
}

/// Renames the directory of a restarted node, whose name contains its port, after the port has changed.
pub fn follow_port(id: &NodeId, before: u16, now: u16) -> Result<(), CliError> {
    let nodes = state_path().join("nodes");
    let (previous, wanted) = (nodes.join(format!("{id}@{before}")), nodes.join(format!("{id}@{now}")));
    let prefix = format!("{id}@");
    let entries = fs::read_dir(&nodes).into_iter().flatten().flatten();
    let of_node = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    let found: Vec<PathBuf> = of_node.map(|entry| entry.path()).collect();
    // Version 0.1.0 kept the name of the first port.
    let current = match found.as_slice() {
        _ if found.contains(&wanted) => return Ok(()),
        [only] => only,
        _ if found.contains(&previous) => &previous,
        _ => return Ok(()),
    };
    let renamed = fs::rename(current, &wanted);
    renamed.map_err(|error| CliError::caused(Exit::FAILED, format!("{} cannot be renamed", current.display()), &error))
}

/// Returns the cluster key of the current directory; see [`key_in`].
pub fn key() -> ClusterKey {
    key_in(&state_path())
}

/// Returns the cluster key of a state directory, or else that of the environment. Without either, nodes reject the
/// calls that need a key and explain the remedy.
pub fn key_in(state_dir: &Path) -> ClusterKey {
    key_file::read_in(state_dir).ok().flatten().or_else(given_key).unwrap_or_default()
}

/// Returns the cluster key in the environment.
pub fn given_key() -> Option<ClusterKey> {
    ClusterKey::read(std::env::var(KEY_VARIABLE).ok()?.trim())
}

/// Keeps the key of the environment, unless this host has one: that may have been changed since.
pub fn keep_given_key(state_dir: &Path) -> Result<(), CliError> {
    let Some(key) = std::env::var_os(KEY_VARIABLE).filter(|key| !key.is_empty()) else { return Ok(()) };
    key_file::keep(state_dir, key.to_string_lossy().trim()).map_err(|error| match error {
        KeyError::Damaged { .. } => {
            let what = format!("{KEY_VARIABLE} is no key: 64 hexadecimal digits are wanted");
            CliError::new(Exit::USAGE, what).hint("make one: openssl rand -hex 32")
        }
        error => CliError::of(Exit::FAILED, &error),
    })
}

/// Where a node listens, and where others dial it.
pub struct OwnAddress {
    pub host: String,
    pub port: u16,
    /// All addresses of the machine, where others dial one that it does not know itself.
    pub listens_at: Option<(String, u16)>,
}

impl OwnAddress {
    /// As `--advertise` says: HOST:PORT, which was checked.
    pub fn advertised(address: &str) -> OwnAddress {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        let (host, port) = (host.trim_matches(['[', ']']).to_owned(), port.parse().unwrap_or_default());
        let all = if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6()) { "::" } else { "0.0.0.0" };
        OwnAddress { host, port, listens_at: Some((all.to_owned(), port)) }
    }

    /// A port of that host which nobody has: this one if it is free, else any.
    pub fn free(host: IpAddr, wanted: Option<u16>) -> std::io::Result<OwnAddress> {
        let free = |port: u16| TcpListener::bind((host, port)).and_then(|listener| listener.local_addr());
        let bound = wanted.and_then(|port| free(port).ok()).map_or_else(|| free(0), Ok)?;
        Ok(OwnAddress { host: host.to_string(), port: bound.port(), listens_at: None })
    }

    /// As it is dialled.
    pub fn shown(&self) -> String {
        join_host_port(&self.host, self.port)
    }
}
