//! Finds the common ancestor of concurrent entries, and merges their settings.
//!
//! The changes of one writer form a sequence. Where a history forks, at least one branch therefore begins with a change
//! of writer. An entry remembers each superseded partition that had lived through such a change, so the sides together
//! know all partitions of their ancestor. The cost depends on the number of failovers, and not on the number of writes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use overlay_core::PartitionId;

use super::closed_log::LogPosition;
use super::entry::{LastChanges, SupersededPartition, TableEntry};
use super::log::TableLog;
use super::sources::Source;
use super::version::{PARTITIONS_MAX, TablePartition};
use super::version_vector::Stamp;

/// The maximum number of superseded partitions in an entry, which suffices to rewrite the largest table once. Beyond
/// it, the latest are omitted, and their rows are merged as if each side had inserted them.
pub(super) const SUPERSEDED_MAX: usize = PARTITIONS_MAX;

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

/// Returns the logs that all `sides` have closed by themselves, each with the position up to which all have read it.
///
/// Their rows belong to the [common ancestor](common_ancestor), although none of its partitions has them.
pub fn common_logs<'a>(sides: &[&'a TableEntry]) -> Vec<(&'a TableLog, LogPosition)> {
    let mut logs = Vec::new();
    for closed in sides.first().iter().flat_map(|side| &side.closed_logs) {
        let states = Vec::from_iter(sides.iter().filter_map(|side| side.closed_log(closed.log.id)));
        if states.len() < sides.len() || states.iter().any(|state| state.is_gap) {
            continue;
        }
        let was_closed_before = states.iter().zip(sides).any(|(state, own)| match &state.added_by {
            // A rename starts a new clock, which may lack the earlier changes.
            Some(stamp) => !own.clock.includes(stamp) || sides.iter().all(|side| side.clock.includes(stamp)),
            None => states.iter().all(|other| other == state),
        });
        if !was_closed_before && let Some(end) = states.iter().map(|state| state.end()).min() {
            logs.push((&closed.log, end));
        }
    }
    logs
}

/// Removes the sides that have only flushed rows which another side has flushed too, and may have changed since.
pub fn remove_idle_sides(sides: &mut Vec<&TableEntry>) {
    let all = sides.clone();
    sides.retain(|side| !all.iter().any(|other| side.adds_nothing_to(other)));
}

impl TableEntry {
    /// Returns whether this side of a split has changed the declaration, unknown to `other`.
    pub fn has_declared_unknown_to(&self, other: &TableEntry) -> bool {
        self.last_changes.declaration.as_ref().is_some_and(|stamp| !other.clock.includes(stamp))
    }

    pub(super) fn last_write(&self) -> &Stamp {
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
        let (_, declaration) = self.latest_sides(sides, |changes| &changes.declaration);
        let (_, log) = self.latest_sides(sides, |changes| &changes.log);
        self.last_changes = LastChanges { tags, retention, discard, declaration, log, write: None };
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

    /// Takes over the closed logs of `sides`, each in the state of the side that has read the most of it.
    fn inherit_closed_logs(&mut self, sides: &[&TableEntry]) {
        for closed in sides.iter().flat_map(|side| &side.closed_logs) {
            let id = closed.log.id;
            let is_done_with_it = |side: &&TableEntry| {
                side.clock.includes(&closed.log.opened_by)
                    && side.log_with_id(id).is_none()
                    && side.closed_log(id).is_none()
            };
            if self.closed_log(id).is_some() || sides.iter().any(is_done_with_it) {
                continue;
            }
            let states = || sides.iter().filter_map(|side| side.closed_log(id));
            let best = states().max_by_key(|state| (!state.is_gap, state.end(), Reverse(state.log.nodes.len())));
            let mut merged = best.unwrap_or(closed).clone();
            merged.has_later_edits = states().any(|state| state.has_later_edits);
            for open in sides.iter().filter_map(|side| side.log_with_id(id)) {
                merged.advance((open.first_segment, 0));
            }
            self.closed_logs.push(merged);
        }
    }
}
