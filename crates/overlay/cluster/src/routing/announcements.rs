//! The link-state database: the latest announcement of every node.
//!
//! This module decides whether a received announcement is new, and must therefore be flooded, and when it expires. The
//! caller sends messages and runs timers. Failure detection is handled by [`crate::liveness`].
//!
//! A node sends an announcement only when its state changes. The announcement remains valid while the node is reachable
//! over links, plus a grace period. It then expires until the node is reachable again. Neighbors compare a digest of
//! all valid announcements, so a lost update is repaired about a second later (anti-entropy).
//!
//! Announcements are ordered by (incarnation, sequence), where the incarnation increases at each start. Each
//! announcement replaces all earlier ones from its origin. A node's list of known partitions is long and rarely
//! changes, so most announcements carry only its digest, and the receiver keeps its stored list if the digest matches.
//!
//! A change that concerns only the Leader, or only the voters, is a *revision*: the same announcement with a later
//! [`SyncReport`]. It is routed instead of flooded, and is not part of the digest, so other nodes keep an earlier report.
//!
//! Invariants:
//! - The accepted numbers of an origin only increase, even after it has failed, so a delayed message cannot revive a
//!   node.
//! - Each node forwards an announcement at most twice (without the list and with it), so flooding terminates on any
//!   graph.
//! - Only configured origins are stored. Together with the transport's message size limit, this bounds memory use.
//!
//! Nodes trust each other, including the announcements that they relay. The protocol guards against faults, not
//! attacks: a wrong number must not silence a node permanently. A node that receives a higher number for itself than it
//! has issued continues from that number, so its announcements are accepted again within a second or two. The transport
//! layer rejects numbers above [`incarnation_max`], from which a node could not continue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use overlay_core::moment::Moment;
use overlay_core::{Link, NodeId, PartitionId};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::inventory::{UNLISTED, symmetric_difference};
use super::succession::Candidacy;
use super::{Graph, KnownPartition, LinkCost, Placement};
use crate::consensus::Vote;

/// The lower bound for the current Unix time, in case the clock was never set: the start of 2020.
const UNIX_SECONDS_MIN: u64 = 1_577_836_800;
/// The maximum time by which the clock of another host may be ahead, in seconds.
const CLOCK_SKEW_SECONDS_MAX: u64 = 86_400;

/// Returns the highest plausible incarnation, assuming that no node has started more than once per second since 1970.
///
/// The bound increases with time. Suppose that a faulty announcement claims the maximum for some node. That node
/// continues from the next number, which becomes acceptable one second later. With a fixed bound, its announcements
/// would be rejected forever.
pub fn incarnation_max(unix_time: Duration) -> u64 {
    unix_time.as_secs().max(UNIX_SECONDS_MIN).saturating_add(CLOCK_SKEW_SECONDS_MAX)
}

/// The lifecycle state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The node serves requests but has not received a placement yet.
    Waiting,
    /// The node is loading partitions and serves those that are already loaded.
    Loading,
    /// The node stores all partitions that the placement assigns to it.
    Ready,
    /// The node finishes its current work and accepts no new work.
    Draining,
}

impl NodeState {
    /// Returns the name used in status output.
    pub fn name(self) -> &'static str {
        match self {
            NodeState::Waiting => "waiting",
            NodeState::Loading => "loading",
            NodeState::Ready => "ready",
            NodeState::Draining => "draining",
        }
    }
}

/// The CPU load of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Load {
    /// The number of running queries and scans.
    pub active: u32,
    /// The amount of waiting work: queries waiting for a permit, and zones and plans waiting for a core.
    pub queued: u32,
    /// The number of cores available for this work, or 0 if unknown.
    pub capacity: u32,
    /// The mean CPU time of recent jobs, in milliseconds, or 0 if unknown.
    pub service_ms: f32,
}

impl Load {
    /// Returns whether the node has fewer jobs than cores. Returns false if its core count is unknown.
    pub fn has_idle_core(&self) -> bool {
        self.active.saturating_add(self.queued) < self.capacity
    }
}

