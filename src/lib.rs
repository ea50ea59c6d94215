//! Overlay is a small distributed SQL engine for time-series and air-quality data.
//!
//! This crate assembles the other crates of the workspace into a [`node`] and a command line ([`cli`]).
//! `ARCHITECTURE.md` describes the crates and follows a query through them. Programs that only send queries should
//! depend on `overlay-client` instead, which does not compile DataFusion.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`cli`] | The commands of the `overlay` program and their output. |
//! | [`node`] | The running process: query execution, data loading, membership and shutdown. |
//! | [`leader`] | Catalog snapshots, the registry of queries, and the coverage check. |
//! | [`delivery`] | The result store: chunk boundaries, eviction and spilling. |
//! | [`frontend`] | HTTP and Flight SQL. |
//! | [`rpc`] | The gRPC server and the calls between neighbors. |
//! | [`config`] | Reading, validating and fingerprinting the configuration. |
//!
//! # Example
//!
//! Validate the configuration of the six-node example cluster:
//!
//! ```
//! use overlay::config::Config;
//!
//! let config = Config::parse(include_str!("../configs/one_host.json"), "one_host.json")?;
//! assert_eq!(config.processes.len(), 6);
//! # Ok::<(), overlay::config::ConfigError>(())
//! ```

#![warn(clippy::self_named_module_files)]
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod air_quality;
mod change_signal;
// `cli` and `node` own the clocks, tasks and threads, and pass them to the other modules.
#[allow(clippy::disallowed_methods)]
pub mod cli;
pub mod config;
pub mod delivery;
pub mod frontend;
pub mod leader;
#[allow(clippy::disallowed_methods)]
pub mod node;
pub mod rpc;
