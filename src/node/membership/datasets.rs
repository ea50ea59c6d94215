//! This node's replica of the dataset catalog: its journal, the Leader's proposals, and the exchange with neighbours.
//! The rules for merging are in [`crate::datasets`]; [`super::synchronization`] decides when a proposal is committed.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use overlay_ingest::PartitionId;

use super::{Membership, MembershipState, digest_of};
use crate::datasets::{Author, ChangeId, DatasetCatalog, EntryPatch, Proposal, WriterId};
use crate::node::journal::Journal;
use crate::node::state_dir::{StateDir, StateError};
use crate::routing::NodeId;
use crate::transport::services::SharedNews;

const DATASETS_FILE: &str = "datasets.json";

/// The identity under which this process writes.
pub(super) struct Writer {
    /// Random; see [`WriterId`].
    pub(super) number: u64,
    pub(super) last_proposal: Option<Proposal>,
}

/// Reads the catalog. A file of release 0.1.0 is converted by the next write.
pub(super) fn open_datasets(state_dir: &StateDir) -> Result<(Journal, DatasetCatalog), StateError> {
    let (journal, replay) =
        Journal::open::<serde_json::Value, Vec<EntryPatch>>(state_dir.path().join(DATASETS_FILE), state_dir.disk())?;
    let Some((snapshot, changes)) = replay else { return Ok((journal, DatasetCatalog::default())) };
    let snapshot = match snapshot.is_object() {
        true => DatasetCatalog::from_legacy(snapshot).map(|catalog| (catalog, Vec::new())),
        false => serde_json::from_value(snapshot).map(|patches| (DatasetCatalog::default(), patches)),
    };
    let (mut catalog, patches) = snapshot.map_err(|error| journal.damaged(error.to_string()))?;
    for patch in patches.iter().chain(changes.iter().flatten()) {
        if !catalog.merge_patch(patch) {
            return Err(
                journal.damaged(format!("a change of dataset {:?} does not follow the previous one", patch.name))
            );
        }
    }
    Ok((journal, catalog))
}

impl Membership {
    /// Returns the catalog.
    pub fn datasets(&self) -> Arc<DatasetCatalog> {
        Arc::clone(&self.lock().datasets)
    }

    /// Returns the catalog and the identity with which to write `change` to it.
    pub fn begin_change(&self, change: ChangeId) -> (Arc<DatasetCatalog>, Author) {
        let state = &mut *self.lock();
        // Another Leader may yet commit a proposal that was discarded here. Later changes of the same writer would
        // claim to include it.
        if state.writer.last_proposal.take().is_some_and(|proposal| !state.datasets.has_committed(&proposal)) {
            state.writer.number = state.writer.number.wrapping_add(1);
        }
        let writer = WriterId::new(&self.me, state.writer.number);
        (Arc::clone(&state.datasets), Author { node: self.me.clone(), writer, change, unix_ms: unix_ms() })
    }

    /// Starts replicating a proposal. Returns false if this node no longer leads, or if another change came first.
    pub fn propose(&self, proposal: Proposal) -> bool {
        {
            let mut state = self.lock();
            let mut next = DatasetCatalog::clone(&state.datasets);
            if !self.is_leader() || next.proposal().is_some() || !next.propose(proposal.clone()) {
                return false;
            }
            state.writer.last_proposal = Some(proposal);
            state.set_datasets(next);
        }
        self.announce_self();
        true
    }

    /// Places the partitions of `next` in addition to those of the catalog; `None` ends that.
    pub fn prepare_datasets(&self, next: Option<DatasetCatalog>) {
        self.lock().preparing = next.map(Arc::new);
        self.announce_self();
    }

    /// Announces the partitions of added datasets that other nodes can fetch from this one.
    pub fn set_copies(&self, copies: Vec<PartitionId>) {
        {
            let mut state = self.lock();
            if *state.copies == copies {
                return;
            }
            state.copies = Arc::new(copies);
        }
        self.announce_self();
    }

    /// Returns whether the neighbour announced a different catalog, member table or partition lists.
    pub fn knows_otherwise(&self, neighbor: &NodeId) -> bool {
        let state = self.lock();
        state.announcements.get(neighbor).is_some_and(|said| {
            said.shared_digest != state.shared_digest || said.sync.lists_digest != self.lists_digest(&state)
        })
    }

    /// The other nodes alive, and whether they know the same of both.
    pub fn who_knows_the_same(&self) -> Vec<(NodeId, bool)> {
        let state = self.lock();
        let others = state.announcements.iter().filter(|said| said.origin != self.me);
        others.map(|said| (said.origin.clone(), said.shared_digest == state.shared_digest)).collect()
    }

    /// Returns the message that opens an exchange: summaries only.
    pub fn shared_summary(&self) -> SharedNews {
        let state = self.lock();
        let (catalog, lists) = (state.datasets.summary(), state.stored.list_versions());
        SharedNews { catalog, lists, joined: state.joined.clone(), ..SharedNews::default() }
    }

    /// Merges a neighbour's message and returns the response.
    ///
    /// The response carries one kind of payload, which keeps it within the message limit: committed entries, else the
    /// proposal, else partition lists.
    pub fn exchange_shared(&self, mut theirs: SharedNews) -> SharedNews {
        self.merge_joined(std::mem::take(&mut theirs.joined));
        self.merge_datasets(&theirs.entries, &theirs.proposal);
        self.merge_inventories(theirs.inventories);
        let (mut response, catalog) = (self.shared_summary(), self.datasets());
        response.entries = catalog.patches_for(&theirs.catalog);
        if !response.has_payload() {
            response.proposal = catalog.proposal_for(&theirs.catalog);
        }
        if !response.has_payload() {
            response.inventories = self.inventories_for(&theirs.lists);
        }
        response
    }

    fn merge_datasets(&self, entries: &[EntryPatch], proposal: &[EntryPatch]) {
        if entries.is_empty() && proposal.is_empty() {
            return;
        }
        {
            let mut state = self.lock();
            let mut next = DatasetCatalog::clone(&state.datasets);
            let merged = entries.iter().filter(|patch| next.merge_patch(patch)).count();
            if !next.merge_proposal(proposal) && merged == 0 {
                return;
            }
            state.set_datasets(next);
        }
        self.announce_self();
    }
}

impl MembershipState {
    /// Replaces the catalog and journals its new entries. If the disk fails, the node goes on with the catalog in
    /// memory, announces that, and retries on every tick.
    pub(super) fn set_datasets(&mut self, next: DatasetCatalog) {
        let patches = next.patches_since(&self.datasets);
        let snapshot = || next.patches_since(&DatasetCatalog::default());
        if !patches.is_empty()
            && let Err(error) = self.datasets_journal.record(&patches, snapshot)
        {
            tracing::warn!(error = &error as &dyn std::error::Error, "cannot store the dataset catalog; retrying");
        }
        self.shared_digest = digest_of(&next, &self.joined);
        self.datasets = Arc::new(next);
    }

    pub(super) fn retry_storing_datasets(&mut self) {
        if self.datasets_journal.is_behind()
            && self.datasets_journal.rewrite(&self.datasets.patches_since(&DatasetCatalog::default())).is_ok()
        {
            tracing::info!("the dataset catalog is stored again");
        }
    }
}

/// A clock before 1970 says 0.
pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
