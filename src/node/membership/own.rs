//! What this node says of itself: its state, what it knows and holds.

use std::collections::BTreeMap;
use std::sync::Arc;

use overlay_ingest::PartitionId;

use super::{Membership, MembershipState};
use crate::engine::storage::store::Store;
use crate::moment::Moment;
use crate::routing::Placement;
use crate::routing::announcements::{Announcement, Load, NodeState};
use crate::routing::known::{KnownPartition, PartitionStats, UNLISTED, known_digest};

impl Membership {
    /// Says what this node is, has and hears, if that is news; to be called every second and after every change.
    pub fn announce_self(&self) {
        let now = (self.clock)();
        {
            let mut state = self.lock();
            self.review(&mut state, now);
            self.announce_once(&mut state, now);
            // The announcement may have changed this node's links, and with them its Leader.
            let report = self.sync_report(&state);
            if state.announcements.get(&self.me).is_some_and(|own| own.sync != report) {
                self.announce_once(&mut state, now);
            }
        }
        self.bump();
    }

    fn announce_once(&self, state: &mut MembershipState, now: Moment) {
        self.act_on_agreement(state, now);
        // A placement computed from an outdated catalog would move partitions for nothing.
        match self.is_leader() && state.sync.is_synchronized(now) {
            true => self.place(state, now),
            false => self.note_absence(state, now),
        }
        let is_own =
            |placement: &Arc<Placement>| placement.leader == self.me && placement.incarnation == state.incarnation;
        let links = state.live_links(&self.me, now);
        let own = Announcement {
            origin: self.me.clone(),
            incarnation: state.incarnation,
            sequence: state.sequence,
            nonce: self.nonce,
            state: state.node_state,
            address: Arc::clone(&self.address),
            gossip_port: self.gossip_port,
            socket_links: links.iter().filter(|id| state.neighbors[*id].is_over_unix_socket).cloned().collect(),
            links,
            known_digest: state.known_digest,
            known: (state.known_digest != UNLISTED).then(|| Arc::clone(&state.known)),
            holds: Arc::clone(&state.holds),
            on_disk: Arc::clone(&state.on_disk),
            quarantined: Arc::clone(&state.quarantined),
            copies: Arc::clone(&state.copies),
            shared_digest: state.shared_digest,
            load: Load { capacity: self.cores, ..Load::default() },
            disk_bytes_free: state.disk_bytes_free,
            placement: state.placement.clone().filter(|placement| self.is_leader() && is_own(placement)),
            sync: self.sync_report(state),
        };
        if state.announcements.get(&self.me) != Some(&own) {
            state.sequence += 1;
            state.announcements.announce(Announcement { sequence: state.sequence, ..own }, now);
            state.remember(&self.me);
            state.tell_all_but(&self.me, None);
            self.review(state, now);
        }
    }

    /// This node holds what is in the store from now on.
    pub fn set_held(&self, store: &Store, node_state: NodeState) {
        {
            let mut state = self.lock();
            state.holds = Arc::new(store.ids());
            state.on_disk = Arc::new(store.ids_on_disk());
            if state.node_state != NodeState::Draining {
                state.node_state = node_state;
            }
        }
        self.announce_self();
    }

    /// This node has the files of these partitions from now on, and holds what is in the store: said in one
    /// announcement. `list` gives them, and is given those that were told of before.
    pub fn set_known(
        &self,
        list: impl FnOnce(Option<&[KnownPartition]>) -> Option<Vec<KnownPartition>>,
        store: &Store,
    ) {
        {
            let mut state = self.lock();
            let before = (state.known_digest != UNLISTED).then_some(state.known.as_slice());
            let Some(mut known) = list(before) else { return };
            // What was counted of days that are parsed is in no file.
            let uncounted = known.iter_mut().filter(|known| known.stats.is_none());
            for known in uncounted {
                let before = state.known.binary_search_by_key(&known.id, |before| before.id).ok();
                known.stats = before.and_then(|index| state.known[index].stats.clone());
            }
            state.known_digest = known_digest(&known);
            state.known = Arc::new(known);
            state.holds = Arc::new(store.ids());
            state.on_disk = Arc::new(store.ids_on_disk());
        }
        self.announce_self();
    }

    /// Rows and bounds of partitions that were named before they were read; told with the next announcement.
    pub fn count(&self, counted: &BTreeMap<PartitionId, PartitionStats>) {
        let mut state = self.lock();
        let is_new = |known: &KnownPartition| known.stats.is_none() && counted.contains_key(&known.id);
        if !state.known.iter().any(is_new) {
            return;
        }
        for known in Arc::make_mut(&mut state.known).iter_mut().filter(|known| is_new(known)) {
            known.stats = counted.get(&known.id).cloned();
        }
        state.known_digest = known_digest(&state.known);
    }

    /// Copies of these partitions are set aside as damaged; told within a second.
    pub fn set_quarantined(&self, partitions: Vec<PartitionId>) {
        self.lock().quarantined = Arc::new(partitions);
    }

    /// So much is free for copies. It is news once it differs by a fifth from what was told: disks change all the time.
    pub fn set_disk_bytes_free(&self, free: u64) {
        let told = &mut self.lock().disk_bytes_free;
        if told.abs_diff(free) > *told / 5 {
            *told = free;
        }
    }

    /// This node takes no new work.
    pub fn set_draining(&self) {
        self.lock().node_state = NodeState::Draining;
        self.announce_self();
    }
}
