//! One node's replica of the catalog, and the merge rules by which replicas converge.
//!
//! An entry *includes* a change if the change is in its version vector.
//!
//! Invariant: no entry of a table includes another. A table has several entries only after concurrent changes.
//!
//! New replicated state must define how its concurrent changes merge.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_core::{NodeId, PartitionId};
use xxhash_rust::xxh3::Xxh3;

use super::entry::{Origin, TableEntry};
use super::error::TableError;
use super::names::is_object_name;
use super::patch::EntryPatch;
use super::receipt::{ChangeId, Receipt};
use super::version::TableVersion;
use super::version_vector::Stamp;

/// The maximum number of tombstones. Beyond it, the oldest is dropped, and a node that has been offline since that
/// removal would restore the table.
pub(super) const TOMBSTONES_MAX: usize = 10_000;
/// The maximum size of the patches in one message to a neighbor, in bytes. The rest follow in the next message.
const RECONCILED_BYTES_MAX: usize = 8 << 20;

/// All imported tables, by name. Clones share their entries.
#[derive(Debug, Clone, Default)]
pub struct TableCatalog {
    /// Committed entries, sorted by node and stamp.
    entries: Arc<BTreeMap<String, Vec<Arc<TableEntry>>>>,
    /// The previous entry of each table. It is kept as a patch base for neighbors that are one change behind.
    replaced: Arc<BTreeMap<String, Arc<TableEntry>>>,
    /// The uncommitted change that [`crate::consensus`] has accepted, if any. It is invisible to queries.
    proposal: Option<Proposal>,
    /// The highest counter in the version vector of any entry that was added.
    last_counter: u64,
}

/// A change that is not committed yet: the new entry of each table that it affects. Never empty.
#[derive(Debug, Clone, PartialEq)]
pub struct Proposal(pub(super) Vec<(String, Arc<TableEntry>)>);

/// A summary of a catalog replica, from which a neighbor determines the entries to send.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CatalogSummary {
    /// The stamps of each table's entries.
    pub stamps: BTreeMap<String, Vec<Stamp>>,
}

impl Proposal {
    /// Returns the stamp that identifies the change.
    pub fn stamp(&self) -> &Stamp {
        &self.0[0].1.stamp
    }

    /// Returns the new entry of a table, if the change affects it.
    pub fn entry(&self, name: &str) -> Option<&Arc<TableEntry>> {
        self.0.iter().find(|(affected, _)| affected == name).map(|(_, entry)| entry)
    }

    /// Returns the new entry of each table that the change affects.
    pub fn entries(&self) -> &[(String, Arc<TableEntry>)] {
        &self.0
    }

    /// Adds a change that was planned as if this one were committed. Returns false, and adds nothing, if they have a
    /// table in common.
    pub fn append(&mut self, next: &Proposal) -> bool {
        if next.0.iter().any(|(name, _)| self.entry(name).is_some()) {
            return false;
        }
        self.0.extend(next.0.iter().cloned());
        true
    }
}

