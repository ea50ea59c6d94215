//! Shows queries the rows that the tail has updated.
//!
//! A snapshot replaces each partition or run that may have such rows by a *patch*: a copy on the Leader, with its own id.
//! Queries therefore still read immutable partitions with disjoint keys. A copy is made only when a plan reads it, from
//! the previous one, and shares the zones without updates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::RecordBatch;
use overlay_cluster::routing::TableId;
use overlay_core::api::failure::Failure;
use overlay_core::memory;
use overlay_core::pinned_table::PinnedPartition;
use overlay_core::stats::PartitionStats;
use overlay_core::{PartitionId, TableSchema, Team};
use overlay_engine::storage::store::MemoryPartition;
use overlay_storage::rows::sort_rows;
use tokio::sync::Mutex;
use xxhash_rust::xxh3::xxh3_128;

use super::key_index::{overlap, time_bounds};
use super::lookup::{PartitionLoader, SortedRows};
use crate::write::writer::JobSize;

/// The memory of a table's newest copies from which a query has its log flushed instead.
const PATCHED_BYTES_MAX: u64 = 256 << 20;
/// The number of copies that are kept of each partition. A query with an older snapshot starts from the original.
const COPIES_MAX: usize = 4;

/// Complete rows that replace those with their keys.
#[derive(Clone)]
pub struct Updates {
    pub rows: Arc<SortedRows>,
    /// Unique in this process, and greater for later updates.
    pub sequence: u64,
}

/// The copies of each partition that have a log's updates from one segment on. The newest comes last.
pub type PatchCache = Mutex<BTreeMap<PartitionId, Vec<PatchedCopy>>>;

#[derive(Clone)]
pub struct PatchedCopy {
    partition: Arc<MemoryPartition>,
    /// That of its last updates.
    sequence: u64,
    /// The zones that it does not share with the original.
    own_zones: BTreeSet<usize>,
    /// The memory of the original, if only the copies keep that in memory.
    original_bytes: u64,
}

/// The unflushed updates of one table, in order.
pub struct TableUpdates {
    pub table_id: TableId,
    pub updates: Vec<Updates>,
    pub cache: Arc<PatchCache>,
}

/// A partition or run of a snapshot that may have updated rows.
pub struct Patch {
    pub table_id: TableId,
    pub original: PartitionId,
    /// Those of the key columns, and the number of rows.
    pub stats: PartitionStats,
    /// `None` until [`Patch::apply`] has succeeded.
    pub copy: Option<Arc<MemoryPartition>>,
    schema: TableSchema,
    updates: Vec<Updates>,
    cache: Arc<PatchCache>,
}

pub enum PatchError {
    /// The copies of the table take too much memory.
    TooLarge,
    Failed(Failure),
}

impl TableUpdates {
    /// Replaces `pinned` by a patch, if one of the updates may be in it. `nonce` identifies this process.
    pub fn patch(&self, schema: &TableSchema, pinned: &mut PinnedPartition, nonce: u64) -> Option<Patch> {
        let stats = pinned.stats.as_ref()?;
        let times = time_bounds(schema, Some(stats));
        let updates = Vec::from_iter(self.updates.iter().filter(|it| overlap(it.rows.times, times)).cloned());
        let sequence = updates.iter().map(|updates| updates.sequence).max()?;
        // Plans prune by the statistics, and answer from them.
        let keys = schema.sort_columns().into_iter().filter_map(|column| Some((column, stats.column(column)?.clone())));
        let stats = PartitionStats::from_columns(stats.rows, keys);
        let original = pinned.id;
        let state = u128::from(nonce) << 64 | u128::from(sequence);
        pinned.id.digest = xxh3_128(&[original.digest.to_le_bytes(), state.to_le_bytes()].concat());
        pinned.stats = Some(stats.clone());
        let cache = Arc::clone(&self.cache);
        Some(Patch { table_id: self.table_id, original, stats, copy: None, schema: schema.clone(), updates, cache })
    }
}

