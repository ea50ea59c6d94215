//! Adds a snapshot of a running cluster to an [`Archive`], for `overlay backup` and for the scheduled job.
//!
//! Partitions are immutable, so one listing of the catalog defines a consistent snapshot, and the cluster holds no state
//! for a backup. If a listed partition is merged away or a node fails, the backup continues from a new listing.
//!
//! - `ancestry` keeps a cluster from adding to the snapshots of another.
//! - `unflushed` reads the rows of a log that cannot be flushed.

mod ancestry;
mod unflushed;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use overlay_client::Client;
use overlay_cluster::tables::networks::stored_network;
use overlay_cluster::tables::{LostRows, Origin, TableEntry};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{Exit, FailureKind, Reason};
use overlay_core::plural::plural;
use overlay_core::stats::Bounds;
use overlay_core::{PartitionId, site_edits};
use overlay_output::table::{abbreviate, format_bytes, format_count};
use overlay_output::unassigned_days;
use overlay_storage::PartitionReplica;

use crate::ExportError;
use crate::archive::{Archive, Pruned};
use crate::row_count::check_complete;
use crate::snapshot::{Omission, Partition, Snapshot, Table};

/// With [`RETRY_PAUSE`], enough attempts for several failovers.
const ATTEMPTS_MAX: u32 = 30;
/// A single node has no failover to wait for, and each attempt flushes its logs.
const SINGLE_NODE_ATTEMPTS_MAX: u32 = 4;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The timeout for a status, which lists every partition.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(30);
/// [`Verification::Rotating`] reads about this much, unless it would then need more than [`ROTATION_RUNS_MAX`] runs.
const ROTATION_BYTES: u64 = 1 << 30;
const ROTATION_RUNS_MAX: u64 = 30;

/// The settings of one backup.
pub struct Backup<'a> {
    pub client: &'a Client,
    pub archive: &'a Archive,
    pub verification: Verification,
    /// The number of snapshots to which the archive is [pruned](Archive::prune) afterwards.
    pub keep: Option<NonZeroUsize>,
    /// The number of partitions in transit, at least 1. Each is held in memory, and occupies a node's transfer slot.
    pub concurrency: usize,
    /// Receives a description of each attempt that is repeated.
    pub on_retry: fn(&str),
}

/// Selects the files of earlier runs that are read, and replaced if they are corrupt. New files are always read back.
#[derive(Debug, Clone, Copy)]
pub enum Verification {
    None,
    /// All files of a small archive, and in each run another share of a large one.
    Rotating,
    All,
}

/// The snapshot that a backup has added. It is complete only if it has no omissions.
pub struct Outcome {
    pub number: u32,
    pub snapshot: Snapshot,
    /// Describes the snapshot and the copied files in one line.
    pub summary: String,
    /// Whether it lacks more than the rows that the cluster had already lost before the previous snapshot.
    pub needs_attention: bool,
    pub pruned: Option<Pruned>,
}

/// The reason why a backup has failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Cluster(#[from] Failure),
    #[error(transparent)]
    Archive(#[from] ExportError),
}

/// The work of all attempts so far.
#[derive(Default)]
struct Progress {
    /// The latest intact snapshot that has rows.
    previous: Option<Snapshot>,
    /// Whether the cluster is known to continue that snapshot.
    owns_archive: bool,
    /// The partitions of earlier runs that are read.
    verified: Option<Share>,
    /// The size of the cluster, once it has responded.
    members: Option<usize>,
    /// The partitions that are known to be in the archive.
    stored: BTreeSet<PartitionId>,
    copied: usize,
    copied_bytes: u64,
}

/// One of `count` sets into which partitions are divided by their digests.
#[derive(Clone, Copy)]
struct Share {
    index: u64,
    count: u64,
}

/// The outcome of copying one partition.
enum Copied {
    Bytes(u64),
    AlreadyStored,
    /// No reachable node has an intact file.
    Unavailable,
}

