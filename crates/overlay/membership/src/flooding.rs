//! Tracks which announcements each neighbour still needs and which links are live. This module records handshakes and
//! the outcome of each call; `overlay_rpc::link_tasks` decides when to send.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::announcements::DeltaBase;
use overlay_cluster::routing::cost::LinkMeter;
use overlay_cluster::routing::promptness::Stalls;
use overlay_cluster::routing::{Announcement, Announcements, JoinedNodes, LinkCost};
use overlay_cluster::tables::{EntryPatch, Proposal, TableCatalog};
use overlay_core::NodeId;
use overlay_core::api::reason::Reason;
use overlay_core::moment::Moment;
use overlay_transport::services::{AnnounceResponse, AnnouncementBatch, HelloResponse, Offer};
use tokio::sync::Notify;

use super::Membership;
use crate::routes::{DENSE_HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL, Routes, Urgency};

/// How long a link counts as live after its last successful call, if it has a heartbeat every second.
const LINK_TIMEOUT: Duration = Duration::from_secs(4);
/// How long digests may differ because announcements are in flight, likewise.
const DIGEST_MISMATCH_MAX: Duration = Duration::from_millis(500);
/// No more announcements are added to a message once its [`partition_entry_count`] reaches this limit, which is about 3
/// MB. Without it, the announcements of a few nodes with 10,000 partitions each would exceed the message size limit.
const UPDATE_ENTRIES_MAX: usize = 100_000;
/// The [`partition_entry_count`] up to which a message is small, which is about 15 kB.
const SMALL_ENTRIES_MAX: usize = 500;
/// The largest change of the catalog that is sent with the announcements. It leaves their message small.
const PUSHED_BYTES_MAX: usize = 16 << 10;

/// The state of this node's links, and the announcements that are queued for each.
///
/// Invariant: no queued announcement is lost. It leaves a neighbour's queue only to be sent in an [`OutgoingBatch`]. If that
/// call fails or is abandoned, a handshake follows, which queues all valid announcements again.
pub(crate) struct NeighborTable {
    links: BTreeMap<NodeId, Neighbor>,
    /// The reason and the message with which a neighbour last rejected a link, for `status`.
    rejection: Option<(Option<Reason>, String)>,
    /// A neighbour that rejected this process because it is linked to another one with the same id.
    id_rejected_by: Option<NodeId>,
    /// When the last call began whose response showed that the neighbour has the same announcements.
    pub(crate) matched_at: Option<Moment>,
}

#[derive(Default)]
struct Neighbor {
    /// Wakes the link's task. Each link has its own, because a shared watch channel wakes its waiters in random order.
    wakeup: Arc<Notify>,
    /// The time of the last successful call.
    last_success_at: Option<Moment>,
    /// The time of the last incoming call.
    last_call_at: Option<Moment>,
    /// The time by which the next heartbeat may be later than a second. It is zero once a call has failed.
    slack: Duration,
    /// The round-trip time, as a moving average over about the last four calls.
    round_trip: Option<Duration>,
    meter: LinkMeter,
    /// Empty on a link within a host, where only a lack of CPU time delays calls.
    stalls: Stalls,
    /// Whether the neighbour cannot dial this node, and calls it on spares.
    is_reversed: bool,
    first_success_at: Option<Moment>,
    /// The cost of a fault that has been injected.
    injected_cost: LinkCost,
    /// The nonce of the process that responded last.
    process_nonce: Option<u64>,
    is_over_unix_socket: bool,
    /// The time since which the neighbour's digest of all announcements has differed from this node's.
    differs_since: Option<Moment>,
    /// The origins whose newest announcement has not been sent to the neighbour.
    unsent: BTreeSet<NodeId>,
    /// Those among them that it has requested, and that are therefore not merely offered.
    requested: BTreeSet<NodeId>,
    /// By origin, the digest of the partition list that was last sent to the neighbour.
    sent_list_digests: BTreeMap<NodeId, u64>,
    /// The last announcement of each origin that was sent (`sent`) or received (`received`) over this link. The next
    /// announcement is delta-encoded against it, so that a change to one partition does not resend whole lists.
    sent: BTreeMap<NodeId, DeltaBase>,
    received: BTreeMap<NodeId, DeltaBase>,
    /// This node's catalog, member table and state digest when it prepared the last message.
    sent_catalog: Option<Arc<TableCatalog>>,
    sent_members: Arc<JoinedNodes>,
    sent_state_digest: u64,
    /// The time of the last failed call to the neighbour.
    last_failure_at: Option<Moment>,
}

