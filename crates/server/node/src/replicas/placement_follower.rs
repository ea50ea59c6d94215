//! Keeps a node's partitions in line with the placement: loads newly placed ones, and drops those that other nodes have
//! taken over. [`crate::configured::reload`] handles datasets that are ingested again while the node runs.
//!
//! Rows come from this node's own replicas, else from the datasets on its host, else from another node. A partition
//! that is unavailable from all three is skipped: queries report it as missing, and all other partitions are served. It
//! is retried every few seconds, and whenever the dataset is ingested again.
//!
//! Memory is filled up to `data_bytes_max`. Further partitions stay in their Parquet files, which each scan reads. If
//! they have no such file, neither a replica nor a cache, the node exits and reports how much memory it needs.
//!
//! Partitions that only earlier versions of a table have are always served from their files.
//!
//! A large set of partitions is served from its files at once, and loaded into memory in the background. So are the partitions
//! of a write that arrive during a load, because a small write would otherwise wait for the partitions of a large one. So are
//! replicas whose load turns out to be slow.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use overlay_cluster::routing::announcements::NodeState;
use overlay_cluster::routing::placement::Placement;
use overlay_core::PartitionId;
use overlay_core::memory;
use overlay_engine::storage::store::{PartitionStorage, Store};
use overlay_membership::Membership;
use overlay_runtime::memory_account::release_freed_memory;
use overlay_runtime::periodic;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{ObtainError, ReplicaTransfers, quarantine};
use crate::configured::local_datasets::HostData;
use crate::configured::local_partitions::LocalDataset;
use crate::configured::reload::DatasetReloader;
use crate::configured::source::estimate_memory_bytes;
use crate::partitions::{
    LoadError, PartitionFiles, Urgency, load_partitions, serve_from_disk, serve_if_slow, served_partitions,
};

/// The interval between checks for a newer cache.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before retrying a partition whose local files are unusable.
const LOCAL_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The delay before requesting a partition from other nodes again. They may still be loading it.
const FETCH_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of failed fetches after which the failure is no longer considered transient and is logged.
const LOG_AFTER_ATTEMPTS: u32 = 10;
/// The number of replicas created concurrently.
const CONCURRENT_FETCHES: usize = 2;
/// How long replicas are fetched before they are loaded and announced. Each round takes time proportional to the total
/// number of partitions, so rounds of a fixed size would make a repair quadratic.
const FETCH_ROUND_DURATION: Duration = Duration::from_secs(3);

/// The maximum number of rows that are loaded before they are served, and the approximate number that are loaded in the
/// background between two checks of the placement. Loading them takes a second or two.
const LOAD_ROWS: u64 = 8 << 20;

/// The number of restored partitions that are loaded between two checks of the placement.
const RESTORED_PARTITIONS: usize = 8;

/// The source of some partitions' rows.
type SharedFiles = Arc<dyn PartitionFiles + Send>;

/// The partitions that failed to load. Bounded by the total number of partitions.
type Retries = BTreeMap<PartitionId, Retry>;

/// The time of a partition's next attempt, and the number of attempts so far.
struct Retry {
    due_at: Instant,
    attempts: u32,
}

