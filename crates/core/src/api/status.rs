//! What a node says of itself and of the overlay when asked.

use std::collections::BTreeMap;

use serde::Serialize;

use super::response::LeftOutDays;
use crate::{NodeId, Role, Team};

/// Appears in [`NodeStatus::waiting_for`], before the keys, when a neighbor rejects a node because of its configuration.
pub const CONFIGURATIONS_DIFFER: &str = "differ in";

/// A node's view of the overlay.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct NodeStatus {
    pub process_id: NodeId,
    pub role: Role,
    pub team: Team,
    /// waiting, loading, ready or draining.
    pub state: String,
    /// What it waits for, such as `A at 127.0.0.1:60051`; empty when it does not wait.
    pub waiting_for: String,
    pub rows: u64,
    pub pid: u32,
    pub incarnation: u64,
    pub fingerprint: String,
    pub version: String,
    /// What must agree in a cluster: key path to a digest of its value.
    pub fingerprint_keys: BTreeMap<String, u64>,
    /// This host's clock, in microseconds of Unix time.
    pub unix_us: u64,
    /// Where its rows come from; empty if it holds no data.
    pub data_source: String,
    /// The disk with its state: the same for nodes whose copies are lost together. Empty where the system does not tell.
    pub disk: String,
    pub links: Vec<NodeId>,
    /// Who leads, as this node sees it.
    pub leader: NodeId,
    /// Configured members that hold data and were never heard.
    pub unheard: Vec<NodeId>,
    pub members: Vec<MemberStatus>,
    pub partitions: Vec<PartitionStatus>,
    /// Days that the data set has and no node can be given: there is no partition of them, and no answer has their
    /// rows.
    pub left_out: Vec<LeftOutDays>,
}

/// A configured process as this node sees it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MemberStatus {
    pub process_id: NodeId,
    pub role: Role,
    pub team: Team,
    /// Where this node dials it.
    pub address: String,
    /// Where it says that it listens; empty if it is not heard.
    pub announced_address: String,
    /// As announced; `unreachable` while no path of live links leads to it, `dead` once probes miss it too.
    pub state: String,
    pub rows: u64,
    pub partitions: u64,
    /// The peers it hears now.
    pub links: Vec<NodeId>,
    /// Those of them that it reaches over a Unix socket.
    pub socket_links: Vec<NodeId>,
    /// The peers of its configuration.
    pub neighbors: Vec<NodeId>,
    /// joining, alive, suspect, down or left.
    pub liveness: String,
    /// Why, in words.
    pub liveness_reason: String,
    /// For how long it has been that.
    pub liveness_ms: u64,
    /// Which of its starts was heard last; 0: none.
    pub incarnation: u64,
    /// How often it has announced a change since then.
    pub announcements: u64,
    /// For scans; 0 if it is not heard.
    pub cores: u32,
    /// For copies, to within a fifth; 0 if unknown.
    pub disk_bytes_free: u64,
}

impl MemberStatus {
    /// Whether a peer that it hears is not one of its configuration.
    pub fn has_adopted(&self, peer: &NodeId) -> bool {
        self.links.contains(peer) && !self.neighbors.contains(peer)
    }
}

/// A partition as this node knows it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct PartitionStatus {
    /// What its data set is called where it is asked.
    pub table: String,
    pub date: String,
    pub partition: String,
    pub team: Team,
    /// `None` while nobody has counted.
    pub rows: Option<u64>,
    pub csv_bytes: u64,
    /// Nodes alive that hold it now.
    pub holders: Vec<NodeId>,
    /// Where it was held last, if nobody alive holds it.
    pub last_holders: Vec<NodeId>,
    /// Where it should be.
    pub placed: Vec<NodeId>,
    /// Holders that had no memory left for it and read it from disk for every scan.
    pub on_disk: Vec<NodeId>,
    /// Nodes that have set their copy aside as damaged, and not made it again yet.
    pub quarantined: Vec<NodeId>,
}
