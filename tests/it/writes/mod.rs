//! TODO

pub mod added_datasets;
#[cfg(target_os = "linux")]
pub mod append_cost;
pub mod reload;
pub mod replicas;
pub mod simulation;