/// Follows the placement until the node stops or loading fails.
pub async fn follow_placement(
    transfers: Arc<ReplicaTransfers>,
    store: Arc<Store>,
    data: Arc<HostData>,
) -> Result<Infallible, LoadError> {
    let membership = Arc::clone(&transfers.node.membership);
    let mut placements = membership.placement().changes();
    let mut changes = membership.changes();
    let mut reloaders = DatasetReloader::for_each_dataset(&membership, &store, &data, transfers.threads);
    let loader = Loader { transfers, membership, store, data, deferred: Mutex::default(), historic: Mutex::default() };
    let mut retries = Retries::new();
    let mut polls = periodic(POLL_INTERVAL);
    loop {
        // This round sees all changes so far, whatever has started it.
        changes.mark_unchanged();
        let placement = placements.borrow_and_update().clone();
        if let Some(placement) = &placement {
            loader.follow_history();
            let required = loader.required_partitions(placement);
            retries.retain(|id, _| required.contains(id));
            let is_due = |id: &PartitionId| retries.get(id).is_none_or(|retry| retry.due_at <= Instant::now());
            let due = required.iter().copied().filter(is_due).collect();
            let load_result = loader.beside_writes(placement, loader.load_missing(&required, due, &retries)).await;
            // A file may have disappeared because a newer cache no longer lists it.
            let all_loaded = load_result.as_ref().is_ok_and(BTreeMap::is_empty);
            if !all_loaded && poll_reloads(&mut reloaders).await {
                retries.clear();
                continue;
            }
            for (id, error) in load_result? {
                schedule_retry(&mut retries, id, &error);
            }
            loader.drop_unneeded(placement, &required);
            reloaders.iter_mut().for_each(|reloader| reloader.drop_replaced(placement));
        }
        let has_deferred = match &placement {
            Some(placement) => loader.beside_writes(placement, loader.load_deferred()).await?,
            None => false,
        };
        // Neither channel can close: that would require the membership to be dropped, which also ends this task.
        loop {
            tokio::select! {
                biased;
                _ = polls.tick() => {}
                _ = placements.changed() => break,
                () = wait_for_changes(&loader.membership, &mut changes) => break,
                () = std::future::ready(()), if has_deferred => break,
            }
            let started = Instant::now();
            if poll_reloads(&mut reloaders).await {
                retries.clear();
                break;
            }
            // The membership signals every second, so a poll needs a round of its own only if it may have hidden that.
            let is_slow = started.elapsed() >= POLL_INTERVAL / 2;
            if is_slow || !retries.is_empty() || !loader.membership.placement().update_interval().is_zero() {
                break;
            }
        }
    }
}

/// Waits for a change of the membership. With many tables, it then waits for more, because a round visits all of them.
pub(super) async fn wait_for_changes(membership: &Membership, changes: &mut watch::Receiver<()>) {
    let _ = changes.changed().await;
    let interval = membership.placement().update_interval();
    if !interval.is_zero() {
        tokio::time::sleep(interval).await;
        changes.mark_unchanged();
    }
}

/// Returns whether any dataset was ingested again since the last poll.
async fn poll_reloads(reloaders: &mut [DatasetReloader]) -> bool {
    let mut has_changed = false;
    for reloader in reloaders {
        has_changed |= reloader.reload_if_changed().await;
    }
    has_changed
}

/// Skips a partition until its next retry. Other rows must not be served under its id, so a reported gap is the only
/// correct outcome.
fn schedule_retry(retries: &mut Retries, id: PartitionId, cause: &ObtainError) {
    let (delay, log_at_attempt, hint) = match cause {
        ObtainError::Local(error) => (LOCAL_RETRY_DELAY, 1, error.hint()),
        ObtainError::Remote(_) => (FETCH_RETRY_DELAY, LOG_AFTER_ATTEMPTS, None),
    };
    let attempts = retries.get(&id).map_or(0, |retry| retry.attempts).saturating_add(1);
    retries.insert(id, Retry { due_at: Instant::now() + delay, attempts });
    if attempts != log_at_attempt {
        return;
    }
    let date = id.date;
    let hint = hint.unwrap_or("ingest the dataset again, or restart the node");
    let error: &dyn std::error::Error = cause;
    tracing::error!(%date, error, hint, "cannot load this partition; skipping it");
}

/// Loads and drops the partitions of one node.
struct Loader {
    transfers: Arc<ReplicaTransfers>,
    membership: Arc<Membership>,
    store: Arc<Store>,
    data: Arc<HostData>,
    /// The partitions that are served from disk and have yet to be loaded. The last is loaded first, because queries
    /// favour recent data.
    deferred: Mutex<Vec<(Vec<PartitionId>, SharedFiles)>>,
    /// The partitions that only earlier versions have.
    historic: Mutex<BTreeSet<PartitionId>>,
}

