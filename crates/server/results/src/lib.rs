//! The Leader's queries, their stored results and their cost. [`overlay_delivery`] decides what is kept, spilled and
//! evicted.
//!
//! - [`query_registry`] tracks each query from arrival to completion, together with its result.
//! - [`spill`] and [`spill_files`] store result rows in memory and on disk.
//! - [`query_log`] records how recent queries ran, and [`query_outcome`] classifies how they ended.
//! - [`billing`] measures the cost of queries and writes, and charges it to teams.
//!
//! The registry and the log are synchronous; callers pass the time as a [`overlay_core::moment::Moment`].

pub mod billing;
pub mod query_log;
pub mod query_outcome;
pub mod query_registry;
pub mod spill;
pub mod spill_files;
