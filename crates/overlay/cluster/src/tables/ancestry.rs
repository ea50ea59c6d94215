//! Finds the common ancestor of concurrent entries, and merges their settings.
//!
//! The changes of one writer form a sequence. Where a history forks, at least one branch therefore begins with a change
//! of writer. An entry remembers each superseded partition that had lived through such a change, so the sides together
//! know all partitions of their ancestor. The cost depends on the number of failovers, and not on the number of writes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use overlay_core::PartitionId;
use serde::{Deserialize, Serialize};

use super::catalog::{Proposal, TableCatalog};
use super::entry::{TableEntry, TablePartition};
use super::sources::Source;
use super::version_vector::Stamp;

/// The maximum number of superseded partitions in an entry, which suffices to rewrite the largest table once. Beyond
/// it, the latest are omitted, and their rows are merged as if each side had inserted them.
pub(super) const SUPERSEDED_MAX: usize = super::limits::PARTITIONS_MAX;

/// A partition that was current earlier, and may still be so on the other side of a split.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SupersededPartition {
    pub removed_by: Stamp,
    pub id: PartitionId,
    /// See [`TablePartition::stamp`].
    pub stamp: Option<Stamp>,
}

/// The last change of each kind that an entry includes, if there was one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastChanges {
    pub tags: Option<Stamp>,
    pub retention: Option<Stamp>,
    /// The change that created the table or discarded all its rows.
    pub discard: Option<Stamp>,
    /// The statement that removed rows or columns. The other side of a split must not restore them unnoticed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removal: Option<Stamp>,
    /// The change that opened a log, whose rows are in no partition of a common ancestor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<Stamp>,
    /// The last change that was not a flush, if flushes have followed it. `None` means the entry's own change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write: Option<Stamp>,
}

/// Identifies one period in which a partition was current. The same rows can be written again later.
type Written<'a> = (&'a Option<Stamp>, PartitionId);

fn written(partition: &TablePartition) -> Written<'_> {
    (&partition.stamp, partition.metadata.id)
}

/// Returns the partitions of the latest state that both `theirs` and some of `ours` include, the latest first.
///
/// After merges between three or more sides, the result can also have earlier partitions with the same keys.
pub fn common_ancestor(ours: &[&TableEntry], theirs: &TableEntry) -> Vec<PartitionId> {
    let is_shared = |stamp: &Stamp| theirs.clock.includes(stamp) && ours.iter().any(|side| side.clock.includes(stamp));
    let superseded = ours.iter().flat_map(|side| &side.superseded).chain(&theirs.superseded);
    let removed: BTreeSet<Written<'_>> =
        superseded.filter(|old| is_shared(&old.removed_by)).map(|old| (&old.stamp, old.id)).collect();
    let our_partitions: BTreeSet<_> = ours.iter().flat_map(|side| side.known_partitions()).collect();
    let their_partitions: BTreeSet<_> = theirs.known_partitions().collect();
    let shared = our_partitions.union(&their_partitions).filter(|partition| match partition.0 {
        Some(stamp) => is_shared(stamp),
        None => our_partitions.contains(partition) && their_partitions.contains(partition),
    });
    let mut ancestor: Vec<_> = shared.filter(|partition| !removed.contains(partition)).collect();
    ancestor.sort_by_key(|partition| Reverse(partition.0));
    ancestor.into_iter().map(|(_, id)| *id).collect()
}

/// Removes the sides that have only flushed rows which another side has flushed too, and may have changed since.
pub fn remove_idle_sides(sides: &mut Vec<&TableEntry>) {
    let all = sides.clone();
    sides.retain(|side| !all.iter().any(|other| side.adds_nothing_to(other)));
}

impl Proposal {
    /// Records that the change only moves rows that table `name` has in `catalog`, and so is not a write of this side.
    pub fn mark_as_flush(&mut self, catalog: &TableCatalog, name: &str) {
        if let [parent] = catalog.entries(name) {
            Arc::make_mut(&mut self.0[0].1).last_changes.write = Some(parent.last_write().clone());
        }
    }

    /// Forgets the partitions that earlier changes superseded, and the logs that they settled. Call it if no member can
    /// write to an earlier catalog.
    pub fn forget_ancestors(&mut self) {
        for (_, entry) in &mut self.0 {
            if entry.superseded.is_empty() && entry.closed_logs.len() <= 1 {
                continue;
            }
            let entry = Arc::make_mut(entry);
            entry.superseded.retain(|old| old.removed_by == entry.stamp && entry.version.is_some());
            // This change may have closed the last one.
            let last = entry.closed_logs.pop();
            entry.closed_logs.retain(|closed| !closed.is_settled());
            entry.closed_logs.extend(last);
        }
    }
}

impl TableEntry {
    /// Returns whether a statement has removed rows or columns on this side of a split, unknown to `other`.
    pub fn has_removal_unknown_to(&self, other: &TableEntry) -> bool {
        self.last_changes.removal.as_ref().is_some_and(|stamp| !other.clock.includes(stamp))
    }

    fn last_write(&self) -> &Stamp {
        self.last_changes.write.as_ref().unwrap_or(&self.stamp)
    }

