//! The single integration test binary. It tests in-process nodes, the engine on simulated networks, and the built
//! executables, against expected results computed from the CSV files.
//!
//! A test that takes 1.5 CPU seconds or more is ignored as long, and `tests/long` runs it in CI. The exceptions are
//! the `.slt` files and the tests in `offers.txt`.

#![allow(clippy::disallowed_methods)]

mod architecture;
mod engine;
mod frontend;
mod malformed;
mod membership;
mod processes;
mod queries;
mod real_data;
mod smoke;
mod sql;
mod sql_fuzz;
mod support;
mod writes;

/// The nodes in this process use the allocator of the program.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
