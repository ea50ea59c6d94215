//! Tests of SQL execution.
//!
//! - `slt`, `distributed`: results of general SQL.
//! - `air_quality`, `local_time`: air-quality functions and time zones.
//! - `mixed_makes`: instruments that share a table do not affect each other.
//! - `planning`: the use of statistics by the planner.
//! - `pruning`: skipping partitions and zones does not change a result.
//! - `rejected`, `expensive`, `long_running`: statements that are invalid or too costly.

pub mod air_quality;
pub mod distributed;
pub mod expensive;
pub mod local_time;
pub mod long_running;
pub mod mixed_makes;
pub mod planning;
pub mod pruning;
pub mod rejected;
pub mod slt;
