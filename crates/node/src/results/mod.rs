//! The Leader's queries and their stored results. `overlay_delivery` decides what is kept, spilled and evicted.
//!
//! - [`query_registry`] tracks each query from arrival to completion, together with its result.
//! - `spill` and `spill_files` store result rows in memory and on disk.
//! - [`query_log`] records how recent queries ran, and [`query_outcome`] classifies how they ended.
//!
//! The registry and the log are synchronous; callers pass the time as a [`overlay_core::moment::Moment`].

#[cfg_attr(not(test), warn(clippy::disallowed_methods))]
pub mod query_log;
#[cfg_attr(not(test), warn(clippy::disallowed_methods))]
pub mod query_outcome;
#[cfg_attr(not(test), warn(clippy::disallowed_methods))]
pub mod query_registry;
pub(crate) mod spill;
pub(crate) mod spill_files;
