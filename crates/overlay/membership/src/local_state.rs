//! Builds this node's own announcement: its state, its partition list and the partitions that it serves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::announcements::{Announcement, LeaderStrategies, Load, NodeState, SyncReport};
use overlay_cluster::routing::inventory::{KnownPartition, UNLISTED, partition_list_digest};
use overlay_cluster::routing::{LinkCost, Placement};
use overlay_core::api::problem::ProblemKind;
use overlay_core::lengths::to_u32;
use overlay_core::moment::Moment;
use overlay_core::stats::PartitionStats;
use overlay_core::{NodeId, PartitionId};

use super::routes::Urgency;
use super::{Membership, MembershipState, ProcessProperties};

/// Enough for a single node to begin a ballot, name the cluster and commit two changes. Further steps wait for the next tick.
const ANNOUNCEMENT_ROUNDS_MAX: usize = 10;
/// The least time from a change of this node's links until it announces a further link, or other costs.
const NEW_LINK_INTERVAL_MIN: Duration = Duration::from_secs(1);
const COST_INTERVAL_MIN: Duration = Duration::from_secs(8);
/// How long a new link is measured before its cost is announced, for each member, and the limit of that. Nodes are busy while
/// many links come up, and announcing their slow responses would keep them busy.
const WARM_UP_PER_MEMBER: Duration = Duration::from_millis(600);
const WARM_UP_MAX: Duration = Duration::from_secs(60);

/// The fields of this node's announcement that describe the node itself. Other components supply the remaining fields.
pub(crate) struct LocalState {
    /// The next announcement, without its links, partition list, shared digest, placement and synchronisation report.
    draft: Announcement,
    /// The partitions whose source files this node has.
    source_partitions: Arc<Vec<KnownPartition>>,
    links_changed_at: Option<Moment>,
}

impl LocalState {
    pub(crate) fn new(
        origin: NodeId,
        incarnation: u64,
        process: ProcessProperties,
        holds_data: bool,
        source_partitions: Option<Vec<KnownPartition>>,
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
            link_costs: Default::default(),
            links: Vec::new(),
            partition_list_digest: source_partitions
                .as_ref()
                .filter(|_| holds_data)
                .map_or(UNLISTED, |known| partition_list_digest(known)),
            partition_list: None,
            loaded_partitions: Arc::default(),
            on_disk: Arc::default(),
            quarantined: Arc::default(),
            stored_replicas: Arc::default(),
            shared_digest: 0,
            load: Load { capacity: process.cores, ..Load::default() },
            disk_bytes_free: 0,
            is_disk_full: false,
            refuses_readings: false,
            strategies: None,
            pinned_partitions: Arc::default(),
            placement: None,
            candidacy: Default::default(),
            sync: SyncReport::default(),
        };
        LocalState { draft, source_partitions: Arc::new(source_partitions.unwrap_or_default()), links_changed_at: None }
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.draft.incarnation
    }

    /// Sets this node's incarnation to the successor of `incarnation`, which other nodes have seen, and returns the new
    /// value.
    pub(crate) fn supersede(&mut self, incarnation: u64) -> u64 {
        self.draft.incarnation = incarnation + 1;
        self.draft.incarnation
    }

    pub(crate) fn node_state(&self) -> NodeState {
        self.draft.state
    }

    fn set_node_state(&mut self, state: NodeState) {
        if self.draft.state != NodeState::Draining {
            self.draft.state = state;
        }
    }

    /// Returns the draft with its partition list and the sequence number of the last announcement.
    fn announcement(&self) -> Announcement {
        let partition_list =
            (self.draft.partition_list_digest != UNLISTED).then(|| Arc::clone(&self.source_partitions));
        Announcement { partition_list, ..self.draft.clone() }
    }

    fn next_sequence(&mut self) -> u64 {
        self.draft.sequence += 1;
        self.draft.sequence
    }

    fn set_served_partitions(&mut self, served: ServedPartitions) {
        self.draft.loaded_partitions = Arc::new(served.all);
        self.draft.on_disk = Arc::new(served.on_disk);
    }

    /// Replaces the partition list with the result of `update_list`. Returns false if that result is `None`.
    fn set_source_partitions(
        &mut self,
        update_list: impl FnOnce(Option<&[KnownPartition]>) -> Option<Vec<KnownPartition>>,
    ) -> bool {
        let previous_list = (self.draft.partition_list_digest != UNLISTED).then_some(self.source_partitions.as_slice());
        let Some(mut partitions) = update_list(previous_list) else { return false };
        // The statistics of partitions that were parsed from CSV are not stored in any file.
        for partition in partitions.iter_mut().filter(|partition| partition.stats.is_none()) {
            let previous_index =
                self.source_partitions.binary_search_by_key(&partition.id, |previous| previous.id).ok();
            partition.stats = previous_index.and_then(|index| self.source_partitions[index].stats.clone());
        }
        self.draft.partition_list_digest = partition_list_digest(&partitions);
        self.source_partitions = Arc::new(partitions);
        true
    }

    fn add_stats(&mut self, stats: &BTreeMap<PartitionId, PartitionStats>) {
        let is_new = |partition: &KnownPartition| partition.stats.is_none() && stats.contains_key(&partition.id);
        if !self.source_partitions.iter().any(is_new) {
            return;
        }
        for partition in Arc::make_mut(&mut self.source_partitions).iter_mut().filter(|partition| is_new(partition)) {
            partition.stats = stats.get(&partition.id).cloned();
        }
        self.draft.partition_list_digest = partition_list_digest(&self.source_partitions);
    }

    /// Sets the partitions that other nodes can fetch from this one. Returns whether the list changed.
    fn set_fetchable_partitions(&mut self, partitions: Vec<PartitionId>) -> bool {
        let is_changed = *self.draft.stored_replicas != partitions;
        if is_changed {
            self.draft.stored_replicas = Arc::new(partitions);
        }
        is_changed
    }

    /// Records the free disk space. Ignores a change of up to a fifth, because the value changes constantly.
    fn set_disk_bytes_free(&mut self, free_bytes: u64) {
        if self.draft.disk_bytes_free.abs_diff(free_bytes) > self.draft.disk_bytes_free / 5 {
            self.draft.disk_bytes_free = free_bytes;
        }
    }
}

