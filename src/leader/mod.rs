//! Takes a client's query and answers for it.
//!
//! - [`manifest`] is what there is to be asked for of a data set, [`catalog`] of all; a query is pinned to one version
//!   of it.
//! - [`left_out`] are the days of the data set that no query can be answered from.
//! - [`query_registry`] follows every query from its arrival to its one end, with the result that is left of it.
//! - [`coverage`] judges whether what came together is the answer.
//!
//! Plain synchronous code: `now` is a [`crate::moment::Moment`].

pub mod catalog;
pub mod coverage;
pub mod left_out;
pub mod manifest;
pub mod query_registry;

pub use catalog::CatalogSnapshot;
pub use manifest::{ExpectedData, Manifest, ManifestEntry, StoredManifest};
