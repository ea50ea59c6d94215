//! Encodes a [`TableEntry`] as its difference from an earlier entry, so that storing or sending a change costs space
//! in proportion to the change and not to the table. A patch without a base encodes the whole entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_core::{Date, NodeId, PartitionId, TableSchema, observations};
use serde::{Deserialize, Serialize};

use super::closed_log::ClosedLog;
use super::entry::{LastChanges, Origin, SupersededPartition, TableEntry};
use super::history::{CHANGES_MAX, Change, History, Truncation};
use super::log::TableLog;
use super::receipt::Receipt;
use super::retention::{Expiry, Retention};
use super::sources::{KeyedUpload, SOURCE_BYTES, Source};
use super::version::{RETAINED_PARTITIONS_MAX, TablePartition, TableVersion, have_same_content};
use super::version_vector::Stamp;

/// An entry, encoded relative to an earlier entry `base` of the same table.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EntryPatch {
    /// The name of the table.
    pub name: String,
    /// The stamp of the base entry, or `None` if the patch encodes the whole entry.
    pub base: Option<Stamp>,
    pub stamp: Stamp,
    /// The changes in the entry's clock that the base does not include, other than `stamp`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clock: Vec<Stamp>,
    pub changed_by: NodeId,
    pub changed_at: u64,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tags: BTreeSet<String>,
    #[serde(default)]
    pub origin: Origin,
    #[serde(default, rename = "retention_hours", skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
    /// `None` if the table never had a retention period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry: Option<Expiry>,
    /// `None` if they are those of the base.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_changes: Option<LastChanges>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<TableLog>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub closed_logs: Vec<ClosedLog>,
    /// The sources that are either in the entry or in the base, but not in both. The next two sets are alike.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub toggled_sources: BTreeSet<Source>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub toggled_uploads: BTreeSet<KeyedUpload>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub toggled_superseded: BTreeSet<SupersededPartition>,
    /// The current version, unless the entry is a tombstone. A patch with several is malformed.
    pub versions: Vec<VersionPatch>,
    /// A patch without it is malformed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<HistoryPatch>,
    /// The receipts that the base does not have.
    pub receipts: Vec<Receipt>,
}

/// A history, encoded relative to that of the base.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HistoryPatch {
    /// The versions of the changes that only the base has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<u32>,
    /// The changes that the base lacks, or has in another form.
    pub changes: Vec<Arc<Change>>,
    /// The partitions that the last of `changes` has removed from the base. It omits them, because the base has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed_from_base: Vec<PartitionId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub truncation: Option<Truncation>,
}

/// A version, encoded relative to another version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VersionPatch {
    pub number: u32,
    /// The creation time, in Unix milliseconds.
    #[serde(rename = "made_at")]
    pub created_at: u64,
    /// The number of the base's version to start from. `None` starts from an empty version.
    pub from: Option<u32>,
    /// The schema, if it differs from that of `from` or, without `from`, from [`observations`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<TableSchema>,
    /// All partitions of the dates that have changed.
    pub written: Vec<TablePartition>,
    /// The partitions whose dates are no longer in the version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<PartitionId>,
}

impl EntryPatch {
    /// Encodes `entry` relative to `base`, which must precede it.
    pub fn new(name: &str, entry: &TableEntry, base: Option<&TableEntry>) -> EntryPatch {
        let version = entry.current().map(|version| VersionPatch::new(version, base.and_then(TableEntry::current)));
        let is_new = |receipt: &&Receipt| base.is_none_or(|base| !base.receipts.contains(receipt));
        let is_unknown = |stamp: &Stamp| *stamp != entry.stamp && base.is_none_or(|base| !base.clock.includes(stamp));
        EntryPatch {
            name: name.to_owned(),
            base: base.map(|base| base.stamp.clone()),
            stamp: entry.stamp.clone(),
            clock: entry.clock.stamps().filter(is_unknown).collect(),
            changed_by: entry.changed_by.clone(),
            changed_at: entry.changed_at,
            tags: entry.tags.clone(),
            origin: entry.origin,
            retention: entry.retention,
            expiry: (entry.retention.is_some() || entry.expiry != Expiry::default()).then_some(entry.expiry),
            last_changes: Some(entry.last_changes.clone())
                .filter(|last| base.is_none_or(|base| base.last_changes != *last)),
            log: entry.log.clone(),
            closed_logs: entry.closed_logs.clone(),
            toggled_sources: toggle(&entry.sources, base.map(|base| &base.sources)),
            toggled_uploads: toggle(&entry.uploads, base.map(|base| &base.uploads)),
            toggled_superseded: toggle(&entry.superseded, base.map(|base| &base.superseded)),
            versions: Vec::from_iter(version),
            history: Some(HistoryPatch::new(&entry.history, base)),
            receipts: entry.receipts.iter().filter(is_new).cloned().collect(),
        }
    }

