//! Writes datasets through the Leader, and downloads their partitions.
//!
//! Only partitions that the cluster lacks are uploaded. An interrupted write is repeated with the same change id, so the
//! next Leader either applies it or returns the outcome of the earlier attempt.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use overlay_cluster::datasets::ChangeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::{PartitionId, Team};
use overlay_ingest::{Cache, CopyHead, PartitionCopy, PartitionEntry};
use overlay_transport::datasets::DatasetConnection;
use overlay_transport::node_connection::NodeConnection;
use overlay_transport::services::{AddOutcome, DatasetAddition, DatasetEdit, UploadedPiece};
use tokio::time::Instant;

use crate::Client;
use crate::leader_search::{LeaderSearch, is_elsewhere};

/// A few milliseconds of a fast link.
const PIECE_BYTES: u64 = 256 << 10;
/// Partitions on their way at the same time: while one waits for an answer, others go on.
const SENT_AT_ONCE: usize = 4;
/// How often a file begins anew that the Leader has forgotten.
const RESTARTS_MAX: u32 = 3;
/// How long a write is retried after its first failure: enough for a failover and the next Leader's synchronisation.
const WRITE_RETRY_TIME: Duration = Duration::from_secs(30);
const WRITE_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Draws the id of a new write.
///
/// # Errors
/// `RANDOM` if the system provides no random bytes.
pub fn new_change_id() -> Result<ChangeId, Failure> {
    let random = getrandom::u64().map_err(|error| Failure::new(Reason::Random, format!("no random bytes: {error}")))?;
    Ok(ChangeId(random.max(1)))
}

/// What went over the network for a data set that was added.
#[derive(Debug, Default)]
pub struct UploadCount {
    /// Files that the overlay lacked.
    pub partitions: AtomicU64,
    pub bytes: AtomicU64,
}

impl Client {
    /// Makes a call that only the Leader answers, of whoever leads.
    pub async fn at_leader<T>(&self, call: impl AsyncFn(&NodeConnection) -> Result<T, Failure>) -> Result<T, Failure> {
        // The search begins at the first failure, which can follow a long upload.
        let mut search = None;
        loop {
            let index = self.candidates.index();
            match call(self.candidates.at(index)).await {
                Err(failure) => {
                    let search = search.get_or_insert_with(|| LeaderSearch::new(None));
                    self.candidates.turn_to_next(index, failure, search).await?;
                }
                answered => return answered,
            }
        }
    }

    /// Uploads the partitions of `cache` that `addition` names, and creates the dataset or merges them into it.
    pub async fn add_dataset(
        &self,
        cache: &Arc<Cache>,
        addition: DatasetAddition,
        sent: &UploadCount,
    ) -> Result<AddOutcome, Failure> {
        let entries = &cache.manifest().partitions;
        let upload = async |datasets: &DatasetConnection| {
            let wanted = datasets.offer(&addition.partitions).await?;
            let wanted = entries.iter().filter_map(|entry| Some((entry, *wanted.get(&entry.id)?)));
            let team = &addition.team;
            let sending = wanted.map(|(entry, received)| send(datasets, cache, entry, received, team, sent));
            stream::iter(sending).buffer_unordered(SENT_AT_ONCE).try_collect::<()>().await
        };
        self.write(upload, async |datasets| datasets.add(&addition).await).await
    }

    /// Removes, renames, tags or resolves a dataset. Returns how many nodes have stored the change.
    pub async fn edit_dataset(&self, name: &str, edit: &DatasetEdit, change: ChangeId) -> Result<u32, Failure> {
        // An empty offer finds the Leader, so that a connection failure before the edit is not an unknown outcome.
        let locate = async |datasets: &DatasetConnection| datasets.offer(&[]).await.map(drop);
        self.write(locate, async |datasets| datasets.edit(name, edit.clone(), change).await).await
    }