/// The complete state that a node publishes about itself.
#[derive(Debug, Clone, PartialEq)]
pub struct Announcement {
    pub origin: NodeId,
    /// Incremented each time the node starts. Persisted on its disk.
    pub incarnation: u64,
    /// Incremented with each announcement of this incarnation.
    pub sequence: u64,
    /// A random number that identifies the process, because a node that has lost its disk reuses incarnations.
    pub nonce: u64,
    pub state: NodeState,
    /// The listen address. For display only; nodes connect to the configured address.
    pub address: Arc<str>,
    /// The UDP port for probes, or `None` if it has the same number as the node's TCP port.
    pub gossip_port: Option<u16>,
    /// The peers to which the node has a live link. A link is valid only if both ends report it.
    pub links: Vec<NodeId>,
    /// The subset of `links` that use a Unix socket. For display only.
    pub socket_links: Vec<NodeId>,
    /// The cost of the node's responses on each of `links` that is not free.
    pub link_costs: BTreeMap<NodeId, LinkCost>,
    /// The digest of the partition list, or `UNLISTED` until the node has listed its files.
    pub partition_list_digest: u64,
    /// The partition list: the partitions whose files the node has, sorted by id, including those that belong to
    /// another team or to no team. `None` means that the list was omitted and is identified by its digest.
    pub partition_list: Option<Arc<Vec<KnownPartition>>>,
    /// The partitions that the node can scan now, sorted by id.
    pub loaded_partitions: Arc<Vec<PartitionId>>,
    /// The scannable partitions that are read from disk for every scan. For display only.
    pub on_disk: Arc<Vec<PartitionId>>,
    /// The partitions whose corrupt replica was quarantined and not yet rebuilt. For display only.
    pub quarantined: Arc<Vec<PartitionId>>,
    /// The partitions of imported tables for which the node has a file, loaded or not. Other nodes can fetch them.
    pub stored_replicas: Arc<Vec<PartitionId>>,
    /// A digest of the state that all nodes replicate: the table catalog and the member table.
    pub shared_digest: u64,
    /// The node's baseline load, as if it were idle. The current load is sent with scan responses; see
    /// [`super::live_load`].
    pub load: Load,
    /// The free space in the state directory, accurate to 20%, or 0 if unknown. For display only.
    pub disk_bytes_free: u64,
    /// Whether the node cannot store new partitions. It then leads only if no other node can.
    pub is_disk_full: bool,
    /// Whether the node's disk fails, or it keeps refusing writes. The Leader then sends no heartbeat.
    pub refuses_readings: bool,
    /// The partitions that the catalog has dropped but that the node's queries may still read, sorted by id.
    pub pinned_partitions: Arc<Vec<PartitionId>>,
    /// The placement of partitions. Only the Leader publishes one.
    pub placement: Option<Arc<Placement>>,
    /// The strategies in effect. Only the Leader publishes them. For display only.
    pub strategies: Option<Arc<LeaderStrategies>>,
    pub candidacy: Candidacy,
    pub sync: SyncReport,
}

/// The Leader's strategies, which apply to the whole cluster: a scan request carries the decisions for every hop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderStrategies {
    pub forwarding: String,
    pub async_forwarding: bool,
    pub chunking: String,
    pub fairness: String,
}

/// The part of an announcement from which a Leader learns whether the members agree with it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SyncReport {
    /// The number of times that the report or the shared digest has changed under the announcement's sequence number.
    pub revision: u64,
    /// An identifier that changes whenever the node starts, resumes after a pause, becomes the Leader, or abandons a
    /// [`crate::consensus::Attempt`]. Terms can be compared only for equality.
    pub term: u64,
    /// The term of the Leader that the node follows, or 0 if it has no announcement from that Leader.
    pub leader_term: u64,
    /// A digest of the partition lists that the node has stored for all members.
    pub lists_digest: u64,
    /// The members that the node considers down, if it votes.
    pub down: Vec<NodeId>,
    pub vote: Vote,
    pub poll: Poll,
    /// For how long an earlier Leader's lease could still rest on this node when it promised its ballot, in milliseconds.
    pub earlier_lease_ms: u64,
}

