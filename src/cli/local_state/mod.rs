//! State that the CLI keeps in the project directory when there is no configuration file: the generated configuration
//! of a cluster created here, the [`record`]s of nodes that joined another cluster, the [`removals`] and the cluster
//! key.

pub mod record;
pub mod removals;

use std::fs;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use overlay_cluster::routing::JoinedNodes;
use overlay_config::{Config, TLS_DIR, is_loopback, join_host_port};
use overlay_config_file::{Project, STATE_DIR};
use overlay_core::NodeId;
use overlay_host::files;
use overlay_host::shell::Shell;
use overlay_node::members::retirement::RetiredDirectory;
use overlay_runtime::key_file::{self, KeyError};
use overlay_runtime::state_dir;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::tls::CERTIFICATE_FILE;

use super::error::{CliError, Exit};

/// Environment variable that provides the cluster key, for containers where copying a file is impractical.
const KEY_VARIABLE: &str = "OVERLAY_KEY";

/// Timeout for a loopback connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

static PROJECT: OnceLock<Project> = OnceLock::new();

/// Searches this directory and its parents for a project, uses it for the rest of this process, and returns its
/// configuration file.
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

/// Returns the certificate directory of nodes without a configuration file, if it has a certificate.
pub fn installed_tls_dir() -> Option<PathBuf> {
    Some(state_path().join(TLS_DIR)).filter(|dir| dir.join(CERTIFICATE_FILE).exists())
}

/// Returns whether the cluster is a single stopped node on loopback whose port is now used by another program. That
/// program could be a node started from another directory.
pub fn is_port_taken_over(config: &Config) -> bool {
    let node = config.leader();
    let is_port_in_use = |ip| TcpStream::connect_timeout(&SocketAddr::new(ip, node.port), CONNECT_TIMEOUT).is_ok();
    // Check the lock again at the end, because the node may have started while its port was being probed.
    may_change_port(config) && node.host.parse().is_ok_and(is_port_in_use) && !state_dir::is_locked(config, &node.id)
}

/// Returns whether the cluster is a single stopped node on loopback, on whose port no other node relies.
pub fn may_change_port(config: &Config) -> bool {
    let node = config.leader();
    let is_only_member = || config.joined.is_none() && members(config).members().all(|(id, _)| *id == node.id);
    config.is_on_loopback() && !state_dir::is_locked(config, &node.id) && is_only_member()
}

/// Returns the path of the generated configuration of a cluster created in this directory. The file may not exist.
pub fn generated_config_path() -> PathBuf {
    state_path().join("overlay.json")
}

/// Returns the configuration of the cluster that was created or joined from this directory, if any.
pub fn load_config() -> Option<Config> {
    if let Ok(config) = Config::load(&generated_config_path()) {
        return Some(config);
    }
    let mut config = record::load_config()?;
    // The record's addresses date from the node's last admission, so update them from the member table.
    let members = members(&config);
    for process in config.processes.values_mut().filter(|process| config.joined.as_ref() != Some(&process.id)) {
        if let Some(entry) = members.get(&process.id) {
            (process.host, process.port) = (entry.host.clone(), entry.port);
        }
    }
    Some(config)
}

/// Returns the member table as last stored by the nodes of this host.
pub fn members(config: &Config) -> JoinedNodes {
    let mut members = config.members.clone();
    for id in config.processes.keys() {
        members.merge_all(&state_dir::local_joined_nodes(config, id));
    }
    members
}

/// Cleans up the files of a node that has left the cluster, and keeps it from starting again.
pub fn retire(config: &Config, id: &NodeId, directory: RetiredDirectory) -> Result<(), CliError> {
    eprintln!("{id} has left the cluster");
    // A failing disk is a common reason to remove a node, and must not fail the removal.
    if let Err(error) = removals::record(&config.state_dir, id) {
        eprintln!("warning: cannot record the removal ({error}); do not start this node again");
    }
    set_aside(config, id, directory)
}

/// Sets aside the files of a stopped node whose id another has taken over, so that it can join with them as a new node.
pub fn set_aside_replaced(config: &Config, id: &NodeId) -> Result<(), CliError> {
    eprintln!("another node has replaced {id}");
    set_aside(config, id, RetiredDirectory::for_stopped_node(config, id).map_err(CliError::failed)?)
}