    /// Calls `prepare` and then `commit` on the Leader, and repeats both after a transient failure.
    ///
    /// # Errors
    /// `OUTCOME_UNKNOWN` if an attempt may have been committed. After any other error nothing was changed.
    async fn write<T>(
        &self,
        prepare: impl AsyncFn(&DatasetConnection) -> Result<(), Failure>,
        commit: impl AsyncFn(&DatasetConnection) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let is_uncertain = AtomicBool::new(false);
        let attempt = async |node: &NodeConnection| {
            self.while_leading(self.candidates.index(), async {
                prepare(node.datasets()).await?;
                let was_uncertain = is_uncertain.swap(true, Ordering::Relaxed);
                let outcome = commit(node.datasets()).await;
                // A Leader that gives any other reason has not proposed the change.
                let reason = outcome.as_ref().err().and_then(|failure| failure.reason);
                if reason.is_some_and(|reason| reason != Reason::OutcomeUnknown) {
                    is_uncertain.store(was_uncertain, Ordering::Relaxed);
                }
                outcome
            })
            .await
        };
        let mut first_failure = None;
        loop {
            let failure = match self.at_leader(&attempt).await {
                Ok(outcome) => return Ok(outcome),
                Err(failure) => failure,
            };
            let is_uncertain = is_uncertain.load(Ordering::Relaxed);
            let is_transient = match failure.reason {
                Some(Reason::NotSynchronized | Reason::OutcomeUnknown | Reason::NoCopy) => true,
                None => is_uncertain,
                Some(_) => is_uncertain && is_elsewhere(&failure),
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

    /// The file of a partition, checked.
    pub async fn partition(&self, id: &PartitionId) -> Result<PartitionCopy, Failure> {
        self.at_leader(async |node| {
            let damaged = |error: overlay_ingest::Error| Failure::new(Reason::Damaged, error.to_string());
            let mut pieces = node.datasets().download(id).await?;
            let (mut head, mut file) = (None, Vec::new());
            while let Some(piece) = pieces.next().await {
                let piece = piece?;
                if let Some(text) = piece.head {
                    head = Some(CopyHead::read(&text).map_err(damaged)?);
                }
                file.extend_from_slice(&piece.file);
            }
            let head = head.ok_or_else(|| Failure::new(Reason::Damaged, "a partition came without its head"))?;
            head.with_file(file).map_err(damaged)
        })
        .await
    }
}

async fn send(
    datasets: &DatasetConnection,
    cache: &Arc<Cache>,
    entry: &PartitionEntry,
    received: u64,
    team: &Option<Team>,
    sent: &UploadCount,
) -> Result<(), Failure> {
    let (cache, of) = (Arc::clone(cache), entry.clone());
    let read = tokio::task::spawn_blocking(move || PartitionCopy::of_cache(&cache, &of)).await;
    let read = read.map_err(|error| Failure::new(Reason::Ending, error.to_string()))?;
    let copy = read.map_err(|error| Failure::new(Reason::Storage, error.to_string()))?;
    let head = copy.head().text();
    let file = Bytes::from(copy.into_file());
    sent.partitions.fetch_add(1, Ordering::Relaxed);
    let (mut at, mut restarts) = (received, 0);
    while at < file.len() as u64 {
        let end = (at + PIECE_BYTES).min(file.len() as u64);
        let piece = UploadedPiece {
            partition: entry.id,
            head: (at == 0).then(|| head.clone()),
            offset: at,
            file: file.slice(at as usize..end as usize),
            team: team.clone(),
        };
        let now = datasets.upload(piece).await?;
        sent.bytes.fetch_add(end - at, Ordering::Relaxed);
        if now < end {
            restarts += 1;
        }
        if restarts > RESTARTS_MAX {
            return Err(Failure::new(
                Reason::Damaged,
                format!("the Leader does not keep what is sent of {}", entry.id),
            ));
        }
        at = now;
    }
    Ok(())
}
