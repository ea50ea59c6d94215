//! Disposes of the directory of a node that was removed from its cluster.
//!
//! Invariant: a replica is deleted only if the node has confirmed that every member on which the partition is placed
//! holds it. If any replica remains, the directory moves to `STATE_DIR/removed/`, and only the operator deletes it. A
//! node that joins from the same state directory brings those replicas back into the cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use overlay_config::Config;
use overlay_core::{NodeId, PartitionId};
use overlay_host::files::{self, FileLock};
use overlay_runtime::state_dir::{LOCK_FILE, StateDir};
use overlay_storage::{Disk, ReplicaStore};

use crate::fingerprint;
use crate::partitions::read_replica;
use crate::replicas::log_deletion;

/// The subdirectory of the state directory that holds the directories of removed nodes.
const ARCHIVE_DIR: &str = "removed";

/// The files of a removed node.
#[derive(Debug)]
pub struct RetiredDirectory {
    directory: PathBuf,
    replica_directories: [PathBuf; 2],
    archive_dir: PathBuf,
    held_elsewhere: BTreeSet<PartitionId>,
    /// Whether the directory has a copy of a log that may not have been flushed.
    has_logs: bool,
}

impl RetiredDirectory {
    pub(crate) fn new(config: &Config, state: &StateDir, held_elsewhere: BTreeSet<PartitionId>) -> RetiredDirectory {
        RetiredDirectory {
            directory: state.path().to_owned(),
            replica_directories: [state.replicas_dir(), state.uploads_dir()],
            archive_dir: config.state_dir.join(ARCHIVE_DIR),
            held_elsewhere,
            has_logs: false,
        }
    }

    /// Finds the directory of a node that was removed while it was not running. Such a node could not confirm that
    /// other members hold its replicas and its logs, so all of them are kept.
    pub fn for_stopped_node(config: &Config, id: &NodeId) -> io::Result<RetiredDirectory> {
        let state = StateDir::open(config, fingerprint(config), id, &Disk::default()).map_err(io::Error::other)?;
        let has_logs = fs::read_dir(state.wal_dir()).is_ok_and(|mut logs| logs.next().is_some());
        Ok(RetiredDirectory { has_logs, ..RetiredDirectory::new(config, &state, BTreeSet::new()) })
    }

    /// Deletes the replicas that other members are confirmed to hold. If any replicas remain, archives the directory
    /// and returns its new path; otherwise deletes it and returns `None`. The node must have stopped.
    pub fn dispose(self) -> io::Result<Option<PathBuf>> {
        let mut has_unconfirmed_replicas = false;
        for directory in self.replica_directories.iter().filter(|directory| directory.exists()) {
            for entry in fs::read_dir(directory)? {
                let path = entry?.path();
                // The file stem also matches a quarantined replica.
                let id: Option<PartitionId> = path.file_stem().and_then(|name| name.to_str()?.parse().ok());
                match id.is_some_and(|id| self.held_elsewhere.contains(&id)) {
                    true => {
                        fs::remove_dir_all(&path)?;
                        log_deletion(&path, "this node has left the cluster, and other members store it");
                    }
                    false => has_unconfirmed_replicas = true,
                }
            }
        }
        // The aborted tasks of the node may not have released its lock yet.
        FileLock::remove(&self.directory.join(LOCK_FILE))?;
        if !has_unconfirmed_replicas && !self.has_logs {
            return fs::remove_dir_all(&self.directory).map(|()| None);
        }
        fs::create_dir_all(&self.archive_dir)?;
        let name = self.directory.file_name().unwrap_or_default().to_string_lossy();
        let unused_path =
            (1..u32::MAX).map(|n| self.archive_dir.join(format!("{name}-{n}"))).find(|path| !path.exists());
        let destination = unused_path.ok_or(io::ErrorKind::AlreadyExists)?;
        files::rename(&self.directory, &destination)?;
        Ok(Some(destination))
    }
}

/// Copies the replicas that removed nodes left in the state directory to a node that is about to start, and returns
/// their number. The originals stay, because the node may have joined another cluster, which deletes unknown
/// partitions.
pub fn restore_replicas(config: &Config, id: &NodeId) -> io::Result<usize> {
    let Ok(archived) = fs::read_dir(config.state_dir.join(ARCHIVE_DIR)) else { return Ok(0) };
    let disk = Disk::default();
    let open = |directory: &Path| {
        ReplicaStore::open(directory, &disk, log_deletion).map(|(replicas, _)| replicas).map_err(io::Error::other)
    };
    let state = StateDir::open(config, fingerprint(config), id, &disk).map_err(io::Error::other)?;
    let own_store = open(&state.replicas_dir())?;
    for entry in archived {
        let node_dir = entry?.path();
        for directory in [state.replicas_dir(), state.uploads_dir()] {
            let archived_store = open(&node_dir.join(directory.file_name().unwrap_or_default()))?;
            for partition in archived_store.ids() {
                // A corrupt replica must not prevent the others from being restored.
                let Ok(Some(replica)) = read_replica(&archived_store, &partition) else { continue };
                own_store.store(&replica).map_err(io::Error::other)?;
            }
        }
    }
    Ok(own_store.ids().len())
}
