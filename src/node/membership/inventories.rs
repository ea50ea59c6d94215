//! The last known partition list of every member, on disk.
//!
//! A live member's list arrives with its announcements. A dead member's list is passed on by the nodes that stored it,
//! so that a Leader with an empty or restored disk can still tell which partitions exist.

use std::collections::BTreeMap;

use super::{Membership, MembershipState};
use crate::leader::manifest::{StoredChange, StoredManifest};
use crate::node::journal::Journal;
use crate::node::state_dir::{StateDir, StateError};
use crate::routing::NodeId;
use crate::routing::known::{Inventory, ListVersion, UNLISTED};

const MANIFEST_FILE: &str = "manifest.json";
/// A message takes no further inventory once it has this many partitions, which is about 5 MB.
const EXCHANGED_PARTITIONS_MAX: usize = 20_000;

pub(super) fn open_manifest(state_dir: &StateDir) -> Result<(Journal, StoredManifest), StateError> {
    let (journal, replay) =
        Journal::open::<StoredManifest, StoredChange>(state_dir.data_file(MANIFEST_FILE), state_dir.disk())?;
    let (mut stored, changes) = replay.unwrap_or_default();
    changes.iter().for_each(|change| stored.apply(change));
    Ok((journal, stored))
}

/// Returns whether this node has announced a partition list before, in the same cluster.
pub fn had_data(state_dir: &StateDir, me: &NodeId) -> Result<bool, StateError> {
    Ok(open_manifest(state_dir)?.1.known_by(me).is_some())
}

impl Membership {
    /// Returns the stored inventories that are newer than a neighbour's and that it will not get from announcements.
    pub(super) fn inventories_for(&self, theirs: &BTreeMap<NodeId, ListVersion>) -> Vec<(NodeId, Inventory)> {
        let (topology, state) = (self.topology(), self.lock());
        let is_lacked = |(node, inventory): &(&NodeId, &Inventory)| {
            topology.members.contains_key(*node)
                && !state.announces_list(node)
                && inventory.version().supersedes(theirs.get(*node))
        };
        let mut partitions = 0;
        let fits = |(_, inventory): &(&NodeId, &Inventory)| {
            let fits = partitions < EXCHANGED_PARTITIONS_MAX;
            partitions += inventory.known.len() + inventory.holds.len();
            fits
        };
        let lacked = state.stored.inventories().into_iter().filter(is_lacked).take_while(fits);
        lacked.map(|(node, inventory)| (node.clone(), inventory.clone())).collect()
    }

    pub(super) fn merge_inventories(&self, inventories: Vec<(NodeId, Inventory)>) {
        if inventories.is_empty() {
            return;
        }
        {
            let (topology, mut state) = (self.topology(), self.lock());
            for (node, inventory) in inventories {
                if topology.members.contains_key(&node) && !state.announces_list(&node) {
                    let change = state.stored.import(node, inventory);
                    state.journal_inventory(change);
                }
            }
        }
        self.announce_self();
    }
}

impl MembershipState {
    /// Stores the partition list and holdings in a member's current announcement.
    pub(super) fn remember(&mut self, origin: &NodeId) {
        // A list that has not arrived yet must not replace the stored one.
        let said = self.announcements.get(origin).filter(|said| !said.lacks_known());
        let change = said.and_then(|said| self.stored.replace(said));
        self.journal_inventory(change);
    }

    fn announces_list(&self, node: &NodeId) -> bool {
        self.announcements.get(node).is_some_and(|said| said.known_digest != UNLISTED)
    }

    fn journal_inventory(&mut self, change: Option<StoredChange>) {
        if let Some(Err(error)) = change.map(|change| self.manifest_journal.record(&change, || &self.stored)) {
            tracing::warn!(%error, "the manifest could not be stored");
        }
    }
}
