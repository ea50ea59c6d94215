//! TODO

pub mod cancel;
pub mod chunks;
pub mod coverage;
pub mod datasets;
pub mod fairness;
#[cfg(target_os = "linux")]
pub mod host_cache;
pub mod message_sizes;
pub mod partial_reads;
pub mod range;
pub mod rejections;
pub mod spill;