/// The tables that one attempt has copied.
#[derive(Default)]
struct Attempt {
    snapshot: Snapshot,
    /// Further omissions, which another attempt may avoid.
    gaps: Vec<Omission>,
    /// The number of omissions and gaps that stand for rows which the cluster cannot read either.
    losses: usize,
    /// The tables whose logs may have further rows.
    unflushed: BTreeSet<String>,
}

impl Backup<'_> {
    /// Adds a snapshot, reads it back, and prunes the archive.
    ///
    /// # Errors
    /// Adds nothing if the archive has tables that this cluster has neither written nor restored.
    pub fn run(&self) -> BoxFuture<'_, Result<Outcome, BackupError>> {
        Box::pin(async move {
            let archive = self.archive;
            // Report an inaccessible or unsupported location before anything is flushed or downloaded.
            archive.check_format().await?;
            let _lock = archive.lock().await?;
            let previous = archive.latest_with_rows().await?.map(|(_, snapshot)| snapshot);
            let mut progress = Progress { previous, verified: self.verified_share().await?, ..Progress::default() };
            let outcome = self.add_snapshot(&mut progress).await;
            if matches!(outcome, Err(BackupError::Archive(_))) {
                // The first error is the one to report.
                let _ = self.make_room(&progress).await;
            }
            outcome
        })
    }

    async fn add_snapshot(&self, progress: &mut Progress) -> Result<Outcome, BackupError> {
        let Attempt { mut snapshot, gaps, losses, unflushed } = self.repeat_attempts(progress).await?;
        if snapshot.tables.is_empty() && !gaps.is_empty() {
            let descriptions = Vec::from_iter(gaps.iter().map(Omission::to_string));
            let error = ExportError::new(format!("no snapshot was added; missing {}", descriptions.join("; ")));
            return Err(BackupError::Archive(error.hint("start the nodes that are down; see `overlay status`")));
        }
        snapshot.omissions.extend(gaps);
        self.add_unflushed_rows(&unflushed, &mut snapshot, progress).await?;

        let number = self.archive.write_snapshot(&snapshot).await?;
        self.archive.read_snapshot(Some(number)).await?;
        let pruned = match self.keep {
            Some(count) => Some(self.archive.prune(count).await?),
            None => None,
        };
        let previous = progress.previous.take().unwrap_or_default();
        let needs_attention = snapshot.omissions.len() > losses || !previous.has_omissions(&snapshot.omissions);
        let copied = plural(progress.copied, "partition");
        let summary = format!("{}; copied {copied}, {}", snapshot.summary(), format_bytes(progress.copied_bytes));
        Ok(Outcome { number, snapshot, summary, needs_attention, pruned })
    }

    async fn verified_share(&self) -> Result<Option<Share>, ExportError> {
        Ok(match self.verification {
            Verification::None => None,
            Verification::All => Some(Share { index: 0, count: 1 }),
            Verification::Rotating => {
                let runs = self.archive.snapshot_numbers().await?.pop_last().unwrap_or(0);
                Some(Share::of_run(runs, self.archive.partition_bytes().await?))
            }
        })
    }

    /// Makes attempts until one has no gaps. The last is accepted with its gaps, so that one unavailable partition does
    /// not prevent the backup of the others.
    async fn repeat_attempts(&self, progress: &mut Progress) -> Result<Attempt, BackupError> {
        for number in 1..ATTEMPTS_MAX {
            let outcome = self.attempt(progress).await;
            let attempts_max = if progress.members == Some(1) { SINGLE_NODE_ATTEMPTS_MAX } else { ATTEMPTS_MAX };
            let problem = match outcome {
                Ok(attempt) if attempt.gaps.is_empty() || number >= attempts_max => return Ok(attempt),
                Ok(attempt) => format!("missing {}", attempt.gaps[0]),
                Err(BackupError::Cluster(failure)) if is_transient(&failure, progress) => failure.message,
                Err(error) => return Err(error),
            };
            (self.on_retry)(&format!("retrying after attempt {number}: {problem}"));
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        self.attempt(progress).await
    }

    /// Deletes surplus snapshots after a failed write, so that lowering `keep` makes room on a full disk.
    async fn make_room(&self, progress: &Progress) -> Result<(), ExportError> {
        let Some(count) = self.keep else { return Ok(()) };
        // After an empty snapshot, the one that has the rows may count as surplus.
        if progress.owns_archive
            && self.archive.snapshot_numbers().await?.len() > count.get()
            && self.archive.read_snapshot(None).await?.1.rows() > 0
        {
            self.archive.prune(count).await?;
        }
        Ok(())
    }

    /// Lists the tables and copies their partitions.
    async fn attempt(&self, progress: &mut Progress) -> Result<Attempt, BackupError> {
        let (entries, stale) = self.client.list_for_backup().await?;
        let members = self.client.status(STATUS_TIMEOUT).await?.members;
        progress.members = Some(members.len());
        ancestry::check(self.archive, progress.previous.as_ref(), &self.client.list_with_tombstones().await?).await?;
        progress.owns_archive = true;
        let mut attempt = Attempt::default();
        // An isolated node also leads, but its catalog may be far behind, whatever the write mode.
        let unreachable = members.iter().filter(|member| !member.is_reachable()).count();
        if 2 * unreachable >= members.len() {
            let total = members.len();
            let description = format!("any writes that only the unreachable members have ({unreachable} of {total})");
            attempt.gaps.push(Omission::General(description));
        }
        if let Some(reason) = stale {
            attempt.gaps.push(Omission::General(format!("possibly some recent writes: {reason}")));
            attempt
                .unflushed
                .extend(entries.iter().filter(|(_, entry)| entry.log.is_some()).map(|(name, _)| name.clone()));
        }
        match self.client.call_leader(|node| node.members().list_access_tokens()).await {
            Ok(tokens) => attempt.snapshot.tokens = Some(tokens),
            Err(failure) if is_transient(&failure, progress) => {
                // This snapshot may be the node's last, and devices need their tokens after a restore.
                attempt.snapshot.tokens = progress.previous.as_ref().and_then(|previous| previous.tokens.clone());
                attempt.gaps.push(Omission::General(format!("the latest access tokens: {failure}")));
            }
            // The caller is not an administrator.
            Err(_) => {}
        }
        let tables = Vec::from_iter(entries.chunk_by(|a, b| a.0 == b.0));
        for sides in tables {
            let (name, entry) = &sides[0];
            let omissions = &mut attempt.snapshot.omissions;
            if sides.len() > 1 {
                let description = format!("table {name}, which has a conflict; see `overlay table conflicts`");
                omissions.push(Omission::Table { table: name.clone(), description });
                continue;
            }
            if let Some(network) = stored_network(name, entry)
                && !network.is_alone()
                && entries.iter().all(|(listed, _)| *listed != network.name)
            {
                let description = format!("the statuses of the sites, which need access to table {}", network.name);
                omissions.push(Omission::Table { table: site_edits::table_name(&network.name), description });
            }
            match self.add_table(name, entry, &mut attempt, progress).await {
                Err(BackupError::Cluster(failure)) if is_transient(&failure, progress) => {
                    let description = format!("table {name}: {failure}");
                    attempt.gaps.push(Omission::Table { table: name.clone(), description });
                }
                outcome => outcome?,
            }
        }
        Ok(attempt)
    }

    /// Copies the available partitions of a table, and then adds it to `attempt` with a description of the others.
    async fn add_table(
        &self,
        name: &str,
        entry: &TableEntry,
        attempt: &mut Attempt,
        progress: &mut Progress,
    ) -> Result<(), BackupError> {
        let Some(mut table) = Table::new(name, entry) else { return Ok(()) };
        let omissions = &mut attempt.snapshot.omissions;
        match entry.origin {
            Origin::Configured => {
                let unassigned = check_complete(self.client, name, table.rows()).await?;
                for days in &unassigned {
                    let times_s = Bounds { min: days.from.unix_seconds(), max: days.to.unix_seconds() + 86_399 };
                    table.add_loss(LostRows { times_s: Some(times_s), partition: None });
                }
                for (_, description) in unassigned_days::summary_lines(&unassigned) {
                    omissions.push(Omission::Table { table: name.to_owned(), description });
                }
            }
            Origin::Hidden => {
                let remedy = format!("rename that with `overlay table rename {name} NEW_NAME`");
                let description = format!("the configured table {name}, whose name an imported one has; {remedy}");
                omissions.push(Omission::Table { table: name.to_owned(), description });
            }
            Origin::Imported | Origin::Adopted => {}
        }
        // Another attempt would not help, because the gap may last until an operator ends it.
        for gap in entry.closed_logs.iter().filter(|closed| closed.is_gap) {
            omissions.push(partial_table(name, &gap.describe(name)));
            attempt.losses += 1;
        }
        // Start with the newest partitions, which appends replace soonest.
        let mut missing = Vec::from_iter(table.partitions.iter().rev().map(|partition| partition.id));
        missing.retain(|id| !progress.stored.contains(id));
        for ids in missing.chunks(self.concurrency) {
            let copies = Vec::from_iter(ids.iter().map(|id| self.copy(*id, progress.verified)));
            let outcomes = join_all(copies).await;
            for (id, outcome) in ids.iter().zip(outcomes) {
                match outcome? {
                    Copied::Bytes(bytes) => {
                        progress.copied += 1;
                        progress.copied_bytes += bytes;
                    }
                    Copied::AlreadyStored => {}
                    Copied::Unavailable => continue,
                }
                progress.stored.insert(*id);
            }
        }
        if missing.iter().any(|id| !progress.stored.contains(id)) {
            attempt.gaps.push(omit_partitions(&mut table, &progress.stored));
            attempt.losses += 1;
        }
        attempt.snapshot.tables.push(table);
        Ok(())
    }

    /// Copies a partition, unless the archive already has it.
    async fn copy(&self, id: PartitionId, verified: Option<Share>) -> Result<Copied, BackupError> {
        if verified.is_some_and(|share| share.contains(id)) {
            if self.archive.verify_partition(id).await? {
                return Ok(Copied::AlreadyStored);
            }
        } else if self.archive.has_partition(id).await {
            return Ok(Copied::AlreadyStored);
        }
        match self.client.download_partition(&id).await {
            Ok(replica) => Ok(Copied::Bytes(self.store(replica).await?)),
            Err(failure) if is_unavailable(&failure) => Ok(Copied::Unavailable),
            Err(failure) => {
                let message = format!("cannot copy partition {id}: {}", failure.message);
                Err(BackupError::Cluster(Failure { message, ..failure }))
            }
        }
    }

    /// Writes a partition and reads it back. Returns the size of its file in bytes.
    async fn store(&self, replica: PartitionReplica) -> Result<u64, ExportError> {
        let id = replica.id();
        self.archive.write_partition(replica).await?;
        Ok(self.archive.read_partition(id).await?.entry().file_bytes)
    }

    /// Adds the newest rows of the tables `names`, which a node with a failed disk may have only until it stops.
    async fn add_unflushed_rows(
        &self,
        names: &BTreeSet<String>,
        snapshot: &mut Snapshot,
        progress: &mut Progress,
    ) -> Result<(), ExportError> {
        for table in &mut snapshot.tables {
            if !names.contains(&table.name) {
                continue;
            }
            // Such a table may describe sites, so a restore must know that it is incomplete.
            if table.is_supporting() || table.schema.time_column().is_none() {
                snapshot.omissions.push(partial_table(&table.name, "any rows in its log"));
                continue;
            }
            // After a failure, the snapshot already says that it may lack these rows.
            let replicas = unflushed::read(self.client, table).await.unwrap_or_default();
            for replica in replicas {
                let entry = replica.entry();
                let times = entry.stats.time_bounds(&table.schema);
                table.partitions.push(Partition {
                    id: entry.id,
                    rows: entry.rows,
                    csv_bytes: entry.csv_bytes,
                    newest_unix_s: times.map(|times| table.schema.last_second_of(times.max)),
                    team: None,
                });
                progress.copied_bytes += self.store(replica).await?;
                progress.copied += 1;
            }
            table.partitions.sort_by_key(|partition| partition.id);
        }
        Ok(())
    }
}

