//! Builds this node's own announcement: its state, its partition list and the partitions that it serves.

use std::collections::BTreeMap;
use std::sync::Arc;

use overlay_cluster::routing::Placement;
use overlay_cluster::routing::announcements::{Announcement, Load, NodeState, SyncReport};
use overlay_cluster::routing::inventory::{KnownPartition, UNLISTED, known_digest};
use overlay_core::moment::Moment;
use overlay_core::stats::PartitionStats;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::storage::store::Store;

use super::{Membership, MembershipState, ProcessProperties};

/// The part of this node's announcement that no other component determines.
///
/// Invariants: the announced digest is that of `known`, or [`UNLISTED`] if the node has no list to announce. A draining
/// node stays draining.
pub(super) struct LocalState {
    /// The next announcement, without its links, partition list, shared digest, placement and synchronisation report.
    draft: Announcement,
    /// The partitions whose source files this node has.
    known: Arc<Vec<KnownPartition>>,
}

impl LocalState {
    pub(super) fn new(
        origin: NodeId,
        incarnation: u64,
        process: ProcessProperties,
        holds_data: bool,
        known: Option<Vec<KnownPartition>>,
    ) -> LocalState {
        let draft = Announcement {
            origin,
            incarnation,
            sequence: 0,
            nonce: process.nonce,
            state: if holds_data { NodeState::Waiting } else { NodeState::Ready },
            address: process.address,
            gossip_port: process.gossip_port,
            socket_links: Vec::new(),
            links: Vec::new(),
            known_digest: known.as_ref().filter(|_| holds_data).map_or(UNLISTED, |known| known_digest(known)),
            known: None,
            holds: Arc::default(),
            on_disk: Arc::default(),
            quarantined: Arc::default(),
            copies: Arc::default(),
            shared_digest: 0,
            load: Load { capacity: process.cores, ..Load::default() },
            disk_bytes_free: 0,
            placement: None,
            sync: SyncReport::default(),
        };
        LocalState { draft, known: Arc::new(known.unwrap_or_default()) }
    }

    pub(super) fn incarnation(&self) -> u64 {
        self.draft.incarnation
    }

    /// Continues with the incarnation after one that other nodes remember, and returns it.
    pub(super) fn supersede(&mut self, incarnation: u64) -> u64 {
        self.draft.incarnation = incarnation + 1;
        self.draft.incarnation
    }

    pub(super) fn node_state(&self) -> NodeState {
        self.draft.state
    }

    fn set_node_state(&mut self, state: NodeState) {
        if self.draft.state != NodeState::Draining {
            self.draft.state = state;
        }
    }

    /// Returns the draft with its partition list and the sequence number of the last announcement.
    fn announcement(&self) -> Announcement {
        let known = (self.draft.known_digest != UNLISTED).then(|| Arc::clone(&self.known));
        Announcement { known, ..self.draft.clone() }
    }

    fn next_sequence(&mut self) -> u64 {
        self.draft.sequence += 1;
        self.draft.sequence
    }

    fn set_held(&mut self, store: &Store) {
        self.draft.holds = Arc::new(store.ids());
        self.draft.on_disk = Arc::new(store.ids_on_disk());
    }

    /// Replaces the partition list with the result of `list`. Returns false if there is none.
    fn set_known(&mut self, list: impl FnOnce(Option<&[KnownPartition]>) -> Option<Vec<KnownPartition>>) -> bool {
        let before = (self.draft.known_digest != UNLISTED).then_some(self.known.as_slice());
        let Some(mut known) = list(before) else { return false };
        // The statistics of partitions that were parsed from CSV are not stored in any file.
        for known in known.iter_mut().filter(|known| known.stats.is_none()) {
            let before = self.known.binary_search_by_key(&known.id, |before| before.id).ok();
            known.stats = before.and_then(|index| self.known[index].stats.clone());
        }
        self.draft.known_digest = known_digest(&known);
        self.known = Arc::new(known);
        true
    }

    fn add_stats(&mut self, counted: &BTreeMap<PartitionId, PartitionStats>) {
        let is_new = |known: &KnownPartition| known.stats.is_none() && counted.contains_key(&known.id);
        if !self.known.iter().any(is_new) {
            return;
        }
        for known in Arc::make_mut(&mut self.known).iter_mut().filter(|known| is_new(known)) {
            known.stats = counted.get(&known.id).cloned();
        }
        self.draft.known_digest = known_digest(&self.known);
    }

