//! This node's replica of the table catalog: its journal, the Leader's proposals, and its reconciliation with
//! neighbours. The rules for merging are in [`overlay_cluster::tables`]; [`super::majority`] decides when a proposal is
//! committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use overlay_cluster::consensus::Ledger;
use overlay_cluster::routing::JoinedNodes;
use overlay_cluster::tables::{EntryPatch, Proposal, TableCatalog, TableEntry, WriterId};
use overlay_config::Config;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_runtime::journal::{Journal, JournalFiles};
use overlay_runtime::state_dir::{CATALOG_FILE, StateDir, StateError, catalog_path};
use overlay_transport::services::SharedStateUpdate;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Membership, MembershipState};

/// For each table, the entry that will be proposed once its new partitions have reached the nodes they are placed on.
pub(crate) type StagedEntries = BTreeMap<String, Arc<TableEntry>>;

/// This node's replica of the table catalog, and the identity under which this process writes to it.
///
/// Invariant: `digest` is the digest of `catalog`.
pub(crate) struct CatalogReplica {
    catalog: Arc<TableCatalog>,
    digest: u64,
    journal: Journal,
    /// The state that the journal holds.
    saved_catalog: Arc<TableCatalog>,
    saved_ledger: Ledger,
    /// Set after a failed write until the next tick, so that a failing disk is not tried for every announcement.
    is_save_delayed: bool,
    /// Whether the journal has entries that the catalog has dropped, which a further line cannot express.
    has_dropped_entries: bool,
    /// The numeric part of this process's [`WriterId`]. It starts at a random value.
    writer_number: u64,
    last_proposal: Option<Proposal>,
    /// Replaced on every change, so that the placement can compare it by its address.
    pub(crate) staged: Arc<StagedEntries>,
}

/// One line of the journal. The ledger shares it with the catalog, so that both change atomically.
#[derive(Default, Serialize, Deserialize)]
struct Record {
    /// The entries that were committed since the previous line.
    entries: Vec<EntryPatch>,
    /// The content of the ledger's proposal.
    proposal: Vec<EntryPatch>,
    ledger: Ledger,
}

impl Record {
    fn new(catalog: &TableCatalog, earlier: &TableCatalog, ledger: &Ledger) -> Record {
        Record { entries: catalog.patches_since(earlier), proposal: catalog.proposal_patches(), ledger: ledger.clone() }
    }
}

/// Reads the committed entries that a local node has stored, without writing. Returns `None` if that fails.
pub fn stored_catalog(config: &Config, id: &NodeId) -> Option<TableCatalog> {
    let mut catalog = TableCatalog::default();
    for patch in stored_records(config, id)?.flat_map(|record| record.entries) {
        catalog.merge_patch(&patch);
    }
    Some(catalog)
}

/// Likewise, reads the node's ledger.
pub(crate) fn stored_ledger(config: &Config, id: &NodeId) -> Option<Ledger> {
    Some(stored_records(config, id)?.last()?.ledger)
}

fn stored_records(config: &Config, id: &NodeId) -> Option<impl Iterator<Item = Record> + use<>> {
    let files = JournalFiles::read(&catalog_path(config, id)).ok()?;
    let (snapshot, changes) = files.replay::<Record, Record>().ok()??;
    Some(std::iter::once(snapshot).chain(changes))
}

impl CatalogReplica {
    /// Reads the catalog, the proposal and the ledger.
    pub(crate) fn open(state_dir: &StateDir, writer_number: u64) -> Result<CatalogReplica, StateError> {
        let path = state_dir.path().join(CATALOG_FILE);
        let (journal, replay) = Journal::open::<Record, Record>(path, state_dir.disk())?;
        let mut catalog = TableCatalog::default();
        let mut record = Record::default();
        for line in replay.into_iter().flat_map(|(snapshot, changes)| std::iter::once(snapshot).chain(changes)) {
            record = line;
            if let Some(patch) = record.entries.iter().find(|patch| !catalog.merge_patch(patch)) {
                let message = format!("a change of table {:?} does not follow the previous one", patch.name);
                return Err(journal.corruption_error(message));
            }
        }
        catalog.set_proposal(catalog.decode_proposal(&record.proposal));
        if catalog.proposal().map(Proposal::stamp) != record.ledger.proposal() {
            return Err(journal.corruption_error("the accepted proposal is missing".to_owned()));
        }
        let catalog = Arc::new(catalog);
        Ok(CatalogReplica {
            digest: catalog.digest(),
            saved_catalog: Arc::clone(&catalog),
            saved_ledger: record.ledger,
            is_save_delayed: false,
            has_dropped_entries: false,
            catalog,
            journal,
            writer_number,
            last_proposal: None,
            staged: Arc::default(),
        })
    }

