//! Writes tables through the Leader, and downloads their partitions.
//!
//! Only partitions that the cluster lacks are uploaded. An interrupted write is repeated with the same change id, so
//! the next Leader either applies it or returns the outcome of the earlier attempt.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use overlay_cluster::tables::{ChangeId, TableEntry};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::memory;
use overlay_core::{PartitionId, Team};
use overlay_storage::{PartitionDir, PartitionEntry, PartitionReplica, ReplicaManifest};
use overlay_transport::devices::DeviceRequest;
use overlay_transport::node_connection::NodeConnection;
use overlay_transport::objects::{ObjectRequest, Objects};
use overlay_transport::services::{TableEdit, TableWrite, UploadFragment, WriteOutcome};
use overlay_transport::tables::TableConnection;
use tokio::time::Instant;

use crate::Client;
use crate::leader_search::{LeaderSearch, should_try_other_node};
use crate::lost_leaders::LostLeaders;

/// The size of an upload fragment: a few milliseconds on a fast link.
const FRAGMENT_BYTES: u64 = 256 << 10;
/// Partitions uploaded concurrently, so that the link stays busy while one upload awaits a response.
const CONCURRENT_UPLOADS: u64 = 4;

/// The size of the files being uploaded, above which fewer are uploaded concurrently. The Leader holds them in memory,
/// and accepts twice as much from all clients together.
const UPLOADING_BYTES_MAX: u64 = 128 << 20;
/// The maximum number of times that an upload restarts because the Leader has discarded the partial file.
const RESTARTS_MAX: u32 = 3;
/// How long a write is retried after its first failure: enough for a failover and the next Leader's synchronisation.
const WRITE_RETRY_TIME: Duration = Duration::from_secs(30);
const WRITE_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The timeout for a status, which lists every partition.
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);

/// Generates a random id for a new write.
///
/// # Errors
/// `RANDOM` if the system provides no random bytes.
pub fn new_change_id() -> Result<ChangeId, Failure> {
    let random = getrandom::u64()
        .map_err(|error| Failure::new(Reason::Random, format!("cannot generate a random change id: {error}")))?;
    Ok(ChangeId(random.max(1)))
}

/// Counts the data uploaded for a write.
#[derive(Debug, Default)]
pub struct UploadCount {
    /// Partitions that the cluster did not have yet.
    pub partitions: AtomicU64,
    pub bytes: AtomicU64,
    /// The value of `bytes` at which the upload is expected to end.
    pub bytes_total: AtomicU64,
    /// Whether the Leader has had all partitions. Until then, abandoning the write changes nothing.
    pub is_complete: AtomicBool,
}

impl Client {
    /// Makes a call that only the Leader serves, searching for the current Leader if necessary.
    // With an `AsyncFn`, the compiler could not prove that the future is `Send`.
    pub async fn call_leader<'a, T, F: Future<Output = Result<T, Failure>>>(
        &'a self,
        call: impl Fn(&'a NodeConnection) -> F,
    ) -> Result<T, Failure> {
        // Start the search timeout at the first failure, because the call itself may be a long upload.
        let mut search = None;
        loop {
            let index = self.candidates.current_index();
            match call(self.candidates.connection(index)).await {
                Err(failure) => {
                    let search = search.get_or_insert_with(|| LeaderSearch::new(None));
                    self.candidates.fail_over(index, failure, search).await?;
                }
                result => return result,
            }
        }
    }

    /// Lists the tables. Also returns the reason why the list may lack acknowledged writes, if there is one.
    pub async fn list_tables(&self) -> Result<(Vec<(String, TableEntry)>, Option<String>), Failure> {
        self.list_with_gaps(false).await
    }

    /// Like [`Client::list_tables`], but leaves it to the caller to report the [gaps](TableEntry::gaps) of the tables.
    /// Unlike the other reasons, they may last until an operator ends them.
    pub async fn list_for_backup(&self) -> Result<(Vec<(String, TableEntry)>, Option<String>), Failure> {
        self.list(false).await
    }

