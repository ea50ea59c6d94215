//! Exports the parts of the command line that `overlay-devbench` reuses. This is not a stable API.

pub use super::bench::load::{about, generator, machine, request, rows_as_text};
pub use super::output::cells;
pub use super::own_folder::key_in;
pub use super::spawn::{Lifetime, tie};
pub use super::status::wait_until_ready;
pub use super::stdout::write as write_stdout;
pub use super::table::{TextTable, bytes, grouped};
pub use super::target::{computing_runtime, connector, runtime};