impl Patch {
    /// Makes the copy with this `id`. `run` is the original if that is a run. `needed` has the originals of all patches of
    /// the snapshot.
    pub async fn apply(
        &mut self,
        id: PartitionId,
        run: Option<Arc<MemoryPartition>>,
        needed: &BTreeSet<PartitionId>,
        loader: &PartitionLoader,
        billed_team: Option<&Team>,
    ) -> Result<(), PatchError> {
        // The store has one entry for each id. A second copy would replace that of a running query, and may end first.
        self.copy = loader.resident(&id);
        if self.copy.is_some() {
            return Ok(());
        }
        let sequence = self.updates.iter().map(|updates| updates.sequence).max().unwrap_or(0);
        // Concurrent queries wait for one copy, instead of each making it.
        let mut cache = self.cache.lock().await;
        let copies = cache.get(&self.original).map_or(&[][..], Vec::as_slice);
        let previous = copies.iter().rfind(|copy| copy.sequence <= sequence).cloned();
        if let Some(copy) = previous.as_ref().filter(|copy| copy.partition.id == id) {
            self.copy = Some(Arc::clone(&copy.partition));
            return Ok(());
        }
        if !make_room(&mut cache, needed, sequence) {
            return Err(PatchError::TooLarge);
        }

        let is_resident = run.is_some() || loader.resident(&self.original).is_some();
        let mut updates = self.updates.clone();
        updates.retain(|updates| previous.as_ref().is_none_or(|previous| updates.sequence > previous.sequence));
        let mut copy = match (previous, run) {
            (Some(previous), _) => previous,
            (None, Some(run)) => PatchedCopy::of(run, is_resident),
            (None, None) => {
                let original = loader.load(self.original, &self.schema, billed_team).await;
                PatchedCopy::of(original.map_err(PatchError::Failed)?, is_resident)
            }
        };
        let batches: Vec<RecordBatch> = updates.iter().map(|updates| updates.rows.rows.clone()).collect();
        let schema = self.schema.clone();
        let stats = self.stats.clone();
        let base = Arc::clone(&copy.partition);
        let patch = move || Ok(base.patched(id, stats, &sort_rows(&schema, &batches)?)?);
        let patched = loader.writer.run_job(billed_team, JobSize::Large, patch).await;
        let (partition, changed_zones) = patched.map_err(PatchError::Failed)?;
        copy.partition = Arc::new(partition);
        copy.sequence = sequence;
        copy.own_zones.extend(changed_zones);
        self.copy = Some(Arc::clone(&copy.partition));

        add_copy(cache.entry(self.original).or_default(), copy);
        Ok(())
    }
}

impl PatchedCopy {
    fn of(original: Arc<MemoryPartition>, is_resident: bool) -> PatchedCopy {
        let original_bytes = if is_resident { 0 } else { original.memory_bytes };
        PatchedCopy { partition: original, sequence: 0, own_zones: BTreeSet::new(), original_bytes }
    }

    fn bytes(&self) -> u64 {
        let zones = self.own_zones.iter().map(|zone| self.partition.zones[*zone].rows.memory_bytes() as u64);
        self.original_bytes + zones.sum::<u64>()
    }
}

/// Drops the copies that no snapshot from `sequence` on needs. Returns whether the rest leave room for another.
fn make_room(
    cache: &mut BTreeMap<PartitionId, Vec<PatchedCopy>>,
    needed: &BTreeSet<PartitionId>,
    sequence: u64,
) -> bool {
    // Merges and compaction replace originals. A later snapshot may have some that this one lacks.
    cache.retain(|original, copies| needed.contains(original) || copies.iter().any(|it| it.sequence > sequence));
    cache.values().filter_map(|copies| copies.last()).map(PatchedCopy::bytes).sum::<u64>()
        <= memory::scaled_u64(PATCHED_BYTES_MAX)
}

/// Adds a copy to those of its partition, and keeps the newest.
fn add_copy(copies: &mut Vec<PatchedCopy>, copy: PatchedCopy) {
    let position = copies.partition_point(|other| other.sequence <= copy.sequence);
    copies.insert(position, copy);
    copies.drain(..copies.len().saturating_sub(COPIES_MAX));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write::live::lookup::partition_of_size;

    fn copy(digest: u128, bytes: u64, sequence: u64) -> PatchedCopy {
        PatchedCopy { sequence, ..PatchedCopy::of(partition_of_size(digest, bytes), false) }
    }

    #[test]
    fn keeps_the_newest_copies_of_a_partition() {
        let mut copies = Vec::new();
        for sequence in [2, 5, 3, 6, 4, 1] {
            add_copy(&mut copies, copy(1, 1, sequence));
        }
        assert_eq!(Vec::from_iter(copies.iter().map(|copy| copy.sequence)), [3, 4, 5, 6]);
    }

    #[test]
    fn has_no_room_while_the_newest_needed_copies_exceed_the_limit() {
        let large = copy(1, PATCHED_BYTES_MAX, 1);
        let small = copy(2, 1, 2);
        let needed = BTreeSet::from([large.partition.id]);
        let mut cache = BTreeMap::from([(large.partition.id, vec![large.clone(), large])]);
        assert!(make_room(&mut cache, &needed, 1));
        cache.insert(small.partition.id, vec![small.clone()]);
        assert!(!make_room(&mut cache, &needed, 1));
        assert!(make_room(&mut cache, &needed, 2));
        assert!(!cache.contains_key(&small.partition.id));
    }
}
