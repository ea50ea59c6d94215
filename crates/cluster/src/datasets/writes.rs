//! Validates each kind of write against the catalog and builds its [`Proposal`]. The catalog itself is not modified.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_core::row_counts::RowCounts;
use overlay_core::{Date, NodeId};

use super::catalog::{DatasetCatalog, Proposal, is_removed, settled, side_names};
use super::entry::{ChangeId, ChangeSummary, DatasetEntry, DatasetPartition, DatasetVersion, Receipt};
use super::patch::RETAINED_PARTITIONS_MAX;
use super::version_vector::{Stamp, WriterId};

/// Datasets that can exist at the same time. Every query pins all of them.
pub(super) const DATASETS_MAX: usize = 1000;
/// Partitions in the current versions of all datasets. Placement and announcements list every one.
pub(super) const PARTITIONS_MAX: usize = 10_000;
/// Metadata of all retained partitions, in bytes. Any entry must fit into one 16 MiB message.
const METADATA_BYTES_MAX: usize = 12 << 20;
const TAGS_MAX: usize = 32;
const TAG_BYTES_MAX: usize = 64;

/// The reason why a write is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DatasetFault {
    #[error("there is no data set {0:?} among those that were added")]
    Unknown(String),
    #[error("dataset {0:?} already exists")]
    Taken(String),
    #[error("dataset {name:?} has conflicting changes by {sides}")]
    Conflict { name: String, sides: String },
    #[error("dataset {0:?} has no conflict to resolve")]
    Settled(String),
    #[error("the conflict of dataset {name:?} has no side {side:?}; its sides are {sides}")]
    UnknownSide { name: String, side: String, sides: String },
    #[error("{0}")]
    Full(String),
}

/// The origin of a change.
#[derive(Debug, Clone)]
pub struct Author {
    pub node: NodeId,
    pub writer: WriterId,
    pub change: ChangeId,
    /// Milliseconds of Unix time.
    pub unix_ms: u64,
}

/// The partitions that an addition writes.
#[derive(Debug, Clone, Default)]
pub struct Addition {
    /// Each replaces the partition of its date, so it must already contain the existing rows that are to remain.
    pub partitions: Vec<DatasetPartition>,
    pub written: RowCounts,
    pub tags: BTreeSet<String>,
    /// Removes the partitions of all other dates.
    pub replace: bool,
    /// Versions to retain, including the new one.
    pub versions_kept: usize,
}

impl DatasetCatalog {
    /// Returns the entry of a dataset, or `None` if it does not exist.
    ///
    /// # Errors
    /// [`DatasetFault::Conflict`] if it is in conflict.
    pub fn get(&self, name: &str) -> Result<Option<&DatasetEntry>, DatasetFault> {
        match self.entries(name) {
            entries if is_removed(entries) => Ok(None),
            entries => match settled(entries) {
                Some(entry) => Ok(Some(entry)),
                None => Err(DatasetFault::Conflict { name: name.to_owned(), sides: self.sides(name).join(", ") }),
            },
        }
    }

    fn existing(&self, name: &str) -> Result<&DatasetEntry, DatasetFault> {
        self.get(name)?.ok_or_else(|| DatasetFault::Unknown(name.to_owned()))
    }

    fn sides(&self, name: &str) -> Vec<String> {
        side_names(self.entries(name).iter().map(Arc::as_ref))
    }

    /// Proposes to create a dataset or to write partitions to it. No version is created if no partition changes.
    pub fn add(&self, name: &str, addition: Addition, by: &Author) -> Result<Proposal, DatasetFault> {
        let before = self.get(name)?.and_then(DatasetEntry::current);
        let mut entry = self.successor(name, by);
        let mut summary = ChangeSummary { written: addition.written, ..ChangeSummary::default() };
        let mut partitions = before.filter(|_| !addition.replace).map(DatasetVersion::by_date).unwrap_or_default();
        for partition in addition.partitions {
            let date = partition.known.id.date;
            let existing = before.and_then(|version| version.partition(date));
            let unchanged = existing.filter(|existing| existing.is_same(&partition));
            summary.days_added += u64::from(existing.is_none());
            summary.days_replaced += u64::from(existing.is_some() && unchanged.is_none());
            let written = DatasetPartition { stamp: Some(entry.stamp.clone()), ..partition };
            partitions.insert(date, unchanged.cloned().unwrap_or(written));
        }
        summary.days = partitions.len() as u64;
        if let Some(before) = before {
            summary.days_removed = before.partitions.len() as u64 + summary.days_added - summary.days;
            (summary.version, summary.rows_before) = (before.number, before.rows());
        }
        if !summary.is_unchanged() {
            summary.version += 1;
            let partitions = partitions.into_values().collect();
            entry.versions.push(DatasetVersion { number: summary.version, made_at: by.unix_ms, partitions });
            entry.versions.drain(..entry.versions.len().saturating_sub(addition.versions_kept.max(1)));
            self.check_limits(name, &entry)?;
        }
        summary.rows = entry.current().map_or(0, DatasetVersion::rows);
        entry.tags.extend(addition.tags);
        check_tags(&entry.tags)?;
        Ok(proposal([(name, entry)], by, summary))
    }