impl Share {
    /// Returns the share that run `number` reads of an archive with this many bytes.
    fn of_run(number: u32, archive_bytes: u64) -> Share {
        let count = archive_bytes.div_ceil(ROTATION_BYTES).clamp(1, ROTATION_RUNS_MAX);
        Share { index: u64::from(number) % count, count }
    }

    fn contains(self, id: PartitionId) -> bool {
        id.digest % u128::from(self.count) == u128::from(self.index)
    }
}

/// Returns whether another attempt may succeed. A dying node causes failures of many kinds, but never a usage error such
/// as a lack of permission.
fn is_transient(failure: &Failure, progress: &Progress) -> bool {
    let exit = match (failure.reason, failure.kind) {
        (None, FailureKind::Unavailable) => Exit::UNREACHABLE,
        (None, FailureKind::InvalidArgument) => Exit::USAGE,
        (None, _) => Exit::FAILED,
        (Some(reason), _) => reason.row().exit,
    };
    exit != Exit::USAGE && (exit != Exit::UNREACHABLE || progress.members.is_some())
}

/// Returns whether a download has failed for lack of an intact file, while the cluster responds.
pub fn is_unavailable(failure: &Failure) -> bool {
    matches!(failure.reason, Some(Reason::ReplicaUnavailable | Reason::Corrupt | Reason::Storage))
}

