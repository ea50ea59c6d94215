//! The partitions that a node holds, cut into zones: in memory, or, where that is full, in their Parquet files.
//!
//! A scan takes the partition that it needs once, at its start, and keeps it alive: replacing or giving up a partition
//! never changes an answer under way. Of one that lies in its file ([`super::disk_partition`]) each scan reads what it needs;
//! the file of one that was replaced may be gone by then, and the scan of it fails by name.

use std::collections::BTreeMap;
use std::sync::Arc;

use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::PartitionId;
use overlay_core::lengths::in_32_bits;
use overlay_core::stats::PartitionStats;
use overlay_ingest::Partition;
use parking_lot::{RwLock, RwLockReadGuard};

use super::disk_partition::{Footers, PartitionOnDisk};
use super::statistics::ZoneMap;
use super::zone::Zone;
use super::zone_index::ZoneIndex;

/// One partition in memory. There is always at least one zone; that of an empty partition has no rows.
#[derive(Debug)]
pub struct HeldPartition {
    pub id: PartitionId,
    pub zones: Vec<Zone>,
    pub map: ZoneMap,
    /// The same and more, for predicates that plain comparisons decide.
    pub typed: ZoneIndex,
    pub stats: PartitionStats,
    /// Bytes of the CSV files it came from.
    pub csv_bytes: u64,
    /// What it takes in memory, but for what is small beside the rows.
    pub memory_bytes: u64,
}

impl HeldPartition {
    /// Cuts a partition into its zones, and keeps its rows as [`ZoneRows::compact`] does.
    pub fn new(partition: &Partition) -> HeldPartition {
        let all = ZoneRows::compact(&partition.batch);
        let zone = |index: usize| {
            let start = index * partition.zone_rows;
            let rows = all.slice(start, partition.zone_rows.min(all.len() - start));
            Zone { partition: partition.id, index: in_32_bits(index), rows }
        };
        let zones: Vec<Zone> = (0..partition.zone_count().max(1)).map(zone).collect();
        let typed = ZoneIndex::of(&zones);
        HeldPartition {
            id: partition.id,
            map: ZoneMap::of(&zones, &typed),
            memory_bytes: (all.memory_bytes() + typed.memory_bytes()) as u64,
            typed,
            zones,
            stats: partition.stats.clone(),
            csv_bytes: partition.csv_bytes,
        }
    }

    /// Rows over all zones.
    pub fn rows(&self) -> u64 {
        self.zones.iter().map(|zone| zone.rows.len() as u64).sum()
    }
}

/// Where a partition lies.
#[derive(Debug, Clone)]
pub enum PartitionStorage {
    InMemory(Arc<HeldPartition>),
    OnDisk(Arc<PartitionOnDisk>),
}

impl PartitionStorage {
    /// Its zones.
    pub fn zone_count(&self) -> usize {
        match self {
            PartitionStorage::InMemory(held) => held.zones.len(),
            PartitionStorage::OnDisk(on_disk) => on_disk.zone_count() as usize,
        }
    }

    /// Its rows, over all zones.
    pub fn rows(&self) -> u64 {
        match self {
            PartitionStorage::InMemory(held) => held.rows(),
            PartitionStorage::OnDisk(on_disk) => on_disk.rows(),
        }
    }
}

/// What a node holds. Its size is bounded by whoever loads into it.
#[derive(Debug, Default)]
pub struct Store {
    held: RwLock<BTreeMap<PartitionId, PartitionStorage>>,
    footers: Arc<Footers>,
}

impl Store {
    fn held(&self) -> RwLockReadGuard<'_, BTreeMap<PartitionId, PartitionStorage>> {
        self.held.read()
    }

    fn put(&self, id: PartitionId, stored: PartitionStorage) {
        self.held.write().insert(id, stored);
    }

    /// The partition under exactly this id, wherever it lies.
    pub fn find(&self, id: &PartitionId) -> Option<PartitionStorage> {
        self.held().get(id).cloned()
    }

    /// The partition under exactly this id, if it is in memory.
    pub fn get(&self, id: &PartitionId) -> Option<Arc<HeldPartition>> {
        match self.find(id)? {
            PartitionStorage::InMemory(held) => Some(held),
            PartitionStorage::OnDisk(_) => None,
        }
    }

    /// Holds the partition in memory from now on, under its id.
    pub fn insert(&self, partition: HeldPartition) {
        self.insert_as(partition.id, partition);
    }

    /// Puts a partition under an id that may not be its own. Only a test that wants to see the mistake caught does so.
    pub fn insert_as(&self, id: PartitionId, partition: HeldPartition) {
        self.put(id, PartitionStorage::InMemory(Arc::new(partition)));
    }

    /// Answers for the partition from its file from now on.
    pub fn insert_on_disk(&self, partition: PartitionOnDisk) {
        let partition = partition.sharing(&self.footers);
        self.put(partition.id(), PartitionStorage::OnDisk(Arc::new(partition)));
    }

    /// What is kept of the files of those that lie in them.
    pub fn footers(&self) -> &Footers {
        &self.footers
    }

    /// Gives the partition up; scans under way keep it until they end.
    pub fn remove(&self, id: &PartitionId) -> Option<PartitionStorage> {
        self.held.write().remove(id)
    }

    /// The ids held, ascending.
    pub fn ids(&self) -> Vec<PartitionId> {
        self.held().keys().copied().collect()
    }

    /// Of those, the ones that lie in their files.
    pub fn ids_on_disk(&self) -> Vec<PartitionId> {
        let held = self.held();
        held.iter().filter(|(_, stored)| matches!(stored, PartitionStorage::OnDisk(_))).map(|(id, _)| *id).collect()
    }

    /// Of those, the ones whose file a scan found damaged or gone.
    pub fn damaged(&self) -> Vec<PartitionId> {
        let is_damaged = |stored: &PartitionStorage| match stored {
            PartitionStorage::InMemory(_) => false,
            PartitionStorage::OnDisk(on_disk) => on_disk.is_damaged(),
        };
        self.held().iter().filter(|(_, stored)| is_damaged(stored)).map(|(id, _)| *id).collect()
    }

    /// Rows held in all.
    pub fn rows(&self) -> u64 {
        self.held().values().map(PartitionStorage::rows).sum()
    }

    /// Bytes that the partitions in memory take.
    pub fn memory_bytes(&self) -> u64 {
        let bytes = |stored: &PartitionStorage| match stored {
            PartitionStorage::InMemory(held) => held.memory_bytes,
            PartitionStorage::OnDisk(_) => 0,
        };
        self.held().values().map(bytes).sum()
    }
}
