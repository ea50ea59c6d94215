//! This node's replica of the dataset catalog: its journal, the Leader's proposals, and the exchange with neighbours.
//! The rules for merging are in [`overlay_cluster::datasets`]; [`super::synchronization`] decides when a proposal is
//! committed.

use std::sync::Arc;

use overlay_cluster::datasets::{Author, ChangeId, DatasetCatalog, EntryPatch, Proposal, WriterId};
use overlay_core::NodeId;
use overlay_transport::services::SharedStateUpdate;

use super::Membership;
use crate::node::runtime::journal::Journal;
use crate::node::runtime::state_dir::{StateDir, StateError};

const DATASETS_FILE: &str = "datasets.json";

/// This node's replica of the dataset catalog, and the identity under which this process writes to it.
///
/// Invariant: `digest` is the digest of `catalog`, and the journal holds the catalog's committed entries unless
/// [`CatalogReplica::has_unsaved_changes`].
pub(super) struct CatalogReplica {
    catalog: Arc<DatasetCatalog>,
    digest: u64,
    journal: Journal,
    /// The numeric part of this process's [`WriterId`]. It starts at a random value.
    writer_number: u64,
    last_proposal: Option<Proposal>,
    /// The catalog that will be proposed once its new partitions have reached the nodes they are placed on.
    pending_catalog: Option<Arc<DatasetCatalog>>,
}

impl CatalogReplica {
    /// Reads the catalog. A file in the format of release 0.1.0 is converted by the next write.
    pub(super) fn open(state_dir: &StateDir, writer_number: u64) -> Result<CatalogReplica, StateError> {
        let path = state_dir.path().join(DATASETS_FILE);
        let (journal, replay) = Journal::open::<serde_json::Value, Vec<EntryPatch>>(path, state_dir.disk())?;
        let (snapshot, changes) = replay.unwrap_or_else(|| (serde_json::Value::Array(Vec::new()), Vec::new()));
        let snapshot = match snapshot.is_object() {
            true => DatasetCatalog::from_legacy(snapshot).map(|catalog| (catalog, Vec::new())),
            false => serde_json::from_value(snapshot).map(|patches| (DatasetCatalog::default(), patches)),
        };
        let (mut catalog, patches) = snapshot.map_err(|error| journal.corruption_error(error.to_string()))?;
        for patch in patches.iter().chain(changes.iter().flatten()) {
            if !catalog.merge_patch(patch) {
                let message = format!("a change of dataset {:?} does not follow the previous one", patch.name);
                return Err(journal.corruption_error(message));
            }
        }
        let (digest, catalog) = (catalog.digest(), Arc::new(catalog));
        Ok(CatalogReplica { catalog, digest, journal, writer_number, last_proposal: None, pending_catalog: None })
    }

    pub(super) fn catalog(&self) -> &Arc<DatasetCatalog> {
        &self.catalog
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    pub(super) fn pending_catalog(&self) -> Option<&Arc<DatasetCatalog>> {
        self.pending_catalog.as_ref()
    }

    /// Returns the id under which to write the next change.
    fn next_writer(&mut self, me: &NodeId) -> WriterId {
        // Another Leader may still commit a proposal that was discarded here. Switch to a new writer id, because later
        // changes under the old id would wrongly claim to include that proposal.
        if self.last_proposal.take().is_some_and(|proposal| !self.catalog.has_committed(&proposal)) {
            self.writer_number = self.writer_number.wrapping_add(1);
        }
        WriterId::new(me, self.writer_number)
    }

    /// Adds this process's proposal. Returns false if another change came first.
    fn propose(&mut self, proposal: Proposal) -> bool {
        let mut next = DatasetCatalog::clone(&self.catalog);
        if next.proposal().is_some() || !next.propose(proposal.clone()) {
            return false;
        }
        self.last_proposal = Some(proposal);
        self.replace(next);
        true
    }

    /// Commits the pending proposal, if there is one.
    pub(super) fn commit(&mut self) {
        if let Some(proposal) = self.catalog.proposal() {
            self.replace(self.catalog.with_committed(proposal));
        }
    }

    /// Merges a neighbour's entries and proposal. Returns whether the catalog changed.
    fn merge(&mut self, entries: &[EntryPatch], proposal: &[EntryPatch]) -> bool {
        let mut next = DatasetCatalog::clone(&self.catalog);
        let merged_count = entries.iter().filter(|patch| next.merge_patch(patch)).count();
        let is_changed = next.merge_proposal(proposal) || merged_count > 0;
        if is_changed {
            self.replace(next);
        }
        is_changed
    }

    /// Replaces the catalog and journals its new entries. If the write fails, the node continues with the catalog in
    /// memory, announces that it is unsaved, and retries on every tick.
    fn replace(&mut self, next: DatasetCatalog) {
        let patches = next.patches_since(&self.catalog);
        let snapshot = || next.patches_since(&DatasetCatalog::default());
        if !patches.is_empty()
            && let Err(error) = self.journal.record(&patches, snapshot)
        {
            tracing::warn!(error = &error as &dyn std::error::Error, "cannot store the dataset catalog; retrying");
        }
        self.digest = next.digest();
        self.catalog = Arc::new(next);
    }

    /// Returns whether the journal lacks a change because a write failed.
    pub(super) fn has_unsaved_changes(&self) -> bool {
        self.journal.last_write_failed()
    }

    pub(super) fn retry_save(&mut self) {
        if self.has_unsaved_changes()
            && self.journal.rewrite(&self.catalog.patches_since(&DatasetCatalog::default())).is_ok()
        {
            tracing::info!("the dataset catalog is stored again");
        }
    }
}

impl Membership {
    /// Returns the catalog.
    pub fn datasets(&self) -> Arc<DatasetCatalog> {
        Arc::clone(self.lock().datasets.catalog())
    }