/// The partitions that a node serves, in ascending order.
pub struct ServedPartitions {
    pub all: Vec<PartitionId>,
    /// Those that are read from disk.
    pub on_disk: Vec<PartitionId>,
}

impl Membership {
    /// Publishes a new announcement if this node's state, partitions or links have changed. Must be called every second
    /// and after every change.
    pub fn announce_self(&self) {
        self.announce_locked(&mut self.lock(), (self.clock)());
    }

    pub(crate) fn announce_locked(&self, state: &mut MembershipState, now: Moment) {
        self.update_liveness(state, now);
        // An announcement can change this node's Leader through its links, or complete a quorum with its vote.
        for _ in 0..ANNOUNCEMENT_ROUNDS_MAX {
            if !self.announce_once(state, now) {
                break;
            }
        }
        state.inventories.save_lists();
        self.update_routes(state, &self.topology());
        let state_digest = self.state_digest(state);
        state.neighbors.notify_due(&self.me, &state.routes, state_digest, Urgency::Now, now);
        self.changed.notify();
    }

    /// Returns whether there was anything new to announce.
    fn announce_once(&self, state: &mut MembershipState, now: Moment) -> bool {
        self.update_ledger(state, now);
        self.act_on_agreement(state, now);
        self.update_lease(state, now);
        state.store_vote();
        // A placement computed from an outdated catalog would move partitions for nothing.
        if self.is_leader() && state.sync.is_synchronized(now) {
            self.update_placement(state, now);
        }
        let pinned_partitions = self.pinned_partitions(state, now);
        let incarnation = state.own.incarnation();
        let is_own = |placement: &&Arc<Placement>| placement.leader == self.me && placement.incarnation == incarnation;
        let (links, link_costs) = self.links_to_announce(state, now);
        let candidacy = self.update_candidacy(state, now);
        let problems = self.state_dir.disk().problems();
        let mut own_announcement = Announcement {
            socket_links: links.iter().filter(|id| state.neighbors.is_over_unix_socket(id)).cloned().collect(),
            link_costs,
            links,
            is_disk_full: self.state_dir.disk().is_full(),
            refuses_readings: problems.has(ProblemKind::Storage) || problems.has(ProblemKind::Write),
            pinned_partitions,
            candidacy,
            shared_digest: state.shared_digest(),
            placement: state.placer.current().filter(|placement| self.is_leader() && is_own(placement)).cloned(),
            strategies: if self.is_leader() { state.own.draft.strategies.clone() } else { None },
            sync: self.sync_report(state),
            ..state.own.announcement()
        };
        let previous = state.announcements.get(&self.me);
        if previous == Some(&own_announcement) {
            return false;
        }
        let floods_report = self.is_leader() || state.takes_part(&self.me);
        if previous.is_some_and(|previous| is_revision(previous, &own_announcement, floods_report)) {
            own_announcement.sync.revision += 1;
            state.announcements.announce(own_announcement, now);
            state.route_revision(&self.me);
        } else {
            own_announcement.sequence = state.own.next_sequence();
            own_announcement.sync.revision = 0;
            state.announcements.announce(own_announcement, now);
            state.propagate(&self.me, None);
            self.update_liveness(state, now);
        }
        true
    }

