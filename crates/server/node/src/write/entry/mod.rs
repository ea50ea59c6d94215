//! Serves the requests that write.
//!
//! - `tables` serves the table calls of clients, and `proofs` confines the uploads and downloads of their tokens.
//! - `statements` executes SQL that writes.
//! - [`importer`] imports the files that arrive over HTTP and Flight SQL, and `lines` writes line protocol.
//! - `devices` converts the messages of devices for `lines`, and `instruments` keeps the bindings of their keys.
//! - `device_filter` applies the clocks and the budgets of devices to their rows, with the functions of `device_rows`.
//! - `senders` collects the changes that a request makes to instruments.
//! - `rounds` collects the small requests that `lines` writes together.
//! - `objects` changes alerts and publications, and `networks` adds tables to networks.
//! - [`companion`] finds the table of a network that takes imported files.

pub mod companion;
mod device_filter;
mod device_rows;
pub(crate) mod devices;
pub mod importer;
pub(crate) mod instruments;
pub(crate) mod lines;
pub(crate) mod networks;
pub(crate) mod objects;
mod proofs;
mod rounds;
mod senders;
pub(crate) mod statements;
pub(crate) mod tables;