    /// Returns the catalog and the identity with which to write `change` to it.
    pub fn begin_change(&self, change: ChangeId) -> (Arc<DatasetCatalog>, Author) {
        let datasets = &mut self.lock().datasets;
        let writer = datasets.next_writer(&self.me);
        (Arc::clone(datasets.catalog()), Author { node: self.me.clone(), writer, change, unix_ms: self.unix_ms() })
    }

    /// Starts replicating a proposal. Returns false if this node no longer leads, or if another change came first.
    pub fn propose(&self, proposal: Proposal) -> bool {
        {
            let mut state = self.lock();
            if !self.is_leader() || !state.datasets.propose(proposal) {
                return false;
            }
        }
        self.announce_self();
        true
    }

    /// Includes the partitions of `next` in the placement, in addition to those of the catalog. `None` removes them
    /// again.
    pub fn set_pending_catalog(&self, next: Option<DatasetCatalog>) {
        self.lock().datasets.pending_catalog = next.map(Arc::new);
        self.announce_self();
    }

    /// Returns whether the neighbour announced a different catalog, member table or partition lists.
    pub fn shared_state_differs_from(&self, neighbor: &NodeId) -> bool {
        let state = self.lock();
        state.announcements.get(neighbor).is_some_and(|announcement| {
            announcement.shared_digest != state.shared_digest()
                || announcement.sync.lists_digest != self.lists_digest(&state)
        })
    }

    /// Returns the other live nodes, each with whether it has the same catalog and member table as this node.
    pub fn peer_agreement(&self) -> Vec<(NodeId, bool)> {
        let state = self.lock();
        let peers = state.announcements.iter().filter(|peer| peer.origin != self.me);
        peers.map(|peer| (peer.origin.clone(), peer.shared_digest == state.shared_digest())).collect()
    }

    /// Returns the message that opens an exchange: summaries only.
    pub fn shared_summary(&self) -> SharedStateUpdate {
        let state = self.lock();
        let (catalog, list_versions) =
            (state.datasets.catalog().summary(), state.inventories.manifest().list_versions());
        SharedStateUpdate {
            catalog,
            list_versions,
            joined_nodes: state.members.nodes().clone(),
            tokens_digest: state.tokens.digest(),
            ..SharedStateUpdate::default()
        }
    }

    /// Merges a neighbour's message and returns the response.
    ///
    /// The response carries one kind of payload, which keeps it within the message limit: access tokens, else
    /// committed entries, else the proposal, else partition lists.
    pub fn exchange_shared(&self, mut incoming: SharedStateUpdate) -> SharedStateUpdate {
        self.merge_member_table(std::mem::take(&mut incoming.joined_nodes));
        self.merge_access_tokens(incoming.tokens);
        self.merge_datasets(&incoming.entries, &incoming.proposal);
        self.merge_inventories(incoming.inventories);
        let (mut response, catalog) = (self.shared_summary(), self.datasets());
        if response.tokens_digest != incoming.tokens_digest {
            response.tokens = self.access_tokens().read().to_vec();
        }
        if !response.has_payload() {
            response.entries = catalog.patches_for(&incoming.catalog);
        }
        if !response.has_payload() {
            response.proposal = catalog.proposal_for(&incoming.catalog);
        }
        if !response.has_payload() {
            response.inventories = self.inventories_for(&incoming.list_versions);
        }
        response
    }

    fn merge_datasets(&self, entries: &[EntryPatch], proposal: &[EntryPatch]) {
        if entries.is_empty() && proposal.is_empty() {
            return;
        }
        let is_changed = self.lock().datasets.merge(entries, proposal);
        if is_changed {
            self.announce_self();
        }
    }
}