    /// Returns whether only `other` has written since the split, and it has read as much of each log as this side.
    fn adds_nothing_to(&self, other: &TableEntry) -> bool {
        if !other.clock.includes(self.last_write()) || self.clock.includes(other.last_write()) {
            return false;
        }
        if let Some(log) = other.log.as_ref().filter(|log| self.clock.includes(&log.opened_by))
            && self.closed_log(log.id).is_none_or(|own| own.is_gap || own.end() > (log.first_segment, 0))
        {
            return false;
        }
        // Even a settled log may lack a record that this side has recovered, since its writer gives up a failed append.
        other.closed_logs.iter().all(|theirs| match self.closed_log(theirs.log.id) {
            Some(own) => !theirs.is_gap && own.end() <= theirs.end(),
            None if theirs.is_settled() || !self.clock.includes(&theirs.log.opened_by) => true,
            None => !theirs.is_gap && self.log_with_id(theirs.log.id).is_none(),
        })
    }

    fn known_partitions(&self) -> impl Iterator<Item = Written<'_>> {
        self.current_partitions().iter().map(written).chain(self.superseded.iter().map(|old| (&old.stamp, old.id)))
    }

    /// Records the partitions of `parents` that this entry supersedes, if they can belong to a common ancestor.
    pub(super) fn record_superseded(&mut self, parents: &[Arc<TableEntry>]) {
        let kept: BTreeSet<_> = self.current_partitions().iter().map(written).collect();
        let has_writer_changed_since = |stamp: &Stamp| {
            self.clock.stamps().any(|later| later.writer != stamp.writer && later.counter > stamp.counter)
        };
        let mut superseded: BTreeSet<_> = parents.iter().flat_map(|parent| &parent.superseded).cloned().collect();
        for (stamp, id) in parents.iter().flat_map(|parent| parent.current_partitions()).map(written) {
            if !kept.contains(&(stamp, id)) && stamp.as_ref().is_none_or(has_writer_changed_since) {
                superseded.insert(SupersededPartition { removed_by: self.stamp.clone(), id, stamp: stamp.clone() });
            }
        }
        self.superseded = superseded.into_iter().take(SUPERSEDED_MAX).collect();
    }

    /// Takes over the settings and sources of `sides`, which must not be tombstones.
    pub(super) fn inherit(&mut self, sides: &[&TableEntry]) {
        let (tagged, tags) = self.latest_sides(sides, |changes| &changes.tags);
        let (retained, retention) = self.latest_sides(sides, |changes| &changes.retention);
        let (_, discard) = self.latest_sides(sides, |changes| &changes.discard);
        let (_, removal) = self.latest_sides(sides, |changes| &changes.removal);
        let (_, log) = self.latest_sides(sides, |changes| &changes.log);
        self.last_changes = LastChanges { tags, retention, discard, removal, log, write: None };
        self.inherit_closed_logs(sides);
        self.tags = tagged.iter().flat_map(|side| &side.tags).cloned().collect();
        // The longest period wins, because merging must not delete rows that a side meant to keep.
        let periods: Option<Vec<_>> = retained.iter().map(|side| side.retention).collect();
        self.retention = periods.into_iter().flatten().max();
        self.expiry = retained.iter().map(|side| side.expiry).max().unwrap_or_default();
        for side in sides {
            let discarded_until = sides.iter().filter_map(|other| side.discarded_by(other)).max();
            let remains = |source: &Source| Some(source.counter) > discarded_until;
            self.sources.extend(side.sources.iter().filter(|source| remains(source)));
            self.uploads.extend(side.uploads.iter().filter(|upload| remains(&upload.source)));
        }
    }

    /// Returns the counter of the last shared change, if `other` has discarded all rows since then.
    fn discarded_by(&self, other: &TableEntry) -> Option<u64> {
        other.last_changes.discard.as_ref().filter(|stamp| !self.clock.includes(stamp))?;
        let stamps = self.clock.stamps().chain(other.clock.stamps());
        stamps
            .filter(|stamp| self.clock.includes(stamp) && other.clock.includes(stamp))
            .map(|stamp| stamp.counter)
            .max()
    }

    /// Returns the sides whose last change of one kind no other side has overridden, and the stamp of their combination.
    fn latest_sides<'a>(
        &self,
        sides: &[&'a TableEntry],
        kind: fn(&LastChanges) -> &Option<Stamp>,
    ) -> (Vec<&'a TableEntry>, Option<Stamp>) {
        let is_overridden = |stamp: &Option<Stamp>| {
            let mut others = sides.iter().filter(|other| kind(&other.last_changes) > stamp);
            others.any(|other| stamp.as_ref().is_none_or(|stamp| other.clock.includes(stamp)))
        };
        let latest: Vec<_> = sides.iter().copied().filter(|side| !is_overridden(kind(&side.last_changes))).collect();
        let stamps: BTreeSet<_> = latest.iter().map(|side| kind(&side.last_changes).clone()).collect();
        let stamp = if stamps.len() == 1 { stamps.into_iter().next().flatten() } else { Some(self.stamp.clone()) };
        (latest, stamp)
    }
}