impl TableCatalog {
    /// Returns each table with its committed entries, including tombstones.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[Arc<TableEntry>])> {
        self.entries.iter().map(|(name, entries)| (name.as_str(), entries.as_slice()))
    }

    /// Returns the committed entries of a table, including tombstones.
    pub fn entries(&self, name: &str) -> &[Arc<TableEntry>] {
        self.entries.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns whether the configured table of this name was written to or removed; see [`Origin::Adopted`].
    pub fn is_adopted(&self, name: &str) -> bool {
        self.entries(name).iter().any(|entry| entry.origin == Origin::Adopted)
    }

    /// Returns the tables that exist. A table in conflict appears once for each side.
    pub fn existing_tables(&self) -> Vec<(&str, &TableEntry)> {
        let mut tables = Vec::new();
        for (name, entries) in self.iter().filter(|(_, entries)| !is_removed(entries)) {
            match effective_entry(entries) {
                Some(entry) => tables.push((name, entry)),
                None => tables.extend(entries.iter().map(|entry| (name, &**entry))),
            }
        }
        tables
    }

    /// Returns the current versions: `name`, or `name@SIDE` for each side of a conflict (see [`side_names`]).
    pub fn tables(&self) -> Vec<(String, &TableVersion)> {
        let mut tables = Vec::new();
        for (name, entries) in self.iter().filter(|(name, _)| !is_object_name(name)) {
            if let Some(entry) = effective_entry(entries) {
                tables.extend(entry.current().map(|version| (name.to_owned(), version)));
            } else {
                let sides = side_names(entries.iter().map(Arc::as_ref)).into_iter().zip(entries);
                tables.extend(sides.filter_map(|(side, entry)| Some((format!("{name}@{side}"), entry.current()?))));
            }
        }
        tables
    }

    /// Returns every partition that a committed entry or the proposal refers to, or that resolving a conflict needs.
    pub fn referenced_partitions(&self) -> BTreeSet<PartitionId> {
        let proposed = self.proposal.iter().flat_map(|proposal| &proposal.0).map(|(_, entry)| entry);
        let entries = self.entries.values().flatten().chain(proposed);
        let in_conflict = self.entries.values().filter(|entries| effective_entry(entries).is_none()).flatten();
        let ancestors = in_conflict.flat_map(|entry| &entry.superseded).map(|old| old.id);
        entries.flat_map(|entry| entry.partitions()).map(|partition| partition.metadata.id).chain(ancestors).collect()
    }

    /// Returns the earlier partitions that a merge needs if an unreachable member has written concurrently.
    #[cfg(test)]
    pub fn superseded_partitions(&self) -> BTreeSet<PartitionId> {
        self.entries.values().flatten().flat_map(|entry| &entry.superseded).map(|old| old.id).collect()
    }

    /// Returns the receipt of a committed change.
    pub fn receipt(&self, change: ChangeId) -> Option<&Receipt> {
        self.entries.values().flatten().flat_map(|entry| &entry.receipts).find(|receipt| receipt.change == change)
    }

    /// Returns a digest of the committed entries. A stamp identifies its entry, so only stamps are hashed.
    pub fn digest(&self) -> u64 {
        let mut hash = Xxh3::new();
        let committed = self.iter().flat_map(|(name, entries)| entries.iter().map(move |entry| (name, entry)));
        for (name, entry) in committed {
            for string in [name, entry.stamp.writer.as_str()] {
                hash.update(string.as_bytes());
                hash.update(&[0]);
            }
            hash.update(&entry.stamp.counter.to_le_bytes());
        }
        hash.digest()
    }

    /// Returns the change that awaits its commit.
    pub fn proposal(&self) -> Option<&Proposal> {
        self.proposal.as_ref()
    }

    /// Replaces the change that awaits its commit.
    pub fn set_proposal(&mut self, proposal: Option<Proposal>) {
        self.proposal = proposal;
    }

    /// Returns the catalog with `proposal` committed.
    pub fn with_committed(&self, proposal: &Proposal) -> TableCatalog {
        let mut next = self.clone();
        next.commit(proposal);
        next
    }

    /// Adds those entries of `proposal` that the catalog does not include yet.
    pub fn commit(&mut self, proposal: &Proposal) {
        for (name, entry) in &proposal.0 {
            self.merge(name, Arc::clone(entry));
        }
    }

    /// Returns the catalog with each of `entries` as the only entry of its table, whatever their version vectors say.
    pub fn with_replaced(&self, entries: &BTreeMap<String, Arc<TableEntry>>) -> TableCatalog {
        let mut next = self.clone();
        Arc::make_mut(&mut next.entries)
            .extend(entries.iter().map(|(name, entry)| (name.clone(), vec![Arc::clone(entry)])));
        entries.values().for_each(|entry| next.count_stamps(entry));
        next
    }

    /// Returns the catalog without the sides of a conflict that other nodes than `node` have written.
    pub fn with_sides_of(&self, name: &str, node: &NodeId) -> TableCatalog {
        let mut next = self.clone();
        if let Some(sides) = Arc::make_mut(&mut next.entries).get_mut(name)
            && sides.iter().any(|side| side.changed_by == *node)
        {
            sides.retain(|side| side.changed_by == *node);
        }
        next
    }

    /// Returns a counter that is higher than that of every committed change.
    pub(super) fn next_counter(&self) -> u64 {
        self.last_counter + 1
    }

    fn count_stamps(&mut self, entry: &TableEntry) {
        self.last_counter = entry.clock.stamps().map(|stamp| stamp.counter).fold(self.last_counter, u64::max);
    }

    /// Returns whether committing `proposal` may leave a partition unreferenced.
    pub fn may_drop_partitions(&self, proposal: &Proposal) -> bool {
        proposal.0.iter().any(|(name, entry)| match self.entries(name) {
            [] => false,
            [parent] => {
                let kept: BTreeSet<PartitionId> = entry.partitions().map(|partition| partition.metadata.id).collect();
                parent.partitions().any(|partition| !kept.contains(&partition.metadata.id))
            }
            _ => true,
        })
    }

    /// Returns whether a plan for table `name` that was made against `earlier` still holds.
    ///
    /// A table's history may have been shortened meanwhile, to make room for a write to another table.
    pub fn is_unchanged_since(&self, earlier: &TableCatalog, name: &str) -> bool {
        match (self.entries(name), earlier.entries(name)) {
            // Stamps do not suffice, because the entry that adopts a configured table is made up for each catalog.
            ([now], [then]) => Arc::ptr_eq(now, then) || (now.has_same_content(then) && now.has_same_version(then)),
            (now, then) => now.iter().map(|entry| &entry.stamp).eq(then.iter().map(|entry| &entry.stamp)),
        }
    }

    /// Returns whether `proposal` was committed.
    pub fn has_committed(&self, proposal: &Proposal) -> bool {
        proposal.0.iter().all(|(name, entry)| self.includes(name, &entry.stamp))
    }

    /// Returns whether `proposal` can still be committed without a conflict.
    pub fn is_committable(&self, proposal: &Proposal) -> bool {
        let is_compatible = |(name, entry): &(String, Arc<TableEntry>)| {
            self.includes(name, &entry.stamp)
                || self.entries(name).iter().all(|committed| entry.clock.includes(&committed.stamp))
        };
        !self.has_committed(proposal) && proposal.0.iter().all(is_compatible)
    }

    fn includes(&self, name: &str, stamp: &Stamp) -> bool {
        self.entries(name).iter().any(|entry| entry.clock.includes(stamp))
    }

    /// Adds a committed entry, which replaces the entries that it includes. Returns whether it was new.
    pub(super) fn merge(&mut self, name: &str, entry: Arc<TableEntry>) -> bool {
        if self.includes(name, &entry.stamp) {
            return false;
        }
        self.count_stamps(&entry);
        let is_tombstone = entry.version.is_none();
        let entries = Arc::make_mut(&mut self.entries).entry(name.to_owned()).or_default();
        if let Some(replaced) = entries.extract_if(.., |committed| entry.clock.includes(&committed.stamp)).last() {
            Arc::make_mut(&mut self.replaced).insert(name.to_owned(), replaced);
        }
        entries.push(entry);
        entries.sort_by(|a, b| (&a.changed_by, &a.stamp).cmp(&(&b.changed_by, &b.stamp)));
        if is_tombstone {
            Arc::make_mut(&mut self.replaced).remove(name);
            self.drop_old_tombstones();
        }
        true
    }

    fn drop_old_tombstones(&mut self) {
        if self.entries.len() <= TOMBSTONES_MAX {
            return;
        }
        let removed = self.iter().filter(|(name, entries)| is_removed(entries) && !self.is_adopted(name));
        let mut removed: Vec<(u64, &str)> = removed.map(|(name, entries)| (entries[0].stamp.counter, name)).collect();
        removed.sort_unstable();
        let oldest_names: Vec<String> =
            removed.iter().rev().skip(TOMBSTONES_MAX).map(|(_, name)| name.to_string()).collect();
        for name in oldest_names {
            Arc::make_mut(&mut self.entries).remove(&name);
        }
    }

    // --- replication ---

    /// Returns the summary of this replica.
    pub fn summary(&self) -> CatalogSummary {
        let stamps = |entries: &[Arc<TableEntry>]| entries.iter().map(|entry| entry.stamp.clone()).collect();
        CatalogSummary { stamps: self.iter().map(|(name, entries)| (name.to_owned(), stamps(entries))).collect() }
    }

    /// Returns patches for committed entries that a neighbor lacks, up to the size of one message.
    pub fn patches_for(&self, peer_summary: &CatalogSummary) -> Vec<EntryPatch> {
        let mut bytes = 0;
        let fits = |patch: &EntryPatch| {
            let is_first = bytes == 0;
            bytes += patch.encoded_bytes();
            is_first || bytes <= RECONCILED_BYTES_MAX
        };
        // If the neighbor has a later entry that is unknown here, that entry may already include `entry`. Send nothing
        // until the neighbor's entry has arrived.
        let is_missing = |name: &str, entry: &TableEntry| {
            let may_include = |stamp: &Stamp| {
                *stamp == entry.stamp || (stamp.counter > entry.stamp.counter && !self.includes(name, stamp))
            };
            !peer_summary.stamps.get(name).is_some_and(|stamps| stamps.iter().any(may_include))
        };
        let all_entries = self.iter().flat_map(|(name, entries)| entries.iter().map(move |entry| (name, entry)));
        let missing = all_entries.filter(|(name, entry)| is_missing(name, entry));
        missing.map(|(name, entry)| self.patch(name, entry, peer_summary)).take_while(fits).collect()
    }

    /// Returns the proposal as patches for a replica with this summary.
    pub fn proposal_for(&self, peer_summary: &CatalogSummary) -> Vec<EntryPatch> {
        let entries = self.proposal.iter().flat_map(|proposal| &proposal.0);
        entries.map(|(name, entry)| self.patch(name, entry, peer_summary)).collect()
    }

    /// Returns the proposal as patches for a replica that has the same committed entries.
    pub fn proposal_patches(&self) -> Vec<EntryPatch> {
        let mut summary = CatalogSummary::default();
        for (name, _) in self.proposal.iter().flat_map(|proposal| &proposal.0) {
            summary.stamps.insert(name.clone(), self.entries(name).iter().map(|entry| entry.stamp.clone()).collect());
        }
        self.proposal_for(&summary)
    }

    /// Returns the tables that may differ from those of `earlier`, because they do not share their entries with it.
    pub(super) fn changed_since(&self, earlier: &TableCatalog) -> Vec<(&str, &[Arc<TableEntry>])> {
        let mut changed = Vec::new();
        if Arc::ptr_eq(&self.entries, &earlier.entries) {
            return changed;
        }
        // Both are sorted by name, so no table needs a search.
        let mut others = earlier.iter().peekable();
        for (name, entries) in self.iter() {
            while others.next_if(|(other, _)| *other < name).is_some() {}
            let before = others.next_if(|(other, _)| *other == name).map_or(&[][..], |(_, before)| before);
            if !before.iter().map(Arc::as_ptr).eq(entries.iter().map(Arc::as_ptr)) {
                changed.push((name, entries));
            }
        }
        changed
    }

    /// Returns patches for all committed entries that `earlier`, a previous state of this replica, does not have.
    pub fn patches_since(&self, earlier: &TableCatalog) -> Vec<EntryPatch> {
        let changed = self.changed_since(earlier).into_iter();
        let all_entries = changed.flat_map(|(name, entries)| entries.iter().map(move |entry| (name, entry)));
        let patch = |(name, entry): (&str, &Arc<TableEntry>)| {
            // Use a base only if the table has a single entry. With several entries, applying the first patch could
            // remove the base that the next one needs.
            let base = earlier.entries(name).iter().find(|base| entry.clock.includes(&base.stamp));
            EntryPatch::new(name, entry, base.filter(|_| self.entries(name).len() == 1).map(Arc::as_ref))
        };
        all_entries.filter(|(name, entry)| !earlier.includes(name, &entry.stamp)).map(patch).collect()
    }

    fn patch(&self, name: &str, entry: &TableEntry, peer_summary: &CatalogSummary) -> EntryPatch {
        let stamps = peer_summary.stamps.get(name).into_iter().flatten();
        let base = stamps.filter(|stamp| entry.clock.includes(stamp)).find_map(|stamp| self.find(name, stamp));
        EntryPatch::new(name, entry, base)
    }

    fn find(&self, name: &str, stamp: &Stamp) -> Option<&TableEntry> {
        self.entries(name).iter().chain(self.replaced.get(name)).map(Arc::as_ref).find(|entry| entry.stamp == *stamp)
    }

    fn decode(&self, patch: &EntryPatch) -> Option<Arc<TableEntry>> {
        patch.apply(patch.base.as_ref().and_then(|base| self.find(&patch.name, base))).map(Arc::new)
    }

    /// Merges a committed entry. Returns false if the entry is already included or malformed, or if its base is
    /// missing.
    pub fn merge_patch(&mut self, patch: &EntryPatch) -> bool {
        !self.includes(&patch.name, &patch.stamp)
            && self.decode(patch).is_some_and(|entry| self.merge(&patch.name, entry))
    }

    /// Decodes the result of [`TableCatalog::proposal_for`]. Returns `None` if it is empty or malformed.
    pub fn decode_proposal(&self, patches: &[EntryPatch]) -> Option<Proposal> {
        let entries: Option<Vec<_>> =
            patches.iter().map(|patch| Some((patch.name.clone(), self.decode(patch)?))).collect();
        entries.filter(|entries| !entries.is_empty()).map(Proposal)
    }

    // --- lookup ---

    /// Returns the entry of a table, or `None` if it does not exist.
    ///
    /// # Errors
    /// Returns [`TableError::Conflict`] if the table has an unresolved conflict.
    pub fn get(&self, name: &str) -> Result<Option<&TableEntry>, TableError> {
        match self.entries(name) {
            entries if is_removed(entries) => Ok(None),
            entries => match effective_entry(entries) {
                Some(entry) => Ok(Some(entry)),
                None => Err(TableError::Conflict { name: name.to_owned(), sides: self.sides(name).join(", ") }),
            },
        }
    }

    /// Returns the entry of a table that exists and is not in conflict.
    pub fn entry(&self, name: &str) -> Option<&TableEntry> {
        self.get(name).ok().flatten()
    }

    /// Returns the current version of a table that exists and is not in conflict.
    pub fn current_version(&self, name: &str) -> Option<&TableVersion> {
        self.entry(name)?.current()
    }

    /// Returns whether a table has concurrent changes that have not been reconciled.
    pub fn is_in_conflict(&self, name: &str) -> bool {
        !self.is_absent(name) && effective_entry(self.entries(name)).is_none()
    }

    /// Returns whether a table was never created, or was removed by every side.
    pub fn is_absent(&self, name: &str) -> bool {
        is_removed(self.entries(name))
    }

    /// Returns the entry of a table that must exist and have no conflict.
    pub fn get_existing(&self, name: &str) -> Result<&TableEntry, TableError> {
        self.get(name)?.ok_or_else(|| TableError::Unknown(name.to_owned()))
    }

    /// Fails with [`TableError::IsView`] if `name` is a view.
    pub fn check_not_view(&self, name: &str) -> Result<(), TableError> {
        match self.get(name) {
            Ok(Some(entry)) if entry.view().is_some() => Err(TableError::IsView(name.to_owned())),
            _ => Ok(()),
        }
    }

    /// Returns the entry that has the history of a table, which may be a tombstone. A table in conflict has none.
    pub fn latest(&self, name: &str) -> Option<&TableEntry> {
        effective_entry(self.entries(name))
    }

    /// Returns the sides of a conflict in the order in which they are merged: by the time of their last change, with
    /// the side named `keep` last.
    pub fn conflict(&self, name: &str, keep: Option<&str>) -> Result<Vec<&TableEntry>, TableError> {
        match self.get(name) {
            Ok(None) => return Err(TableError::Unknown(name.to_owned())),
            Ok(Some(_)) => return Err(TableError::NoConflict(name.to_owned())),
            Err(_) => {}
        }
        let names = self.sides(name);
        if let Some(side) = keep.filter(|keep| !names.iter().any(|name| name == keep)) {
            let side = side.chars().take(64).collect();
            return Err(TableError::UnknownSide { name: name.to_owned(), side, sides: names.join(", ") });
        }
        let mut sides: Vec<_> = names.iter().zip(self.entries(name)).collect();
        sides.sort_by_key(|(side, entry)| (Some(side.as_str()) == keep, entry.changed_at));
        Ok(sides.into_iter().map(|(_, entry)| &**entry).collect())
    }

    fn sides(&self, name: &str) -> Vec<String> {
        side_names(self.entries(name).iter().map(Arc::as_ref))
    }
}

/// Names each side of a conflict after the node that wrote it. A node that was restored from a backup can have written
/// several sides, which are then named `A`, `A.2` and so on.
pub fn side_names<'a>(entries: impl IntoIterator<Item = &'a TableEntry>) -> Vec<String> {
    let mut counts: BTreeMap<&NodeId, u32> = BTreeMap::new();
    let name = |entry: &'a TableEntry| match *counts.entry(&entry.changed_by).and_modify(|n| *n += 1).or_insert(1) {
        1 => entry.changed_by.to_string(),
        count => format!("{}.{count}", entry.changed_by),
    };
    entries.into_iter().map(name).collect()
}

/// Returns the entry that represents a table, or `None` if the table is unknown or in conflict. Concurrent changes
/// with identical results are not a conflict.
pub(super) fn effective_entry(entries: &[Arc<TableEntry>]) -> Option<&TableEntry> {
    let latest = entries.iter().max_by_key(|entry| &entry.stamp)?;
    entries.iter().all(|entry| Arc::ptr_eq(entry, latest) || entry.has_same_content(latest)).then_some(latest)
}

pub(super) fn is_removed(entries: &[Arc<TableEntry>]) -> bool {
    entries.iter().all(|entry| entry.version.is_none())
}
