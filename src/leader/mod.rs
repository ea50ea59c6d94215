//! Takes a client's query and answers for it.
//!
//! - [`manifest`] is what there is to be asked for of a data set, [`catalog_snapshot`] of all; a query is pinned to one version
//!   of it.
//! - [`unassigned_days`] are the days of the data set that no query can be answered from.
//! - [`query_registry`] follows every query from its arrival to its one end, with the result that is left of it.
//! - [`coverage_check`] judges whether what came together is the answer.
//!
//! Plain synchronous code: `now` is a [`overlay_core::moment::Moment`].

pub mod catalog_snapshot;
pub mod coverage_check;
pub mod manifest;
pub mod query_registry;
pub mod unassigned_days;

pub use catalog_snapshot::CatalogSnapshot;
pub use manifest::{ExpectedData, Manifest, ManifestEntry, StoredManifest};
