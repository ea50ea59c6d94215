//! The list of partitions whose files a node has.
//!
//! Each entry contains the partition id, the size of its CSV source and, once the files have been parsed, the row count
//! and column bounds. A node reports no bounds for partitions of other teams, and no digest for files that it has not
//! read. These numbers are used for placement, pruning and estimates, but never to decide which rows are correct.
//!
//! Invariant: equal digests imply equal lists, and no list has the digest [`UNLISTED`].

use std::collections::BTreeSet;

use overlay_core::PartitionId;
pub use overlay_core::stats::PartitionStats;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The digest that a node announces until it has listed its files.
pub const UNLISTED: u64 = 0;

/// The index of a table in a catalog snapshot. Configured tables come first, in the order of the configuration.
/// Defaults to the first table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TableId(pub u32);

impl TableId {
    /// Returns this table's element of a list that has one element per table.
    pub fn get_in<T>(self, list: &[T]) -> Option<&T> {
        list.get(usize::try_from(self.0).ok()?)
    }

    /// Pairs each element of a per-table list with its id.
    pub fn enumerate<T>(list: &[T]) -> impl Iterator<Item = (TableId, &T)> {
        (0..).map(TableId).zip(list)
    }

    fn is_first(&self) -> bool {
        self.0 == 0
    }
}

/// A partition for which a node has the files, whether or not it has loaded them into memory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KnownPartition {
    pub id: PartitionId,
    #[serde(rename = "dataset", default, skip_serializing_if = "TableId::is_first")]
    pub table_id: TableId,
    /// The size of the source CSV files, in bytes. Placement uses it as the weight because it is known before parsing.
    pub csv_bytes: u64,
    /// The statistics, or `None` until the partition has been parsed or its Parquet manifest has been read.
    pub stats: Option<PartitionStats>,
}

/// Computes the digest of a partition list for announcements. The digest depends on the order, so callers sort by id.
pub fn partition_list_digest(partitions: &[KnownPartition]) -> u64 {
    let json = serde_json::to_vec(partitions).expect("all map keys in the list are strings");
    match xxh3_64(&json) {
        UNLISTED => 1,
        digest => digest,
    }
}

/// The partitions of a node according to its latest announcement.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Inventory {
    /// Together with `sequence`, identifies the announcement from which the inventory was taken.
    pub incarnation: u64,
    pub sequence: u64,
    /// The digest of the partition list.
    #[serde(rename = "known_digest")]
    pub partition_list_digest: u64,
    /// The partitions of configured tables whose files the node had.
    #[serde(rename = "known")]
    pub partition_list: Vec<KnownPartition>,
    /// The partitions that the node served, sorted by id.
    #[serde(rename = "holds")]
    pub loaded_partitions: Vec<PartitionId>,
}

/// Identifies the partition list of an [`Inventory`] and orders it by age.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListVersion {
    pub incarnation: u64,
    pub sequence: u64,
    pub digest: u64,
}

impl Inventory {
    /// Returns the version of the partition list.
    pub fn version(&self) -> ListVersion {
        ListVersion { incarnation: self.incarnation, sequence: self.sequence, digest: self.partition_list_digest }
    }
}

impl ListVersion {
    /// Returns whether this list should replace `other`: it is newer and different, or there is no other.
    pub fn supersedes(&self, other: Option<&ListVersion>) -> bool {
        other.is_none_or(|other| self.digest != other.digest && self > other)
    }
}

/// Returns the ids that are in exactly one of the lists, in ascending order. Applying the function to its result and
/// `base` restores `ids`, so it both encodes and decodes a list as a delta.
pub fn symmetric_difference(ids: &[PartitionId], base: &[PartitionId]) -> Vec<PartitionId> {
    if ids == base {
        return Vec::new();
    }
    BTreeSet::from_iter(ids).symmetric_difference(&BTreeSet::from_iter(base)).map(|id| **id).collect()
}
