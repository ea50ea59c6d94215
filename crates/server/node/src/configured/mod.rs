//! The files of configured tables on this host.
//!
//! - `source` determines whether rows come from a Parquet cache or from CSV files.
//! - `local_partitions` lists one dataset's partitions on this host, and `local_datasets` those of all datasets.
//! - `reload` switches to a dataset that was ingested again.

pub(crate) mod local_datasets;
pub(crate) mod local_partitions;
pub(crate) mod reload;
pub(crate) mod source;
