//! TODO

pub mod exactly_once;
pub mod holder_policy;
pub mod scan_paths;
pub mod stages;
