//! The files of configured tables on this host.
//!
//! - `source` determines whether rows come from a Parquet cache or from CSV files.
//! - `local_partitions` lists one dataset's partitions on this host, and `local_datasets` those of all datasets.
//! - `reload` switches to a dataset that was ingested again.
//!
//! A table has one of two origins. An *imported* table is an entry of the replicated catalog
//! ([`overlay_cluster::tables`]); so are the tables that sensors and SQL create. A *configured* table is a directory of
//! AirNow files or their cache, from which each node reads and announces its team's dates.
//! [`overlay_membership::catalog_snapshot`] gives both the same form, so queries do not distinguish them.
//!
//! Configured tables are not imported automatically, because an import needs a majority, and the first start with 102
//! million rows would take 24 s instead of 2.

pub(crate) mod local_datasets;
pub(crate) mod local_partitions;
pub(crate) mod reload;
pub(crate) mod source;