    /// Returns this node's links and their costs. A dense cluster hears of a lost link at once, but of other changes only
    /// after an interval, like OSPF's MinLSInterval (RFC 2328, 12.4).
    fn links_to_announce(&self, state: &mut MembershipState, now: Moment) -> (Vec<NodeId>, BTreeMap<NodeId, LinkCost>) {
        let links = state.neighbors.live_links(&self.me, &state.announcements, now);
        let member_count = if state.routes.is_dense() { state.announcements.members().len() } else { 0 };
        let warm_up = WARM_UP_MAX.min(WARM_UP_PER_MEMBER * to_u32(member_count));
        let costs = state.neighbors.costs(&links, self.config.is_on_loopback(), now.before(warm_up));
        let Some(own) = state.announcements.get(&self.me).filter(|_| state.routes.is_dense()) else {
            return (links, costs);
        };
        let interval = if own.links == links { COST_INTERVAL_MIN } else { NEW_LINK_INTERVAL_MIN };
        let has_lost_link = own.links.iter().any(|link| !links.contains(link));
        let is_too_soon = state.own.links_changed_at.is_some_and(|changed_at| now < changed_at + interval);
        if is_too_soon && !has_lost_link && !own.links.is_empty() {
            return (own.links.clone(), own.link_costs.clone());
        }
        if (&own.links, &own.link_costs) != (&links, &costs) {
            state.own.links_changed_at = Some(now);
        }
        (links, costs)
    }

    /// Announces that this node serves the listed partitions. `list_served` is called under the lock, so that an older
    /// list cannot replace a newer one.
    pub fn set_served_partitions(&self, list_served: impl FnOnce() -> ServedPartitions, node_state: NodeState) {
        {
            let own = &mut self.lock().own;
            own.set_served_partitions(list_served());
            own.set_node_state(node_state);
        }
        self.announce_self();
    }

    /// Publishes a new list of source partitions and the served partitions in one announcement. `update_list`
    /// receives the previously announced list and returns the new one.
    pub fn set_source_partitions(
        &self,
        update_list: impl FnOnce(Option<&[KnownPartition]>) -> Option<Vec<KnownPartition>>,
        list_served: impl FnOnce() -> ServedPartitions,
    ) {
        {
            let own = &mut self.lock().own;
            if !own.set_source_partitions(update_list) {
                return;
            }
            own.set_served_partitions(list_served());
        }
        self.announce_self();
    }

    /// Adds the row counts and bounds of partitions that were listed before they were read. They are published with the
    /// next announcement.
    pub fn add_partition_stats(&self, stats: &BTreeMap<PartitionId, PartitionStats>) {
        self.lock().own.add_stats(stats);
    }

    /// Announces the partitions of imported tables that other nodes can fetch from this one.
    pub fn set_fetchable_partitions(&self, partitions: Vec<PartitionId>) {
        let is_changed = self.lock().own.set_fetchable_partitions(partitions);
        if is_changed {
            self.announce_self();
        }
    }

    /// Records the partitions whose replicas are quarantined as corrupt. They are announced within a second.
    pub fn set_quarantined(&self, partitions: Vec<PartitionId>) {
        self.lock().own.draft.quarantined = Arc::new(partitions);
    }

    /// Records the strategies that this node announces while it leads.
    pub fn set_strategies(&self, strategies: LeaderStrategies) {
        self.lock().own.draft.strategies = Some(Arc::new(strategies));
    }

    /// Records the disk space that is free for replicas.
    pub fn set_disk_bytes_free(&self, free_bytes: u64) {
        self.lock().own.set_disk_bytes_free(free_bytes);
    }

    /// Announces that this node accepts no new work.
    pub fn set_draining(&self) {
        self.lock().own.set_node_state(NodeState::Draining);
        self.announce_self();
        self.lock().inventories.save();
    }
}

/// Returns whether `next` differs from `previous` only in what need not be flooded: a routed poll or, unless
/// `floods_report`, the whole report.
fn is_revision(previous: &Announcement, next: &Announcement, floods_report: bool) -> bool {
    let mut revised = previous.clone();
    if !floods_report {
        revised.sync = next.sync.clone();
        revised.shared_digest = next.shared_digest;
    } else if !next.sync.poll.is_flooded {
        revised.sync.poll = next.sync.poll;
    }
    revised == *next
}
