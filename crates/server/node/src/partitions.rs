//! Reads the files of partitions, and loads them into memory in parallel, up to a memory limit.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::Duration;

use overlay_cluster::routing::KnownPartition;
use overlay_core::PartitionId;
use overlay_core::memory;
use overlay_core::stats::PartitionStats;
use overlay_engine::storage::disk_partition::PartitionOnDisk;
use overlay_engine::storage::store::{MemoryPartition, Store};
use overlay_membership::ServedPartitions;
use overlay_runtime::threads::{init_load_thread, init_scan_thread};
use overlay_storage::{Partition, PartitionEntry, PartitionReplica, ReplicaStore};

/// The most values (rows times columns) and partitions that are encoded together. A larger group shares more, but is
/// held in full before it is charged to the memory limit: about 60 MB per thread for air-quality data.
const GROUP_VALUES_MAX: u64 = 1 << 26;
const GROUP_PARTITIONS_MAX: usize = 256;

/// The time after which partitions that are still being loaded are served from their files. It is less than any timeout of
/// those who wait for them: writes, flushes and handovers.
const UNSERVED_TIME_MAX: Duration = Duration::from_secs(5);

/// A source of partition rows.
pub(crate) trait PartitionFiles: Sync {
    /// Returns the partition as a file that scans can read on demand, if there is one.
    fn on_disk(&self, id: &PartitionId) -> Option<PartitionOnDisk>;

    /// Loads a partition's rows. Returns `None` if this source does not have it.
    fn load(&self, id: &PartitionId) -> Result<Option<Partition>, overlay_storage::Error>;
}

impl PartitionFiles for ReplicaStore {
    fn on_disk(&self, id: &PartitionId) -> Option<PartitionOnDisk> {
        PartitionOnDisk::new(&self.get(id)?, *id)
    }

    fn load(&self, id: &PartitionId) -> Result<Option<Partition>, overlay_storage::Error> {
        let Some(cache) = self.get(id) else { return Ok(None) };
        cache.manifest().partition(id.date).map(|entry| cache.load(entry)).transpose()
    }
}

/// A loading error that requires operator action. The node exits.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Data(#[from] overlay_storage::Error),
    /// The partitions do not fit in memory. Occurs only without a Parquet cache.
    #[error("the partitions placed on this node need about {needed} bytes of memory, but data_bytes_max is {max}")]
    TooLarge { needed: u64, max: u64 },
    #[error("the task that reads the partitions stopped unexpectedly: {0}")]
    Interrupted(String),
}

/// Whether queries must wait for the partitions that are being loaded.
#[derive(Clone, Copy)]
pub(crate) enum Urgency {
    Unserved,
    ServedFromDisk,
}

/// The outcome of loading partitions.
#[derive(Debug, Default)]
pub(crate) struct LoadOutcome {
    /// The statistics of the partitions that were read.
    pub stats: BTreeMap<PartitionId, PartitionStats>,
    /// The partitions that are unreadable or whose CSV files have changed. They are not in the store.
    pub failed: BTreeMap<PartitionId, overlay_storage::Error>,
}

/// Registers the partitions to be scanned from their files, so that they can be served before they are loaded. Returns
/// them in groups of about `group_rows` rows.
///
/// Does nothing and returns no group if they have at most `group_rows` rows together, or if one has no file.
pub(crate) fn serve_from_disk(
    store: &Store,
    files: &dyn PartitionFiles,
    ids: &[PartitionId],
    group_rows: u64,
) -> Vec<Vec<PartitionId>> {
    let partitions: Vec<PartitionOnDisk> = ids.iter().filter_map(|id| files.on_disk(id)).collect();
    if partitions.len() < ids.len() || partitions.iter().map(PartitionOnDisk::rows).sum::<u64>() <= group_rows {
        return Vec::new();
    }
    let mut groups = Vec::<Vec<PartitionId>>::new();
    let mut rows = 0;
    for partition in partitions {
        match groups.last_mut() {
            Some(group) if rows < group_rows => group.push(partition.id()),
            _ => {
                groups.push(vec![partition.id()]);
                rows = 0;
            }
        }
        rows += partition.rows();
        store.insert_on_disk(partition);
    }
    groups
}