    pub(crate) fn catalog(&self) -> &Arc<TableCatalog> {
        &self.catalog
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the id under which to write the next change.
    pub(crate) fn next_writer(&mut self, me: &NodeId) -> WriterId {
        // Another Leader may still commit a proposal that was discarded here. Switch to a new writer id, because later
        // changes under the old id would wrongly claim to include that proposal.
        if self.last_proposal.take().is_some_and(|proposal| !self.catalog.has_committed(&proposal)) {
            self.writer_number = self.writer_number.wrapping_add(1);
        }
        WriterId::new(me, self.writer_number)
    }

    /// Adds this process's proposal.
    pub(crate) fn propose(&mut self, proposal: Proposal) {
        self.last_proposal = Some(proposal.clone());
        self.set_proposal(Some(proposal));
    }

    pub(crate) fn set_proposal(&mut self, proposal: Option<Proposal>) {
        if self.catalog.proposal().map(Proposal::stamp) != proposal.as_ref().map(Proposal::stamp) {
            Arc::make_mut(&mut self.catalog).set_proposal(proposal);
        }
    }

    /// Commits the proposal. It is discarded instead if the other side of a split has changed its tables meanwhile.
    pub(crate) fn commit(&mut self) {
        if let Some(proposal) = self.catalog.proposal().filter(|proposal| self.catalog.is_committable(proposal)) {
            self.replace(self.catalog.with_committed(proposal));
        }
        self.set_proposal(None);
    }

    /// Merges a neighbour's committed entries.
    fn merge(&mut self, entries: &[EntryPatch]) {
        let mut next = TableCatalog::clone(&self.catalog);
        if entries.iter().filter(|patch| next.merge_patch(patch)).count() > 0 {
            self.replace(next);
        }
    }

    /// See [`TableCatalog::with_sides_of`].
    pub(crate) fn keep_sides_of(&mut self, name: &str, node: &NodeId) {
        self.replace(self.catalog.with_sides_of(name, node));
        self.has_dropped_entries = true;
    }

    fn replace(&mut self, next: TableCatalog) {
        self.digest = next.digest();
        self.catalog = Arc::new(next);
    }

    pub(crate) fn saved_ledger(&self) -> &Ledger {
        &self.saved_ledger
    }

    /// Returns whether the journal holds the catalog and `ledger`.
    pub(crate) fn is_saved(&self, ledger: &Ledger) -> bool {
        Arc::ptr_eq(&self.saved_catalog, &self.catalog) && self.saved_ledger == *ledger
    }

    /// Journals the catalog and `ledger` if they have changed. If the write fails, the node continues with them in
    /// memory, and its vote does not count.
    pub(crate) fn save(&mut self, ledger: &Ledger) {
        if self.is_saved(ledger) || self.is_save_delayed {
            return;
        }
        let is_retry = self.journal.last_write_failed();
        let change = Record::new(&self.catalog, &self.saved_catalog, ledger);
        let snapshot = || Record::new(&self.catalog, &TableCatalog::default(), ledger);
        // The earlier lines have the statistics of purged partitions, which include values of their rows.
        let written = if self.has_dropped_entries || self.catalog.has_purge_since(&self.saved_catalog) {
            self.journal.rewrite(&snapshot())
        } else {
            self.journal.record(&change, snapshot)
        };
        match written {
            Ok(()) => {
                self.saved_catalog = Arc::clone(&self.catalog);
                self.saved_ledger = change.ledger;
                self.has_dropped_entries = false;
                if is_retry {
                    tracing::info!("the table catalog is stored again");
                }
            }
            Err(error) => {
                self.is_save_delayed = true;
                if !is_retry {
                    tracing::warn!(
                        error = &error as &dyn std::error::Error,
                        "cannot store the table catalog; retrying"
                    );
                }
            }
        }
    }

    /// Lets the next [`CatalogReplica::save`] repeat a failed write.
    pub(crate) fn allow_retry(&mut self) {
        self.is_save_delayed = false;
    }
}

impl Membership {
    /// Returns a digest of everything that neighbours reconcile: the shared state, the proposal and the partition lists.
    pub(crate) fn state_digest(&self, state: &MembershipState) -> u64 {
        // Serializing a stamp cannot fail.
        let proposal = state.consensus.ledger().proposal().and_then(|stamp| serde_json::to_vec(stamp).ok());
        let digest = state.shared_digest() ^ self.lists_digest(state).rotate_left(2);
        xxh3_64_with_seed(&proposal.unwrap_or_default(), digest)
    }

