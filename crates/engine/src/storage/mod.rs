//! What a node holds: partitions, cut into zones, in memory or on disk, with what is known of each.
//!
//! - [`store`] has them all; [`disk_partition`] those that found no room in memory.
//! - A [`zone`] is what they are scanned by.
//! - [`statistics`] are the bounds of zones, [`zone_index`] and [`count_index`] an index over them, [`pre_aggregates`]
//!   their totals.

pub mod cache_metrics;
pub mod count_index;
pub mod disk_partition;
pub mod pre_aggregates;
pub mod statistics;
pub mod store;
pub mod zone;
pub mod zone_index;