    /// Proposes to remove a dataset with all its versions.
    pub fn remove(&self, name: &str, by: &Author) -> Result<Proposal, DatasetFault> {
        self.existing(name)?;
        Ok(proposal([(name, self.tombstone(name, by))], by, ChangeSummary::default()))
    }

    /// Proposes to add and remove tags.
    pub fn tag(
        &self,
        name: &str,
        added: &BTreeSet<String>,
        removed: &BTreeSet<String>,
        by: &Author,
    ) -> Result<Proposal, DatasetFault> {
        self.existing(name)?;
        let mut entry = self.successor(name, by);
        entry.tags = &(&entry.tags | added) - removed;
        if !added.is_empty() {
            check_tags(&entry.tags)?;
        }
        Ok(proposal([(name, entry)], by, ChangeSummary::default()))
    }

    /// Proposes to rename a dataset to a name that is not in use.
    pub fn rename(&self, name: &str, to: &str, by: &Author) -> Result<Proposal, DatasetFault> {
        let DatasetEntry { tags, versions, .. } = self.existing(name)?.clone();
        if self.get(to)?.is_some() {
            return Err(DatasetFault::Taken(to.to_owned()));
        }
        let renamed = restamped(DatasetEntry { tags, versions, ..self.successor(to, by) });
        Ok(proposal([(to, renamed), (name, self.tombstone(name, by))], by, ChangeSummary::default()))
    }

    /// Returns the sides of a conflict in the order in which they are merged: by the time of their last change, with
    /// the side named `keep` last.
    pub fn conflict(&self, name: &str, keep: Option<&str>) -> Result<Vec<&DatasetEntry>, DatasetFault> {
        match self.get(name) {
            Ok(None) => return Err(DatasetFault::Unknown(name.to_owned())),
            Ok(Some(_)) => return Err(DatasetFault::Settled(name.to_owned())),
            Err(_) => {}
        }
        let names = self.sides(name);
        if let Some(side) = keep.filter(|keep| !names.iter().any(|name| name == keep)) {
            let side = side.chars().take(64).collect();
            return Err(DatasetFault::UnknownSide { name: name.to_owned(), side, sides: names.join(", ") });
        }
        let mut sides: Vec<_> = names.iter().zip(self.entries(name)).collect();
        sides.sort_by_key(|(side, entry)| (Some(side.as_str()) == keep, entry.changed_at));
        Ok(sides.into_iter().map(|(_, entry)| &**entry).collect())
    }

    /// Proposes to end a conflict with these partitions, sorted by date, and tags. Without partitions the dataset is
    /// removed. Limits are not checked: the sides already exist, and a conflict must always be resolvable.
    pub fn resolve(
        &self,
        name: &str,
        partitions: Vec<DatasetPartition>,
        tags: BTreeSet<String>,
        by: &Author,
    ) -> Proposal {
        let mut entry = self.tombstone(name, by);
        if !partitions.is_empty() {
            let numbers = self.entries(name).iter().filter_map(|entry| Some(entry.current()?.number));
            let number = numbers.max().unwrap_or(0).saturating_add(1);
            entry.versions.push(DatasetVersion { number, made_at: by.unix_ms, partitions });
            entry.tags = tags;
        }
        proposal([(name, restamped(entry))], by, ChangeSummary::default())
    }

    /// Returns an entry that includes all entries of the dataset and has its current content.
    fn successor(&self, name: &str, by: &Author) -> DatasetEntry {
        let mut entry = self.tombstone(name, by);
        if let Some(current) = settled(self.entries(name)) {
            (entry.tags, entry.versions) = (current.tags.clone(), current.versions.clone());
        }
        entry
    }

