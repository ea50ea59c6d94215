//! Exports the parts of the command line that `overlay-devbench` reuses. This is not a stable API.

pub use super::commands::bench::load::{generator, machine, query_as_strings, request, run_metadata};
pub use super::commands::status::wait_until_ready;
pub use super::local_state::key_in;
pub use super::output::format_cells;
pub use super::output::table::{TextTable, format_bytes, format_count};
pub use super::spawn::{Lifetime, set_lifetime};
pub use super::stdout::write as write_stdout;
pub use super::target::{compute_runtime, connector, io_runtime};