/// Removes the partitions that are not `stored` from a table, and describes them in the same words in every run.
fn omit_partitions(table: &mut Table, stored: &BTreeSet<PartitionId>) -> Omission {
    let total = table.rows();
    let omitted = Vec::from_iter(table.partitions.extract_if(.., |partition| !stored.contains(&partition.id)));
    let dates: Vec<String> = omitted.iter().map(|partition| partition.id.date_label()).collect();
    for Partition { id, newest_unix_s, .. } in omitted {
        let mut lost = LostRows::default();
        if table.schema.granularity.is_some() {
            lost.times_s = newest_unix_s.map(|max| Bounds { min: id.date.unix_seconds(), max });
            lost.partition = table.schema.has_unique_key.then_some(id);
        }
        table.add_loss(lost);
    }
    // The missing rows may then come from any source again. Without a key, that would duplicate the others.
    if table.schema.has_unique_key {
        table.sources.clear();
    }
    let rows = plural(format_count(total - table.rows()), "row");
    let cause = "no reachable node has an intact file; see `overlay doctor`";
    partial_table(&table.name, &format!("{rows} in the partitions from {}: {cause}", abbreviate(&dates)))
}

fn partial_table(name: &str, detail: &str) -> Omission {
    Omission::Table { table: name.to_owned(), description: format!("a part of table {name}: {detail}") }
}

#[cfg(test)]
mod tests {
    use overlay_core::Date;

    use super::*;

    #[test]
    fn a_rotation_reads_each_partition_once() {
        for (bytes, runs) in [(0, 1), (ROTATION_BYTES, 1), (ROTATION_BYTES + 1, 2), (u64::MAX, 30)] {
            for digest in 0..100 {
                let id = PartitionId { date: Date::NONE, digest };
                assert_eq!((7..7 + runs).filter(|run| Share::of_run(*run, bytes).contains(id)).count(), 1);
            }
        }
    }
}
