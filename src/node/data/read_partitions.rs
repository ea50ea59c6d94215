//! Loads partitions into memory in parallel, up to a memory limit.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread::{self, Scope, ScopedJoinHandle};

use overlay_core::PartitionId;
use overlay_core::stats::PartitionStats;
use overlay_engine::storage::disk_partition::PartitionOnDisk;
use overlay_engine::storage::store::{MemoryPartition, Store};
use overlay_ingest::{Partition, ReplicaStore};

use crate::node::runtime::threads::init_scan_thread;

/// A source of partition rows.
pub(crate) trait PartitionFiles: Sync {
    /// Returns the partition as a file that scans can read on demand, if there is one.
    fn on_disk(&self, id: &PartitionId) -> Option<PartitionOnDisk>;

    /// Loads a partition's rows. Returns `None` if this source does not have it.
    fn load(&self, id: &PartitionId) -> Result<Option<Partition>, overlay_ingest::Error>;
}

impl PartitionFiles for ReplicaStore {
    fn on_disk(&self, id: &PartitionId) -> Option<PartitionOnDisk> {
        PartitionOnDisk::new(&self.get(id)?, *id)
    }

    fn load(&self, id: &PartitionId) -> Result<Option<Partition>, overlay_ingest::Error> {
        let Some(cache) = self.get(id) else { return Ok(None) };
        cache.manifest().partition(id.date).map(|entry| cache.load(entry)).transpose()
    }
}

/// A loading error that requires operator action. The node exits.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Data(#[from] overlay_ingest::Error),
    /// The partitions do not fit in memory. Occurs only without a Parquet cache.
    #[error("the partitions placed on this node need about {needed} bytes of memory, but data_bytes_max is {max}")]
    TooLarge { needed: u64, max: u64 },
    #[error("the task that reads the partitions stopped unexpectedly: {0}")]
    Interrupted(String),
}

/// The outcome of loading partitions.
#[derive(Debug, Default)]
pub(crate) struct LoadOutcome {
    /// The statistics of the partitions that were read.
    pub stats: BTreeMap<PartitionId, PartitionStats>,
    /// The partitions that are unreadable or whose CSV files have changed. They are not in the store.
    pub failed: BTreeMap<PartitionId, overlay_ingest::Error>,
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
    let (mut groups, mut rows) = (Vec::<Vec<PartitionId>>::new(), 0);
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
) -> Result<LoadOutcome, LoadError> {
    let free_bytes = AtomicU64::new(bytes_max.saturating_sub(store.memory_bytes()));
    let load = |id: &PartitionId, compact: &dyn Fn(Partition) -> Option<(Partition, MemoryPartition)>| {
        let on_disk = files.on_disk(id);
        // The first partition that does not fit sets the free bytes to 0, so that the rest are not read needlessly.
        if free_bytes.load(Ordering::Relaxed) == 0
            && let Some(on_disk) = on_disk
        {
            store.insert_on_disk(on_disk);
            return None;
        }
        let partition = match files.load(id).transpose()? {
            Ok(partition) => partition,
            Err(error) => return Some((*id, Err(error))),
        };
        let (partition, compacted) = compact(partition)?;
        let reservation = free_bytes
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |free| free.checked_sub(compacted.memory_bytes));
        match on_disk {
            Some(on_disk) if reservation.is_err() => {
                free_bytes.store(0, Ordering::Relaxed);
                store.insert_on_disk(on_disk);
            }
            _ => store.insert(compacted),
        }
        Some((*id, Ok(partition.stats)))
    };
    // Each decoding thread has a partner thread that makes the long-lived allocations. If one thread did both, the
    // decoder's temporary memory would be interleaved with them and could not be returned to the system.
    //
    // These are plain threads instead of rayon pools. A rayon worker that waits for another pool steals the next
    // partition onto its own stack, so thousands of partitions would overflow the stack.
    let next_index = AtomicUsize::new(0);
    let decode = || -> Result<Vec<_>, LoadError> {
        thread::scope(|scope| {
            let ((send_decoded, decoded), (send_compacted, compacted)) =
                (sync_channel::<Partition>(1), sync_channel(1));
            let compactor = spawn(scope, "keep", move || {
                for partition in decoded {
                    let compacted = MemoryPartition::new(&partition);
                    // Fails only if the decoding thread has panicked, which also ends this loop.
                    let _ = send_compacted.send((partition, compacted));
                }
            })?;
            let compact = |partition| send_decoded.send(partition).ok().and_then(|()| compacted.recv().ok());
            let claimed_ids = std::iter::from_fn(|| ids.get(next_index.fetch_add(1, Ordering::Relaxed)));
            let loaded = claimed_ids.filter_map(|id| load(id, &compact)).collect();
            drop(send_decoded);
            join(compactor).map(|()| loaded)
        })
    };
    let thread_count = thread::available_parallelism().map_or(1, usize::from).min(ids.len());
    let results: Vec<Result<Vec<_>, LoadError>> = thread::scope(|scope| {
        let decoders: Vec<_> = (0..thread_count).map(|_| spawn(scope, "load", decode)).collect();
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

/// Starts a thread at reduced priority, so that loading does not delay queries.
fn spawn<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    work: impl FnOnce() -> T + Send + 'scope,
) -> Result<ScopedJoinHandle<'scope, T>, LoadError> {
    let spawn_result = thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, || {
        init_scan_thread();
        work()
    });
    spawn_result.map_err(|error| LoadError::Interrupted(error.to_string()))
}

/// Waits until the thread has exited, which frees the memory that it cached.
fn join<T>(thread: ScopedJoinHandle<'_, T>) -> Result<T, LoadError> {
    thread.join().map_err(|_| LoadError::Interrupted("a thread panicked".to_owned()))
}
