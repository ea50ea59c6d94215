//! The one integration binary: questions put to whole nodes in this process, to the engine across a graph of them, and
//! to the programs as they are installed, with answers computed from the CSV text.

#![allow(clippy::disallowed_methods)]

mod architecture;
mod engine;
mod frontend;
#[cfg(unix)]
mod malformed;
mod membership;
mod processes;
mod queries;
#[cfg(unix)]
mod real_data;
mod sql;
mod sql_fuzz;
mod support;
mod writes;
