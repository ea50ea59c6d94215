//! Transfers rows from the scanning nodes to the Leader. A leaf's reader sends requests over the cluster's links, and
//! each node on the route relays requests and results.
//!
//! - [`leaf_reader`] assigns partitions to replicas and retries missing zones.
//! - [`scan_relay`] executes one `Scan` request on one node: it scans local partitions and opens a branch per next hop.
//! - `state_merge` merges the partial aggregates that pass through a node.
//! - [`scan_cache`] records and replays complete scans.
//! - [`zone_deduplication`] accepts each zone exactly once and in full, and rejects inconsistent responses.
//! - [`coverage`] records the outcome of each partition, and [`timeline`] the progress of each scan.

pub mod coverage;
pub mod leaf_reader;
mod partition_map;
pub mod scan_cache;
pub mod scan_relay;
mod state_merge;
pub mod timeline;
pub mod zone_deduplication;