/// A message for a neighbour.
pub struct OutgoingBatch {
    pub update: AnnouncementBatch,
    /// Whether the next message can follow before the response. It would overtake a large one, and lack its bases.
    pub is_small: bool,
    state_digest: u64,
    /// The origins in the message, each with the digest of the partition list that the neighbour will then have.
    origins: Vec<(NodeId, Option<u64>)>,
}

impl NeighborTable {
    pub(crate) fn new<'a>(neighbors: impl Iterator<Item = &'a NodeId>) -> NeighborTable {
        let links = neighbors.map(|id| (id.clone(), Neighbor::default())).collect();
        NeighborTable { links, rejection: None, id_rejected_by: None, matched_at: None }
    }

    /// Returns the notification that wakes the task of a link.
    pub(crate) fn notifier(&self, neighbor: &NodeId) -> Arc<Notify> {
        self.links.get(neighbor).map(|entry| Arc::clone(&entry.wakeup)).unwrap_or_default()
    }

    /// Wakes the task of each link that is at least `due`, and has not sent all announcements or this state digest.
    pub(crate) fn notify_due(&self, me: &NodeId, routes: &Routes, state_digest: u64, due: Urgency, now: Moment) {
        for (id, entry) in &self.links {
            let has_leaders_news =
                entry.sent_state_digest != state_digest || entry.unsent.iter().any(|origin| routes.is_leader(origin));
            let has_news = has_leaders_news || !entry.unsent.is_empty();
            if has_news && routes.urgency(me, id, has_leaders_news, now) <= due {
                entry.wakeup.notify_one();
            }
        }
    }

    /// Wakes the task of every link.
    pub(crate) fn notify_all(&self) {
        self.links.values().for_each(|entry| entry.wakeup.notify_one());
    }

    /// Queues an announcement for one neighbour, unless it has been sent this revision.
    pub(crate) fn enqueue_unless_sent(&mut self, neighbor: &NodeId, announcement: &Announcement) {
        let Announcement { origin, nonce, sequence, sync, .. } = announcement;
        let is_sent =
            |base: &DeltaBase| (base.nonce, base.sequence, base.revision) == (*nonce, *sequence, sync.revision);
        if let Some(entry) = self.links.get_mut(neighbor)
            && neighbor != origin
            && !entry.sent.get(origin).is_some_and(is_sent)
        {
            entry.unsent.insert(origin.clone());
        }
    }

    /// Withdraws the announcement of `origin` from the queue of a neighbour that has it already.
    pub(crate) fn dequeue(&mut self, neighbor: &NodeId, origin: &NodeId) {
        if let Some(entry) = self.links.get_mut(neighbor) {
            entry.unsent.remove(origin);
            entry.requested.remove(origin);
        }
    }

    pub(crate) fn last_success_at(&self, neighbor: &NodeId) -> Option<Moment> {
        self.links.get(neighbor)?.last_success_at
    }

    pub(crate) fn is_called_by(&self, neighbor: &NodeId, now: Moment) -> bool {
        self.links.get(neighbor).is_some_and(|entry| entry.has_called_recently(now))
    }

    /// Queues the announcement of `origin` for one neighbour that lacks it.
    pub(crate) fn enqueue(&mut self, neighbor: &NodeId, origin: NodeId) {
        if let Some(entry) = self.links.get_mut(neighbor) {
            entry.request(origin);
        }
    }

    /// Dequeues as many announcements for a neighbour as fit in one message.
    fn next_outgoing(
        &mut self,
        neighbor: &NodeId,
        me: &NodeId,
        incarnation: u64,
        state_digest: u64,
        only_offers: bool,
        all_announcements: &Announcements,
    ) -> OutgoingBatch {
        let mut update = AnnouncementBatch {
            from: me.clone(),
            incarnation,
            announcements: Default::default(),
            bases: Default::default(),
            entries: Vec::new(),
            proposal: Vec::new(),
            members: JoinedNodes::default(),
            offers: Vec::new(),
            cluster: None,
        };
        let mut origins = Vec::new();
        let mut entry_count = 0;
        if let Some(entry) = self.links.get_mut(neighbor) {
            entry.sent_state_digest = state_digest;
            while entry_count < UPDATE_ENTRIES_MAX
                && let Some(origin) = entry.unsent.pop_first()
            {
                let Some(announcement) = all_announcements.get_including_expired(&origin) else { continue };
                if !entry.requested.remove(&origin) && only_offers && origin != *me {
                    let (incarnation, sequence) = announcement.number();
                    update.offers.push(Offer { origin, incarnation, sequence });
                    continue;
                }
                let mut announcement = announcement.clone();
                let list_digest = (!announcement.lacks_partition_list()).then_some(announcement.partition_list_digest);
                if entry.sent_list_digests.get(&origin) == Some(&announcement.partition_list_digest) {
                    announcement.partition_list = None;
                }
                // A failed call is followed by a hello, which clears `sent`.
                let base = entry.sent.insert(origin.clone(), announcement.delta_base());
                if let Some(base) = base.filter(|base| base.nonce == announcement.nonce) {
                    update.bases.insert(origin.clone(), base.sequence);
                    announcement = announcement.symmetric_diff(&base);
                }
                origins.push((origin, list_digest));
                entry_count += partition_entry_count(&announcement);
                update.announcements.push(announcement);
            }
            if !entry.unsent.is_empty() {
                entry.wakeup.notify_one();
            }
        }
        OutgoingBatch { update, is_small: entry_count <= SMALL_ENTRIES_MAX, state_digest, origins }
    }

    /// Records an incoming call. Returns whether it is the first within [`LINK_TIMEOUT`], or `None` if there is no
    /// link.
    pub(crate) fn record_call(&mut self, neighbor: &NodeId, now: Moment) -> Option<bool> {
        let entry = self.links.get_mut(neighbor)?;
        let has_reconnected = !entry.has_called_recently(now);
        entry.last_call_at = Some(now);
        Some(has_reconnected)
    }

    /// Records a handshake, and queues all announcements for the neighbour in full.
    fn record_hello(&mut self, neighbor: &NodeId, response: &HelloResponse, all_announcements: &Announcements) {
        self.rejection = None;
        if let Some(entry) = self.links.get_mut(neighbor) {
            entry.process_nonce = Some(response.nonce);
            entry.is_over_unix_socket = response.is_over_unix_socket;
            entry.sent_list_digests.clear();
            entry.sent.clear();
            entry.sent_members = Arc::default();
            entry.unsent.extend(all_announcements.iter().map(|announcement| announcement.origin.clone()));
        }
    }

    /// Records a successful call. Returns whether the link came up, or `None` if there is no link.
    fn record_success(
        &mut self,
        neighbor: &NodeId,
        outgoing: &OutgoingBatch,
        response: &AnnounceResponse,
        elapsed: Duration,
        all_announcements: &Announcements,
        now: Moment,
    ) -> Option<bool> {
        let entry = self.links.get_mut(neighbor)?;
        let was_live = entry.is_live(now);
        entry.last_success_at = Some(now);
        entry.first_success_at.get_or_insert(now);
        entry.process_nonce = Some(response.nonce);
        entry.round_trip = Some(entry.round_trip.map_or(elapsed, |average| (average * 3 + elapsed) / 4));
        entry.meter.record_round_trip(elapsed, now);
        entry
            .sent_list_digests
            .extend(outgoing.origins.iter().filter_map(|(origin, list)| Some((origin.clone(), (*list)?))));
        entry.compare_digest(all_announcements, response.digest, now);
        if response.digest == all_announcements.digest() {
            self.matched_at = self.matched_at.max(Some(now.before(elapsed)));
        }
        for origin in &response.resend {
            let was_delta = outgoing.update.bases.contains_key(origin);
            // A delta also fails if it overtakes its base. The neighbour then still has the partition list.
            if !was_delta {
                entry.sent_list_digests.remove(origin);
            }
            entry.sent.remove(origin);
            // Queue the announcement again only if it was sent as a delta, or without a partition list that this node
            // has. If this node lacks the list too, it forwards the list when it arrives. If the list was just sent,
            // the neighbour needs a different one, so resending would not help.
            let was_omitted = |sent: &Announcement| sent.origin == *origin && sent.partition_list.is_none();
            let has_list =
                all_announcements.get(origin).is_some_and(|announcement| announcement.partition_list.is_some());
            let was_offered = outgoing.update.offers.binary_search_by_key(&origin, |offer| &offer.origin).is_ok();
            if was_offered || was_delta || has_list && outgoing.update.announcements.iter().any(was_omitted) {
                entry.request(origin.clone());
            }
        }
        Some(!was_live)
    }

    /// Records a failed call. Returns whether the link went down.
    fn record_failure(&mut self, neighbor: &NodeId, is_down: bool, now: Moment) -> bool {
        let Some(entry) = self.links.get_mut(neighbor) else { return false };
        entry.last_failure_at = Some(now);
        entry.slack = Duration::ZERO;
        entry.sent_catalog = None;
        let was_live = entry.last_success_at.is_some();
        if is_down || !entry.is_live(now) {
            entry.last_success_at = None;
        }
        let went_down = was_live && entry.last_success_at.is_none();
        entry.last_call_at.take_if(|_| went_down);
        went_down
    }

    /// Returns whether a call to the neighbour has failed at or after `since`, or `None` if there is no link.
    pub(crate) fn has_failed_since(&self, neighbor: &NodeId, since: Moment) -> Option<bool> {
        self.links.get(neighbor).map(|entry| entry.last_failure_at >= Some(since))
    }

    pub(crate) fn rejection(&self) -> Option<&str> {
        self.rejection.as_ref().map(|(_, message)| message.as_str())
    }

    pub(crate) fn record_id_rejection(&mut self, neighbor: &NodeId) {
        self.id_rejected_by = Some(neighbor.clone());
    }

    pub(crate) fn id_rejected_by(&self) -> Option<&NodeId> {
        self.id_rejected_by.as_ref()
    }

    pub(crate) fn is_over_unix_socket(&self, neighbor: &NodeId) -> bool {
        self.links.get(neighbor).is_some_and(|entry| entry.is_over_unix_socket)
    }

    /// Returns the cost of each of `links` that leaves the host, or has been slowed. On one machine, only a lack of CPU time
    /// makes other calls slow. A link that came up after `measured_since` counts as part of a LAN.
    pub(crate) fn costs(
        &self,
        links: &[NodeId],
        is_one_machine: bool,
        measured_since: Moment,
    ) -> BTreeMap<NodeId, LinkCost> {
        let mut costs = BTreeMap::new();
        for (id, entry) in self.links.iter().filter(|(id, _)| links.contains(id)) {
            if entry.injected_cost != LinkCost::default() {
                costs.insert(id.clone(), entry.injected_cost);
            } else if !is_one_machine && !entry.is_over_unix_socket {
                let is_measured = entry.first_success_at <= Some(measured_since);
                costs.insert(id.clone(), if is_measured { entry.meter.cost().at_least_lan() } else { LinkCost::LAN });
            }
        }
        costs
    }

    /// Iterates over the links to live members.
    fn to_live_members<'a>(&'a self, all_announcements: &'a Announcements) -> impl Iterator<Item = &'a Neighbor> {
        self.links.iter().filter(|(id, _)| all_announcements.get(id).is_some()).map(|(_, entry)| entry)
    }

    /// Returns the stalls of each link to a live member.
    pub(crate) fn stalls<'a>(&'a self, all_announcements: &'a Announcements) -> Vec<&'a Stalls> {
        self.to_live_members(all_announcements).map(|entry| &entry.stalls).collect()
    }

    pub(crate) fn last_stall_at(&self, neighbor: &NodeId) -> Option<Moment> {
        self.links.get(neighbor)?.stalls.latest()
    }

    pub(crate) fn forget_stalls(&mut self) {
        self.links.values_mut().for_each(|entry| entry.stalls = Stalls::default());
    }

    /// Returns whether most neighbours that call this node do so on its spares.
    pub(crate) fn are_most_reversed(&self, all_announcements: &Announcements) -> bool {
        let callers = || self.to_live_members(all_announcements).filter(|entry| entry.last_call_at.is_some());
        2 * callers().filter(|entry| entry.is_reversed).count() > callers().count()
    }

    fn round_trips(&self, now: Moment) -> Vec<(NodeId, Duration)> {
        let live = self.links.iter().filter(|(_, entry)| entry.is_live(now));
        live.filter_map(|(id, entry)| Some((id.clone(), entry.round_trip?))).collect()
    }

    fn live_process_nonce(&self, neighbor: &NodeId, now: Moment) -> Option<u64> {
        self.links.get(neighbor).filter(|entry| entry.is_live(now)).and_then(|entry| entry.process_nonce)
    }

    /// Decodes an announcement that `sender` delta-encoded against the announcement with sequence number `base`.
    /// Returns `None` if this node does not have that base announcement.
    pub(crate) fn decode(
        &mut self,
        sender: &NodeId,
        encoded: Announcement,
        base: Option<&u64>,
        all_announcements: &Announcements,
    ) -> Option<Announcement> {
        let received = &mut self.links.get_mut(sender)?.received;
        let decoded = match (base, received.get(&encoded.origin)) {
            (None, _) => encoded,
            (Some(base), Some(last)) if (last.nonce, last.sequence) == (encoded.nonce, *base) => {
                encoded.symmetric_diff(last)
            }
            (Some(_), _) => return None,
        };
        if all_announcements.accepts(&decoded.origin) {
            received.insert(decoded.origin.clone(), decoded.delta_base());
        }
        Some(decoded)
    }

    /// Returns the neighbours that respond.
    ///
    /// A neighbour is excluded if it has not called recently but its last announcement still lists a link to this node.
    /// Including it would make the link count as live at both ends, which would revive the outdated announcements of
    /// that neighbour and of the nodes behind it.
    pub(crate) fn live_links(&self, me: &NodeId, all_announcements: &Announcements, now: Moment) -> Vec<NodeId> {
        let claims_link = |id: &NodeId| {
            all_announcements.get_including_expired(id).is_some_and(|announcement| announcement.links.contains(me))
        };
        let live = self
            .links
            .iter()
            .filter(|(id, entry)| entry.is_live(now) && (entry.has_called_recently(now) || !claims_link(id)));
        live.map(|(id, _)| id.clone()).collect()
    }

    /// Returns the time of the last response from any of `neighbors`, as if they had a heartbeat every second.
    pub(crate) fn last_response_from(&self, neighbors: &[NodeId], now: Moment) -> Option<Moment> {
        let entries = neighbors.iter().filter_map(|neighbor| self.links.get(neighbor));
        entries.filter_map(|entry| Some(now.min(entry.last_success_at? + entry.slack))).max()
    }

    /// Queues the announcement of `origin` for every neighbour except `sender` and the origin itself.
    pub(crate) fn enqueue_for_all(&mut self, origin: &NodeId, sender: Option<&NodeId>) {
        for (id, entry) in &mut self.links {
            if Some(id) != sender && id != origin {
                entry.unsent.insert(origin.clone());
            }
        }
    }
}

