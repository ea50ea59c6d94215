//! Receives the partitions that clients upload in fragments when they import rows.
//!
//! A complete upload stays on disk until its replica nodes have stored it, or for an hour if no table refers to it.
//! An incomplete upload is kept in memory and discarded when the client stops sending.
//!
//! Tables share partitions with equal content, so a running write *holds* the uploads that it needs, and nothing deletes
//! them. A held upload is *temporary* if a write computed it, if the write that received it has succeeded, or if something
//! tried to remove it. The last write to release a temporary upload deletes it, unless a table has it by then.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::KnownPartition;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_core::{PartitionId, TableSchema, Team};
use overlay_membership::Membership;
use overlay_results::billing::Billing;
use overlay_runtime::environment::Threads;
use overlay_runtime::state_disk::StateDisk;
use overlay_storage::{Disk, Error, PartitionEntry, PartitionReplica, ReplicaManifest, ReplicaStore};
use overlay_transport::services::UploadFragment;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{open_store, quarantine};
use crate::configured::local_datasets::HostData;
use crate::partitions::{read_replica, to_known_partition};

/// How long an incomplete upload waits for its next fragment.
const FRAGMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum total size of incomplete uploads.
const PARTIAL_BYTES_MAX: u64 = 256 << 20;
/// The maximum total size of complete uploads.
const COMPLETE_BYTES_MAX: u64 = 16 << 30;

/// The partitions uploaded to one node.
pub struct Uploads {
    complete: ReplicaStore,
    state_disk: Arc<StateDisk>,
    partial: Mutex<BTreeMap<PartitionId, PartialUpload>>,
    holds: Mutex<BTreeMap<PartitionId, Hold>>,
}

/// The running writes that need a partition.
#[derive(Default)]
struct Hold {
    writes: usize,
    /// Whether the upload is deleted after the last of them, unless a table has it then.
    is_temporary: bool,
}

pub(crate) struct PartialUpload {
    header: ReplicaManifest,
    pub file: Vec<u8>,
    last_received_at: Instant,
}

impl Uploads {
    /// Opens the upload directory and indexes the intact uploads in it.
    pub fn open(dir: &Path, disk: &Disk, state_disk: Arc<StateDisk>) -> Result<Uploads, Error> {
        let complete = open_store(dir, disk, &state_disk)?;
        // A damaged upload would count as a copy, and hide the loss of its partition.
        for id in complete.ids() {
            if let Err(cause @ Error::CorruptPartition { .. }) = complete.verify(&id) {
                quarantine(&complete, &id, &cause);
            }
        }
        Ok(Uploads { complete, state_disk, partial: Mutex::default(), holds: Mutex::default() })
    }

    /// Returns the files of the complete uploads.
    pub(crate) fn files(&self) -> &ReplicaStore {
        &self.complete
    }

    /// Returns the ids of the complete uploads in ascending order.
    pub fn ids(&self) -> Vec<PartitionId> {
        self.complete.ids()
    }

    /// Returns the metadata of a complete upload.
    pub fn entry(&self, id: &PartitionId) -> Option<PartitionEntry> {
        self.complete.get(id)?.manifest().partition(id.date).cloned()
    }

    /// Returns the schema of a complete upload.
    pub fn schema(&self, id: &PartitionId) -> Option<TableSchema> {
        Some(self.complete.get(id)?.manifest().schema.clone())
    }

    /// Reads a complete upload for transfer to another node.
    pub fn read(&self, id: &PartitionId) -> Result<Option<PartitionReplica>, Error> {
        read_replica(&self.complete, id)
    }

    /// Returns the number of bytes received for an incomplete upload.
    pub fn received_bytes(&self, id: &PartitionId) -> u64 {
        self.partial.lock().get(id).map_or(0, |partial| partial.file.len() as u64)
    }

    /// Appends a fragment and returns the number of bytes received so far. A fragment at the wrong offset is ignored.
    ///
    /// # Errors
    ///
    /// Fails if the upload is not a valid partition file, does not match its header, or exceeds the space for uploads.
    pub async fn receive(
        self: &Arc<Self>,
        fragment: UploadFragment,
        threads: Threads,
        billing: &Billing,
    ) -> Result<u64, Failure> {
        let id = fragment.partition;
        let team = fragment.team.clone();
        if let Some(entry) = self.entry(&id) {
            return Ok(entry.file_bytes);
        }
        let (received, complete) = self.append(fragment)?;
        let Some(complete) = complete else { return Ok(received) };
        self.store(complete, team, threads, billing).await.map(|()| received)
    }

