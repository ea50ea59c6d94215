//! The handlers for the calls that a node serves.
//!
//! - [`client`]: queries, status, logs and shutdown, for clients.
//! - [`objects`]: alerts and public pages.
//! - [`operations`]: the flags, sites and calibrations of networks, for the console.
//! - [`peer`]: handshakes, announcements, scans and replica transfers, for neighbours.
//! - [`status`]: builds the node's status and metrics.
//! - [`table_health`]: counts missing and under-replicated partitions.
//! - [`trace`]: traces the routes to all nodes.

pub(crate) mod client;
pub(crate) mod objects;
pub(crate) mod operations;
pub(crate) mod peer;
pub(crate) mod status;
pub(crate) mod table_health;
pub(crate) mod trace;