impl Membership {
    /// Returns the next message for a neighbour. If nothing is queued, the empty message serves as a heartbeat.
    ///
    /// The message includes the changes of the member table, without which the neighbour would drop the announcements of
    /// new members. It also includes a small change of the catalog, which saves the round trips of a reconciliation.
    pub fn next_outgoing(&self, neighbor: &NodeId) -> OutgoingBatch {
        let mut guard = self.lock();
        let state = &mut *guard;
        let incarnation = state.own.incarnation();
        let state_digest = self.state_digest(state);
        let only_offers = !state.routes.pushes_to(&self.me, neighbor);
        let mut outgoing = state.neighbors.next_outgoing(
            neighbor,
            &self.me,
            incarnation,
            state_digest,
            only_offers,
            &state.announcements,
        );
        outgoing.update.cluster = state.cluster_id();
        let catalog = Arc::clone(state.tables.catalog());
        let Some(link) = state.neighbors.links.get_mut(neighbor) else { return outgoing };
        if !Arc::ptr_eq(&link.sent_members, state.members.nodes()) {
            outgoing.update.members = state.members.nodes().changes_since(&link.sent_members);
            link.sent_members = Arc::clone(state.members.nodes());
        }
        let Some(earlier) = link.sent_catalog.replace(Arc::clone(&catalog)) else { return outgoing };
        let Some(peer) = state.announcements.get(neighbor) else { return outgoing };
        // Nothing tells whether other neighbours lack the change, and their own parents send it.
        let may_lack = self.is_informed_about(state, neighbor) || state.routes.is_child(&self.me, neighbor);
        if !may_lack || Arc::ptr_eq(&earlier, &catalog) {
            return outgoing;
        }
        let lacks_commits = !state.has_same_commits(peer);
        let proposal = catalog.proposal().map(Proposal::stamp);
        let lacks_proposal = peer.sync.vote.ledger.proposal() != proposal;
        drop(guard);

        if lacks_commits {
            outgoing.update.entries = unless_large(catalog.patches_since(&earlier));
        }
        if lacks_proposal && earlier.proposal().map(Proposal::stamp) != proposal {
            outgoing.update.proposal = unless_large(catalog.proposal_patches());
        }
        outgoing
    }