    /// Like [`Client::list_tables`], but includes the histories, and the removed tables that have one.
    pub async fn list_histories(&self) -> Result<(Vec<(String, TableEntry)>, Option<String>), Failure> {
        let (entries, stale) = self.list_with_gaps(true).await?;
        let mut listed = Vec::new();
        for sides in entries.chunk_by(|a, b| a.0 == b.0) {
            if sides.iter().any(|(_, entry)| entry.version.is_some() || !entry.history.changes.is_empty()) {
                listed.extend_from_slice(sides);
            }
        }
        Ok((listed, stale))
    }

    /// Lists the tables with their histories, and all removed ones. Flushes no log, and may be stale.
    pub async fn list_with_tombstones(&self) -> Result<Vec<(String, TableEntry)>, Failure> {
        self.call_leader(|node| node.tables().list_with(false, true)).await
    }

    async fn list_with_gaps(&self, with_history: bool) -> Result<(Vec<(String, TableEntry)>, Option<String>), Failure> {
        let (entries, stale) = self.list(with_history).await?;
        let gap = entries.iter().find_map(|(name, entry)| Some(entry.first_gap()?.describe(name)));
        Ok((entries, stale.or(gap)))
    }

    async fn list(&self, with_history: bool) -> Result<(Vec<(String, TableEntry)>, Option<String>), Failure> {
        let mut stale = match self.call_leader(|node| node.tables().list_with(true, with_history)).await {
            Ok(entries) => return Ok((entries, None)),
            Err(failure) if matches!(failure.reason, Some(Reason::NoMajority | Reason::NotReplicated)) => {
                Some(failure.message)
            }
            // The client was not given the Leader's address.
            Err(failure) if failure.reason == Some(Reason::NotTheLeader) => {
                self.status(STATUS_TIMEOUT).await?.no_majority
            }
            Err(failure) => return Err(failure),
        };
        let entries = self.call_leader(|node| node.tables().list_with(false, with_history)).await?;
        if stale.is_none() && entries.iter().any(|(_, entry)| entry.log.is_some()) {
            stale = Some(format!(
                "{} is not the Leader, so it cannot flush the latest rows of live tables; give the Leader's address",
                self.address()
            ));
        }
        Ok((entries, stale))
    }

    /// Lists the tables before a write. Waits for a Leader and fails as the write would, but changes nothing.
    pub async fn list_for_write(&self) -> Result<Vec<(String, TableEntry)>, Failure> {
        let entries = OnceLock::new();
        self.write(|tables| list_if_writable(tables, &entries), |_| async { Ok(()) }).await?;
        Ok(entries.into_inner().unwrap_or_default())
    }

    /// Uploads the partitions of `partition_dir` that `write` names, and creates the table or merges them into it.
    pub async fn write_table(
        &self,
        partition_dir: &Arc<PartitionDir>,
        write: TableWrite,
        uploaded: &UploadCount,
    ) -> Result<WriteOutcome, Failure> {
        self.write(|tables| upload_missing(tables, partition_dir, &write, uploaded), |tables| tables.write(&write))
            .await
    }

