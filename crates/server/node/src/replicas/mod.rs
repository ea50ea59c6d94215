//! On-disk replicas of the partitions that this node serves. The node can reload them, and other nodes can fetch them,
//! even if the dataset and its cache are lost.
//!
//! - [`uploads`] holds the partitions of writes until their replica nodes have them.
//! - [`transfer`] sends replicas to other nodes and fetches them from there.
//! - [`progress`] tells a slow transfer from one that has stopped.
//! - [`maintenance`] creates missing replicas, replaces corrupt ones and deletes those that have moved.
//! - [`scrubber`] schedules the periodic verification of replicas.
//! - [`placement_follower`] loads and drops partitions as the placement changes.
//! - [`summaries`] writes the files that are derived from replicas.
//! - [`garbage`] deletes the files that no table needs.
//! - [`logs`] writes and reads the copies of write-ahead logs, and [`shared_appends`] lets them share a sync.
//!
//! [`overlay_cluster::routing::placement`] decides which nodes store each partition.

pub(crate) mod garbage;
pub(crate) mod logs;
mod maintenance;
pub(crate) mod placement_follower;
pub(crate) mod progress;
mod scrubber;
mod shared_appends;
pub(crate) mod summaries;
mod transfer;
pub(crate) mod uploads;

use std::path::Path;

use overlay_core::PartitionId;
use overlay_runtime::state_disk::StateDisk;
use overlay_storage::{Disk, Error, ReplicaStore};

pub use maintenance::{expire_uploads, maintain_replicas};
pub use transfer::{ObtainError, ReplicaTransfers, transfer_slots};

/// Opens a directory of replicas or uploads, and reports the damage in it.
pub fn open_store(dir: &Path, disk: &Disk, state_disk: &StateDisk) -> Result<ReplicaStore, Error> {
    let (store, unusable) = ReplicaStore::open(dir, disk, log_deletion)?;
    let ignored = unusable.iter().map(|error| format!("ignoring an unusable local replica: {error}"));
    ignored.chain(store.recoveries().iter().cloned()).for_each(|message| state_disk.report_recovery(message));
    Ok(store)
}

/// Logs the deletion of a replica or an upload.
pub fn log_deletion(dir: &Path, reason: &str) {
    tracing::info!(path = %dir.display(), reason, "deleted a partition file");
}

/// Logs that a replica is corrupt and quarantines it.
pub fn quarantine(replicas: &ReplicaStore, id: &PartitionId, cause: &Error) {
    let date = id.date;
    tracing::error!(%date, %cause, "the local replica of the partition is corrupt; quarantining and recreating it");
    if matches!(cause, Error::UnreadablePartition { .. }) {
        replicas.quarantine_until_restart(id);
    } else if let Err(error) = replicas.quarantine(id) {
        tracing::warn!(%date, %error, "cannot quarantine the corrupt replica");
    }
}