    /// Registers a link that is not in the configuration.
    pub fn add_neighbor(&self, peer: &NodeId) {
        self.lock().neighbors.links.entry(peer.clone()).or_default();
    }

    /// Returns whether this node has a link to `peer`, even if it is down.
    pub fn has_neighbor(&self, peer: &NodeId) -> bool {
        self.lock().neighbors.links.contains_key(peer)
    }

    /// Returns whether a neighbour has recently sent announcements or a heartbeat.
    pub fn is_called_by(&self, neighbor: &NodeId) -> bool {
        let now = (self.clock)();
        self.lock().neighbors.is_called_by(neighbor, now)
    }

    /// Removes a link that is not in the configuration.
    pub fn remove_neighbor(&self, peer: &NodeId) {
        self.lock().neighbors.links.remove(peer);
        self.announce_self();
    }

    /// Records that the neighbour accepted a message and responded after `elapsed`. Returns whether the two nodes should
    /// reconcile their catalogs, member tables, tokens or partition lists.
    pub fn announce_succeeded(
        &self,
        neighbor: &NodeId,
        outgoing: &OutgoingBatch,
        response: &AnnounceResponse,
        elapsed: Duration,
    ) -> bool {
        let now = (self.clock)();
        let mut guard = self.lock();
        let state = &mut *guard;
        let recorded = state.neighbors.record_success(neighbor, outgoing, response, elapsed, &state.announcements, now);
        let Some(came_up) = recorded else { return false };
        if let Some(entry) = state.neighbors.links.get_mut(neighbor) {
            entry.slack =
                if state.routes.is_dense() { DENSE_HEARTBEAT_INTERVAL - HEARTBEAT_INTERVAL } else { Duration::ZERO };
            if outgoing.is_small && self.leaves_host(entry) {
                entry.stalls.record_response(elapsed, entry.meter.fastest_round_trip(now), now);
            }
        }
        if let Some(load) = response.load {
            state.loads.record_report(neighbor, load, now);
        }
        if came_up {
            tracing::info!(%neighbor, "link up");
            self.announce_locked(state, now);
        } else if !response.resend.is_empty() {
            state.neighbors.notifier(neighbor).notify_one();
        }
        // A change since the call began is sent with the next one.
        ![outgoing.state_digest, self.state_digest(state)].contains(&response.state_digest)
    }

