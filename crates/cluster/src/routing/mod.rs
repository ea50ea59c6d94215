//! Where data are and how to get there: who is in the overlay, which links are up, who should hold and who holds each
//! partition, and which node scans what for a query.
//!
//! Plain synchronous code: what is known, and the time, go in; a decision comes out. Nothing here talks to a network.

pub mod adoption;
pub mod announcements;
pub mod assignment;
pub mod forwarding;
pub mod graph;
pub mod inventory;
pub mod live_load;
pub mod member_table;
pub mod path;
pub mod placement;
pub mod succession;
pub mod topology;
pub mod trace;

pub use announcements::{Announcement, Announcements, Load, NodeState, Novelty};
pub use assignment::{Assignment, FailedPaths, Order, Snapshot};
pub use forwarding::Forwarding;
pub use graph::Graph;
pub use inventory::{DatasetId, KnownPartition};
pub use live_load::{Cores, LiveLoads};
pub use member_table::{JoinState, JoinedNode, JoinedNodes};
pub use path::Path;
pub use placement::{Placement, Replicas};
pub use topology::{MemberRole, Topology};

/// How rows and partial states come from their holders to the reader: over the links, and each node on the way passes on
/// what is behind it.
pub const EXCHANGE: &str = "tree";