impl Loader {
    /// Moves the partitions that have become historic out of memory, and loads those that an undo has restored.
    fn follow_history(&self) {
        let catalog = self.membership.catalog().snapshot();
        let historic = catalog.historic_partitions();
        let previous = std::mem::replace(&mut *self.historic.lock(), historic.clone());
        let files: SharedFiles = Arc::<overlay_storage::ReplicaStore>::clone(self.data.replicas());
        let restored = previous.difference(&historic).filter(|id| catalog.entry(id).is_some());
        let restored: Vec<PartitionId> = restored.filter(|id| files.on_disk(id).is_some()).copied().collect();
        let groups = restored.chunks(RESTORED_PARTITIONS).map(|group| (group.to_vec(), Arc::clone(&files)));
        self.deferred.lock().extend(groups);

        let in_memory = historic.iter().filter(|id| self.store.get_in_memory(id).is_some());
        let evicted: Vec<_> = in_memory.filter_map(|id| self.data.on_disk(id)).collect();
        if !evicted.is_empty() {
            evicted.into_iter().for_each(|file| self.store.insert_on_disk(file));
            self.announce_served();
        }
    }

    fn announce_served(&self) {
        self.membership.set_served_partitions(|| served_partitions(&self.store), self.membership.node_state().0);
    }

    /// Runs a step of the round that follows `placement`, and meanwhile serves the partitions that writes add to it.
    async fn beside_writes<T>(&self, placement: &Placement, step: impl Future<Output = T>) -> T {
        let (sender, step_end) = watch::channel(None);
        let step = async {
            let output = step.await;
            sender.send_replace(Some(Instant::now()));
            output
        };
        let (output, served) = futures::join!(step, self.serve_new_partitions(placement, step_end));
        if !served.is_empty() {
            let files: SharedFiles = Arc::<overlay_storage::ReplicaStore>::clone(self.data.replicas());
            let mut groups = serve_from_disk(&self.store, &*files, &served, memory::scaled_u64(LOAD_ROWS));
            if groups.is_empty() {
                groups.push(served);
            }
            self.deferred.lock().extend(groups.into_iter().map(|group| (group, Arc::clone(&files))));
        }
        output
    }

    /// Serves from disk the partitions that are placed here, and that `known` does not have at all. Returns them once the
    /// step has ended and none is waiting, or after one more round of fetches.
    ///
    /// The round that follows `known` does not touch them. The next one fetches any that remain, and reports failures.
    async fn serve_new_partitions(
        &self,
        known: &Placement,
        mut step_end: watch::Receiver<Option<Instant>>,
    ) -> Vec<PartitionId> {
        let mut placements = self.membership.placement().changes();
        placements.mark_changed();
        let mut seen = BTreeSet::new();
        // The latest come last and are served first, so that a write does not wait for all partitions of an earlier one.
        let mut waiting = Vec::new();
        let mut served = Vec::new();
        loop {
            let ended_at = *step_end.borrow_and_update();
            if ended_at.is_some_and(|ended_at| waiting.is_empty() || ended_at.elapsed() >= FETCH_ROUND_DURATION) {
                served.sort_unstable();
                return served;
            }
            if waiting.is_empty() || placements.has_changed().unwrap_or(false) {
                tokio::select! {
                    biased;
                    _ = placements.changed() => {}
                    _ = step_end.changed() => continue,
                }
                let Some(latest) = placements.borrow_and_update().clone() else { continue };
                for id in latest.partitions_on(self.membership.me()) {
                    if latest.added.contains(&id) && !known.replica_nodes.contains_key(&id) && seen.insert(id) {
                        waiting.push(id);
                    }
                }
            }
            if let Some(id) = waiting.pop()
                && self.store.find(&id).is_none()
                && self.data.replicas().get(&id).is_none()
                && self.transfers.obtain(id).await.is_ok()
                && let Some(file) = self.data.on_disk(&id)
            {
                self.store.insert_on_disk(file);
                self.announce_served();
                served.push(id);
            }
        }
    }

