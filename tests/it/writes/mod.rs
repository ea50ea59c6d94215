//! Tests of changes to stored data.
//!
//! - `added_datasets`, `append_cost`: datasets written through the cluster.
//! - `reload`: configured datasets that are ingested again.
//! - `replicas`: replication and repair.
//! - `simulation`: writes under random faults, checked against a model.

pub mod added_datasets;
#[cfg(target_os = "linux")]
pub mod append_cost;
pub mod reload;
pub mod replicas;
pub mod simulation;
