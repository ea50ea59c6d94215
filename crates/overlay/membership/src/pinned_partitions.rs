//! Tracks the partitions that the catalog has dropped but that this node's queries may still read.
//!
//! A query holds its catalog snapshot until it ends. The Leader publishes the dropped partitions of such snapshots in
//! the same announcement as its placement, so a partition that is in neither is not being read.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use overlay_core::PartitionId;
use overlay_core::moment::Moment;

use super::{Membership, MembershipState};
use crate::catalog_snapshot::CatalogSnapshot;

/// The maximum number of announced partitions, which is the most that a catalog can have.
const PINNED_MAX: usize = 20_000;
/// The maximum number of snapshots that are held for clients.
const HELD_MAX: usize = 8;
/// How long a snapshot is held after a client last asked for it.
const HOLD_TIME: Duration = Duration::from_secs(300);

/// The catalog snapshots that are in use.
#[derive(Default)]
pub(crate) struct SnapshotReaders {
    /// The snapshots that existed at the last announcement or were built since.
    snapshots: Vec<Weak<CatalogSnapshot>>,
    /// The snapshots that are held for clients, with the times at which they are released.
    held: Vec<(Arc<CatalogSnapshot>, Moment)>,
    /// `None` if `snapshots` has changed since it was computed.
    pinned: Option<Arc<Vec<PartitionId>>>,
}

impl SnapshotReaders {
    /// Registers a new snapshot.
    pub(crate) fn track(&mut self, snapshot: &Arc<CatalogSnapshot>) {
        self.snapshots.push(Arc::downgrade(snapshot));
        self.pinned = None;
    }

    /// Keeps a snapshot in use for [`HOLD_TIME`].
    pub(crate) fn hold(&mut self, snapshot: Arc<CatalogSnapshot>, now: Moment) {
        self.held.retain(|(other, _)| !Arc::ptr_eq(other, &snapshot));
        if self.held.len() < HELD_MAX {
            self.held.push((snapshot, now + HOLD_TIME));
        }
    }

    fn forget_unused(&mut self, now: Moment) {
        self.held.retain(|(_, until)| now < *until);
        if self.snapshots.extract_if(.., |snapshot| snapshot.strong_count() == 0).count() > 0 {
            self.pinned = None;
        }
    }

    fn pinned(&mut self, current: &Arc<CatalogSnapshot>) -> Arc<Vec<PartitionId>> {
        let compute = || {
            let mut ids = BTreeSet::new();
            for older in self.snapshots.iter().filter_map(Weak::upgrade).filter(|other| !Arc::ptr_eq(other, current)) {
                ids.extend(older.entries().map(|entry| entry.partition.id));
            }
            for entry in current.entries() {
                ids.remove(&entry.partition.id);
            }
            Arc::new(ids.into_iter().take(PINNED_MAX).collect())
        };
        Arc::clone(self.pinned.get_or_insert_with(compute))
    }
}

impl Membership {
    /// Returns the partitions that only older snapshots contain, in ascending order.
    pub(crate) fn pinned_partitions(&self, state: &mut MembershipState, now: Moment) -> Arc<Vec<PartitionId>> {
        state.readers.forget_unused(now);
        // The cache holds one reference. Without others, a worker need not build a snapshot after each write.
        if state.readers.snapshots.iter().map(Weak::strong_count).sum::<usize>() <= 1 {
            return Arc::default();
        }
        let current = self.catalog_snapshot(state);
        state.readers.pinned(&current)
    }
}
