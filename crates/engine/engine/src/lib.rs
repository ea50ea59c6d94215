//! Overlay's query engine: stores partitions, scans them, and executes plans across the cluster.
//!
//! `overlay_planner` builds the plans. The engine does not depend on gRPC or on the transport crate; it
//! reaches other nodes through the [`exchange::scan_relay::RemoteScan`] trait.
//!
//! Each module imports only those that precede it in this list, which `tests/it/architecture.rs` checks:
//!
//! - [`batches`] builds and splits record batches.
//! - [`range_predicate`] evaluates simple predicates without DataFusion.
//! - A [`lookup`] lets a predicate or an aggregate read a small table.
//! - [`wire_predicate`] serializes arbitrary predicates.
//! - [`aggregation`] defines and merges the partial aggregates that scanning nodes return instead of rows.
//! - [`segment`] defines the statistics of series and hours that they can return instead.
//! - [`message`] defines the scan requests and responses that nodes exchange.
//! - [`storage`] stores partitions in memory or on disk, divided into zones, with zone maps and an index.
//! - [`summary`] keeps those statistics for each partition.
//! - [`scan`] evaluates scans on local zones as many small jobs on a caller-supplied executor.
//! - [`exchange`] transfers rows from other nodes: the leaf reader, the relay on each hop, and zone deduplication.
//! - [`execution`] has the leaf operator, through which all plans read tables. It runs plans in fair time slices and
//!   accounts for their memory.
//! - [`series`] computes windows, groupings and joins one series at a time.
//! - [`sharded_aggregate`] computes groupings by other keys that form many groups.
//!
//! Invariant: a leaf that ends normally has accepted every zone of every requested partition, except for the partitions
//! that its coverage lists as pruned, not needed or missing.
//!
//! # Example
//!
//! Partial sums from different nodes merge to the same result in any order:
//!
//! ```
//! use overlay_engine::aggregation::exact_float_sum::ExactFloatSum;
//!
//! let merge = |values: [f64; 3]| {
//!     let mut total = ExactFloatSum::default();
//!     for value in values {
//!         total.add(ExactFloatSum::new(value));
//!     }
//!     total.sum()
//! };
//! assert_eq!(merge([0.1, 0.2, 0.3]), 0.6);
//! assert_eq!(merge([0.3, 0.2, 0.1]), 0.6);
//! // Plain floating-point addition depends on the order.
//! assert_ne!(0.1 + 0.2 + 0.3, 0.3 + 0.2 + 0.1);
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod aggregation;
pub mod batches;
pub mod exchange;
pub mod execution;
pub mod lookup;
pub mod message;
pub mod range_predicate;
pub mod scan;
pub mod segment;
pub mod series;
pub mod sharded_aggregate;
pub mod storage;
pub mod summary;
pub mod wire_predicate;
