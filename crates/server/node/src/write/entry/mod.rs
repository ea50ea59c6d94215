//! Serves the requests that write.
//!
//! - `tables` serves the table calls of clients, and `proofs` confines the uploads and downloads of their tokens.
//! - `statements` executes SQL that writes.
//! - [`importer`] imports the files that arrive over HTTP and Flight SQL, and `lines` writes line protocol.
//! - `rounds` collects the small requests that `lines` writes together.
//! - `objects` changes the objects of the catalog.

pub mod importer;
pub(crate) mod lines;
pub(crate) mod objects;
mod proofs;
mod rounds;
pub(crate) mod statements;
pub(crate) mod tables;