/// Awaits `load`, which puts the partitions `ids` into `store` and returns those that it cannot read. If that is slow, as on
/// a busy machine, they are served from their files meanwhile. `announce` publishes the contents of the store.
pub(crate) async fn serve_if_slow<E>(
    store: &Store,
    files: &dyn PartitionFiles,
    ids: &[PartitionId],
    load: impl Future<Output = Result<BTreeMap<PartitionId, E>, LoadError>>,
    announce: impl Fn(),
) -> Result<BTreeMap<PartitionId, E>, LoadError> {
    // Once the load has begun, a file could replace a partition that is already in memory.
    ids.iter().filter_map(|id| files.on_disk(id)).for_each(|file| store.insert_on_disk(file));
    let mut load = std::pin::pin!(load);
    let unreadable = match tokio::time::timeout(UNSERVED_TIME_MAX, &mut load).await {
        Ok(outcome) => outcome?,
        Err(_) => {
            announce();
            load.await?
        }
    };
    for id in unreadable.keys() {
        store.remove(id);
    }
    if !unreadable.is_empty() {
        announce();
    }
    Ok(unreadable)
}

/// Loads partitions until the store uses `bytes_max` of memory, and registers the rest to be scanned from their files.
/// Partitions without such a file are always loaded.
///
/// # Errors
/// Fails only if a thread cannot start or panics.
pub(crate) fn load_partitions(
    store: &Store,
    files: &dyn PartitionFiles,
    ids: &[PartitionId],
    bytes_max: u64,
    urgency: Urgency,
) -> Result<LoadOutcome, LoadError> {
    let free_bytes = AtomicU64::new(bytes_max.saturating_sub(store.memory_bytes()));
    let load = |group: &[PartitionId]| -> Result<Vec<_>, LoadError> {
        // The first partition that does not fit sets the free bytes to 0, so that the rest are not read needlessly.
        let is_full = free_bytes.load(Ordering::Relaxed) == 0;
        let mut ids = Vec::new();
        for id in group {
            match files.on_disk(id).filter(|_| is_full) {
                Some(on_disk) => store.insert_on_disk(on_disk),
                None => ids.push(*id),
            }
        }
        let (partitions, mut results) = encode(files, &ids, urgency)?;
        for partition in partitions {
            results.push((partition.id, Ok(partition.stats.clone())));
            let reservation = free_bytes
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |free| free.checked_sub(partition.memory_bytes));
            match files.on_disk(&partition.id) {
                Some(on_disk) if reservation.is_err() => {
                    free_bytes.store(0, Ordering::Relaxed);
                    store.insert_on_disk(on_disk);
                }
                _ => store.insert(partition),
            }
        }
        Ok(results)
    };
    // These are plain threads instead of rayon pools. A rayon worker that waits for another pool steals the next
    // partition onto its own stack, so thousands of partitions would overflow the stack.
    let cores = thread::available_parallelism().map_or(1, usize::from);
    // Each thread has a partner, and both hold a decoded partition.
    let thread_count = cores.min(memory::threads_max() / 2).min(ids.len());
    let groups = group(files, ids, thread_count);
    let next_index = AtomicUsize::new(0);
    let decode = || -> Result<Vec<_>, LoadError> {
        let claimed_groups = std::iter::from_fn(|| groups.get(next_index.fetch_add(1, Ordering::Relaxed)));
        Ok(claimed_groups.map(|group| load(group)).collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
    };
    let results: Vec<Result<Vec<_>, LoadError>> = thread::scope(|scope| {
        let decoders: Vec<_> = (0..thread_count).map(|_| spawn(scope, "load", urgency, decode)).collect();
        decoders.into_iter().map(|decoder| join(decoder?)?).collect()
    });
    let results = results.into_iter().collect::<Result<Vec<_>, _>>()?;
    let mut outcome = LoadOutcome::default();
    for (id, stats) in results.into_iter().flatten() {
        match stats {
            Ok(stats) => drop(outcome.stats.insert(id, stats)),
            Err(error) => drop(outcome.failed.insert(id, error)),
        }
    }
    Ok(outcome)
}

