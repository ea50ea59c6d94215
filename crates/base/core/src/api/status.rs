//! The status that a node reports about itself and the cluster.
//!
//! A node answers from its own state, so its status is available without a Leader or a majority. The nodes and links
//! of a [`super::snapshot::ClusterSnapshot`] are derived from these types.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::response::UnassignedDays;
use crate::{Link, NodeId, Role, Team};

/// The date under which the rows of a log are listed as a missing partition.
pub const LOG_GAP_DATE: &str = "latest";

/// Follows the name of a table in the listing of a partition that only earlier versions have.
pub const HISTORY_SUFFIX: &str = "@history";

/// A node's view of itself and of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct NodeStatus {
    /// The node's id.
    pub process_id: NodeId,
    pub role: Role,
    pub team: Team,
    /// One of `waiting`, `loading`, `ready` and `draining`.
    pub state: String,
    /// The condition that the node is waiting for, such as `A at 127.0.0.1:60051`. Empty if it is not waiting.
    pub waiting_for: String,
    /// Whether a neighbor rejects the node because their configurations differ. `waiting_for` then names the keys.
    #[serde(skip)]
    pub is_configuration_rejected: bool,
    /// The number of rows of current tables on the node. The Leader also has those that are not yet in a partition.
    pub rows: u64,
    /// The number of rows in each current table. Only the Leader includes those that are not yet in a partition.
    pub table_rows: BTreeMap<String, u64>,
    pub pid: u32,
    pub incarnation: u64,
    /// The id of the node's cluster. Empty until all members have met once.
    pub cluster_id: String,
    /// A digest of the settings that must be equal on all nodes.
    pub fingerprint: String,
    /// The release of Overlay that the node runs.
    pub version: String,
    /// The settings that must be equal on all nodes, as a map from key path to a digest of the value.
    pub fingerprint_keys: BTreeMap<String, u64>,
    /// This host's clock, in microseconds of Unix time.
    pub unix_us: u64,
    /// The source of the node's rows. Empty if it stores no data.
    pub data_source: String,
    /// Identifies the disk that contains the state directory. Nodes with equal values would lose their replicas
    /// together. Empty if the operating system does not report it.
    pub disk: String,
    /// The state files that the node has recovered since its start, and the data files that belong to no table.
    pub storage_warnings: Vec<String>,
    /// The peers to which the node currently has a link.
    pub links: Vec<NodeId>,
    /// The current Leader, according to this node.
    pub leader: NodeId,
    /// The reason why this node has no majority, if it has none. Writes then fail, and results are possibly stale.
    pub no_majority: Option<String>,
    /// Configured members that store data but have never sent an announcement.
    pub unannounced_nodes: Vec<NodeId>,
    pub members: Vec<MemberStatus>,
    pub partitions: Vec<PartitionStatus>,
    /// Days that exist in a dataset but cannot be assigned to any node. They have no partition and appear in no result.
    pub unassigned_days: Vec<UnassignedDays>,
}

impl NodeStatus {
    /// Returns whether this node is the only member of its cluster.
    pub fn is_single_node(&self) -> bool {
        self.members.len() == 1
    }

    /// Returns whether this node can reach `id`, directly or through other nodes.
    pub fn can_reach(&self, id: &NodeId) -> bool {
        self.members.iter().any(|member| member.process_id == *id && member.is_reachable())
    }

    /// Describes a link's transport and, for TCP, why no Unix socket is used. Returns `None` unless the link is up.
    pub fn describe_transport(&self, link: &Link) -> Option<&'static str> {
        let endpoint_info = |id: &NodeId, peer: &NodeId| {
            let member = self.members.iter().find(|member| member.process_id == *id && member.links.contains(peer))?;
            Some((member.socket_links.contains(peer), member.announced_address.rsplit_once(':').map(|(host, _)| host)))
        };
        let (a, b) = link.ends();
        Some(match (endpoint_info(a, b)?, endpoint_info(b, a)?) {
            ((true, _), (true, _)) => "Unix socket",
            ((true, _), _) | (_, (true, _)) => "Unix socket and TCP (one each way)",
            ((_, host_a), (_, host_b)) if host_a != host_b => "TCP (different hosts)",
            _ => "TCP (no socket in a shared state_dir)",
        })
    }
}