    /// Returns whether the list changed.
    fn set_copies(&mut self, copies: Vec<PartitionId>) -> bool {
        let is_changed = *self.draft.copies != copies;
        if is_changed {
            self.draft.copies = Arc::new(copies);
        }
        is_changed
    }

    /// Ignores a change of up to a fifth, because free space changes constantly.
    fn set_disk_bytes_free(&mut self, free: u64) {
        if self.draft.disk_bytes_free.abs_diff(free) > self.draft.disk_bytes_free / 5 {
            self.draft.disk_bytes_free = free;
        }
    }
}

impl Membership {
    /// Publishes a new announcement if this node's state, partitions or links have changed. Must be called every second
    /// and after every change.
    pub fn announce_self(&self) {
        let now = (self.clock)();
        {
            let mut state = self.lock();
            self.update_liveness(&mut state, now);
            self.announce_once(&mut state, now);
            // The announcement may have changed this node's links, and with them its Leader.
            let report = self.sync_report(&state);
            if state.announcements.get(&self.me).is_some_and(|own| own.sync != report) {
                self.announce_once(&mut state, now);
            }
        }
        self.notify_changed();
    }

    fn announce_once(&self, state: &mut MembershipState, now: Moment) {
        self.act_on_agreement(state, now);
        // A placement computed from an outdated catalog would move partitions for nothing.
        match self.is_leader() && state.sync.is_synchronized(now) {
            true => self.place(state, now),
            false => self.note_absence(state, now),
        }
        let incarnation = state.own.incarnation();
        let is_own = |placement: &&Arc<Placement>| placement.leader == self.me && placement.incarnation == incarnation;
        let links = state.neighbors.live_links(&self.me, &state.announcements, now);
        let own = Announcement {
            socket_links: links.iter().filter(|id| state.neighbors.is_over_unix_socket(id)).cloned().collect(),
            links,
            shared_digest: state.shared_digest(),
            placement: state.placer.current().filter(|placement| self.is_leader() && is_own(placement)).cloned(),
            sync: self.sync_report(state),
            ..state.own.announcement()
        };
        if state.announcements.get(&self.me) != Some(&own) {
            state.announcements.announce(Announcement { sequence: state.own.next_sequence(), ..own }, now);
            state.propagate(&self.me, None);
            self.update_liveness(state, now);
        }
    }

    /// Announces that this node serves the partitions in `store`.
    pub fn set_held(&self, store: &Store, node_state: NodeState) {
        {
            let own = &mut self.lock().own;
            own.set_held(store);
            own.set_node_state(node_state);
        }
        self.announce_self();
    }

    /// Publishes a new list of source partitions and the contents of `store` in one announcement. `list` receives the
    /// previously announced list and returns the new one.
    pub fn set_known(
        &self,
        list: impl FnOnce(Option<&[KnownPartition]>) -> Option<Vec<KnownPartition>>,
        store: &Store,
    ) {
        {
            let own = &mut self.lock().own;
            if !own.set_known(list) {
                return;
            }
            own.set_held(store);
        }
        self.announce_self();
    }

    /// Adds the row counts and bounds of partitions that were listed before they were read. They are published with the
    /// next announcement.
    pub fn add_partition_stats(&self, counted: &BTreeMap<PartitionId, PartitionStats>) {
        self.lock().own.add_stats(counted);
    }

    /// Announces the partitions of added datasets that other nodes can fetch from this one.
    pub fn set_copies(&self, copies: Vec<PartitionId>) {
        let is_changed = self.lock().own.set_copies(copies);
        if is_changed {
            self.announce_self();
        }
    }

    /// Records the partitions whose replicas are quarantined as corrupt. They are announced within a second.
    pub fn set_quarantined(&self, partitions: Vec<PartitionId>) {
        self.lock().own.draft.quarantined = Arc::new(partitions);
    }

    /// Records the disk space that is free for replicas.
    pub fn set_disk_bytes_free(&self, free: u64) {
        self.lock().own.set_disk_bytes_free(free);
    }

    /// Announces that this node accepts no new work.
    pub fn set_draining(&self) {
        self.lock().own.set_node_state(NodeState::Draining);
        self.announce_self();
    }
}