    /// Decodes the entry. Returns `None` if `base` is not the patch's base, or if the patch is malformed.
    pub fn apply(&self, base: Option<&TableEntry>) -> Option<TableEntry> {
        if self.base.as_ref() != base.map(|base| &base.stamp) {
            return None;
        }
        let version = match self.versions.as_slice() {
            [] => None,
            [patch] => Some(match patch.from {
                None => patch.apply(None),
                Some(number) => patch.apply(Some(&base?.version_numbered(number)?)),
            }),
            _ => return None,
        };
        let mut entry = TableEntry {
            stamp: self.stamp.clone(),
            clock: base.map(|base| base.clock.clone()).unwrap_or_default(),
            changed_by: self.changed_by.clone(),
            changed_at: self.changed_at,
            tags: self.tags.clone(),
            origin: self.origin,
            retention: self.retention,
            expiry: self.expiry.unwrap_or_default(),
            last_changes: self
                .last_changes
                .as_ref()
                .or(base.map(|base| &base.last_changes))
                .cloned()
                .unwrap_or_default(),
            log: self.log.clone(),
            closed_logs: self.closed_logs.clone(),
            sources: toggle(&self.toggled_sources, base.map(|base| &base.sources)),
            uploads: toggle(&self.toggled_uploads, base.map(|base| &base.uploads)),
            superseded: toggle(&self.toggled_superseded, base.map(|base| &base.superseded)),
            version,
            history: self.history.as_ref()?.apply(base)?,
            receipts: base.map(|base| base.receipts.clone()).unwrap_or_default(),
        };
        entry.clock.extend(self.clock.iter().chain([&self.stamp]).cloned());
        entry.add_receipts(self.receipts.iter().cloned());
        // The limit has headroom because resolving a conflict can exceed the write limit.
        let is_valid = entry.current_partitions().len() <= 4 * RETAINED_PARTITIONS_MAX
            && entry.history.changes.len() <= CHANGES_MAX;
        is_valid.then_some(entry)
    }

    /// Returns an upper bound on the encoded size of the patch, in bytes.
    pub fn encoded_bytes(&self) -> usize {
        // An upper bound for one stamp, receipt, tag or partition id.
        const ITEM_BYTES: usize = 128;
        let version_items: usize = self.versions.iter().map(|version| 1 + version.removed.len()).sum();
        let logs = self.log.iter().chain(self.closed_logs.iter().map(|closed| &closed.log));
        let log_items: usize = logs.map(|log| 3 + log.nodes.len()).sum();
        let written_partitions = self.versions.iter().flat_map(|version| &version.written);
        ITEM_BYTES * (6 + log_items + self.clock.len() + self.receipts.len() + self.tags.len() + version_items)
            + written_partitions.map(TablePartition::encoded_bytes).sum::<usize>()
            + self.versions.iter().flat_map(|version| &version.schema).map(|schema| schema.json().len()).sum::<usize>()
            + self.history.as_ref().map_or(0, HistoryPatch::encoded_bytes)
            + self.toggled_sources.len() * SOURCE_BYTES
            + ITEM_BYTES * (self.toggled_uploads.len() + 2 * self.toggled_superseded.len())
    }
}

/// Returns the symmetric difference with the items of the base, which both encodes and decodes them.
fn toggle<T: Ord + Clone>(items: &BTreeSet<T>, base: Option<&BTreeSet<T>>) -> BTreeSet<T> {
    base.map_or_else(|| items.clone(), |base| items ^ base)
}

fn schema_of(version: Option<&TableVersion>) -> TableSchema {
    version.map_or_else(observations::table, |version| version.schema.clone())
}