/// A Leader's request to confirm its ballot, or a follower's response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Poll {
    /// Counts the polls of the promised ballot, from 1.
    pub number: u64,
    /// The node's clock when it sent or answered the poll, in Unix milliseconds.
    pub unix_ms: u64,
    /// Whether the poll and its responses are flooded, because their routes have not brought a majority in time.
    pub is_flooded: bool,
}

/// The parts of an announcement against which the next one of its origin is encoded.
#[derive(Debug)]
pub struct DeltaBase {
    pub nonce: u64,
    pub sequence: u64,
    pub revision: u64,
    lists: [Arc<Vec<PartitionId>>; 3],
    placement: Option<Arc<Placement>>,
}

impl Announcement {
    /// Returns the base for the next announcement of the origin.
    pub fn delta_base(&self) -> DeltaBase {
        DeltaBase {
            nonce: self.nonce,
            sequence: self.sequence,
            revision: self.sync.revision,
            lists: [&self.loaded_partitions, &self.on_disk, &self.stored_replicas].map(Arc::clone),
            placement: self.placement.clone(),
        }
    }

    /// Replaces the partition lists and the placement with their symmetric differences from those of `base`. The
    /// operation is its own inverse, so it both encodes and decodes a delta.
    pub fn symmetric_diff(mut self, base: &DeltaBase) -> Announcement {
        let lists = [&mut self.loaded_partitions, &mut self.on_disk, &mut self.stored_replicas];
        for (list, base) in lists.into_iter().zip(&base.lists) {
            // Sharing an unchanged list saves memory on nodes with many links.
            *list = if list.is_empty() { Arc::clone(base) } else { Arc::new(symmetric_difference(list, base)) };
        }
        if let (Some(placement), Some(base)) = (&mut self.placement, &base.placement) {
            *placement = Arc::new(placement.symmetric_diff(base));
        }
        self
    }

    /// Returns the (incarnation, sequence) pair that orders the announcements of one origin.
    pub fn number(&self) -> (u64, u64) {
        (self.incarnation, self.sequence)
    }

    /// Returns whether the origin has a partition list that this announcement omits.
    pub fn lacks_partition_list(&self) -> bool {
        self.partition_list.is_none() && self.partition_list_digest != UNLISTED
    }
}

/// The outcome of receiving an announcement, which determines the caller's next action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReceiveOutcome {
    /// The announcement is new. Flood it unchanged to every neighbor except the sender.
    Fresh,
    /// The announcement is new, but its partition list is missing. Flood it, and request the list from the sender.
    NeedsPartitionList,
    /// Only the report is new. Pass it on towards the nodes that need it.
    Revised,
    /// The announcement is a duplicate or outdated. Drop it.
    Stale,
    /// The origin is not a configured member. Drop the announcement.
    Unconfigured,
    /// The announcement has this node's id but is newer than any that this node has issued. Either the node lost its
    /// incarnation counter and must continue above `incarnation`, or a second process is using its id. Do not flood it.
    Impostor { incarnation: u64 },
}

/// The latest announcement of each node, including this node.
#[derive(Debug)]
pub struct Announcements {
    own_id: NodeId,
    members: BTreeSet<NodeId>,
    expire_after: Duration,
    latest: BTreeMap<NodeId, StoredAnnouncement>,
    /// The links that both ends report, even if their announcements have expired.
    links: Arc<Graph>,
    graph_version: u64,
    presence_version: u64,
    links_changed_at: Moment,
    /// The graph version at the last [`Announcements::update_reachability`].
    checked_version: u64,
    // These are computed on demand. Each takes time in proportion to the members, and is needed for most messages.
    valid_links: OnceLock<Arc<Graph>>,
    digest: OnceLock<u64>,
}

#[derive(Debug)]
struct StoredAnnouncement {
    announcement: Announcement,
    reachability: Reachability,
}