    /// Returns the partitions that this node should serve.
    ///
    /// These are the partitions placed on this node. Any other local replica is included too until all the nodes that
    /// it is placed on serve it, because it may be the only replica.
    ///
    /// A placed partition is excluded if this host's files for its date have changed. The files then have a new id,
    /// while the placement still uses the old one that other nodes report.
    fn required_partitions(&self, placement: &Placement) -> BTreeSet<PartitionId> {
        let local: BTreeSet<PartitionId> =
            self.data.datasets().iter().flat_map(|dataset| partition_ids(dataset)).collect();
        let catalog = self.membership.catalog().snapshot();
        let must_fetch = |id: &PartitionId| {
            // Partitions of imported tables have no source files on any host.
            if placement.added.contains(id) {
                return true;
            }
            let dataset = catalog.entry(id).and_then(|entry| entry.partition.table_id.get_in(self.data.datasets()));
            dataset.is_some_and(|dataset| {
                dataset.partitions().binary_search_by_key(&id.date, |partition| partition.id.date).is_err()
            })
        };
        let placed = placement.partitions_on(self.membership.me()).into_iter();
        let is_needed =
            |id: &PartitionId| placement.replica_nodes.contains_key(id) && !self.is_fully_replicated(placement, id);
        let mut required: BTreeSet<PartitionId> = placed.filter(|id| local.contains(id) || must_fetch(id)).collect();
        for id in self.data.replicas().ids() {
            if !required.contains(&id) && is_needed(&id) {
                required.insert(id);
            }
        }
        required
    }

    /// Returns whether all nodes on which the partition is placed are serving it.
    fn is_fully_replicated(&self, placement: &Placement, id: &PartitionId) -> bool {
        placement.replica_nodes.get(id).is_some_and(|nodes| self.membership.placement().is_held_by_all(id, nodes))
    }

    /// Loads the partitions in `due` that are not loaded yet. Returns those that could not be obtained, with the cause.
    async fn load_missing(
        &self,
        required: &BTreeSet<PartitionId>,
        due: BTreeSet<PartitionId>,
        retries: &Retries,
    ) -> Result<BTreeMap<PartitionId, ObtainError>, LoadError> {
        let membership = &self.membership;
        let store = &self.store;
        let data = &self.data;
        let loaded: BTreeSet<PartitionId> = store.ids().into_iter().collect();
        let mut missing: BTreeSet<PartitionId> = due.difference(&loaded).copied().collect();
        let (node_state, _) = membership.node_state();
        if missing.is_empty() {
            if matches!(node_state, NodeState::Waiting | NodeState::Loading) {
                membership.set_served_partitions(|| served_partitions(store), NodeState::Ready);
            }
            return Ok(BTreeMap::new());
        }
        let bytes_max = membership.config().limits.data_bytes_max;
        // Partitions parsed from CSV have no file that scans could read, so they must fit in memory and are loaded
        // first.
        let (csv_datasets, cached_datasets): (Vec<_>, Vec<_>) =
            data.datasets().iter().partition(|data| data.source().is_csv());
        let has_no_replica = |id: &PartitionId| data.replicas().get(id).is_none();
        let csv_memory_bytes =
            || estimate_memory(&csv_datasets, &required.iter().copied().filter(has_no_replica).collect());
        // Retries do not put the node in the loading state; they are announced only if they succeed.
        let has_first_attempts = !missing.iter().all(|id| retries.contains_key(id));
        if has_first_attempts {
            membership.set_served_partitions(|| served_partitions(store), NodeState::Loading);
        }
        let mut failures = BTreeMap::new();
        if csv_memory_bytes() > bytes_max {
            // The parsed partitions exceed the limit, perhaps after taking over those of other nodes. Create replicas,
            // which can stay on disk.
            self.obtain_replicas(missing.iter().copied().filter(has_no_replica), &mut failures).await;
            let needed = csv_memory_bytes();
            if needed > bytes_max {
                return Err(LoadError::TooLarge { needed, max: bytes_max });
            }
        }
        self.free_memory(estimate_memory(&csv_datasets, &missing), bytes_max);
        self.load_replicas(&mut missing, &mut failures, bytes_max).await?;
        for dataset in csv_datasets.into_iter().chain(cached_datasets) {
            let in_dataset: Vec<PartitionId> =
                partition_ids(dataset).into_iter().filter(|id| missing.contains(id)).collect();
            let errors = self.load_into_store(in_dataset.clone(), dataset.snapshot(), bytes_max).await?;
            missing.retain(|id| in_dataset.binary_search(id).is_err() || errors.contains_key(id));
            failures.extend(errors.into_iter().map(|(id, error)| (id, ObtainError::Local(error))));
        }
        // Fetch in rounds, so that fetched partitions are served promptly and placement changes take effect.
        let started = Instant::now();
        self.obtain_replicas(
            missing.iter().copied().take_while(|_| started.elapsed() < FETCH_ROUND_DURATION),
            &mut failures,
        )
        .await;
        self.load_replicas(&mut missing, &mut failures, bytes_max).await?;
        failures.retain(|id, _| missing.contains(id));
        if missing.len() > failures.len() {
            membership.set_served_partitions(|| served_partitions(store), NodeState::Loading);
            return Ok(failures);
        }
        if !has_first_attempts && store.ids().len() == loaded.len() {
            return Ok(failures);
        }
        membership.set_served_partitions(|| served_partitions(store), NodeState::Ready);
        tracing::info!(
            partitions = store.ids().len(),
            on_disk = store.ids_on_disk().len(),
            rows = store.rows(),
            bytes = store.memory_bytes(),
            "ready"
        );
        Ok(failures)
    }

