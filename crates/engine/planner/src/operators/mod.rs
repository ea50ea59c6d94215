//! Defines the operators that the planner adds to DataFusion's and the engine's, and inserts them into plans.
//!
//! - [`aggregate_merge`] merges the partial aggregates of a leaf.
//! - [`row_count`] implements `count(*)`.
//! - `shared_scan` lets several threads read one leaf.
//! - `gap_fill` plans `time_bucket_gapfill`.
//! - `materialize` evaluates a subplan once for all of its copies.
//! - `total_arguments` removes casts from aggregates without GROUP BY.
//! - [`plan_properties`] removes incorrect ordering and constant properties.

pub mod aggregate_merge;
pub(crate) mod gap_fill;
pub(crate) mod materialize;
pub mod plan_properties;
pub mod row_count;
pub(crate) mod shared_scan;
pub(crate) mod total_arguments;
