//! Rows from wherever they lie: a leaf's reader asks holders over the links of the overlay, and each node on the way
//! passes on.
//!
//! - [`leaf_reader`] assigns partitions to holders and asks again for what is missing.
//! - [`scan_relay`] runs one `Scan` at one node: its own partitions, and a branch for each next hop; [`state_merge`] makes
//!   one of the partial states that come by.
//! - [`zone_deduplication`] lets every zone into the answer once, whole, or says why not; [`coverage`] says what became of each
//!   partition.

pub mod coverage;
pub mod leaf_reader;
pub mod scan_cache;
pub mod scan_relay;
mod state_merge;
pub mod zone_deduplication;
