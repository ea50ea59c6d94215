//! The interface to the catalog of tables. The replica is in `tables`, and `majority` decides each change.

use std::sync::Arc;

use overlay_cluster::consensus::Vote;
use overlay_cluster::tables::{Author, ChangeId, Proposal, TableCatalog, TableEntry};
use overlay_core::NodeId;

use crate::Membership;
use crate::catalog_snapshot::CatalogSnapshot;
use crate::tables::StagedEntries;

/// Reads and changes the catalog. Each call takes the membership lock; the handle does not hold it.
#[derive(Clone, Copy)]
pub struct CatalogHandle<'a> {
    membership: &'a Membership,
}

impl Membership {
    /// Returns the handle to the catalog of tables.
    pub fn catalog(&self) -> CatalogHandle<'_> {
        CatalogHandle { membership: self }
    }
}

impl CatalogHandle<'_> {
    /// Returns the catalog.
    pub fn current(&self) -> Arc<TableCatalog> {
        Arc::clone(self.membership.lock().tables.catalog())
    }

    /// Returns the current catalog of all partitions.
    pub fn snapshot(&self) -> Arc<CatalogSnapshot> {
        self.membership.catalog_snapshot(&mut self.membership.lock())
    }

    /// Treats a snapshot as being in use for a while. This serves clients that read its partitions in separate calls.
    pub fn hold_snapshot(&self, snapshot: Arc<CatalogSnapshot>) {
        let now = (self.membership.clock)();
        self.membership.lock().readers.hold(snapshot, now);
    }

    /// Returns the catalog and the identity with which to write `change` to it.
    pub fn begin_change(&self, change: ChangeId) -> (Arc<TableCatalog>, Author) {
        let tables = &mut self.membership.lock().tables;
        let writer = tables.next_writer(&self.membership.me);
        let author = Author::new(self.membership.me.clone(), writer, change, self.membership.unix_ms());
        (Arc::clone(tables.catalog()), Author { keeps_history: self.membership.config.history_hours > 0, ..author })
    }

    /// Includes the partitions of the next entry of a table in the placement, in addition to those of the catalog. `None`
    /// removes them again.
    pub fn stage(&self, table: &str, next: Option<Arc<TableEntry>>) {
        {
            let mut state = self.membership.lock();
            let mut staged = StagedEntries::clone(&state.tables.staged);
            // A write that is alone has no other with which to share a placement.
            if staged.is_empty() {
                state.placer.allow_update();
            }
            match next {
                Some(entry) => staged.insert(table.to_owned(), entry),
                None => staged.remove(table),
            };
            state.tables.staged = Arc::new(staged);
        }
        self.membership.announce_self();
    }

    /// Starts replicating a proposal. Returns false if this node no longer leads, or if another change came first.
    pub fn propose(&self, proposal: Proposal) -> bool {
        {
            let mut state = self.membership.lock();
            let mut consensus = state.consensus.clone();
            if !self.membership.is_leader()
                || !state.tables.catalog().is_committable(&proposal)
                || !consensus.propose(proposal.stamp().clone(), &state.deciding_view())
            {
                return false;
            }
            state.consensus = consensus;
            state.tables.propose(proposal);
        }
        self.membership.announce_self();
        true
    }

    /// Drops the sides of a conflict that other nodes have written, as if the split had not ended. Those nodes have
    /// stored them, and send them again when they return.
    pub fn keep_own_sides(&self, table: &str) {
        {
            let mut state = self.membership.lock();
            state.tables.keep_sides_of(table, &self.membership.me);
            state.lease.withdraw();
        }
        self.membership.announce_self();
    }

    /// Returns whether no later change can be based on an older catalog than this node's. Until then, partitions that
    /// this catalog has dropped may be needed again.
    pub fn is_final(&self) -> bool {
        let state = self.membership.lock();
        let ledger = state.consensus.ledger();
        let has_stored = |vote: &Vote| vote.is_stored && vote.ledger.position == ledger.position;
        state.sync.is_synchronized((self.membership.clock)())
            && (ledger.can_vote() || !state.takes_part(&self.membership.me))
            && state.consensus.intersects_every_quorum(&state.deciding_view(), has_stored)
    }

    /// Returns the reachable members, possibly including this node, that do not have this node's catalog on disk. A
    /// follower knows that only of the voters and the Leader.
    pub fn lacking_members(&self) -> Vec<NodeId> {
        let state = self.membership.lock();
        let informed = state.reachable().filter(|peer| self.membership.is_informed_about(&state, &peer.origin));
        let lacking = informed.filter(|peer| !state.has_same_commits(peer) || !peer.sync.vote.is_stored);
        lacking.map(|peer| peer.origin.clone()).collect()
    }
}