fn set_aside(config: &Config, id: &NodeId, directory: RetiredDirectory) -> Result<(), CliError> {
    let to_cli_error = |error: std::io::Error| {
        CliError::with_cause(Exit::FAILED, format!("cannot clean up the files of {id}"), &error)
    };
    if let Some(preserved_dir) = directory.dispose().map_err(to_cli_error)? {
        eprintln!("replicas that {id} has not seen on other members are kept in {}", preserved_dir.display());
    }
    record::delete(id);
    let is_founder = config.joined.is_none() && config.state_dir == state_path();
    if is_founder && Config::load(&generated_config_path()).is_ok_and(|founded| founded.processes == config.processes) {
        fs::remove_file(generated_config_path()).map_err(to_cli_error)?;
    }
    Ok(())
}

/// Renames a node's directory, `ID@PORT`, after the node's port has changed.
pub fn rename_node_dir(id: &NodeId, old_port: u16, new_port: u16) -> Result<(), CliError> {
    let nodes_dir = state_path().join("nodes");
    let previous = nodes_dir.join(format!("{id}@{old_port}"));
    let target = nodes_dir.join(format!("{id}@{new_port}"));
    let prefix = format!("{id}@");
    let entries = fs::read_dir(&nodes_dir).into_iter().flatten().flatten();
    let node_entries = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    let node_dirs: Vec<PathBuf> = node_entries.map(|entry| entry.path()).collect();
    // The name may contain an even older port, because editing the configuration does not rename the directory.
    let current = match node_dirs.as_slice() {
        _ if node_dirs.contains(&target) => return Ok(()),
        [only_dir] => only_dir,
        _ if node_dirs.contains(&previous) => &previous,
        _ => return Ok(()),
    };
    let result = files::rename(current, &target);
    result.map_err(CliError::context(format!("cannot rename {}", current.display())))
}

/// Returns the cluster key of the current directory; see [`key_in`].
pub fn key() -> ClusterKey {
    key_in(&state_path())
}

/// Returns the cluster key from a state directory, or else from `OVERLAY_KEY`. If there is none, nodes reject the calls
/// that need a key, with an error that explains how to get it.
pub fn key_in(state_dir: &Path) -> ClusterKey {
    key_file::read_in(state_dir).ok().flatten().or_else(key_from_env).unwrap_or_default()
}

/// Returns the cluster key from `OVERLAY_KEY`, if it is set and valid.
pub fn key_from_env() -> Option<ClusterKey> {
    ClusterKey::parse(std::env::var(KEY_VARIABLE).ok()?.trim())
}

/// Saves the key from `OVERLAY_KEY`, unless this host already has one, which may have been rotated since.
pub fn save_key_from_env(state_dir: &Path) -> Result<(), CliError> {
    let Some(key) = std::env::var_os(KEY_VARIABLE).filter(|key| !key.is_empty()) else { return Ok(()) };
    key_file::store_if_absent(state_dir, key.to_string_lossy().trim()).map_err(|error| match error {
        KeyError::Malformed { .. } => {
            let message = format!("{KEY_VARIABLE} is not a valid key: expected 64 hexadecimal digits");
            CliError::new(Exit::USAGE, message).hint(format!("generate one with `{}`", Shell::current().random_key()))
        }
        error => CliError::from_error(Exit::FAILED, &error),
    })
}

/// The address at which other nodes reach a node, and its bind address if that differs.
pub struct NodeAddress {
    pub host: String,
    pub port: u16,
    /// The wildcard bind address, used if the advertised address may not belong to a local interface.
    pub bind_address: Option<(String, u16)>,
}

impl NodeAddress {
    /// Parses an already validated `--advertise HOST:PORT` value. A loopback address is bound as it is, so that it
    /// needs no TLS, unless `is_plaintext` is set, as for a container with a published port.
    pub fn advertised(address: &str, is_plaintext: bool) -> NodeAddress {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        let host = host.trim_matches(['[', ']']).to_owned();
        let port = port.parse().unwrap_or_default();
        let wildcard = if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6()) { "::" } else { "0.0.0.0" };
        let bind_host = if is_loopback(&host) && !is_plaintext { host.clone() } else { wildcard.to_owned() };
        NodeAddress { host, port, bind_address: Some((bind_host, port)) }
    }

    /// Finds a free port on `host`: `preferred` if it is available, otherwise any.
    pub fn with_free_port(host: IpAddr, preferred: Option<u16>) -> std::io::Result<NodeAddress> {
        let try_bind = |port: u16| TcpListener::bind((host, port)).and_then(|listener| listener.local_addr());
        let bound = preferred.and_then(|port| try_bind(port).ok()).map_or_else(|| try_bind(0), Ok)?;
        Ok(NodeAddress { host: host.to_string(), port: bound.port(), bind_address: None })
    }

    /// Formats the address as `HOST:PORT`.
    pub fn host_port(&self) -> String {
        join_host_port(&self.host, self.port)
    }
}