impl StoredAnnouncement {
    fn unless_expired(&self) -> Option<&Announcement> {
        (self.reachability != Reachability::Expired).then_some(&self.announcement)
    }
}

/// Whether a path of links leads to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reachability {
    Reachable,
    UnreachableSince(Moment),
    Expired,
}

impl Announcements {
    /// Creates an empty database that accepts announcements from the `configured` nodes.
    ///
    /// `expire_after` is the time for which the announcement of an unreachable node remains valid. It should allow the
    /// node to adopt a link.
    ///
    /// Call `announce` before the first `receive`; otherwise this node's own old announcements appear to come from an
    /// impostor.
    pub fn new(own_id: NodeId, members: BTreeSet<NodeId>, expire_after: Duration) -> Announcements {
        Announcements {
            own_id,
            members,
            expire_after,
            latest: BTreeMap::new(),
            links: Arc::default(),
            graph_version: 0,
            presence_version: 0,
            links_changed_at: Moment::START,
            checked_version: 0,
            valid_links: OnceLock::new(),
            digest: OnceLock::new(),
        }
    }

    /// Sets the nodes whose announcements are accepted, and discards the announcements of all others.
    pub fn configure(&mut self, members: BTreeSet<NodeId>) {
        for (node, _) in self.latest.extract_if(.., |node, _| !members.contains(node)) {
            Arc::make_mut(&mut self.links).remove_node(&node);
        }
        self.members = members;
        self.presence_version += 1;
        self.begin_graph_version();
    }

