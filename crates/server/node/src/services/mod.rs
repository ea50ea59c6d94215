//! The handlers for the calls that a node serves.
//!
//! - [`client`]: queries, status, logs and shutdown, for clients.
//! - [`objects`]: jobs, notifications and the other objects of the catalog.
//! - [`peer`]: handshakes, announcements, scans and replica transfers, for neighbours.
//! - `problems`: builds the one list of the node's problems.
//! - [`status`]: builds the node's status and metrics.
//! - [`table_health`]: counts missing and under-replicated partitions.
//! - [`trace`]: traces the routes to all nodes.

pub(crate) mod client;
pub(crate) mod objects;
pub(crate) mod peer;
mod problems;
pub(crate) mod status;
pub(crate) mod table_health;
pub(crate) mod trace;
