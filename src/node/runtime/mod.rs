//! TODO

pub(crate) mod context;
pub mod environment;
pub mod host_cache;
pub mod injected_faults;
pub(crate) mod journal;
pub mod log;
pub(crate) mod log_stream;
pub(crate) mod memory_account;
pub(crate) mod memory_pressure;
pub mod os;
pub(crate) mod sql_threads;
pub mod state_dir;
pub(crate) mod threads;
pub(crate) mod traffic;
