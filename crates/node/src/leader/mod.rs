//! The Leader's state for coordinating queries.
//!
//! - [`manifest`] lists the partitions of one dataset, and [`catalog_snapshot`] those of all datasets. A query is
//!   pinned to one snapshot.
//! - [`unassigned_days`] tracks the days of a dataset that no node can serve.
//! - [`query_registry`] tracks each query from arrival to completion, together with its result.
//! - [`query_log`] records how recent queries ran, and [`query_outcome`] classifies how they ended.
//! - [`coverage_check`] verifies that a result accounts for every partition.
//!
//! The code is synchronous; callers pass the time as a [`overlay_core::moment::Moment`].

pub mod catalog_snapshot;
pub mod coverage_check;
pub mod manifest;
pub mod query_log;
pub mod query_outcome;
pub mod query_registry;
pub mod unassigned_days;

pub use catalog_snapshot::CatalogSnapshot;
pub use manifest::{ExpectedData, Manifest, ManifestEntry, StoredManifest};
