//! Encodes a [`TableEntry`] as its difference from an earlier entry, so that storing or sending a change costs space
//! in proportion to the change and not to the table. A patch without a base encodes the whole entry.

use std::collections::BTreeSet;

use overlay_core::{Date, NodeId, PartitionId, TableSchema, observations};
use serde::{Deserialize, Serialize};

use super::ancestry::{LastChanges, SupersededPartition};
use super::entry::{Origin, Receipt, TableEntry, TablePartition, TableVersion, have_same_content};
use super::log::TableLog;
use super::retention::{Expiry, Retention};
use super::sources::{KeyedUpload, SOURCE_BYTES, Source};
use super::version_vector::Stamp;

/// The maximum number of partitions in all retained versions of all tables, counted once per version. It is twice the
/// limit for current versions, so that every table can retain one previous version.
pub(super) const RETAINED_PARTITIONS_MAX: usize = 20_000;

/// An entry, encoded relative to an earlier entry `base` of the same table.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EntryPatch {
    /// The name of the table.
    pub name: String,
    /// The stamp of the base entry, or `None` if the patch encodes the whole entry.
    pub base: Option<Stamp>,
    pub stamp: Stamp,
    /// The changes in the entry's clock that the base does not include.
    pub clock: Vec<Stamp>,
    pub changed_by: NodeId,
    pub changed_at: u64,
    pub tags: BTreeSet<String>,
    #[serde(default)]
    pub origin: Origin,
    #[serde(default, rename = "retention_hours", skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
    /// `None` if the table never had a retention period, and in catalogs of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry: Option<Expiry>,
    /// `None` if they are those of the base.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_changes: Option<LastChanges>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<TableLog>,
    /// The sources that are either in the entry or in the base, but not in both. The next two sets are alike.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub toggled_sources: BTreeSet<Source>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub toggled_uploads: BTreeSet<KeyedUpload>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub toggled_superseded: BTreeSet<SupersededPartition>,
    /// One patch for each retained version.
    pub versions: Vec<VersionPatch>,
    /// The receipts that the base does not have.
    pub receipts: Vec<Receipt>,
}

/// A version, encoded relative to another version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VersionPatch {
    pub number: u32,
    /// The creation time, in Unix milliseconds.
    #[serde(rename = "made_at")]
    pub created_at: u64,
    /// The number of the version to start from: the preceding version in this patch, or else a version of the base.
    /// `None` starts from an empty version.
    pub from: Option<u32>,
    /// The schema, if it differs from that of `from` or, without `from`, from [`observations`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<TableSchema>,
    /// All partitions of the dates that have changed.
    pub written: Vec<TablePartition>,
    /// The partitions whose dates are no longer in the version.
    pub removed: Vec<PartitionId>,
}

impl EntryPatch {
    /// Encodes `entry` relative to `base`, which must precede it.
    pub fn new(name: &str, entry: &TableEntry, base: Option<&TableEntry>) -> EntryPatch {
        let base_versions = base.map_or(&[][..], |base| &base.versions);
        let version = |(index, version): (usize, &TableVersion)| {
            let same_number = base_versions.iter().find(|other| other.number == version.number);
            VersionPatch::new(version, same_number.or(entry.versions[..index].last()).or(base_versions.last()))
        };
        let is_new = |receipt: &&Receipt| base.is_none_or(|base| !base.receipts.contains(receipt));
        EntryPatch {
            name: name.to_owned(),
            base: base.map(|base| base.stamp.clone()),
            stamp: entry.stamp.clone(),
            clock: entry.clock.stamps().filter(|stamp| base.is_none_or(|base| !base.clock.includes(stamp))).collect(),
            changed_by: entry.changed_by.clone(),
            changed_at: entry.changed_at,
            tags: entry.tags.clone(),
            origin: entry.origin,
            retention: entry.retention,
            expiry: (entry.retention.is_some() || entry.expiry != Expiry::default()).then_some(entry.expiry),
            last_changes: Some(entry.last_changes.clone())
                .filter(|last| base.is_none_or(|base| base.last_changes != *last)),
            log: entry.log.clone(),
            toggled_sources: toggle(&entry.sources, base.map(|base| &base.sources)),
            toggled_uploads: toggle(&entry.uploads, base.map(|base| &base.uploads)),
            toggled_superseded: toggle(&entry.superseded, base.map(|base| &base.superseded)),
            versions: entry.versions.iter().enumerate().map(version).collect(),
            receipts: entry.receipts.iter().filter(is_new).cloned().collect(),
        }
    }

    /// Decodes the entry. Returns `None` if `base` is not the patch's base, or if the patch is malformed.
    pub fn apply(&self, base: Option<&TableEntry>) -> Option<TableEntry> {
        if self.base.as_ref() != base.map(|base| &base.stamp) {
            return None;
        }
        let mut entry = TableEntry {
            stamp: self.stamp.clone(),
            clock: base.map(|base| base.clock.clone()).unwrap_or_default(),
            changed_by: self.changed_by.clone(),
            changed_at: self.changed_at,
            tags: self.tags.clone(),
            origin: self.origin,
            retention: self.retention,
            expiry: self
                .expiry
                .unwrap_or(Expiry { unix_ms: self.retention.map_or(0, |_| self.changed_at), is_paused: false }),
            last_changes: self
                .last_changes
                .as_ref()
                .or(base.map(|base| &base.last_changes))
                .cloned()
                .unwrap_or_default(),
            log: self.log.clone(),
            sources: toggle(&self.toggled_sources, base.map(|base| &base.sources)),
            uploads: toggle(&self.toggled_uploads, base.map(|base| &base.uploads)),
            superseded: toggle(&self.toggled_superseded, base.map(|base| &base.superseded)),
            versions: Vec::new(),
            receipts: base.map(|base| base.receipts.clone()).unwrap_or_default(),
        };
        entry.clock.extend(self.clock.iter().chain([&self.stamp]).cloned());
        entry.add_receipts(self.receipts.iter().cloned());
        let mut partition_count = 0;
        for patch in &self.versions {
            let mut sources = entry.current().into_iter().chain(base.into_iter().flat_map(|base| &base.versions));
            let from = match patch.from {
                Some(number) => Some(sources.find(|version| version.number == number)?),
                None => None,
            };
            let version = patch.apply(from);
            // Limit the decoded size, because a short patch can repeat a large version many times. The limit has
            // headroom because resolving a conflict can exceed the write limit.
            partition_count += version.partitions.len();
            if partition_count > 4 * RETAINED_PARTITIONS_MAX {
                return None;
            }
            entry.versions.push(version);
        }
        entry.versions.is_sorted_by(|a, b| a.number < b.number).then_some(entry)
    }

    /// Returns an upper bound on the encoded size of the patch, in bytes.
    pub(super) fn encoded_bytes(&self) -> usize {
        // An upper bound for one stamp, receipt, tag or partition id.
        const ITEM_BYTES: usize = 128;
        let version_items: usize = self.versions.iter().map(|version| 1 + version.removed.len()).sum();
        let log_items = self.log.as_ref().map_or(0, |log| 2 + log.nodes.len());
        let written_partitions = self.versions.iter().flat_map(|version| &version.written);
        ITEM_BYTES * (6 + log_items + self.clock.len() + self.receipts.len() + self.tags.len() + version_items)
            + written_partitions.map(TablePartition::encoded_bytes).sum::<usize>()
            + self.versions.iter().flat_map(|version| &version.schema).map(|schema| schema.json().len()).sum::<usize>()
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
