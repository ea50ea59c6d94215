//! Holds the summaries that a node has used recently, and lists those whose files must be written again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use overlay_core::lengths::to_u32;
use overlay_core::{PartitionId, memory};
use overlay_storage::ZONE_ROWS;
use overlay_storage::replicas::ReplicaStore;
use parking_lot::Mutex;

use super::layout::Layout;
use super::measures::Columns;
use crate::segment::Resolution;

/// The zones of a block of hours. A query for one series loads the whole block, and a long query pays for each.
pub(super) const HOUR_BLOCK_ZONES: usize = 16;

/// The zones of a block at [`Resolution::Zone`]. Most partitions have one such block.
pub(super) const ZONE_BLOCK_ZONES: usize = 256;

/// The bytes of cached hours on a large machine: about three years of a hundred sensors.
const HOUR_BYTES_MAX: usize = 512 << 20;

/// The bytes of cached zones on a large machine. They have their own limit, so that a long scan of hours leaves them.
const ZONE_BYTES_MAX: usize = 128 << 20;

/// The bytes of layouts that wait to be written, on a large machine. A later scan reports an evicted one again.
const OUTDATED_BYTES_MAX: usize = 64 << 20;

/// The bytes of compared days on a large machine. A day of a hundred series takes a few kilobytes.
const COMPARED_BYTES_MAX: usize = 64 << 20;

/// The memory of an entry apart from its arrays.
const ENTRY_BYTES: usize = 512;

/// Identifies a *block*: the summary of consecutive zones, which is one file and one entry of the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockId {
    pub partition: PartitionId,
    pub resolution: Resolution,
    pub index: usize,
}

impl BlockId {
    /// Returns the name of the block's file without its extension.
    pub fn file_stem(&self) -> String {
        match self.resolution {
            Resolution::Hour => format!("_hours-{}", self.index),
            Resolution::Zone => format!("_zones-{}", self.index),
        }
    }
}

/// The part of a block that is in memory.
#[derive(Debug, Clone, Default)]
pub(super) struct Block {
    /// `None` if the segments are too short to be worth a summary.
    pub layout: Option<Arc<Layout>>,
    pub columns: Columns,
}

impl Block {
    fn memory_bytes(&self) -> usize {
        let columns: usize = self.columns.values().map(|column| column.get_array_memory_size()).sum();
        ENTRY_BYTES + columns + self.layout.as_deref().map_or(0, Layout::memory_bytes)
    }
}

/// Identifies a [`ComparedDay`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ComparedDayId {
    /// The days since 1970.
    pub day: i64,
    /// A hash of everything on which the result depends.
    pub fingerprint: u64,
}

/// The result of comparing the series of a view on one day. Only that view knows its encoding.
pub type ComparedDay = Arc<[u8]>;

/// Appends `part` after its length, which has four bytes. Compared days and their file consist of such parts.
pub fn push_part(bytes: &mut Vec<u8>, part: &[u8]) {
    bytes.extend(to_u32(part.len()).to_le_bytes());
    bytes.extend(part);
}

/// Removes the first [part](push_part) from `bytes`. Returns `None` if they end before it does.
pub fn take_part<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.split_off(..4)?.first_chunk()?;
    bytes.split_off(..u32::from_le_bytes(*length) as usize)
}

/// The summaries of one node.
#[derive(Debug)]
pub struct Summaries {
    pub(super) files: OnceLock<Arc<ReplicaStore>>,
    hours: Mutex<Blocks>,
    zones: Mutex<Blocks>,
    compared: Mutex<Cache<ComparedDayId, ComparedDay>>,
    /// The blocks whose file is damaged, or has a coarser layout than this one.
    outdated: Mutex<Blocks>,
    /// The blocks whose segments are too short for a summary, and those that recurring boundaries would have made so.
    /// Finding that out reads their rows, so it is remembered for as long as their partition exists.
    pub(super) sparse: Mutex<BTreeSet<BlockId>>,
    pub(super) saturated: Mutex<BTreeSet<BlockId>>,
}

impl Default for Summaries {
    fn default() -> Summaries {
        // A small machine gets a smaller share of its memory, because it can read the files instead.
        Summaries::new(memory::scaled(memory::scaled(HOUR_BYTES_MAX)))
    }
}

impl Summaries {
    pub(super) fn new(hour_bytes_max: usize) -> Summaries {
        Summaries {
            files: OnceLock::new(),
            hours: Blocks::new(hour_bytes_max),
            zones: Blocks::new(memory::scaled(ZONE_BYTES_MAX)),
            compared: Cache::new(memory::scaled(COMPARED_BYTES_MAX)),
            outdated: Blocks::new(memory::scaled(OUTDATED_BYTES_MAX)),
            sparse: Mutex::default(),
            saturated: Mutex::default(),
        }
    }

    /// Lets scans read the files of summaries from the directories of `replicas`. Only the first call has an effect.
    pub fn read_files_of(&self, replicas: &Arc<ReplicaStore>) {
        self.files.get_or_init(|| Arc::clone(replicas));
    }

    /// Returns the blocks whose files should be replaced. Encoding a block removes it from the list.
    pub fn outdated(&self) -> Vec<BlockId> {
        self.outdated.lock().entries.keys().copied().collect()
    }

    /// Returns whether a block is outdated even if its file is intact.
    pub fn has_unwritten_layout(&self, id: &BlockId) -> bool {
        self.outdated.lock().get(id).is_some_and(|block| block.layout.is_some())
    }

    /// Removes a block from the [outdated](Summaries::outdated) ones.
    pub fn discard_outdated(&self, id: &BlockId) {
        self.outdated.lock().remove(id);
    }