    /// Loads the `missing` partitions of which this node has a replica, and removes them from `missing`. Corrupt
    /// replicas are quarantined.
    async fn load_replicas(
        &self,
        missing: &mut BTreeSet<PartitionId>,
        failures: &mut BTreeMap<PartitionId, ObtainError>,
        bytes_max: u64,
    ) -> Result<(), LoadError> {
        let replicas = self.data.replicas();
        let replicated: Vec<PartitionId> = missing.iter().copied().filter(|id| replicas.get(id).is_some()).collect();
        let load = self.load_into_store(replicated.clone(), Arc::clone(replicas), bytes_max);
        let unreadable = serve_if_slow(&self.store, &**replicas, &replicated, load, || self.announce_served()).await?;
        missing.retain(|id| replicated.binary_search(id).is_err() || unreadable.contains_key(id));
        for (id, error) in unreadable {
            if error.is_corruption() {
                quarantine(replicas, &id, &error);
            }
            failures.insert(id, ObtainError::Local(error));
        }
        Ok(())
    }

    /// Makes partitions available in the store and returns those that could not be read.
    async fn load_into_store(
        &self,
        mut partitions: Vec<PartitionId>,
        files: Arc<impl PartitionFiles + Send + 'static>,
        bytes_max: u64,
    ) -> Result<BTreeMap<PartitionId, overlay_storage::Error>, LoadError> {
        partitions.retain(|id| {
            let file = self.historic.lock().contains(id).then(|| files.on_disk(id)).flatten();
            file.map(|file| self.store.insert_on_disk(file)).is_none()
        });
        let groups = serve_from_disk(&self.store, &*files, &partitions, memory::scaled_u64(LOAD_ROWS));
        if groups.is_empty() {
            return self.load_now(partitions, files, bytes_max, Urgency::Unserved).await;
        }
        self.deferred.lock().extend(groups.into_iter().map(|group| (group, Arc::clone(&files) as SharedFiles)));
        Ok(BTreeMap::new())
    }

    /// Loads one group of deferred partitions. Returns `false` if there was none.
    async fn load_deferred(&self) -> Result<bool, LoadError> {
        let Some((mut partitions, files)) = self.deferred.lock().pop() else { return Ok(false) };
        let store = &self.store;
        let is_on_disk = |id: &PartitionId| matches!(store.find(id), Some(PartitionStorage::OnDisk(_)));
        partitions.retain(|id| is_on_disk(id) && !self.historic.lock().contains(id));
        let bytes_max = self.membership.config().limits.data_bytes_max;
        // The next round finds an unreadable partition missing, and then reports or repairs it.
        for id in self.load_now(partitions.clone(), files, bytes_max, Urgency::ServedFromDisk).await?.keys() {
            self.store.remove(id);
        }

        let mut deferred = self.deferred.lock();
        // A partition stays on disk only if memory is full.
        if partitions.iter().any(is_on_disk) {
            deferred.clear();
        }
        if deferred.is_empty() {
            self.announce_served();
            tracing::info!(on_disk = store.ids_on_disk().len(), bytes = store.memory_bytes(), "loaded into memory");
        }
        Ok(true)
    }

