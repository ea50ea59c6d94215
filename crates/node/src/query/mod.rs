//! Query processing on the Leader, from submission to the delivery of the last chunk.
//!
//! - [`service`]: the API that all frontends call.
//! - [`runner`]: starts admitted queries and drives each to completion.
//! - [`planner`]: plans a query once the partitions that it needs are available.
//! - [`execution`]: runs a plan on the tree, on the mesh or with spilling.
//! - [`tickets`], [`direct_read`]: let other engines read from the replica nodes.
//! - [`runtimes`]: chooses the threads for each stage of a query.
//! - [`core_monitor`]: estimates idle cores for admission.
//! - [`billing`]: measures the cost of queries and charges it to teams.
//! - [`result_cache`]: looks up and records results in the host cache.
//! - [`spill`], [`spill_files`]: store result rows in memory and on disk.
//! - [`operator_files`]: the files to which sorts and groupings spill.
//! - [`log_file`]: writes a line of JSON for each ended query.
//! - [`failure`]: converts engine errors into client failures.
//! - [`forwarding`]: forwards queries from other nodes to the Leader.
//! - [`local`]: runs queries without a cluster, for `--local`.

pub(crate) mod billing;
pub(crate) mod core_monitor;
pub(crate) mod direct_read;
pub(crate) mod execution;
pub(crate) mod failure;
pub(crate) mod forwarding;
pub mod local;
pub(crate) mod log_file;
mod membership_view;
pub(crate) mod operator_files;
pub(crate) mod planner;
pub(crate) mod result_cache;
pub(crate) mod runner;
pub(crate) mod runtimes;
pub(crate) mod service;
pub(crate) mod spill;
pub(crate) mod spill_files;
pub(crate) mod tickets;
