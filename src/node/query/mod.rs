//! TODO

pub(crate) mod billing;
pub(crate) mod core_monitor;
pub(crate) mod failure;
pub(crate) mod forwarding;
pub mod local;
pub(crate) mod planner;
pub(crate) mod result_cache;
pub(crate) mod runner;
pub(crate) mod runtimes;
pub(crate) mod service;
pub(crate) mod spill;
pub(crate) mod spill_files;
