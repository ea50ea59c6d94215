//! What a node says of a partition whose files it has: the id, how much CSV it was made from, and, once somebody has
//! counted, rows and bounds. Of days that are not its team's it says no bounds, and no digest of files that it did not
//! read. Numbers here serve placement, pruning and estimates; they never decide which rows are right.
//!
//! Invariant: equal digests of two lists mean equal lists, and no list has the digest `UNLISTED`.

use std::collections::BTreeSet;

use overlay_core::PartitionId;
pub use overlay_core::stats::PartitionStats;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The digest announced by a node that has not listed its files yet: it says nothing of what it knows.
pub const UNLISTED: u64 = 0;

/// Which data set of the configuration is meant, by its place there. The first is it where none is named.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DatasetId(pub u32);

impl DatasetId {
    /// What belongs to this one, in a list with an entry for each data set.
    pub fn of<T>(self, list: &[T]) -> Option<&T> {
        list.get(usize::try_from(self.0).ok()?)
    }

    /// The entries of such a list, with their data sets.
    pub fn each<T>(list: &[T]) -> impl Iterator<Item = (DatasetId, &T)> {
        (0..).map(DatasetId).zip(list)
    }

    fn is_first(&self) -> bool {
        self.0 == 0
    }
}

/// One partition whose files a node has, loaded or not.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KnownPartition {
    pub id: PartitionId,
    #[serde(default, skip_serializing_if = "DatasetId::is_first")]
    pub dataset: DatasetId,
    /// Bytes of CSV it was made from: the weight of the partition in placement, known before it is parsed.
    pub csv_bytes: u64,
    /// `None` until the partition was parsed or its Parquet manifest read.
    pub stats: Option<PartitionStats>,
}

/// The digest under which a node announces its list. Order counts: callers list by id.
pub fn known_digest(known: &[KnownPartition]) -> u64 {
    let text = serde_json::to_vec(known).expect("the list has no map with keys other than text");
    match xxh3_64(&text) {
        UNLISTED => 1,
        digest => digest,
    }
}

/// The partitions of a node when it was last heard.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Inventory {
    /// With `sequence`, the number of the announcement that this is from.
    pub incarnation: u64,
    pub sequence: u64,
    pub known_digest: u64,
    /// The partitions of configured datasets whose files it had.
    pub known: Vec<KnownPartition>,
    /// The partitions that it served, ascending.
    pub holds: Vec<PartitionId>,
}

/// Identifies the `known` list of an [`Inventory`] and orders it by age.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListVersion {
    pub incarnation: u64,
    pub sequence: u64,
    pub digest: u64,
}

impl Inventory {
    /// Returns the version of its list.
    pub fn version(&self) -> ListVersion {
        ListVersion { incarnation: self.incarnation, sequence: self.sequence, digest: self.known_digest }
    }
}

impl ListVersion {
    /// Returns whether this list should replace `other`: it is newer and different, or there is no other.
    pub fn supersedes(&self, other: Option<&ListVersion>) -> bool {
        other.is_none_or(|other| self.digest != other.digest && self > other)
    }
}

/// Returns the ids that are in exactly one of the lists, ascending. Toggling the result by `base` restores `ids`, so
/// this both encodes and decodes a list as its difference from another.
pub fn toggled(ids: &[PartitionId], base: &[PartitionId]) -> Vec<PartitionId> {
    if ids == base {
        return Vec::new();
    }
    BTreeSet::from_iter(ids).symmetric_difference(&BTreeSet::from_iter(base)).map(|id| **id).collect()
}
