//! The requests that write.

pub mod importer;
pub(crate) mod lines;
mod objects;
pub(crate) mod statements;
