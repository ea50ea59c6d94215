//! Stores the cluster key in `STATE_DIR/cluster.key`, which only its owner may read.
//!
//! The key is generated on the Leader's host, and the operator copies it to the other hosts; possession of the key
//! grants membership. A node that joins receives it from the Leader. A cluster on loopback has a key too, because other
//! users of the machine can reach its ports.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use overlay_config::Config;
use overlay_host::files::{self, Access, Replacement};
use overlay_host::shell::{self, Shell};
use overlay_transport::cluster_key::ClusterKey;

use super::state_dir::{local_joined_nodes, node_dir};

const FILE_NAME: &str = "cluster.key";
/// The maximum number of bytes read from the file.
const FILE_BYTES_MAX: u64 = 1024;

/// An error that prevents this host from using the cluster key.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("this cluster spans several hosts, and this host does not have the cluster key: {} is missing", .path.display())]
    Missing { path: PathBuf, leader_host: String },
    #[error("this node joined a cluster and does not have its key: {} is missing", .path.display())]
    NotReceived { path: PathBuf },
    #[error("{} is readable by users other than its owner", .path.display())]
    ReadableByOthers { path: PathBuf },
    #[error("{} does not contain a valid key: expected 64 hexadecimal digits", .path.display())]
    Malformed { path: PathBuf },
    #[error("cannot read or write {}", .path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl KeyError {
    /// Creates the error for a key that is missing on this host.
    pub fn missing(config: &Config) -> KeyError {
        KeyError::Missing { path: path(config), leader_host: config.leader().host.clone() }
    }

    /// Returns a suggested remedy.
    pub fn hint(&self) -> String {
        let shell = Shell::current();
        match self {
            KeyError::Missing { path, leader_host } => {
                let source_path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
                let source = shell.quote(&format!("{leader_host}:{}", source_path.display()));
                let dir = path.parent().unwrap_or(path);
                let copy = format!("scp -p {source} {}", shell.quote(&format!("{}/", dir.display())));
                let command = shell.and(&shell.create_directory(dir), &copy);
                format!("run `overlay up` on {leader_host} to create the key, then copy it here: {command}")
            }
            KeyError::NotReceived { .. } => format!(
                "start the first node before this one, or start every member once with the same OVERLAY_KEY ({})",
                shell.random_key()
            ),
            KeyError::ReadableByOthers { path } => shell::make_private(path),
            KeyError::Malformed { path } => {
                format!("copy the file again from another host, preserving its permissions: {}", path.display())
            }
            KeyError::Io { .. } => "check state_dir in the configuration".to_owned(),
        }
    }
}

/// Returns the path of the key file.
pub fn path(config: &Config) -> PathBuf {
    path_in(&config.state_dir)
}

fn path_in(state_dir: &Path) -> PathBuf {
    state_dir.join(FILE_NAME)
}

/// Reads this host's key. Returns `None` if the file does not exist.
pub fn read(config: &Config) -> Result<Option<ClusterKey>, KeyError> {
    read_in(&config.state_dir)
}

/// Reads the key in a state directory. Returns `None` if the file does not exist.
pub fn read_in(state_dir: &Path) -> Result<Option<ClusterKey>, KeyError> {
    let Some(key_hex) = read_hex_in(state_dir)? else { return Ok(None) };
    ClusterKey::parse(&key_hex).map(Some).ok_or_else(|| KeyError::Malformed { path: path_in(state_dir) })
}

fn read_hex_in(state_dir: &Path) -> Result<Option<String>, KeyError> {
    let path = path_in(state_dir);
    let io_error = |source| KeyError::Io { path: path.clone(), source };
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error(error)),
    };
    if !files::is_private(&file).map_err(io_error)? {
        return Err(KeyError::ReadableByOthers { path });
    }
    let mut contents = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut contents).map_err(io_error)?;
    Ok(Some(String::from_utf8_lossy(&contents).trim_end().to_owned()))
}

/// Reads the key as a hexadecimal string, to send to a joining node.
pub fn read_hex(config: &Config) -> Result<Option<String>, KeyError> {
    read_hex_in(&config.state_dir)
}

/// Stores a key received from the cluster, unless this host already has one.
pub fn store_if_absent(state_dir: &Path, key_hex: &str) -> Result<(), KeyError> {
    store(state_dir, key_hex, false)
}

/// Replaces this host's key.
pub fn replace(state_dir: &Path, key_hex: &str) -> Result<(), KeyError> {
    store(state_dir, key_hex, true)
}

fn store(state_dir: &Path, key_hex: &str, overwrite: bool) -> Result<(), KeyError> {
    let path = path_in(state_dir);
    if ClusterKey::parse(key_hex).is_none() {
        return Err(KeyError::Malformed { path });
    }
    write(state_dir, key_hex, overwrite).map_err(|source| KeyError::Io { path, source })
}

/// Reads this host's key, and creates it if this is the Leader's host.
pub fn read_or_create(config: &Config, is_leader_host: bool) -> Result<ClusterKey, KeyError> {
    match read(config) {
        Ok(Some(key)) => return Ok(key),
        Ok(None) => {}
        Err(KeyError::Malformed { path }) if is_only_node(config) => {
            tracing::warn!("{} is damaged; replacing it, because no other node uses the key", path.display());
            let result = generate().and_then(|key_hex| write(&config.state_dir, &key_hex, true));
            result.map_err(|source| KeyError::Io { path, source })?;
        }
        Err(error) => return Err(error),
    }
    let path = path(config);
    // A key created here would differ from the cluster's.
    if config.joined.is_some() {
        return Err(KeyError::NotReceived { path });
    }
    if !is_leader_host && !config.is_on_loopback() {
        return Err(KeyError::missing(config));
    }
    let result = generate().and_then(|key_hex| write(&config.state_dir, &key_hex, false));
    result.map_err(|source| KeyError::Io { path: path.clone(), source })?;
    read(config)?.ok_or_else(|| KeyError::Io { path, source: ErrorKind::NotFound.into() })
}

/// Returns whether the cluster has one node, which has run on this host before.
fn is_only_node(config: &Config) -> bool {
    let id = &config.leader().id;
    config.processes.len() == 1
        && config.joined.is_none()
        && node_dir(config, id).exists()
        && local_joined_nodes(config, id).members().all(|(member, _)| member == id)
}

/// Generates a random key as a hexadecimal string.
#[expect(clippy::disallowed_methods, reason = "a key must be unpredictable")]
pub fn generate() -> io::Result<String> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Writes the key atomically. If several processes write concurrently, the first key wins, or the last if `overwrite`
/// is set.
fn write(state_dir: &Path, key_hex: &str, overwrite: bool) -> io::Result<()> {
    fs::create_dir_all(state_dir)?;
    let mut file = Replacement::create(&path_in(state_dir), Access::Private)?;
    writeln!(file, "{key_hex}")?;
    if overwrite { file.commit() } else { file.commit_if_absent() }
}