    /// Records a completed handshake, and queues the announcements of all live nodes for the neighbour.
    pub fn handshake_succeeded(&self, neighbor: &NodeId, response: &HelloResponse) {
        let state = &mut *self.lock();
        state.neighbors.record_hello(neighbor, response, &state.announcements);
    }

    /// Records a failed call. If `is_down` is set, the neighbour's process is not running and the link goes down
    /// immediately. So it does if the neighbour has missed its probes too, which a busy process does not.
    pub fn announce_failed(&self, neighbor: &NodeId, is_down: bool) {
        let now = (self.clock)();
        let went_down = {
            let state = &mut *self.lock();
            let is_lost = is_down || state.liveness.is_suspected(neighbor);
            if let Some(entry) = state.neighbors.links.get_mut(neighbor).filter(|entry| self.leaves_host(entry)) {
                entry.stalls.record_failure(is_down, now);
            }
            state.neighbors.record_failure(neighbor, is_lost, now)
        };
        if went_down {
            tracing::warn!(%neighbor, "link down");
        }
        // Waiting for the next tick would delay a failover by up to a second.
        if went_down || (is_down && *neighbor == self.leader().id) {
            self.announce_self();
        }
    }

    /// Returns whether a link that has worked crosses a network.
    fn leaves_host(&self, link: &Neighbor) -> bool {
        link.first_success_at.is_some() && !link.is_over_unix_socket && !self.config.is_on_loopback()
    }