/// Divides partitions into the groups that are encoded together, at least one for each thread.
fn group<'a>(files: &dyn PartitionFiles, ids: &'a [PartitionId], thread_count: usize) -> Vec<&'a [PartitionId]> {
    let values = |id| files.on_disk(id).map_or(0, |file| file.rows() * file.schema().columns.len() as u64);
    let length_max = ids.len().div_ceil(thread_count.max(1)).min(GROUP_PARTITIONS_MAX);
    let mut groups = Vec::new();
    let mut rest = ids;
    while !rest.is_empty() {
        let mut total = 0;
        let fitting = rest.iter().take(length_max).take_while(|id| {
            total += values(id);
            total <= memory::scaled_u64(GROUP_VALUES_MAX)
        });
        let (group, later) = rest.split_at(fitting.count().max(1));
        groups.push(group);
        rest = later;
    }
    groups
}

/// The statistics of partitions, or the reasons why they could not be read.
type ReadResults = Vec<(PartitionId, Result<PartitionStats, overlay_storage::Error>)>;

/// Reads and encodes a group of partitions. Also returns the errors of those that are unreadable.
///
/// A partner thread makes the long-lived allocations. If one thread did both, the decoder's temporary memory would be
/// interleaved with them and could not be returned to the system.
fn encode(
    files: &dyn PartitionFiles,
    ids: &[PartitionId],
    urgency: Urgency,
) -> Result<(Vec<MemoryPartition>, ReadResults), LoadError> {
    thread::scope(|scope| {
        let (sender, decoded) = sync_channel::<Partition>(0);
        let encoder = spawn(scope, "keep", urgency, move || MemoryPartition::new_all(decoded))?;
        let mut errors = Vec::new();
        for id in ids {
            match files.load(id) {
                // Sending fails only if the partner has panicked, which `join` reports.
                Ok(Some(partition)) => drop(sender.send(partition)),
                Ok(None) => {}
                Err(error) => errors.push((*id, Err(error))),
            }
        }
        drop(sender);
        Ok((join(encoder)?, errors))
    })
}

/// Starts a thread, at reduced priority if nothing waits for it.
fn spawn<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    urgency: Urgency,
    work: impl FnOnce() -> T + Send + 'scope,
) -> Result<ScopedJoinHandle<'scope, T>, LoadError> {
    let spawn_result = thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, move || {
        match urgency {
            Urgency::Unserved => init_scan_thread(),
            Urgency::ServedFromDisk => init_load_thread(),
        }
        work()
    });
    spawn_result.map_err(|error| LoadError::Interrupted(error.to_string()))
}

/// Waits until the thread has exited, which frees the memory that it cached.
fn join<T>(thread: ScopedJoinHandle<'_, T>) -> Result<T, LoadError> {
    thread.join().map_err(|_| LoadError::Interrupted("a thread panicked".to_owned()))
}

/// Reads the file of a replica. Returns `None` if `store` does not have the partition.
pub fn read_replica(
    store: &ReplicaStore,
    id: &PartitionId,
) -> Result<Option<PartitionReplica>, overlay_storage::Error> {
    let Some(cache) = store.get(id) else { return Ok(None) };
    cache.manifest().partition(id.date).map(|entry| PartitionReplica::from_dir(&cache, entry)).transpose()
}

/// Returns the catalog metadata of a partition of an imported table.
pub fn to_known_partition(entry: &PartitionEntry) -> KnownPartition {
    let stats = Some(entry.stats.clone());
    KnownPartition { id: entry.id, table_id: Default::default(), csv_bytes: entry.csv_bytes, stats }
}

/// Lists the partitions in `store` for an announcement.
pub fn served_partitions(store: &Store) -> ServedPartitions {
    ServedPartitions { all: store.ids(), on_disk: store.ids_on_disk() }
}
