//! Writes the files of [summaries](overlay_engine::summary) into the directories of replicas, one block at a time.
//!
//! A replica is examined once after it appears or the node starts. It is examined again if a scan reports a block.
//! Scans compute what no file has, so skipping a file costs only time.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use datafusion::error::DataFusionError;
use futures::FutureExt;
use overlay_cluster::tables::compaction::DueJobs;
use overlay_core::PartitionId;
use overlay_engine::segment::Resolution;
use overlay_engine::storage::store::{PartitionStorage, Store};
use overlay_engine::summary::{BlockId, BlockSource, ROWS_MIN, Summaries, may_have_frequent_rows};
use overlay_host::files;
use overlay_membership::Membership;
use overlay_results::billing::Billing;
use overlay_runtime::environment::Threads;
use overlay_runtime::periodic;
use overlay_storage::{ReplicaStore, summary_file};
use tokio::task::JoinError;
use tokio::time::Instant;

/// The interval between passes, and the time after which a pass starts no further partition.
const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a new partition waits, because a series of writes may replace it at once.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// The delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(300);
/// The consecutive failures after which a replica is skipped until the node restarts.
const FAILURES_MAX: u32 = 3;
/// The free space below which no file is written. Even the largest file leaves half of it for rows.
const FREE_BYTES_MIN: u64 = 2 * summary_file::BYTES_MAX as u64;

/// Maintains the summaries of one node.
pub struct Summarizer {
    pub membership: Arc<Membership>,
    pub store: Arc<Store>,
    pub summaries: Arc<Summaries>,
    pub billing: Arc<Billing>,
    pub threads: Threads,
}