    /// Records whether a neighbour calls this node on its spares.
    pub fn set_reversed(&self, neighbor: &NodeId, is_reversed: bool) {
        if let Some(entry) = self.lock().neighbors.links.get_mut(neighbor) {
            entry.is_reversed = is_reversed;
        }
    }

    /// Sets the cost that a fault has given to a link. The default ends that.
    pub fn set_injected_cost(&self, neighbor: &NodeId, cost: LinkCost) {
        if let Some(entry) = self.lock().neighbors.links.get_mut(neighbor) {
            entry.injected_cost = cost;
        }
    }

    /// Records the time in which this node has sent a megabyte to a neighbour.
    pub fn record_transfer(&self, neighbor: &NodeId, per_mb: Duration) {
        let now = (self.clock)();
        if let Some(entry) = self.lock().neighbors.links.get_mut(neighbor) {
            entry.meter.record_transfer(per_mb, now);
        }
    }

    /// Returns the round-trip time of each live link.
    pub fn round_trips(&self) -> Vec<(NodeId, Duration)> {
        let now = (self.clock)();
        self.lock().neighbors.round_trips(now)
    }

    /// Records the reason and the message with which a neighbour rejected the link.
    pub fn link_rejected(&self, reason: Option<Reason>, message: String) {
        self.lock().neighbors.rejection = Some((reason, message));
    }

