//! The engine: what a node holds, how it is scanned, and how a query reads it wherever it lies.
//!
//! - [`storage`] holds partitions, cut into zones, in memory or on disk, with zone maps and an index.
//! - [`scan`] turns held zones into answers, many small jobs on the executor that it is given.
//! - [`aggregation`] is what holders give instead of rows where only aggregates are wanted.
//! - [`exchange`] brings rows from other nodes: a leaf's reader, the relay at each hop, and what lets every zone in
//!   once.
//! - [`planning`] makes plans of range queries and SQL over one leaf, the only way to read observations.
//! - [`functions`] are those that plans name beside DataFusion's.
//! - [`range_predicate`] is a simple predicate, decided without DataFusion; [`wire_predicate`] is any on its way to the
//!   holders, and [`message`] are the other words between nodes about a scan.
//!
//! Invariant: a leaf that ends normally has accepted every zone of every partition that it was asked for, or its
//! coverage names the ones that are pruned, not needed or missing.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod aggregation;
pub mod exchange;
pub mod execution;
pub mod functions;
pub mod message;
pub mod planning;
pub mod range_predicate;
pub mod scan;
pub mod storage;
pub mod wire_predicate;