#[derive(Debug, thiserror::Error)]
enum SummaryError {
    #[error(transparent)]
    Compute(#[from] DataFusionError),
    #[error(transparent)]
    Write(#[from] overlay_storage::Error),
    #[error(transparent)]
    Interrupted(#[from] JoinError),
}

impl Summarizer {
    /// Runs until the node stops. Without `replicas`, it only drops the cached blocks of partitions that are gone.
    pub async fn run(self, replicas: Option<Arc<ReplicaStore>>) -> Infallible {
        let mut schedule = Schedule::default();
        if let Some(replicas) = &replicas {
            schedule.follow(&replicas.ids(), Instant::now());
        }
        let mut compactions = DueJobs::default();
        let mut passes = periodic(PASS_INTERVAL);
        loop {
            passes.tick().await;
            self.summaries.retain(|id| self.store.find(id).is_some());
            if let Some(replicas) = &replicas {
                schedule.follow(&replicas.ids(), Instant::now() + QUIET_PERIOD);
            }
            let mut reported = BTreeSet::new();
            for block in self.summaries.outdated() {
                if schedule.may_have_file(&block) {
                    reported.insert(block.partition);
                } else {
                    self.summaries.discard_outdated(&block);
                }
            }
            if let Some(replicas) = &replicas {
                let due = self.select(&mut schedule, &reported, &mut compactions);
                self.update_partitions(replicas, &mut schedule, due).await;
            }
        }
    }

    /// Returns the partitions to examine now, newest first. Scans have asked for files of those in `reported`.
    fn select(
        &self,
        schedule: &mut Schedule,
        reported: &BTreeSet<PartitionId>,
        compactions: &mut DueJobs,
    ) -> Vec<PartitionId> {
        let mut selected = Vec::new();
        for id in schedule.due(reported, Instant::now()) {
            match self.store.find(&id) {
                Some(partition) if may_have_files(&partition) => selected.push(id),
                Some(_) => schedule.record_files(&id, Vec::new()),
                None => {}
            }
        }
        if selected.is_empty() {
            return selected;
        }
        let catalog = self.membership.catalog().snapshot();
        compactions.update(self.membership.catalog().current(), &self.membership.config().team_ranges());
        let inputs = BTreeSet::from_iter(compactions.jobs().flat_map(|job| &job.inputs).map(|input| input.metadata.id));
        // A compaction can be held up for long, so its inputs get files if they are being read.
        selected.retain(|id| catalog.is_current(id) && (reported.contains(id) || !inputs.contains(id)));
        selected
    }

    async fn update_partitions(&self, replicas: &Arc<ReplicaStore>, schedule: &mut Schedule, due: Vec<PartitionId>) {
        let started = Instant::now();
        for id in due {
            if started.elapsed() >= PASS_INTERVAL {
                return;
            }
            let Some(partition) = self.store.find(&id) else { continue };
            match self.update_partition(replicas, schedule, &partition).await {
                Ok(Some(files)) => schedule.record_files(&id, files),
                Ok(None) => return,
                Err(_) if replicas.get(&id).is_none() => {}
                Err(error) => {
                    if !schedule.has_failures() {
                        let error: &dyn std::error::Error = &error;
                        let hint = "results are not affected, but queries may be slower; check the disk";
                        tracing::warn!(partition = %id, error, hint, "cannot write the summary of a partition");
                    }
                    schedule.record_failure(&id, Instant::now());
                }
            }
        }
    }

    /// Brings the files of a partition up to date, and returns their blocks. Returns `None` if disk space is short.
    async fn update_partition(
        &self,
        replicas: &Arc<ReplicaStore>,
        schedule: &Schedule,
        partition: &PartitionStorage,
    ) -> Result<Option<Vec<BlockId>>, SummaryError> {
        let mut files = Vec::new();
        for resolution in [Resolution::Hour, Resolution::Zone] {
            for block in BlockSource::all(&self.summaries, partition, partition.schema(), resolution) {
                if !self.has_disk_space() {
                    return Ok(None);
                }
                let id = block.id();
                if schedule.may_have_file(&id) && self.update_block(replicas, block).await? {
                    files.push(id);
                }
            }
            // Hourly data has no files at all.
            if files.is_empty() {
                break;
            }
        }
        Ok(Some(files))
    }

    /// Writes the file of a block unless it is up to date. Returns `false` if the block is not worth one.
    async fn update_block(&self, replicas: &Arc<ReplicaStore>, block: BlockSource) -> Result<bool, SummaryError> {
        let id = block.id();
        let files = Arc::clone(replicas);
        let is_intact = self.threads.run_blocking(move || files.has_summary(&id.partition, &id.file_stem())).await?;
        if is_intact && !self.summaries.has_unwritten_layout(&id) {
            // A scan may have missed the file while it was being written.
            self.summaries.discard_outdated(&id);
            return Ok(true);
        }
        let Some(content) = self.encode(block).await? else { return Ok(false) };
        let files = Arc::clone(replicas);
        self.threads.run_blocking(move || files.write_summary(&id.partition, &id.file_stem(), &content)).await??;
        Ok(true)
    }

    /// Encodes a block in time slices that are scheduled and billed like those of a compaction.
    async fn encode(&self, block: BlockSource) -> Result<Option<Vec<u8>>, SummaryError> {
        let partition = block.id().partition;
        let mut encoding = block.encode().boxed();
        loop {
            let slice = self.threads.run_blocking(move || (encoding.as_mut().now_or_never(), encoding));
            match self.billing.run_write_job(&partition, None, slice).await? {
                (Some(content), _) => return Ok(content?),
                (None, rest) => encoding = rest,
            }
        }
    }

    fn has_disk_space(&self) -> bool {
        let state_dir = self.membership.state_dir();
        let space = files::disk_space(state_dir.path()).ok();
        // Some file systems report no size.
        !state_dir.disk().is_full() && space.is_none_or(|space| space.total == 0 || space.free >= FREE_BYTES_MIN)
    }
}

fn may_have_files(partition: &PartitionStorage) -> bool {
    let table = partition.schema();
    partition.rows() >= ROWS_MIN && may_have_frequent_rows(partition.stats(), table) && !table.is_time_a_date()
}

/// Decides when each replica is examined. It has one entry per replica.
#[derive(Default)]
struct Schedule(BTreeMap<PartitionId, Progress>);

struct Progress {
    due_at: Instant,
    failures: u32,
    /// The blocks that are worth a file, once the replica has been examined.
    files: Option<Vec<BlockId>>,
}

impl Schedule {
    /// Keeps exactly `replicas`, which must ascend. The new ones wait until `due_at`.
    fn follow(&mut self, replicas: &[PartitionId], due_at: Instant) {
        if self.0.keys().eq(replicas) {
            return;
        }
        self.0.retain(|id, _| replicas.binary_search(id).is_ok());
        for id in replicas {
            self.0.entry(*id).or_insert(Progress { due_at, failures: 0, files: None });
        }
    }

    /// Returns the replicas that are new or `reported` and need not wait, newest first.
    fn due(&self, reported: &BTreeSet<PartitionId>, now: Instant) -> Vec<PartitionId> {
        let mut due = Vec::new();
        for (id, Progress { due_at, failures, files }) in self.0.iter().rev() {
            if *due_at <= now && (files.is_none() || (1..FAILURES_MAX).contains(failures) || reported.contains(id)) {
                due.push(*id);
            }
        }
        due
    }

    fn may_have_file(&self, block: &BlockId) -> bool {
        let Some(progress) = self.0.get(&block.partition) else { return false };
        progress.files.as_ref().is_none_or(|files| files.contains(block))
    }

    fn has_failures(&self) -> bool {
        self.0.values().any(|progress| progress.failures > 0)
    }

    fn record_files(&mut self, id: &PartitionId, files: Vec<BlockId>) {
        let Some(progress) = self.0.get_mut(id) else { return };
        progress.files = Some(files);
        progress.failures = 0;
    }

    fn record_failure(&mut self, id: &PartitionId, now: Instant) {
        let Some(progress) = self.0.get_mut(id) else { return };
        progress.due_at = now + RETRY_DELAY;
        progress.failures += 1;
        if progress.failures >= FAILURES_MAX {
            progress.files = Some(Vec::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::Date;

    use super::*;

    const ID: PartitionId = PartitionId { date: Date::NONE, digest: 1 };
    const BLOCK: BlockId = BlockId { partition: ID, resolution: Resolution::Hour, index: 0 };

    #[test]
    fn examines_replica_again_only_if_reported() {
        let start = Instant::now();
        let later = start + QUIET_PERIOD;
        let mut schedule = Schedule::default();
        schedule.follow(&[ID], later);
        assert!(schedule.due(&BTreeSet::from([ID]), start).is_empty());
        assert_eq!(schedule.due(&BTreeSet::new(), later), [ID]);

        schedule.record_files(&ID, vec![BLOCK]);
        assert!(schedule.due(&BTreeSet::new(), later).is_empty());
        assert_eq!(schedule.due(&BTreeSet::from([ID]), later), [ID]);
        assert!(schedule.may_have_file(&BLOCK));
        assert!(!schedule.may_have_file(&BlockId { index: 1, ..BLOCK }));

        schedule.follow(&[], later);
        assert!(!schedule.may_have_file(&BLOCK));
    }

    #[test]
    fn delays_and_limits_retries() {
        let mut now = Instant::now();
        let mut schedule = Schedule::default();
        schedule.follow(&[ID], now);
        for _ in 0..FAILURES_MAX {
            assert_eq!(schedule.due(&BTreeSet::new(), now), [ID]);
            schedule.record_failure(&ID, now);
            assert!(schedule.due(&BTreeSet::from([ID]), now).is_empty());
            now += RETRY_DELAY;
        }
        assert!(schedule.due(&BTreeSet::new(), now).is_empty());
        assert!(!schedule.may_have_file(&BLOCK));
    }
}