    /// Validates and stores a file that has been received completely, and bills `team` for that.
    pub(crate) async fn store(
        self: &Arc<Self>,
        complete: PartialUpload,
        team: Option<Team>,
        threads: Threads,
        billing: &Billing,
    ) -> Result<(), Failure> {
        let id = complete.header.entry().id;
        let uploads = Arc::clone(self);
        let store = move || {
            let replica = complete.header.with_file(complete.file)?.with_recomputed_stats()?.into_imported();
            uploads.write_file(&replica)
        };
        let store_task = async move { threads.run_blocking(store).await };
        match billing.run_write_job(&id, team.as_ref(), store_task).await {
            Ok(result) => result.map_err(to_failure),
            Err(error) => Err(Failure::new(Reason::ShuttingDown, error.to_string())),
        }
    }

    /// Stores a partition that this node computed.
    pub fn insert(&self, replica: &PartitionReplica) -> Result<KnownPartition, Failure> {
        if self.complete.bytes() + replica.entry().file_bytes > COMPLETE_BYTES_MAX {
            let message =
                format!("partitions awaiting replication exceed {COMPLETE_BYTES_MAX} bytes; see `overlay status`");
            return Err(Failure::new(Reason::CatalogLimit, message));
        }
        self.write_file(replica).map_err(to_failure)?;
        Ok(to_known_partition(replica.entry()))
    }

    fn write_file(&self, replica: &PartitionReplica) -> Result<(), Error> {
        self.complete
            .store(replica)
            .inspect_err(|error| self.state_disk.record_failed_write(error, replica.entry().file_bytes))
    }

    /// Protects a partition from [`Uploads::remove`] until it is released. The upload need not exist yet.
    pub fn hold(&self, id: PartitionId) {
        self.holds.lock().entry(id).or_default().writes += 1;
    }

    /// Returns whether a running write needs a partition.
    pub fn is_held(&self, id: &PartitionId) -> bool {
        self.holds.lock().contains_key(id)
    }

    /// Has a held upload deleted once no write holds it, unless a table refers to it by then.
    pub fn mark_temporary(&self, id: &PartitionId) {
        if let Some(hold) = self.holds.lock().get_mut(id) {
            hold.is_temporary = true;
        }
    }

    /// Ends one [`Uploads::hold`]. `is_referenced` is whether the catalog or its proposal has the partition.
    pub fn release(&self, id: &PartitionId, is_referenced: bool) {
        let mut holds = self.holds.lock();
        let Some(hold) = holds.get_mut(id) else { return };
        hold.writes -= 1;
        if hold.writes > 0 {
            return;
        }
        if hold.is_temporary && !is_referenced {
            self.delete(id, "the write that needed the upload has ended, and no table has it");
        }
        holds.remove(id);
    }

    /// Deletes a complete upload, if it exists. One that is held becomes temporary instead. A failure is logged.
    pub fn remove(&self, id: &PartitionId, reason: &str) {
        match self.holds.lock().get_mut(id) {
            Some(hold) => hold.is_temporary = true,
            None => self.delete(id, reason),
        }
    }

    fn delete(&self, id: &PartitionId, reason: &str) {
        if self.complete.get(id).is_some()
            && let Err(error) = self.complete.remove(id, reason)
        {
            tracing::warn!(partition = %id, %error, "cannot delete an uploaded partition");
        }
    }

    /// Discards incomplete uploads whose client has stopped sending.
    pub fn expire_partial(&self) {
        self.partial.lock().retain(|_, partial| partial.last_received_at.elapsed() < FRAGMENT_TIMEOUT);
    }

