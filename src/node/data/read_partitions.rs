//! Reads partitions into memory until it is full.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread::{self, Scope, ScopedJoinHandle};

use overlay_core::PartitionId;
use overlay_core::stats::PartitionStats;
use overlay_engine::storage::disk_partition::PartitionOnDisk;
use overlay_engine::storage::store::{HeldPartition, Store};
use overlay_ingest::{Copies, Partition};

use crate::node::runtime::threads::begin_to_scan;

/// Where partitions are read from.
pub(crate) trait RowFiles: Sync {
    /// The partition as a file that can be read whenever it is needed; `None` if there is no such file.
    fn on_disk(&self, id: &PartitionId) -> Option<PartitionOnDisk>;

    /// The rows of a partition; `None` if it is not here.
    fn load(&self, id: &PartitionId) -> Result<Option<Partition>, overlay_ingest::Error>;
}

impl RowFiles for Copies {
    fn on_disk(&self, id: &PartitionId) -> Option<PartitionOnDisk> {
        PartitionOnDisk::new(&self.get(id)?, *id)
    }

    fn load(&self, id: &PartitionId) -> Result<Option<Partition>, overlay_ingest::Error> {
        let Some(cache) = self.get(id) else { return Ok(None) };
        cache.manifest().partition(id.date).map(|entry| cache.load(entry)).transpose()
    }
}

/// Loading went wrong in a way that only a person can mend; the node ends.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Data(#[from] overlay_ingest::Error),
    /// Only where there is no Parquet cache.
    #[error("the partitions placed on this node need about {needed} bytes of memory, data_bytes_max allows {max}")]
    TooLarge { needed: u64, max: u64 },
    #[error("loading was interrupted: {0}")]
    Interrupted(String),
}

/// What became of partitions that were to be loaded.
#[derive(Debug, Default)]
pub(crate) struct LoadOutcome {
    /// The statistics of those that were read.
    pub counted: BTreeMap<PartitionId, PartitionStats>,
    /// Those that cannot be read, or whose CSV files are others by now; they are not in the store.
    pub failed: BTreeMap<PartitionId, overlay_ingest::Error>,
}

/// Loads the partitions into the store until it takes `bytes_max`; those that are left it answers from their files.
/// Without files everything is loaded. Fails only if threads cannot work.
pub(crate) fn fill(
    store: &Store,
    files: &dyn RowFiles,
    ids: &[PartitionId],
    bytes_max: u64,
) -> Result<LoadOutcome, LoadError> {
    let room = AtomicU64::new(bytes_max.saturating_sub(store.memory_bytes()));
    let load = |id: &PartitionId, compact: &dyn Fn(Partition) -> Option<(Partition, HeldPartition)>| {
        let on_disk = files.on_disk(id);
        // The first that did not fit left no room, so that the others are not read in vain.
        if room.load(Ordering::Relaxed) == 0
            && let Some(on_disk) = on_disk
        {
            store.insert_on_disk(on_disk);
            return None;
        }
        let partition = match files.load(id).transpose()? {
            Ok(partition) => partition,
            Err(error) => return Some((*id, Err(error))),
        };
        let (partition, held) = compact(partition)?;
        let taken = room.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |room| room.checked_sub(held.memory_bytes));
        match on_disk {
            Some(on_disk) if taken.is_err() => {
                room.store(0, Ordering::Relaxed);
                store.insert_on_disk(on_disk);
            }
            _ => store.insert(held),
        }
        Some((*id, Ok(partition.stats)))
    };
    // Each decoding thread has a partner that allocates what stays in memory: between such blocks, the decoder's could
    // not be returned to the system. These are plain threads, because a rayon worker that waits for another pool steals
    // the next partition onto its own stack, and thousands of partitions overflow it.
    let next = AtomicUsize::new(0);
    let decode = || -> Result<Vec<_>, LoadError> {
        thread::scope(|scope| {
            let ((send_decoded, decoded), (send_held, held)) = (sync_channel::<Partition>(1), sync_channel(1));
            let partner = spawn(scope, "keep", move || {
                for partition in decoded {
                    let held = HeldPartition::new(&partition);
                    // Fails only if the decoding thread has panicked, which also ends this loop.
                    let _ = send_held.send((partition, held));
                }
            })?;
            let compact = |partition| send_decoded.send(partition).ok().and_then(|()| held.recv().ok());
            let taken = std::iter::from_fn(|| ids.get(next.fetch_add(1, Ordering::Relaxed)));
            let loaded = taken.filter_map(|id| load(id, &compact)).collect();
            drop(send_decoded);
            join(partner).map(|()| loaded)
        })
    };
    let width = thread::available_parallelism().map_or(1, usize::from).min(ids.len());
    let loaded: Vec<Result<Vec<_>, LoadError>> = thread::scope(|scope| {
        let decoders: Vec<_> = (0..width).map(|_| spawn(scope, "load", decode)).collect();
        decoders.into_iter().map(|decoder| join(decoder?)?).collect()
    });
    let loaded = loaded.into_iter().collect::<Result<Vec<_>, _>>()?;
    let mut filled = LoadOutcome::default();
    for (id, stats) in loaded.into_iter().flatten() {
        match stats {
            Ok(stats) => drop(filled.counted.insert(id, stats)),
            Err(error) => drop(filled.failed.insert(id, error)),
        }
    }
    Ok(filled)
}

/// Starts a thread that yields to queries.
fn spawn<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    work: impl FnOnce() -> T + Send + 'scope,
) -> Result<ScopedJoinHandle<'scope, T>, LoadError> {
    let started = thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, || {
        begin_to_scan();
        work()
    });
    started.map_err(|error| LoadError::Interrupted(error.to_string()))
}

/// Waits until the thread has exited, which frees the memory that it cached.
fn join<T>(thread: ScopedJoinHandle<'_, T>) -> Result<T, LoadError> {
    thread.join().map_err(|_| LoadError::Interrupted("a thread panicked".to_owned()))
}
