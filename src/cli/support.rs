//! Exports the parts of the command line that `overlay-devbench` reuses. This is not a stable API.

pub use super::commands::bench::load::{about, generator, machine, query_as_strings, request};
pub use super::commands::status::wait_until_ready;
pub use super::local_state::key_in;
pub use super::output::cells;
pub use super::output::table::{TextTable, bytes, grouped};
pub use super::spawn::{Lifetime, set_lifetime};
pub use super::stdout::write as write_stdout;
pub use super::target::{computing_runtime, connector, runtime};