    /// Returns the nodes whose announcements are accepted.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &NodeId> {
        self.members.iter()
    }

    /// Returns the number of members that have an announcement, even an expired one.
    pub fn known_count(&self) -> usize {
        self.latest.len()
    }

    /// Iterates over the members without a valid announcement.
    pub fn absent(&self) -> impl Iterator<Item = &NodeId> {
        // Both are in id order, and only members have announcements.
        let mut present = self.iter().peekable();
        self.members.iter().filter(move |id| present.next_if(|peer| peer.origin == **id).is_none())
    }

    /// Returns whether announcements from `origin` are accepted.
    pub fn accepts(&self, origin: &NodeId) -> bool {
        self.members.contains(origin)
    }

    /// Replaces this node's announcement and returns the message to flood, which includes the partition list only if
    /// the list has changed. `own` must contain the list, unless its digest is `UNLISTED`.
    pub fn announce(&mut self, own: Announcement, now: Moment) -> Announcement {
        assert_eq!(own.origin, self.own_id, "a node can announce only itself");
        let previous_digest = self.get(&self.own_id).map(|previous| previous.partition_list_digest);
        let mut to_flood = own.clone();
        if previous_digest == Some(own.partition_list_digest) {
            to_flood.partition_list = None;
        }
        self.store(own, now);
        to_flood
    }

    /// Processes an announcement that a neighbor sent or relayed.
    pub fn receive(&mut self, mut announcement: Announcement, now: Moment) -> ReceiveOutcome {
        if !self.members.contains(&announcement.origin) {
            return ReceiveOutcome::Unconfigured;
        }
        let highest_number = self.highest_number(&announcement.origin);
        if announcement.origin == self.own_id {
            let is_own = self.get(&self.own_id).is_some_and(|own| {
                announcement.incarnation < own.incarnation
                    || (announcement.nonce == own.nonce && announcement.number() <= own.number())
            });
            let incarnation = announcement.incarnation;
            return if is_own { ReceiveOutcome::Stale } else { ReceiveOutcome::Impostor { incarnation } };
        }
        let previous = self.latest.get_mut(&announcement.origin).map(|entry| &mut entry.announcement);
        if highest_number.is_some_and(|highest| announcement.number() <= highest) {
            // An announcement with an equal number is useful only if it has a later report or the missing partition list.
            let Some(stored) = previous.filter(|stored| stored.number() == announcement.number()) else {
                return ReceiveOutcome::Stale;
            };
            let mut outcome = ReceiveOutcome::Stale;
            if stored.nonce == announcement.nonce && stored.sync.revision < announcement.sync.revision {
                stored.sync = announcement.sync;
                stored.shared_digest = announcement.shared_digest;
                outcome = ReceiveOutcome::Revised;
            }
            if stored.lacks_partition_list()
                && stored.partition_list_digest == announcement.partition_list_digest
                && announcement.partition_list.is_some()
            {
                stored.partition_list = announcement.partition_list;
                self.digest.take();
                outcome = ReceiveOutcome::Fresh;
            }
            return outcome;
        }
        if let Some(previous) = previous
            && announcement.partition_list.is_none()
            && previous.partition_list_digest == announcement.partition_list_digest
        {
            announcement.partition_list = previous.partition_list.take();
        }
        let lacks_list = announcement.lacks_partition_list();
        self.store(announcement, now);
        if lacks_list { ReceiveOutcome::NeedsPartitionList } else { ReceiveOutcome::Fresh }
    }

    /// Recomputes reachability after announcements were received. Returns the expired nodes that are reachable again.
    pub fn update_reachability(&mut self, now: Moment) -> Vec<NodeId> {
        let mut restored = Vec::new();
        if self.checked_version == self.graph_version {
            return restored;
        }
        let reachable = self.links.reachable_over(&self.own_id, &|_, _| true);
        for (node, entry) in &mut self.latest {
            let previous = entry.reachability;
            if reachable.contains(node) {
                restored.extend((entry.reachability == Reachability::Expired).then(|| node.clone()));
                entry.reachability = Reachability::Reachable;
            } else if entry.reachability == Reachability::Reachable {
                entry.reachability = Reachability::UnreachableSince(now);
            }
            self.presence_version += u64::from(entry.reachability != previous);
        }
        // Invalidate caches that were built before the reachability was updated.
        self.graph_version += 1;
        if !restored.is_empty() {
            self.begin_graph_version();
        }
        self.checked_version = self.graph_version;
        restored
    }

    /// Iterates over the announcements of the nodes that are [reachable](Announcements::is_reachable), in id order.
    pub fn iter_reachable(&self) -> impl Iterator<Item = &Announcement> {
        let entries = self.latest.values().filter(|entry| entry.reachability == Reachability::Reachable);
        entries.map(|entry| &entry.announcement)
    }

    /// Returns the live nodes whose disks are full.
    pub fn full_nodes(&self) -> BTreeSet<NodeId> {
        self.iter().filter(|node| node.is_disk_full).map(|node| node.origin.clone()).collect()
    }

    /// Returns whether `node` was reachable at the last [`Announcements::update_reachability`].
    pub fn is_reachable(&self, node: &NodeId) -> bool {
        self.latest.get(node).is_some_and(|entry| entry.reachability == Reachability::Reachable)
    }

    /// Expires the announcements of unreachable nodes that have stopped or have been unreachable for longer than
    /// `expire_after`. Returns those nodes. This node's own announcement never expires.
    pub fn expire(&mut self, now: Moment, has_stopped: impl Fn(&NodeId) -> bool) -> Vec<NodeId> {
        let mut expired = Vec::new();
        for (node, entry) in &mut self.latest {
            if matches!(entry.reachability, Reachability::UnreachableSince(since) if now.since(since) > self.expire_after || has_stopped(node))
            {
                entry.reachability = Reachability::Expired;
                expired.push(node.clone());
            }
        }
        if !expired.is_empty() {
            self.presence_version += 1;
            self.begin_graph_version();
        }
        expired
    }

    /// Returns the announcement of `node` unless it has expired. It includes the partition list if that was received.
    pub fn get(&self, node: &NodeId) -> Option<&Announcement> {
        self.latest.get(node)?.unless_expired()
    }

    /// Returns the latest announcement of `node`, even if it has expired.
    pub fn get_including_expired(&self, node: &NodeId) -> Option<&Announcement> {
        self.latest.get(node).map(|entry| &entry.announcement)
    }

    /// Iterates over all valid announcements in id order, including this node's.
    pub fn iter(&self) -> impl Iterator<Item = &Announcement> {
        self.latest.values().filter_map(StoredAnnouncement::unless_expired)
    }

    /// Returns a digest of all valid announcements. Two nodes with equal digests have no updates to exchange.
    pub fn digest(&self) -> u64 {
        *self.digest.get_or_init(|| self.compute_digest())
    }

    fn compute_digest(&self) -> u64 {
        let mut digest = Xxh3::new();
        for announcement in self.iter() {
            let id = announcement.origin.as_str();
            let (incarnation, sequence) = announcement.number();
            let lacks_list = announcement.lacks_partition_list().into();
            for number in [id.len() as u64, incarnation, sequence, announcement.nonce, lacks_list] {
                digest.update(&number.to_le_bytes());
            }
            digest.update(id.as_bytes());
        }
        digest.digest()
    }

    /// Returns the highest (incarnation, sequence) ever accepted from `node`, even if it is down. The link handshake
    /// sends this number to `node`, so that it can continue from there if it has lost its counter.
    pub fn highest_number(&self, node: &NodeId) -> Option<(u64, u64)> {
        self.get_including_expired(node).map(Announcement::number)
    }

    /// Returns the graph of links that both ends report in valid announcements.
    pub fn graph(&self) -> Arc<Graph> {
        let without_expired = || {
            let mut graph = Arc::clone(&self.links);
            for (node, entry) in &self.latest {
                if entry.reachability == Reachability::Expired && graph.neighbors(node).next().is_some() {
                    Arc::make_mut(&mut graph).remove_node(node);
                }
            }
            graph
        };
        Arc::clone(self.valid_links.get_or_init(without_expired))
    }

    /// Returns a counter that changes with [`Announcements::graph`] and its costs, and whenever a node has restarted.
    pub fn graph_version(&self) -> u64 {
        self.graph_version
    }

    /// Returns a counter that changes with the members, and whenever one starts, expires, or becomes reachable or unreachable.
    /// Most changes of a large graph do none of that.
    pub fn presence_version(&self) -> u64 {
        self.presence_version
    }

    /// Returns when an announcement last changed the graph.
    pub fn links_changed_at(&self) -> Moment {
        self.links_changed_at
    }

    fn begin_graph_version(&mut self) {
        self.graph_version += 1;
        self.valid_links.take();
        self.digest.take();
    }

    fn store(&mut self, announcement: Announcement, now: Moment) {
        let origin = announcement.origin.clone();
        let previous = self.get(&origin).filter(|previous| previous.incarnation == announcement.incarnation);
        let keeps_graph = previous.is_some_and(|previous| {
            previous.links == announcement.links && previous.link_costs == announcement.link_costs
        });
        self.presence_version += u64::from(previous.is_none());
        if !keeps_graph {
            self.begin_graph_version();
            self.replace_links(&announcement);
            self.links_changed_at = now;
        }
        let reachability = if origin == self.own_id || self.is_reachable(&origin) {
            Reachability::Reachable
        } else {
            Reachability::UnreachableSince(now)
        };
        self.digest.take();
        self.latest.insert(origin, StoredAnnouncement { announcement, reachability });
    }

    /// Gives the origin of `announcement` those of its links that the other ends report too.
    fn replace_links(&mut self, announcement: &Announcement) {
        let graph = Arc::make_mut(&mut self.links);
        graph.remove_node(&announcement.origin);
        for peer in announcement.links.iter().filter_map(|peer| self.latest.get(peer)).map(|entry| &entry.announcement)
        {
            if !peer.links.contains(&announcement.origin)
                || !graph.insert(Link::between(&announcement.origin, &peer.origin))
            {
                continue;
            }
            for (callee, caller) in [(announcement, peer), (peer, announcement)] {
                if let Some(cost) = callee.link_costs.get(&caller.origin) {
                    graph.set_cost(&caller.origin, &callee.origin, *cost);
                }
            }
        }
    }
}

#[cfg(test)]
#[path = "announcements_tests.rs"]
mod tests;
