//! Holds the uploads that one write has received or computed, and cleans up after it.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::RecordBatch;
use overlay_cluster::routing::KnownPartition;
use overlay_core::api::failure::Failure;
use overlay_core::{PartitionId, TableSchema, Team};
use overlay_storage::rows::{concat_rows, sort_rows};
use overlay_storage::{Error, PARTITION_ROWS_MAX, PartitionReplica};
use parking_lot::Mutex;

use super::writer::{JobSize, TableWriter};

/// The partitions that one write needs until it has ended, however that happens.
///
/// Dropping it deletes the temporary ones that no table has. They would otherwise stay for up to an hour.
pub struct Workspace<'a> {
    pub writer: &'a TableWriter,
    held: Mutex<BTreeSet<PartitionId>>,
}

impl<'a> Workspace<'a> {
    pub fn new(writer: &'a TableWriter) -> Workspace<'a> {
        Workspace { writer, held: Mutex::default() }
    }

    /// Keeps other writes from deleting a partition.
    pub fn hold(&self, id: PartitionId) {
        if self.held.lock().insert(id) {
            self.writer.transfers.uploads.hold(id);
        }
    }

    /// Holds a partition that is about to be stored. It is temporary, unless a client has already uploaded it.
    pub fn hold_computed(&self, id: PartitionId) {
        let uploads = &self.writer.transfers.uploads;
        self.hold(id);
        if uploads.entry(&id).is_none() {
            uploads.mark_temporary(&id);
        }
    }

    /// Sorts and encodes the batches of each time range, and stores them as partitions with the uploads.
    pub async fn store_rows(
        &self,
        schema: &TableSchema,
        ranges: impl Iterator<Item = Vec<RecordBatch>> + Send,
        billed_team: Option<&Team>,
    ) -> Result<Vec<KnownPartition>, Failure> {
        let writer = self.writer;
        let mut partitions = Vec::new();
        for batches in ranges {
            let schema = schema.clone();
            let replicas = writer.run_job(billed_team, JobSize::Large, move || encode(&schema, &batches)).await?;
            for replica in replicas {
                self.hold_computed(replica.id());
                let uploads = Arc::clone(&writer.transfers.uploads);
                let stored = writer.run_job(billed_team, JobSize::Large, move || Ok(uploads.insert(&replica))).await?;
                partitions.push(stored.map_err(|failure| writer.redirect_if_full(failure))?);
            }
        }
        Ok(partitions)
    }

    /// Makes all partitions temporary. Until then, the client can retry without uploading them again.
    pub fn mark_temporary(&self) {
        for id in self.held.lock().iter() {
            self.writer.transfers.uploads.mark_temporary(id);
        }
    }

    /// Releases a partition early, if this write holds it, because it was only an intermediate result.
    pub fn discard(&self, id: &PartitionId) {
        if self.held.lock().remove(id) {
            let catalog = self.writer.current_catalog();
            self.writer.transfers.uploads.release(id, catalog.referenced_partitions().contains(id));
        }
    }
}

impl Drop for Workspace<'_> {
    fn drop(&mut self) {
        let held = self.held.get_mut();
        if held.is_empty() || std::thread::panicking() {
            return;
        }
        let referenced = self.writer.current_catalog().referenced_partitions();
        for id in held.iter() {
            self.writer.transfers.uploads.release(id, referenced.contains(id));
        }
    }
}

/// Converts the rows of one time range into partitions.
fn encode(schema: &TableSchema, batches: &[RecordBatch]) -> Result<Vec<PartitionReplica>, Error> {
    let rows = sort_rows(schema, batches)?;
    let mut replicas = Vec::new();
    for start in (0..rows.num_rows()).step_by(PARTITION_ROWS_MAX) {
        let part = rows.slice(start, PARTITION_ROWS_MAX.min(rows.num_rows() - start));
        replicas.push(PartitionReplica::from_rows(schema, &concat_rows(schema, &[part])?, 0)?);
    }
    Ok(replicas)
}