/// Returns a current partition of an entry, in the form in which a history keeps it.
fn unstamped(entry: Option<&TableEntry>, id: &PartitionId) -> Option<TablePartition> {
    let partitions = entry?.current_partitions();
    let index = partitions.binary_search_by_key(id, |partition| partition.metadata.id).ok()?;
    Some(TablePartition { stamp: None, ..partitions[index].clone() })
}

/// Returns the changes of an entry by their versions.
fn changes_of(entry: Option<&TableEntry>) -> BTreeMap<u32, &Arc<Change>> {
    entry.into_iter().flat_map(|entry| &entry.history.changes).map(|change| (change.version, change)).collect()
}

impl HistoryPatch {
    fn new(history: &History, base: Option<&TableEntry>) -> HistoryPatch {
        let mut known = changes_of(base);
        let is_new = |change: &&Arc<Change>| {
            known.remove(&change.version).is_none_or(|old| !Arc::ptr_eq(old, change) && old != *change)
        };
        let mut changes: Vec<_> = history.changes.iter().filter(is_new).cloned().collect();
        let mut removed_from_base = Vec::new();
        if let Some(before) = changes.last_mut().and_then(|change| Arc::make_mut(change).before.as_mut()) {
            let is_in_base = |old: &mut TablePartition| unstamped(base, &old.metadata.id).as_ref() == Some(old);
            removed_from_base.extend(before.removed.extract_if(.., is_in_base).map(|old| old.metadata.id));
        }
        HistoryPatch {
            dropped: known.into_keys().collect(),
            changes,
            removed_from_base,
            truncation: history.truncation,
        }
    }

    /// Returns `None` if the base lacks a partition.
    fn apply(&self, base: Option<&TableEntry>) -> Option<History> {
        let mut new = self.changes.clone();
        if !self.removed_from_base.is_empty() {
            let removed = &mut Arc::make_mut(new.last_mut()?).before.as_mut()?.removed;
            for id in &self.removed_from_base {
                removed.push(unstamped(base, id)?);
            }
            removed.sort_by_key(|partition| partition.metadata.id);
        }
        let mut changes = changes_of(base);
        for version in &self.dropped {
            changes.remove(version);
        }
        changes.extend(new.iter().map(|change| (change.version, change)));
        Some(History { changes: changes.into_values().cloned().collect(), truncation: self.truncation })
    }

    fn encoded_bytes(&self) -> usize {
        64 + 5 * self.dropped.len()
            + 48 * self.removed_from_base.len()
            + self.changes.iter().map(|change| change.encoded_bytes()).sum::<usize>()
    }
}

impl VersionPatch {
    fn new(version: &TableVersion, from: Option<&TableVersion>) -> VersionPatch {
        let has_changed = |after: &&[TablePartition]| {
            let before = from.map_or(&[][..], |from| from.partitions_of(after[0].metadata.id.date));
            !have_same_content(before, after)
                || before.iter().zip(*after).any(|(before, after)| before.stamp != after.stamp)
        };
        let dates = version.partitions.chunk_by(|a, b| a.metadata.id.date == b.metadata.id.date);
        let previous_ids = from.into_iter().flat_map(|from| &from.partitions).map(|partition| partition.metadata.id);
        VersionPatch {
            number: version.number,
            created_at: version.created_at,
            from: from.map(|from| from.number),
            schema: Some(version.schema.clone()).filter(|schema| *schema != schema_of(from)),
            written: dates.filter(has_changed).flatten().cloned().collect(),
            removed: previous_ids.filter(|id| version.partitions_of(id.date).is_empty()).collect(),
        }
    }

    fn apply(&self, from: Option<&TableVersion>) -> TableVersion {
        let written_ids = self.written.iter().map(|partition| &partition.metadata.id);
        let changed_dates: BTreeSet<Date> = written_ids.chain(&self.removed).map(|id| id.date).collect();
        let previous = from.into_iter().flat_map(|from| &from.partitions);
        let kept = previous.filter(|partition| !changed_dates.contains(&partition.metadata.id.date));
        let mut partitions: Vec<TablePartition> = kept.chain(&self.written).cloned().collect();
        partitions.sort_by_key(|partition| partition.metadata.id);
        partitions.dedup_by_key(|partition| partition.metadata.id);
        let schema = self.schema.clone().unwrap_or_else(|| schema_of(from));
        TableVersion { number: self.number, created_at: self.created_at, schema, partitions }
    }
}