    /// Like [`Client::write_table`], but calls `read` for each partition that the cluster lacks.
    pub async fn add_replicas<'a>(
        &'a self,
        write: &TableWrite,
        read: impl AsyncFn(PartitionId) -> Result<PartitionReplica, Failure>,
    ) -> Result<WriteOutcome, Failure> {
        let read = &read;
        let upload = |tables: &'a TableConnection| async move {
            for (id, received) in tables.offer(&write.partitions).await? {
                upload_replica(tables, read(id).await?, received, &write.team, &UploadCount::default()).await?;
            }
            Ok(())
        };
        self.write(upload, |tables| tables.write(write)).await
    }

    /// Uploads a partition if the cluster has no intact file of it. The nodes that should store it then fetch it.
    pub async fn offer_replica<'a>(&'a self, replica: &PartitionReplica) -> Result<(), Failure> {
        let upload = |tables: &'a TableConnection| async move {
            for received in tables.offer(&[replica.id()]).await?.into_values() {
                upload_replica(tables, replica.clone(), received, &None, &UploadCount::default()).await?;
            }
            Ok(())
        };
        self.write(upload, |_| async { Ok(()) }).await
    }

    /// Edits a table. Returns how many nodes have stored the change.
    pub async fn edit_table(&self, name: &str, edit: &TableEdit, change: ChangeId) -> Result<u32, Failure> {
        // Find the Leader first, by offering no partitions. If connecting fails at that point, the edit was certainly
        // not applied.
        self.write(|tables| tables.offer(&[]).map_ok(drop), |tables| tables.edit(name, edit.clone(), change)).await
    }

    /// Sends a request about alerts or public pages to the Leader, and returns all of them. A change is applied once.
    pub async fn manage_objects<'a>(&'a self, request: &ObjectRequest) -> Result<Objects, Failure> {
        let change = new_change_id()?;
        match request {
            ObjectRequest::List | ObjectRequest::ListJobs | ObjectRequest::Devices(DeviceRequest::List) => {
                self.call_leader(|node| node.tables().manage_objects(request, change)).await
            }
            _ => {
                // Find the Leader first, as for an edit.
                let find_leader = |tables: &'a TableConnection| tables.manage_objects(&ObjectRequest::List, change);
                self.write(|tables| find_leader(tables).map_ok(drop), |tables| tables.manage_objects(request, change))
                    .await
            }
        }
    }

    /// Calls `prepare` and then `commit` on the Leader, and repeats both after a transient failure, until two Leaders
    /// have failed during `commit`.
    ///
    /// # Errors
    /// `OUTCOME_UNKNOWN` if an attempt may have been committed. After any other error nothing was changed.
    pub(super) async fn write<
        'a,
        T,
        P: Future<Output = Result<(), Failure>>,
        C: Future<Output = Result<T, Failure>>,
    >(
        &'a self,
        prepare: impl Fn(&'a TableConnection) -> P,
        commit: impl Fn(&'a TableConnection) -> C,
    ) -> Result<T, Failure> {
        let is_uncertain = AtomicBool::new(false);
        let lost = LostLeaders::default();
        let attempt = |node: &'a NodeConnection| async {
            let index = self.candidates.current_index();
            let is_sent = AtomicBool::new(false);
            let calls = async {
                prepare(node.tables()).await?;
                is_sent.store(true, Ordering::Relaxed);
                let was_uncertain = is_uncertain.swap(true, Ordering::Relaxed);
                let outcome = commit(node.tables()).await;
                // A reason code other than `OUTCOME_UNKNOWN` means that this attempt changed nothing.
                let reason = outcome.as_ref().err().and_then(|failure| failure.reason);
                if reason.is_some_and(|reason| reason != Reason::OutcomeUnknown) {
                    is_uncertain.store(was_uncertain, Ordering::Relaxed);
                }
                outcome
            };
            let failure = match self.unless_leader_replaced(index, calls).await {
                Ok(outcome) => return Ok(outcome),
                Err(failure) => failure,
            };
            if is_sent.load(Ordering::Relaxed) {
                lost.record(self, index, &failure).await;
                lost.check()?;
            }
            Err(failure)
        };
        let mut first_failure = None;
        loop {
            let failure = match self.call_leader(&attempt).await {
                Ok(outcome) => return Ok(outcome),
                Err(failure) => failure,
            };
            let is_uncertain = is_uncertain.load(Ordering::Relaxed);
            let is_transient = match failure.reason {
                Some(Reason::NotSynchronized | Reason::OutcomeUnknown | Reason::ReplicaUnavailable) => true,
                None => is_uncertain,
                Some(_) => is_uncertain && should_try_other_node(&failure),
            };
            if is_transient && first_failure.get_or_insert_with(Instant::now).elapsed() < WRITE_RETRY_TIME {
                tokio::time::sleep(WRITE_RETRY_PAUSE).await;
            } else if is_uncertain && failure.reason != Some(Reason::OutcomeUnknown) {
                let message =
                    format!("the write was interrupted and may have taken effect; retrying failed: {failure}");
                return Err(Failure::new(Reason::OutcomeUnknown, message));
            } else {
                return Err(failure);
            }
        }
    }

    /// Downloads and verifies a partition's file.
    pub async fn download_partition(&self, id: &PartitionId) -> Result<PartitionReplica, Failure> {
        self.call_leader(|node| async move {
            let corruption_error = |error: overlay_storage::Error| Failure::new(Reason::Corrupt, error.to_string());
            let mut fragments = node.tables().download(id).await?;
            let mut manifest = None;
            let mut file = Vec::new();
            while let Some(fragment) = fragments.next().await {
                let fragment = fragment?;
                if let Some(manifest_bytes) = fragment.manifest {
                    manifest = Some(ReplicaManifest::read(&manifest_bytes).map_err(corruption_error)?);
                }
                file.extend_from_slice(&fragment.data);
            }
            let manifest = manifest.ok_or_else(|| {
                Failure::new(Reason::Corrupt, "the downloaded partition has no header; try the download again")
            })?;
            manifest.with_file(file).map_err(corruption_error)
        })
        .await
    }
}

