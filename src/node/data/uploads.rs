//! Partitions that clients send to this node, in pieces, for data sets that are added. A whole one stays on disk until
//! those have it who should hold it, or for an hour; what is not whole yet is in memory, and goes when nobody sends on.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::KnownPartition;
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_ingest::{Copies, CopyHead, Disk, Error, PartitionCopy, PartitionEntry};
use overlay_transport::services::UploadedPiece;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::local_datasets::HostData;
use crate::node::membership::Membership;
use crate::node::query::billing::Billing;
use crate::node::runtime::environment::Threads;

/// For how long a file that is not whole waits for its next piece.
const PIECE_MAX: Duration = Duration::from_secs(60);
/// What the files come to that are not whole yet.
const PARTIAL_BYTES_MAX: u64 = 256 << 20;
/// What the whole ones come to.
const WHOLE_BYTES_MAX: u64 = 16 << 30;

/// What was sent to one node.
pub struct Uploads {
    whole: Copies,
    partial: Mutex<BTreeMap<PartitionId, PartialUpload>>,
}

struct PartialUpload {
    head: CopyHead,
    file: Vec<u8>,
    last: Instant,
}

impl Uploads {
    /// Finds what was sent before.
    pub fn open(folder: &Path, disk: &Disk) -> Result<Uploads, Error> {
        let (whole, unusable) = Copies::open(folder, disk)?;
        for error in unusable {
            tracing::warn!(%error, "a partition that was sent cannot be used");
        }
        Ok(Uploads { whole, partial: Mutex::default() })
    }

    /// The whole ones, ascending.
    pub fn ids(&self) -> Vec<PartitionId> {
        self.whole.ids()
    }

    /// What is known of a whole one.
    pub fn entry(&self, id: &PartitionId) -> Option<PartitionEntry> {
        self.whole.get(id)?.manifest().partition(id.date).cloned()
    }

    /// A whole one, as others get it.
    pub fn copy(&self, id: &PartitionId) -> Result<Option<PartitionCopy>, Error> {
        let Some(cache) = self.whole.get(id) else { return Ok(None) };
        let entry = cache.manifest().partition(id.date);
        entry.map(|entry| PartitionCopy::of_cache(&cache, entry)).transpose()
    }

    /// How many bytes are here of one that is not whole.
    pub fn received(&self, id: &PartitionId) -> u64 {
        self.partial.lock().get(id).map_or(0, |partial| partial.file.len() as u64)
    }

    /// Takes the next piece; gives how much is here then. One that does not fit to it is left.
    ///
    /// Errors: what was sent is no partition of this program's form, or not what it says; there is no room.
    pub async fn take(
        self: &Arc<Self>,
        piece: UploadedPiece,
        threads: Threads,
        billing: &Billing,
    ) -> Result<u64, Failure> {
        let (id, team) = (piece.partition, piece.team.clone());
        if let Some(entry) = self.entry(&id) {
            return Ok(entry.file_bytes);
        }
        let (received, whole) = self.append(piece)?;
        let Some(whole) = whole else { return Ok(received) };
        let uploads = Arc::clone(self);
        let keep = move || {
            let copy = whole.head.with_file(whole.file)?.recounted()?.of_added();
            uploads.whole.keep(&copy)
        };
        let kept = async move { threads.blocking(keep).await };
        match billing.in_turn_with_queries(&id, team.as_ref(), kept).await {
            Ok(kept) => kept.map(|()| received).map_err(to_failure),
            Err(error) => Err(Failure::new(Reason::Ending, error.to_string())),
        }
    }

    /// Stores a partition that this node computed.
    pub fn insert(&self, copy: &PartitionCopy) -> Result<KnownPartition, Failure> {
        if self.whole.bytes() + copy.entry().file_bytes > WHOLE_BYTES_MAX {
            let message =
                format!("partitions awaiting replication exceed {WHOLE_BYTES_MAX} bytes; see `overlay status`");
            return Err(Failure::new(Reason::Datasets, message));
        }
        self.whole.keep(copy).map_err(to_failure)?;
        Ok(known_of(copy.entry()))
    }

    /// Deletes a complete upload, if it exists. A failure is logged.
    pub fn remove(&self, id: &PartitionId) {
        if self.whole.get(id).is_some()
            && let Err(error) = self.whole.remove(id)
        {
            tracing::warn!(partition = %id, %error, "cannot delete an uploaded partition");
        }
    }

    /// Discards incomplete uploads whose client has stopped sending.
    pub fn expire_partial(&self) {
        self.partial.lock().retain(|_, partial| partial.last.elapsed() < PIECE_MAX);
    }

    /// How much is here with the piece; and the file, if that was its end.
    fn append(&self, piece: UploadedPiece) -> Result<(u64, Option<PartialUpload>), Failure> {
        let UploadedPiece { partition: id, head, offset, file, team: _ } = piece;
        let malformed = |message: String| Failure::new(Reason::Malformed, message);
        let mut partial = self.partial.lock();
        if let (Some(head), 0) = (&head, offset) {
            let head = CopyHead::read(head).map_err(|error| malformed(error.to_string()))?;
            let bytes = head.entry().file_bytes;
            if head.entry().id != id || bytes > DAY_BYTES_MAX {
                return Err(malformed(format!("{} with {bytes} bytes came as {id}", head.entry().id)));
            }
            partial.remove(&id);
            let receiving: u64 = partial.values().map(|partial| partial.head.entry().file_bytes).sum();
            if receiving + bytes > PARTIAL_BYTES_MAX || self.whole.bytes() + bytes > WHOLE_BYTES_MAX {
                let message = "too much is being added at the same time; try again in a minute";
                return Err(Failure::new(Reason::Datasets, message));
            }
            partial.insert(id, PartialUpload { head, file: Vec::new(), last: Instant::now() });
        }
        let Some(receiving) = partial.get_mut(&id) else { return Ok((0, None)) };
        if receiving.file.len() as u64 != offset {
            return Ok((receiving.file.len() as u64, None));
        }
        receiving.file.extend_from_slice(&file);
        receiving.last = Instant::now();
        let (received, bytes) = (receiving.file.len() as u64, receiving.head.entry().file_bytes);
        // One that is longer than it said is found out when it is checked.
        let whole = if received < bytes { None } else { partial.remove(&id) };
        Ok((received, whole))
    }
}

fn describe(error: &dyn std::error::Error) -> String {
    std::iter::successors(Some(error), |error| error.source()).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Converts an error in reading, merging or storing a partition.
pub fn to_failure(error: Error) -> Failure {
    match error {
        Error::DayTooLarge { .. } => Failure::new(Reason::Datasets, error.to_string()),
        _ if error.is_damage() => Failure::new(Reason::Damaged, error.to_string()),
        _ => Failure::new(Reason::Storage, describe(&error)),
    }
}

/// Returns the catalog metadata of a partition of an added dataset.
pub fn known_of(entry: &PartitionEntry) -> KnownPartition {
    let stats = Some(entry.stats.clone());
    KnownPartition { id: entry.id, dataset: Default::default(), csv_bytes: entry.csv_bytes, stats }
}

/// Says which partitions of added data sets others can have from this node.
pub fn tell(uploads: &Uploads, membership: &Membership, data: Option<&HostData>) {
    let mut ids = uploads.ids();
    ids.extend(data.into_iter().flat_map(|data| data.copies().added()));
    ids.sort_unstable();
    ids.dedup();
    membership.set_copies(ids);
}
