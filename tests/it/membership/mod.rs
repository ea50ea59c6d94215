//! Tests of cluster membership and failure handling, with in-process nodes.
//!
//! - `failures`, `liveness`, `adopted_links`, `trace`: failure detection and routing around dead nodes.
//! - `leader_restart`, `succession`: Leader restart and failover.
//! - `joining`: nodes that join and leave.
//! - `voters`: members that do not vote, and the replacement of those that do.
//! - `firewalls`: nodes that cannot dial each other.
//! - `live_load`: assignment by reported load.
//! - `simulation`: deterministic simulation with random faults.

pub mod adopted_links;
pub mod distance;
pub mod failures;
pub mod firewalls;
pub mod joining;
pub mod leader_restart;
pub mod live_load;
pub mod liveness;
pub mod simulation;
pub mod succession;
pub mod trace;
pub mod voters;