    /// Loads partitions into memory as far as they fit, and returns those that could not be read.
    async fn load_now(
        &self,
        partitions: Vec<PartitionId>,
        files: SharedFiles,
        bytes_max: u64,
        urgency: Urgency,
    ) -> Result<BTreeMap<PartitionId, overlay_storage::Error>, LoadError> {
        if partitions.is_empty() {
            return Ok(BTreeMap::new());
        }
        let store = Arc::clone(&self.store);
        let load = move || load_partitions(&store, &*files, &partitions, bytes_max, urgency);
        let result = self.transfers.threads.run_blocking(load).await;
        let outcome = result.map_err(|error| LoadError::Interrupted(error.to_string()))??;
        // Decoding temporarily needs several times the memory of the loaded data.
        release_freed_memory();
        self.membership.add_partition_stats(&outcome.stats);
        Ok(outcome.failed)
    }

    /// Creates replicas from this host's files or from other nodes. A failure is recorded only if the partition has no
    /// local error already.
    async fn obtain_replicas(
        &self,
        partitions: impl Iterator<Item = PartitionId>,
        failures: &mut BTreeMap<PartitionId, ObtainError>,
    ) {
        let fetches = stream::iter(partitions)
            .map(|id| async move { (id, self.transfers.obtain(id).await) })
            .buffer_unordered(CONCURRENT_FETCHES);
        for (id, outcome) in fetches.collect::<Vec<_>>().await {
            if let Err(error) = outcome {
                failures.entry(id).or_insert(error);
            }
        }
    }

    /// Moves partitions out of memory, to be read from their files, until `needed` more bytes fit.
    fn free_memory(&self, needed: u64, bytes_max: u64) {
        let on_disk: BTreeSet<PartitionId> = self.store.ids_on_disk().into_iter().collect();
        let mut used_bytes = self.store.memory_bytes();
        for id in self.store.ids().into_iter().filter(|id| !on_disk.contains(id)) {
            if used_bytes.saturating_add(needed) <= bytes_max {
                return;
            }
            if let Some(file) = self.data.on_disk(&id) {
                used_bytes = used_bytes
                    .saturating_sub(self.store.get_in_memory(&id).map_or(0, |partition| partition.memory_bytes));
                self.store.insert_on_disk(file);
            }
        }
    }

    /// Drops the partitions that are no longer required, but only once all their new replica nodes report serving them.
    fn drop_unneeded(&self, placement: &Placement, required: &BTreeSet<PartitionId>) {
        let membership = &self.membership;
        let store = &self.store;
        let mut has_dropped = false;
        for id in store.ids() {
            if required.contains(&id) {
                continue;
            }
            // A partition that is still placed here is kept, even though it is not required. This happens if this
            // host's files have changed, but other nodes still report the old id.
            let is_placed_here = placement.replica_nodes.get(&id).is_some_and(|nodes| nodes.contains(membership.me()));
            if !is_placed_here && self.is_fully_replicated(placement, &id) {
                store.remove(&id);
                has_dropped = true;
            }
        }
        if has_dropped {
            release_freed_memory();
            membership.set_served_partitions(|| served_partitions(store), NodeState::Ready);
        }
    }
}

fn partition_ids(data: &LocalDataset) -> Vec<PartitionId> {
    data.partitions().iter().map(|partition| partition.id).collect()
}

/// Estimates the memory needed by those `partitions` that belong to `datasets`.
fn estimate_memory(datasets: &[&Arc<LocalDataset>], partitions: &BTreeSet<PartitionId>) -> u64 {
    let dataset_bytes = |data: &&Arc<LocalDataset>| -> u64 {
        let dataset_partitions = data.partitions();
        let selected = dataset_partitions.iter().filter(|partition| partitions.contains(&partition.id));
        selected
            .map(|partition| {
                estimate_memory_bytes(partition.stats.as_ref().map(|stats| stats.rows), partition.csv_bytes)
            })
            .sum()
    };
    datasets.iter().map(dataset_bytes).sum()
}
