//! Decides where partitions are stored and how requests reach them.
//!
//! Membership:
//! - [`topology`]: the members, their roles and the links that should exist.
//! - [`member_table`]: the nodes that joined at run time.
//! - [`rings`]: the links that those nodes get.
//! - [`succession`]: the choice of the Leader.
//! - [`promptness`]: whether a node is too slow to lead.
//!
//! Link-state routing:
//! - [`announcements`]: the latest state that each node has published.
//! - [`graph`], [`cost`], [`path`]: the link graph, the costs of its links, and shortest paths.
//! - [`tree`]: the paths from the Leader to all members.
//! - [`adoption`]: temporary links for nodes that are cut off from the Leader.
//!
//! Partitions and queries:
//! - [`inventory`]: the partitions whose files a node has.
//! - [`placement`]: the nodes that should store each partition.
//! - [`assignment`], [`forwarding`], [`live_load`]: the replica and the path that a query uses for each partition.
//! - [`trace`]: the messages of the route probe.
//!
//! The code is synchronous and performs no I/O. The caller passes in the cluster state and the time.

pub mod adoption;
pub mod announcements;
pub mod assignment;
pub mod cost;
pub mod forwarding;
pub mod graph;
pub mod inventory;
pub mod live_load;
pub mod member_table;
pub mod path;
pub mod placement;
pub mod promptness;
pub mod rings;
pub mod succession;
pub mod topology;
pub mod trace;
pub mod tree;

pub use announcements::{Announcement, Announcements, Load, NodeState, ReceiveOutcome};
pub use assignment::{Assignment, FailedPaths, ScanOrder, Snapshot};
pub use cost::{LinkCost, ScanSize};
pub use forwarding::Forwarding;
pub use graph::Graph;
pub use inventory::{KnownPartition, TableId};
pub use live_load::{Cores, LiveLoads};
pub use member_table::{JoinState, JoinedNode, JoinedNodes};
pub use path::Path;
pub use placement::{Placement, Replicas};
pub use topology::{MemberRole, Topology};
pub use tree::LeaderTree;
