//! The single integration test binary. It tests in-process nodes, the engine on simulated networks, and the built
//! executables, against expected results computed from the CSV files.

#![allow(clippy::disallowed_methods)]

mod architecture;
mod engine;
mod frontend;
#[cfg(unix)]
mod malformed;
mod membership;
#[cfg(unix)]
mod processes;
mod queries;
#[cfg(unix)]
mod real_data;
mod sql;
mod sql_fuzz;
mod support;
mod writes;

/// The nodes in this process use the allocator of the program.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