    /// Returns the other live nodes, each with whether it has the same catalog and member table as this Leader.
    pub fn peer_agreement(&self) -> Vec<(NodeId, bool)> {
        let state = self.lock();
        let peers = state.announcements.iter().filter(|peer| peer.origin != self.me);
        peers.map(|peer| (peer.origin.clone(), peer.shared_digest == state.shared_digest())).collect()
    }

    /// Returns the message that opens a reconciliation: summaries only.
    pub fn shared_summary(&self) -> SharedStateUpdate {
        let state = self.lock();
        let catalog = state.tables.catalog().summary();
        let list_versions = state.inventories.stored().list_versions();
        SharedStateUpdate {
            catalog,
            list_versions,
            wanted_proposal: state.wanted_proposal().cloned(),
            members_digest: state.members.digest(),
            tokens_digest: state.tokens.digest(),
            cluster: state.cluster_id(),
            ..SharedStateUpdate::default()
        }
    }

    /// Merges a neighbour's message and returns the response.
    ///
    /// The response carries one kind of payload, which keeps it within the message limit: access tokens, else
    /// committed entries, else the proposal, else partition lists.
    ///
    /// # Errors
    /// `OTHER_CLUSTER`.
    pub fn reconcile(&self, mut incoming: SharedStateUpdate) -> Result<SharedStateUpdate, Failure> {
        self.enter_cluster(&mut self.lock(), incoming.cluster)?;
        self.merge_member_table(std::mem::take(&mut incoming.joined_nodes));
        self.tokens().merge(incoming.tokens);
        self.merge_tables(&incoming.entries, &incoming.proposal);
        self.merge_inventories(incoming.inventories);
        let mut response = self.shared_summary();
        let catalog = self.catalog().current();
        if response.members_digest != incoming.members_digest {
            response.joined_nodes = JoinedNodes::clone(&self.joined_nodes());
        }
        if response.tokens_digest != incoming.tokens_digest {
            response.tokens = self.tokens().table().read().to_vec();
        }
        if !response.has_payload() {
            response.entries = catalog.patches_for(&incoming.catalog);
        }
        if !response.has_payload() && incoming.wanted_proposal.as_ref() == catalog.proposal().map(Proposal::stamp) {
            response.proposal = catalog.proposal_for(&incoming.catalog);
        }
        if !response.has_payload() {
            response.inventories = self.inventories_for(&incoming.list_versions);
        }
        Ok(response)
    }

    pub(crate) fn merge_tables(&self, entries: &[EntryPatch], proposal: &[EntryPatch]) {
        if entries.is_empty() && proposal.is_empty() {
            return;
        }
        let state = &mut *self.lock();
        state.tables.merge(entries);
        let now = (self.clock)();
        state.learn_votes(state.tables.catalog().decode_proposal(proposal), now);
        self.announce_locked(state, now);
    }
}
