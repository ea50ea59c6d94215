//! TODO

pub(crate) mod local_datasets;
pub(crate) mod local_partitions;
pub(crate) mod placement_follower;
pub(crate) mod read_partitions;
pub(crate) mod reload;
pub(crate) mod replicas;
pub(crate) mod source;
pub(crate) mod uploads;
pub(crate) mod writes;