/// The status of a member, according to the reporting node.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MemberStatus {
    pub process_id: NodeId,
    pub role: Role,
    pub team: Team,
    /// The address at which the reporting node connects to the member.
    pub address: String,
    /// The listen address that the member announced. Empty without a current announcement.
    pub announced_address: String,
    /// The announced state, or `unreachable` if no path of live links leads to the member, or `dead` if it also fails
    /// probes.
    pub state: String,
    /// See [`NodeStatus::rows`].
    pub rows: u64,
    /// The number of partitions of current tables on the member.
    pub partitions: u64,
    /// The peers to which the member currently has a link.
    pub links: Vec<NodeId>,
    /// The subset of `links` that use a Unix socket.
    pub socket_links: Vec<NodeId>,
    /// The member's configured peers.
    pub neighbors: Vec<NodeId>,
    /// One of `joining`, `alive`, `suspect`, `down` and `left`.
    pub liveness: String,
    /// A human-readable explanation of `liveness`.
    pub liveness_reason: String,
    /// The time since `liveness` last changed, in milliseconds.
    pub liveness_ms: u64,
    /// The member's latest known incarnation, or 0 if none is known.
    pub incarnation: u64,
    /// The number of changes announced in that incarnation.
    pub announcements: u64,
    /// The number of cores available for scans, or 0 without a current announcement.
    pub cores: u32,
    /// The free disk space for replicas, accurate to 20%, or 0 if unknown.
    pub disk_bytes_free: u64,
    /// Whether the member's disk is full or read-only, so that it stores no new partitions.
    pub is_disk_full: bool,
    /// Whether the member votes on leases and changes. An older release reports no voters.
    pub is_voter: bool,
}

impl MemberStatus {
    /// Returns whether a path of live links leads from the reporting node to the member.
    pub fn is_reachable(&self) -> bool {
        !matches!(self.state.as_str(), "dead" | "unreachable")
    }

    /// Returns whether the member has a link to `peer` that is not in its configuration.
    pub fn has_adopted(&self, peer: &NodeId) -> bool {
        self.links.contains(peer) && !self.neighbors.contains(peer)
    }
}

/// The status of a link, according to the reporting node.
#[derive(Debug, Clone, PartialEq)]
pub struct LinkStatus {
    pub link: Link,
    /// Whether the link is absent from the configuration.
    pub is_adopted: bool,
    /// The ends that report the link as up.
    pub reported_by: Vec<NodeId>,
    /// Whether the reporting node can reach at least one end. If not, the state of the link is unknown.
    pub is_observed: bool,
}

impl LinkStatus {
    /// Returns every link that is configured or that one of `members` reports, in order.
    pub fn between(members: &[MemberStatus]) -> Vec<LinkStatus> {
        let mut configured = BTreeSet::new();
        let mut reported = BTreeSet::new();
        for MemberStatus { process_id: id, neighbors, links, .. } in members {
            configured.extend(neighbors.iter().map(|peer| Link::between(id, peer)));
            reported.extend(links.iter().map(|peer| (id, peer)));
        }
        let live: BTreeSet<Link> = reported.iter().map(|(a, b)| Link::between(a, b)).collect();
        let reachable: BTreeSet<&NodeId> =
            members.iter().filter(|member| member.is_reachable()).map(|member| &member.process_id).collect();
        let status = |link: &Link| {
            let (a, b) = link.ends();
            let directions = [(a, b), (b, a)].into_iter().filter(|direction| reported.contains(direction));
            let reported_by = directions.map(|(from, _)| from.clone()).collect();
            let is_observed = reachable.contains(a) || reachable.contains(b);
            LinkStatus { link: link.clone(), is_adopted: !configured.contains(link), reported_by, is_observed }
        };
        configured.union(&live).map(status).collect()
    }

    /// Returns whether both ends report the link. A one-way link is not used.
    pub fn is_up(&self) -> bool {
        self.reported_by.len() == 2
    }
}

/// The status of a partition, according to the reporting node.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct PartitionStatus {
    /// The name of the partition's table.
    pub table: String,
    /// See [`crate::PartitionId::span_label`].
    pub date: String,
    pub partition: String,
    /// The team that stores the partition, or `None` if it is placed among all nodes.
    pub team: Option<Team>,
    /// The number of rows, or `None` if they have not been counted yet.
    pub rows: Option<u64>,
    pub csv_bytes: u64,
    /// The live nodes that store a replica.
    pub replica_nodes: Vec<NodeId>,
    /// The nodes that last stored a replica, if no live node does.
    pub last_replica_nodes: Vec<NodeId>,
    /// The nodes that should store a replica according to the placement.
    #[serde(rename = "placed")]
    pub target_nodes: Vec<NodeId>,
    /// The replica nodes that could not fit the partition in memory and read it from disk for every scan.
    pub on_disk: Vec<NodeId>,
    /// The nodes that have quarantined a corrupt replica and not yet rebuilt it.
    pub quarantined: Vec<NodeId>,
}

impl PartitionStatus {
    /// Returns whether only earlier versions or removed tables have the partition.
    pub fn is_history(&self) -> bool {
        self.table.ends_with(HISTORY_SUFFIX)
    }

    /// Returns whether this stands for the rows of a log that has no intact copy.
    pub fn is_log_gap(&self) -> bool {
        self.date == LOG_GAP_DATE
    }
}
