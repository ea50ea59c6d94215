//! Failure detection, replica placement, routing and the replicated table catalog.
//!
//! The algorithms are synchronous and deterministic: the caller passes in messages, the time and random seeds, and
//! receives decisions. This crate performs no I/O and deliberately does not depend on Tokio, gRPC or DataFusion, so
//! tests can simulate entire clusters.
//!
//! - [`liveness`]: detects failed members with the SWIM protocol.
//! - [`routing`]: link-state routing, replica placement, Leader succession, and the assignment of scans to replicas.
//! - [`consensus`]: decides the order of changes by majority.
//! - [`identity`]: the id that keeps clusters apart.
//! - [`tables`]: the catalog of tables, replicated with version vectors.
//! - [`tokens`]: the replicated table of access tokens.
//! - [`alerts`], [`jobs`], [`notifications`], [`publications`] and [`devices`]: the other objects in the catalog.
//! - [`held`]: the destinations that a restored copy does not use.
//!
//! `overlay_membership` runs failure detection, succession, consensus and the token table. `overlay_rpc` floods
//! announcements and adopts links. `overlay_node` follows the placement, admits members, changes and maintains tables,
//! and runs alerts and jobs.
//!
//! # Example
//!
//! Find the shortest route between two nodes:
//!
//! ```
//! use std::collections::BTreeSet;
//!
//! use overlay_cluster::routing::Graph;
//! use overlay_cluster::routing::path::shortest;
//! use overlay_core::{Link, NodeId};
//!
//! let [a, b, c] = ["A", "B", "C"].map(NodeId::from);
//! let graph: Graph = [Link::between(&a, &b), Link::between(&b, &c)].into_iter().collect();
//! let path = shortest(&graph, &a, &c, &|_| false, &BTreeSet::new()).unwrap();
//! assert_eq!(path.to_string(), "A → B → C");
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod alerts;
pub mod consensus;
pub mod devices;
pub mod held;
pub mod identity;
pub mod jobs;
pub mod liveness;
pub mod notifications;
pub mod publications;
pub mod routing;
pub mod tables;
pub mod tokens;
