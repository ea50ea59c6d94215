//! Where a host has the cluster's key: `STATE_DIR/cluster.key`, which nobody but its owner may read.
//!
//! It is made on the host of the Leader, and has to be copied to the others by a person: who can do that may take part.
//! A node that joins receives it from the Leader. A cluster on loopback has a key too, because other users of the machine
//! can reach its ports.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use overlay_ingest::Disk;
use overlay_transport::cluster_key::ClusterKey;

use crate::config::Config;
use crate::node::runtime::os;

const FILE: &str = "cluster.key";
/// More is not read.
const FILE_BYTES_MAX: u64 = 1024;

/// A host cannot take part in its cluster.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("this cluster is on several hosts, and its key is not on this one: {} is missing", .path.display())]
    Missing { path: PathBuf, leader_host: String },
    #[error("this node joined a cluster and does not have its key: {} is missing", .path.display())]
    NotReceived { path: PathBuf },
    #[error("{} can be read by others than its owner", .path.display())]
    ReadableByOthers { path: PathBuf },
    #[error("{} has no key; 64 hexadecimal digits are wanted", .path.display())]
    Damaged { path: PathBuf },
    #[error("{} cannot be read or written", .path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl KeyError {
    /// The key is not on this host.
    pub fn missing(config: &Config) -> KeyError {
        KeyError::Missing { path: path(config), leader_host: config.leader().host.clone() }
    }

    /// What to type.
    pub fn hint(&self) -> String {
        match self {
            KeyError::Missing { path, leader_host } => {
                let from = std::path::absolute(path).unwrap_or_else(|_| path.clone());
                let (from, folder) = (from.display(), path.parent().unwrap_or(path).display());
                format!(
                    "`overlay up` on {leader_host} makes it; then copy it here: \
                     mkdir -p {folder} && scp -p {leader_host}:{from} {folder}/"
                )
            }
            KeyError::NotReceived { .. } => "start the first node before this one, or start every member once with the same OVERLAY_KEY (openssl rand -hex 32)".to_owned(),
            KeyError::ReadableByOthers { path } => format!("chmod 600 {}", path.display()),
            KeyError::Damaged { path } => {
                format!("copy it again from another host, with its rights: {}", path.display())
            }
            KeyError::Io { .. } => "see state_dir in the configuration".to_owned(),
        }
    }
}

/// Where it is.
pub fn path(config: &Config) -> PathBuf {
    path_in(&config.state_dir)
}

fn path_in(state_dir: &Path) -> PathBuf {
    state_dir.join(FILE)
}

/// The key that this host has, if it has one.
pub fn read(config: &Config) -> Result<Option<ClusterKey>, KeyError> {
    read_in(&config.state_dir)
}

/// The same of a state folder.
pub fn read_in(state_dir: &Path) -> Result<Option<ClusterKey>, KeyError> {
    let Some(text) = text_in(state_dir)? else { return Ok(None) };
    ClusterKey::read(&text).map(Some).ok_or_else(|| KeyError::Damaged { path: path_in(state_dir) })
}

fn text_in(state_dir: &Path) -> Result<Option<String>, KeyError> {
    let path = path_in(state_dir);
    let failed = |source| KeyError::Io { path: path.clone(), source };
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(error)),
    };
    if !os::is_private(&file).map_err(failed)? {
        return Err(KeyError::ReadableByOthers { path });
    }
    let mut text = String::new();
    file.take(FILE_BYTES_MAX).read_to_string(&mut text).map_err(failed)?;
    Ok(Some(text.trim_end().to_owned()))
}

/// Reads the key as text, for a node that joins.
pub fn text(config: &Config) -> Result<Option<String>, KeyError> {
    text_in(&config.state_dir)
}

/// Keeps the key that this host was told, unless it has one.
pub fn keep(state_dir: &Path, text: &str) -> Result<(), KeyError> {
    let path = path_in(state_dir);
    if ClusterKey::read(text).is_none() {
        return Err(KeyError::Damaged { path });
    }
    write(state_dir, text, false).map_err(|source| KeyError::Io { path, source })
}

/// Puts another key in the place of this host's.
pub fn replace(state_dir: &Path, text: &str) -> Result<(), KeyError> {
    let path = path_in(state_dir);
    if ClusterKey::read(text).is_none() {
        return Err(KeyError::Damaged { path });
    }
    write(state_dir, text, true).map_err(|source| KeyError::Io { path, source })
}

/// Reads this host's key, and creates it if this is the Leader's host.
pub fn of_host(config: &Config, has_leader: bool) -> Result<ClusterKey, KeyError> {
    if let Some(key) = read(config)? {
        return Ok(key);
    }
    let path = path(config);
    // A key created here would differ from the cluster's.
    if config.joined.is_some() {
        return Err(KeyError::NotReceived { path });
    }
    if !has_leader && !config.is_on_loopback() {
        return Err(KeyError::missing(config));
    }
    let made = make().and_then(|text| write(&config.state_dir, &text, false));
    made.map_err(|source| KeyError::Io { path: path.clone(), source })?;
    read(config)?.ok_or_else(|| KeyError::Io { path, source: ErrorKind::NotFound.into() })
}

/// The text of a key that nobody had before.
pub fn make() -> io::Result<String> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Several processes may do this at the same time: the first key stays, or with `replaces` the last.
fn write(state_dir: &Path, text: &str, replaces: bool) -> io::Result<()> {
    let path = path_in(state_dir);
    fs::create_dir_all(state_dir)?;
    let whole = state_dir.join(format!(".{FILE}.{}.{}", text.get(..16).unwrap_or_default(), std::process::id()));
    let made = os::append_to_private_file(&whole).and_then(|mut file| {
        file.write_all(format!("{text}\n").as_bytes())?;
        file.sync_all()?;
        let named = if replaces { fs::rename(&whole, &path) } else { fs::hard_link(&whole, &path) };
        match named {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => Disk::default().sync_folder(state_dir),
        }
    });
    // After a rename there is nothing left under this name.
    let _ = fs::remove_file(&whole);
    made
}