    /// Returns whether a neighbour has rejected the link because its configuration differs.
    pub fn is_configuration_rejected(&self) -> bool {
        let state = self.lock();
        matches!(state.neighbors.rejection, Some((Some(Reason::Fingerprint), _)))
    }

    /// Returns the nonce of the neighbour's process at the last call, or `None` if the link is not live.
    pub fn live_process_nonce(&self, neighbor: &NodeId) -> Option<u64> {
        let now = (self.clock)();
        self.lock().neighbors.live_process_nonce(neighbor, now)
    }
}

/// Returns all of `patches` or, beyond [`PUSHED_BYTES_MAX`], none.
fn unless_large(patches: Vec<EntryPatch>) -> Vec<EntryPatch> {
    let bytes: usize = patches.iter().map(EntryPatch::encoded_bytes).sum();
    if bytes <= PUSHED_BYTES_MAX { patches } else { Vec::new() }
}

/// Estimates the size of an announcement in partition ids. A partition with its statistics counts as ten.
fn partition_entry_count(announcement: &Announcement) -> usize {
    let listed_count = announcement.partition_list.as_ref().map_or(0, |partitions| partitions.len());
    let placed_count = announcement.placement.as_ref().map_or(0, |placement| placement.replica_nodes.len());
    10 * listed_count
        + 2 * placed_count
        + announcement.loaded_partitions.len()
        + announcement.on_disk.len()
        + announcement.quarantined.len()
        + announcement.pinned_partitions.len()
        + announcement.stored_replicas.len()
}

impl Neighbor {
    fn request(&mut self, origin: NodeId) {
        self.requested.insert(origin.clone());
        self.unsent.insert(origin);
    }

    /// Performs anti-entropy: queues all announcements for a neighbour whose digest has differed for too long. The
    /// neighbour does likewise.
    fn compare_digest(&mut self, own_announcements: &Announcements, digest: u64, now: Moment) {
        self.differs_since = (own_announcements.digest() != digest).then(|| self.differs_since.unwrap_or(now));
        if self.differs_since.take_if(|since| now.since(*since) >= DIGEST_MISMATCH_MAX + self.slack).is_some() {
            self.unsent.extend(own_announcements.iter().map(|announcement| announcement.origin.clone()));
            self.wakeup.notify_one();
        }
    }

    fn has_called_recently(&self, now: Moment) -> bool {
        self.last_call_at.is_some_and(|called_at| now.since(called_at) <= LINK_TIMEOUT + self.slack)
    }

    fn is_live(&self, now: Moment) -> bool {
        self.last_success_at.is_some_and(|at| now.since(at) <= LINK_TIMEOUT + self.slack)
    }
}