async fn list_if_writable(
    tables: &TableConnection,
    entries: &OnceLock<Vec<(String, TableEntry)>>,
) -> Result<(), Failure> {
    tables.offer(&[]).await?;
    let listed = tables.list().await?;
    entries.get_or_init(|| listed);
    Ok(())
}

/// Uploads the partitions of `write` that the cluster lacks.
async fn upload_missing(
    tables: &TableConnection,
    partition_dir: &Arc<PartitionDir>,
    write: &TableWrite,
    uploaded: &UploadCount,
) -> Result<(), Failure> {
    let entries = &partition_dir.manifest().partitions;
    let file_bytes_max = entries.iter().map(|entry| entry.file_bytes).max().unwrap_or(0).max(1);
    let concurrency = (memory::scaled_u64(UPLOADING_BYTES_MAX) / file_bytes_max).clamp(1, CONCURRENT_UPLOADS) as usize;
    let missing = tables.offer(&write.partitions).await?;
    let missing = entries.iter().filter_map(|entry| Some((entry, *missing.get(&entry.id)?)));
    let remaining = missing.clone().map(|(entry, received)| entry.file_bytes.saturating_sub(received));
    let total = uploaded.bytes.load(Ordering::Relaxed) + remaining.sum::<u64>();
    uploaded.bytes_total.store(total, Ordering::Relaxed);
    let team = if write.billed_team.is_some() { &write.billed_team } else { &write.team };
    // Collected, because a stream over a borrowing closure is not provably `Send`.
    let uploads: Vec<_> = missing
        .map(|(entry, received)| upload_partition(tables, partition_dir, entry, received, team, uploaded))
        .collect();
    stream::iter(uploads).buffer_unordered(concurrency).try_collect::<()>().await?;
    uploaded.is_complete.store(true, Ordering::Relaxed);
    Ok(())
}

async fn upload_partition(
    tables: &TableConnection,
    partition_dir: &Arc<PartitionDir>,
    entry: &PartitionEntry,
    resume_offset: u64,
    team: &Option<Team>,
    uploaded: &UploadCount,
) -> Result<(), Failure> {
    let partition_dir = Arc::clone(partition_dir);
    let owned_entry = entry.clone();
    let task_result =
        tokio::task::spawn_blocking(move || PartitionReplica::from_dir(&partition_dir, &owned_entry)).await;
    let read_result = task_result.map_err(|error| Failure::new(Reason::ShuttingDown, error.to_string()))?;
    let replica = read_result.map_err(|error| Failure::new(Reason::Storage, error.to_string()))?;
    upload_replica(tables, replica, resume_offset, team, uploaded).await
}

async fn upload_replica(
    tables: &TableConnection,
    replica: PartitionReplica,
    resume_offset: u64,
    team: &Option<Team>,
    uploaded: &UploadCount,
) -> Result<(), Failure> {
    let id = replica.id();
    let manifest = replica.header().to_bytes();
    let file = Bytes::from(replica.into_file());
    uploaded.partitions.fetch_add(1, Ordering::Relaxed);
    let mut offset = resume_offset;
    let mut restarts = 0;
    while offset < file.len() as u64 {
        let end = (offset + FRAGMENT_BYTES).min(file.len() as u64);
        let fragment = UploadFragment {
            partition: id,
            manifest: (offset == 0).then(|| manifest.clone()),
            offset,
            data: file.slice(offset as usize..end as usize),
            team: team.clone(),
        };
        let acknowledged = tables.upload(fragment).await?;
        uploaded.bytes.fetch_add(end - offset, Ordering::Relaxed);
        if acknowledged < end {
            restarts += 1;
        }
        if restarts > RESTARTS_MAX {
            let message = format!("cannot upload partition {id}: the Leader repeatedly discarded the partial file");
            return Err(Failure::new(Reason::Corrupt, message));
        }
        offset = acknowledged;
    }
    Ok(())
}