    /// Appends a fragment. Returns the number of bytes received so far, and the upload if it is now complete.
    pub(crate) fn append(&self, fragment: UploadFragment) -> Result<(u64, Option<PartialUpload>), Failure> {
        let UploadFragment { partition: id, manifest, offset, data, team: _ } = fragment;
        let malformed = |message: String| Failure::new(Reason::Malformed, message);
        let mut partial = self.partial.lock();
        if let (Some(header_bytes), 0) = (&manifest, offset) {
            let header = ReplicaManifest::read(header_bytes).map_err(|error| malformed(error.to_string()))?;
            let file_bytes = header.entry().file_bytes;
            if header.entry().id != id || file_bytes > DAY_BYTES_MAX {
                return Err(malformed(format!(
                    "invalid upload of partition {id}: its header describes partition {} with {file_bytes} bytes",
                    header.entry().id
                )));
            }
            partial.remove(&id);
            let partial_bytes: u64 = partial.values().map(|partial| partial.header.entry().file_bytes).sum();
            if partial_bytes + file_bytes > PARTIAL_BYTES_MAX || self.complete.bytes() + file_bytes > COMPLETE_BYTES_MAX
            {
                let message = "too much data is being uploaded concurrently; retry in a minute";
                return Err(Failure::new(Reason::CatalogLimit, message));
            }
            partial.insert(id, PartialUpload { header, file: Vec::new(), last_received_at: Instant::now() });
        }
        let Some(upload) = partial.get_mut(&id) else { return Ok((0, None)) };
        if upload.file.len() as u64 != offset {
            return Ok((upload.file.len() as u64, None));
        }
        upload.file.extend_from_slice(&data);
        upload.last_received_at = Instant::now();
        let received = upload.file.len() as u64;
        let file_bytes = upload.header.entry().file_bytes;
        // A file that is longer than its header declares fails validation later.
        let complete = if received < file_bytes { None } else { partial.remove(&id) };
        Ok((received, complete))
    }
}

fn format_error_chain(error: &dyn std::error::Error) -> String {
    std::iter::successors(Some(error), |error| error.source()).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Converts an error in reading, merging or storing a partition.
pub fn to_failure(error: Error) -> Failure {
    match error {
        Error::DayTooLarge { .. } => Failure::new(Reason::CatalogLimit, error.to_string()),
        Error::CannotWiden(_) => Failure::new(Reason::InvalidRows, format!("nothing was changed: {error}")),
        _ if error.is_corruption() => Failure::new(Reason::Corrupt, error.to_string()),
        _ => Failure::new(Reason::Storage, format_error_chain(&error)),
    }
}

/// Announces the partitions of imported tables that other nodes can fetch from this node.
pub fn announce_available(uploads: &Uploads, membership: &Membership, data: Option<&HostData>) {
    let mut ids = uploads.ids();
    ids.extend(data.into_iter().flat_map(|data| data.replicas().imported_ids()));
    ids.sort_unstable();
    ids.dedup();
    membership.set_fetchable_partitions(ids);
}

#[cfg(test)]
mod tests {
    use arrow::array::{Int64Array, RecordBatch};
    use arrow::datatypes::DataType;
    use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition};

    use super::*;

    #[test]
    fn held_upload_is_deleted_by_its_last_write_if_it_is_temporary_and_unreferenced() {
        let dir = tempfile::tempdir().unwrap();
        let uploads = Uploads::open(dir.path(), &Disk::default(), Arc::default()).unwrap();
        let columns = vec![ColumnDef::new("n", DataType::Int64, ColumnRole::Field)];
        let schema = TableSchema::new(TableDefinition { columns, ..TableDefinition::default() }).unwrap();
        let rows = RecordBatch::try_new(Arc::clone(schema.arrow()), vec![Arc::new(Int64Array::from(vec![1]))]).unwrap();
        let replica = PartitionReplica::from_rows(&schema, &rows, 0).unwrap();
        let id = replica.id();
        for (is_removed, is_referenced, remains) in [(false, false, true), (true, true, true), (true, false, false)] {
            uploads.insert(&replica).unwrap();
            uploads.hold(id);
            uploads.hold(id);
            if is_removed {
                uploads.remove(&id, "test");
            }
            uploads.release(&id, false);
            assert_eq!(uploads.ids(), [id]);
            uploads.release(&id, is_referenced);
            assert_eq!(uploads.entry(&id).is_some(), remains);
            assert!(!uploads.is_held(&id));
        }
    }
}