    /// Returns an empty entry that includes all entries of the dataset.
    fn tombstone(&self, name: &str, by: &Author) -> DatasetEntry {
        // Counting across all datasets keeps a writer's stamps unique after a tombstone has been dropped.
        let stamps = self.iter().flat_map(|(_, entries)| entries).flat_map(|entry| entry.clock.stamps());
        let counter = stamps.map(|stamp| stamp.counter).max().unwrap_or(0) + 1;
        let stamp = Stamp { counter, writer: by.writer.clone() };
        let parents = self.entries(name);
        let mut entry = DatasetEntry {
            clock: parents.iter().flat_map(|parent| parent.clock.stamps()).chain([stamp.clone()]).collect(),
            stamp,
            changed_by: by.node.clone(),
            changed_at: by.unix_ms,
            tags: BTreeSet::new(),
            versions: Vec::new(),
            receipts: Vec::new(),
        };
        entry.add_receipts(parents.iter().flat_map(|parent| &parent.receipts).cloned());
        entry
    }

    /// Checks the size of the catalog with `entry` in place of the dataset's entries.
    fn check_limits(&self, name: &str, entry: &DatasetEntry) -> Result<(), DatasetFault> {
        let others = || self.iter().filter(|(other, entries)| *other != name && !is_removed(entries));
        let entries = || others().flat_map(|(_, entries)| entries).map(Arc::as_ref).chain([entry]);
        let retained = || entries().flat_map(DatasetEntry::partitions);
        let limits = [
            (others().count() + 1, DATASETS_MAX, "datasets"),
            (entries().map(|entry| entry.current_partitions().len()).sum(), PARTITIONS_MAX, "partitions"),
            (retained().count(), RETAINED_PARTITIONS_MAX, "partitions in all versions (see versions_kept)"),
            (retained().map(DatasetPartition::encoded_bytes).sum(), METADATA_BYTES_MAX, "bytes of metadata"),
        ];
        match limits.into_iter().find(|(count, max, _)| count > max) {
            Some((count, max, unit)) => Err(DatasetFault::Full(format!(
                "the catalog would have {count} {unit}, and the limit is {max}; remove a dataset first"
            ))),
            None => Ok(()),
        }
    }
}

/// Returns, for each date, the distinct partitions that the sides of a conflict must merge, in the order of `sides`.
///
/// A partition is omitted if another side had it and has since rewritten that day. A day that another side removed is
/// retained, because resolving must not delete rows.
pub fn partitions_to_merge<'a>(sides: &[&'a DatasetEntry]) -> BTreeMap<Date, Vec<&'a DatasetPartition>> {
    let mut by_date: BTreeMap<Date, Vec<(&DatasetEntry, &DatasetPartition)>> = BTreeMap::new();
    for side in sides {
        for partition in side.current_partitions() {
            by_date.entry(partition.known.id.date).or_default().push((side, partition));
        }
    }
    let has_seen = |side: &DatasetEntry, partition: &DatasetPartition| {
        partition.stamp.as_ref().is_some_and(|stamp| side.clock.includes(stamp))
    };
    let needed = |candidates: Vec<(&DatasetEntry, &'a DatasetPartition)>| {
        let mut needed: Vec<&DatasetPartition> = Vec::new();
        for (side, partition) in &candidates {
            if !candidates.iter().any(|(other, theirs)| has_seen(other, partition) && !has_seen(side, theirs)) {
                needed.retain(|earlier| earlier.known.id != partition.known.id);
                needed.push(partition);
            }
        }
        // Sides that each resolved an earlier conflict differently can rule each other out.
        if needed.is_empty() { candidates.into_iter().map(|(_, partition)| partition).collect() } else { needed }
    };
    by_date.into_iter().map(|(date, candidates)| (date, needed(candidates))).collect()
}

/// Marks every partition as written by the entry's own change, for partitions that come from another history.
fn restamped(mut entry: DatasetEntry) -> DatasetEntry {
    for partition in entry.versions.iter_mut().flat_map(|version| &mut version.partitions) {
        partition.stamp = Some(entry.stamp.clone());
    }
    entry
}

fn proposal<const N: usize>(entries: [(&str, DatasetEntry); N], by: &Author, summary: ChangeSummary) -> Proposal {
    let with_receipt = |(name, mut entry): (&str, DatasetEntry)| {
        entry.add_receipts([Receipt { change: by.change, summary: summary.clone() }]);
        (name.to_owned(), Arc::new(entry))
    };
    Proposal(entries.map(with_receipt).into())
}

fn check_tags(tags: &BTreeSet<String>) -> Result<(), DatasetFault> {
    if tags.len() > TAGS_MAX || tags.iter().any(|tag| tag.is_empty() || tag.len() > TAG_BYTES_MAX) {
        return Err(DatasetFault::Full(format!("a dataset has at most {TAGS_MAX} tags of 1 to {TAG_BYTES_MAX} bytes")));
    }
    Ok(())
}
