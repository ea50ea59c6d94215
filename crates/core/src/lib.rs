//! TODO

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod api;
pub mod date;
pub mod date_summary;
pub mod ids;
pub mod lengths;
pub mod moment;
pub mod partition_id;
pub mod plural;
pub mod row_counts;
pub mod stats;
pub mod suggestion;
pub mod time_zone;

pub use date::{Date, DateRange};
pub use ids::{Link, NodeId, Role, Team};
pub use partition_id::PartitionId;
