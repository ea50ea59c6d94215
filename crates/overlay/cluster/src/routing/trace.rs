//! The messages of the route probe: the request sent along each route, and the tree of hops that is returned.
//!
//! This module only defines the types. The node forwards the probe and measures the times.

use std::time::Duration;

use overlay_core::{NodeId, Role, Team};
use serde::Serialize;

use super::ScanOrder;

/// A request to forward the probe along the given paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceRequest {
    /// The nodes visited so far, starting with the origin of the probe.
    pub hops: Vec<NodeId>,
    /// The paths from the origin of the probe. Each contains the recipient of this request.
    pub paths: Vec<ScanOrder>,
    pub time_left: Duration,
}

/// One node of the route tree.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct TraceHop {
    pub node: NodeId,
    pub role: Role,
    pub team: Team,
    /// One of `waiting`, `loading`, `ready` and `draining`.
    pub state: String,
    /// The number of partitions on the node.
    pub partitions: u64,
    /// The number of rows on the node.
    pub rows: u64,
    /// The time from receiving the probe to responding, in microseconds. Includes the branches, which run concurrently.
    pub elapsed_us: u64,
    pub branches: Vec<TraceBranch>,
}

/// One link of the route tree.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct TraceBranch {
    /// The node at the far end of the link.
    pub next: NodeId,
    /// Whether the link is adopted instead of configured.
    pub adopted: bool,
    /// The round-trip time of the link, in microseconds: the duration of the call minus the time spent on the next
    /// node.
    pub link_us: u64,
    /// The subtree behind the link, or `None` if the call failed.
    pub hop: Option<TraceHop>,
    /// The error message, if the call failed.
    pub failure: Option<String>,
}

/// The result of a route probe.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Trace {
    pub root: TraceHop,
    /// The configured nodes that are not reachable over live links.
    #[serde(rename = "unreached")]
    pub unreachable_nodes: Vec<NodeId>,
}