    /// Returns whether this node has found that no part of a partition with `rows` has frequent rows.
    pub fn is_sparse(&self, partition: PartitionId, rows: u64) -> bool {
        let sparse = self.sparse.lock();
        let mut indices = 0..(rows as usize).div_ceil(HOUR_BLOCK_ZONES * ZONE_ROWS);
        indices.all(|index| sparse.contains(&BlockId { partition, resolution: Resolution::Hour, index }))
    }

    /// Drops the blocks of the partitions that do not meet `condition`.
    pub fn retain(&self, condition: impl Fn(&PartitionId) -> bool) {
        for ids in [&self.sparse, &self.saturated] {
            ids.lock().retain(|id| condition(&id.partition));
        }
        for blocks in [&self.hours, &self.zones, &self.outdated] {
            let ids = Vec::from_iter(blocks.lock().entries.keys().copied());
            for id in ids.iter().filter(|id| !condition(&id.partition)) {
                blocks.lock().remove(id);
            }
        }
    }

    /// Returns the bytes of the cached blocks.
    pub fn memory_bytes(&self) -> usize {
        self.hours.lock().bytes + self.zones.lock().bytes
    }

    /// Returns a cached result.
    pub fn compared_day(&self, id: &ComparedDayId) -> Option<ComparedDay> {
        self.compared.lock().get(id)
    }

    /// Caches a result, which must have been computed without missing partitions.
    pub fn insert_compared_day(&self, id: ComparedDayId, result: ComparedDay) {
        self.compared.lock().insert(id, result);
    }

    /// Counts the times that a result has been cached or found.
    pub fn compared_uses(&self) -> u64 {
        self.compared.lock().uses
    }

    /// Returns the results that have been cached or found since [`Summaries::compared_uses`] returned `uses`.
    pub fn compared_since(&self, uses: u64) -> BTreeMap<ComparedDayId, ComparedDay> {
        let cache = self.compared.lock();
        cache.by_use.range(uses + 1..).map(|(_, id)| (*id, Arc::clone(&cache.entries[id].0))).collect()
    }

    pub(super) fn get(&self, id: &BlockId) -> Option<Arc<Block>> {
        self.cache(id).lock().get(id)
    }

    pub(super) fn insert(&self, id: BlockId, block: &Arc<Block>) {
        self.cache(&id).lock().insert(id, Arc::clone(block));
    }

    /// Asks for the file of a block to be written, with `layout` or else with the coarsest one.
    pub(super) fn mark_outdated(&self, id: BlockId, layout: Option<Arc<Layout>>) {
        self.outdated.lock().insert(id, Arc::new(Block { layout, ..Block::default() }));
    }

    pub(super) fn take_outdated(&self, id: &BlockId) -> Option<Arc<Layout>> {
        self.outdated.lock().remove(id)?.layout.clone()
    }

    fn cache(&self, id: &BlockId) -> &Mutex<Blocks> {
        match id.resolution {
            Resolution::Hour => &self.hours,
            Resolution::Zone => &self.zones,
        }
    }
}

/// A value in a [`Cache`].
trait Entry: Clone {
    fn entry_bytes(&self) -> usize;
}

impl Entry for Arc<Block> {
    fn entry_bytes(&self) -> usize {
        self.memory_bytes()
    }
}

impl Entry for ComparedDay {
    fn entry_bytes(&self) -> usize {
        ENTRY_BYTES + self.len()
    }
}

type Blocks = Cache<BlockId, Arc<Block>>;

/// Values of a bounded total size. The least recently used one is evicted.
#[derive(Debug)]
struct Cache<K, V> {
    bytes_max: usize,
    bytes: usize,
    /// Each value, with its key in `by_use`.
    entries: BTreeMap<K, (V, u64)>,
    by_use: BTreeMap<u64, K>,
    uses: u64,
}

impl<K: Ord + Copy, V: Entry> Cache<K, V> {
    fn new(bytes_max: usize) -> Mutex<Cache<K, V>> {
        Mutex::new(Cache { bytes_max, bytes: 0, entries: BTreeMap::new(), by_use: BTreeMap::new(), uses: 0 })
    }

    fn get(&mut self, id: &K) -> Option<V> {
        let (value, last_use) = self.entries.get_mut(id)?;
        self.uses += 1;
        self.by_use.remove(&std::mem::replace(last_use, self.uses));
        self.by_use.insert(self.uses, *id);
        Some(value.clone())
    }

    fn insert(&mut self, id: K, value: V) {
        self.remove(&id);
        self.uses += 1;
        self.bytes += value.entry_bytes();
        self.entries.insert(id, (value, self.uses));
        self.by_use.insert(self.uses, id);
        while self.bytes > self.bytes_max
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.remove(&oldest);
        }
    }

    fn remove(&mut self, id: &K) -> Option<V> {
        let (value, last_use) = self.entries.remove(id)?;
        self.by_use.remove(&last_use);
        self.bytes -= value.entry_bytes();
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_compared_day_is_evicted_at_the_limit() {
        let summaries = Summaries::default();
        let half = ComparedDay::from(vec![0; memory::scaled(COMPARED_BYTES_MAX) / 2 - ENTRY_BYTES]);
        let ids = [0, 1, 2].map(|fingerprint| ComparedDayId { day: 0, fingerprint });
        summaries.insert_compared_day(ids[0], half.clone());
        summaries.insert_compared_day(ids[1], half.clone());
        assert!(summaries.compared_day(&ids[0]).is_some());
        summaries.insert_compared_day(ids[2], half);
        assert_eq!(ids.map(|id| summaries.compared_day(&id).is_some()), [true, false, true]);
    }
}
