//! Query processing on the Leader, from submission to the delivery of the last chunk.
//!
//! - [`service`]: the API that all frontends call.
//! - [`runner`]: starts admitted queries and drives each to completion.
//! - [`planner`]: plans a query once the partitions that it needs are available.
//! - [`time_travel`]: provides the earlier table versions that a query names.
//! - [`execution`]: runs a plan on the tree, on the mesh or with spilling, for a client or for a write.
//! - `statement`: runs a statement that writes, and its queries.
//! - [`mesh`]: joins, windows, sorts and groupings that run on all members.
//! - [`membership_view`]: the state of the cluster by which scans are assigned.
//! - [`coverage_check`]: verifies that a result accounts for every partition.
//! - [`tickets`], [`direct_read`]: let other engines read from the replica nodes.
//! - [`runtimes`]: chooses the threads for each stage of a query.
//! - [`core_monitor`]: estimates idle cores for admission, with the help of `io_load`.
//! - [`result_cache`]: looks up and records results in the host cache.
//! - [`host_cache`]: access to the cache shared by the processes of a host.
//! - [`compared_file`]: keeps the comparisons of views when the node restarts.
//! - [`memory_pressure`]: rejects and aborts statements when memory is low.
//! - [`operator_spill`]: the files to which sorts and groupings spill.
//! - [`log_file`]: writes a line of JSON for each ended query.
//! - [`failure`]: converts engine errors into client failures.
//! - [`forwarding`]: forwards queries from other nodes to the Leader.
//! - [`local`]: runs queries without a cluster, for `--local`.

pub(crate) mod compared_file;
pub(crate) mod core_monitor;
pub mod coverage_check;
pub(crate) mod direct_read;
pub(crate) mod execution;
pub(crate) mod failure;
pub(crate) mod forwarding;
pub mod host_cache;
mod io_load;
pub mod local;
pub(crate) mod log_file;
mod membership_view;
pub(crate) mod memory_pressure;
pub(crate) mod mesh;
pub(crate) mod operator_spill;
pub(crate) mod planner;
pub(crate) mod result_cache;
pub(crate) mod runner;
pub(crate) mod runtimes;
pub(crate) mod service;
mod statement;
pub(crate) mod tickets;
mod time_travel;
