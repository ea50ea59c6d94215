//! Tests of query execution and result delivery, with in-process nodes.
//!
//! - `range`, `datasets`, `coverage`: correctness of results.
//! - `chunks`, `spill`, `message_sizes`, `partial_reads`, `host_cache`: storage and delivery of results.
//! - `operator_spill`, `mesh`: statements that exceed one node's memory limit.
//! - `fairness`, `rejections`, `cancel`: admission, scheduling and cleanup.
//! - `lost_leaders`: the end of a statement's retries.

pub mod cancel;
pub mod chunks;
pub mod coverage;
pub mod datasets;
pub mod fairness;
pub mod host_cache;
pub mod lost_leaders;
pub mod mesh;
pub mod message_sizes;
pub mod operator_spill;
pub mod partial_reads;
pub mod range;
pub mod rejections;
pub mod spill;
