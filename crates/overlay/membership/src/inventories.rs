//! Stores the last known partition list of every member on disk.
//!
//! A live member's list arrives with its announcements. A dead member's list is relayed by the nodes that stored it, so
//! that a Leader with an empty or restored disk can still determine which partitions exist.

use std::cell::Cell;
use std::collections::BTreeMap;

use overlay_cluster::routing::inventory::{Inventory, ListVersion, UNLISTED};
use overlay_cluster::routing::{Announcement, Announcements, Topology};
use overlay_core::NodeId;
use overlay_runtime::journal::Journal;
use overlay_runtime::state_dir::{StateDir, StateError};

use super::Membership;
use crate::table_partitions::{StoredChange, StoredInventories};

const INVENTORIES_FILE: &str = "manifest.json";
/// No more inventories are added to a message once it has this many partitions, which is about 5 MB.
const RECONCILED_PARTITIONS_MAX: usize = 20_000;

/// The stored partition list of every member.
///
/// Invariant: every change to the inventories is in `unsaved`, or was passed to the journal. A failed write is logged and not fatal.
pub(crate) struct InventoryStore {
    stored: StoredInventories,
    journal: Journal,
    unsaved: Vec<StoredChange>,
    /// The last digest of the lists, with the version of the topology and the number of changes that it is for.
    digest: Cell<Option<((u64, u64), u64)>>,
}

impl InventoryStore {
    pub(crate) fn open(state_dir: &StateDir) -> Result<InventoryStore, StateError> {
        let (journal, replay) =
            Journal::open::<StoredInventories, StoredChange>(state_dir.data_file(INVENTORIES_FILE), state_dir.disk())?;
        let (mut stored, changes) = replay.unwrap_or_default();
        changes.iter().for_each(|change| stored.apply(change));
        Ok(InventoryStore { stored, journal, unsaved: Vec::new(), digest: Cell::new(None) })
    }

    pub(crate) fn stored(&self) -> &StoredInventories {
        &self.stored
    }

    /// Returns a digest of the lists of all members.
    pub(crate) fn lists_digest(&self, topology: &Topology) -> u64 {
        let inputs = (topology.version, self.stored.change_count());
        if let Some((_, digest)) = self.digest.get().filter(|(cached, _)| *cached == inputs) {
            return digest;
        }
        let digest = self.stored.lists_digest(topology.members.keys());
        self.digest.set(Some((inputs, digest)));
        digest
    }

    /// Stores the partition list and the served partitions from a member's current announcement, if there is one.
    pub(crate) fn record(&mut self, announcement: Option<&Announcement>) {
        // A list that has not arrived yet must not replace the stored one.
        let change = announcement
            .filter(|current| !current.lacks_partition_list())
            .and_then(|current| self.stored.replace(current));
        self.unsaved.extend(change);
    }

    /// Stores an inventory that a neighbour passed on.
    fn import(&mut self, node: NodeId, inventory: Inventory) {
        let change = self.stored.import(node, inventory);
        self.unsaved.extend(change);
    }

    /// Saves the changes if a partition list is among them. The partitions that members serve only explain a gap, and change
    /// with each replica of any member, so they wait for the next tick.
    pub(crate) fn save_lists(&mut self) {
        if self.unsaved.iter().any(|change| matches!(change, StoredChange::Inventory { .. })) {
            self.save();
        }
    }

    /// Journals all changes with one write.
    pub(crate) fn save(&mut self) {
        let changes = std::mem::take(&mut self.unsaved);
        if !changes.is_empty()
            && let Err(error) = self.journal.record(&StoredChange::Several { changes }, || &self.stored)
        {
            tracing::warn!(%error, "the inventories could not be stored");
        }
    }
}

/// Returns whether this node has announced a partition list before, in the same cluster.
pub fn has_stored_list(state_dir: &StateDir, me: &NodeId) -> Result<bool, StateError> {
    Ok(InventoryStore::open(state_dir)?.stored().reported_by(me).is_some())
}

impl Membership {
    /// Returns the stored inventories that a neighbour needs: those that are newer than its own, of members that are
    /// not currently announcing a partition list.
    pub(crate) fn inventories_for(
        &self,
        neighbor_versions: &BTreeMap<NodeId, ListVersion>,
    ) -> Vec<(NodeId, Inventory)> {
        let topology = self.topology();
        let state = self.lock();
        let is_missing = |(node, inventory): &(&NodeId, &Inventory)| {
            topology.members.contains_key(*node)
                && !has_announced_list(&state.announcements, node)
                && inventory.version().supersedes(neighbor_versions.get(*node))
        };
        let mut partition_count = 0;
        let fits = |(_, inventory): &(&NodeId, &Inventory)| {
            let fits = partition_count < RECONCILED_PARTITIONS_MAX;
            partition_count += inventory.partition_list.len() + inventory.loaded_partitions.len();
            fits
        };
        let missing = state.inventories.stored().inventories().into_iter().filter(is_missing).take_while(fits);
        missing.map(|(node, inventory)| (node.clone(), inventory.clone())).collect()
    }

    pub(crate) fn merge_inventories(&self, inventories: Vec<(NodeId, Inventory)>) {
        if inventories.is_empty() {
            return;
        }
        {
            let topology = self.topology();
            let mut state = self.lock();
            for (node, inventory) in inventories {
                if topology.members.contains_key(&node) && !has_announced_list(&state.announcements, &node) {
                    state.inventories.import(node, inventory);
                }
            }
        }
        self.announce_self();
    }
}

fn has_announced_list(announcements: &Announcements, node: &NodeId) -> bool {
    announcements.get(node).is_some_and(|announcement| announcement.partition_list_digest != UNLISTED)
}
