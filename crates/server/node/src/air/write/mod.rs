//! Adds the rules of sensor networks to writes.
//!
//! Modules that [`crate::write`](mod@crate::write) calls:
//!
//! - `device_records` holds the clocks and the budgets of devices.
//! - `supporting` adds rows to the tables of a network, and `privacy` takes private sites off its public list.
//! - `jurisdiction` records the rules that a network's files imply.
//! - `splits` merges the objects of the sides of a network split.
//! - [`companion`] finds the table of a network that takes imported files.
//! - `device_filter` applies the clocks and the budgets of devices to their rows, with the functions of `device_rows`.
//! - `instruments` keeps the bindings of the devices' keys in `stored_instruments`, and `senders` collects the changes that a request makes to them.
//!
//! Modules that make writes of their own:
//!
//! - `devices` converts the messages of devices to line protocol.
//! - `networks` adds tables to networks.

pub mod companion;
pub(crate) mod device_filter;
pub(crate) mod device_records;
pub(crate) mod device_rows;
pub(crate) mod devices;
pub(crate) mod instruments;
pub(crate) mod jurisdiction;
pub(crate) mod networks;
pub(crate) mod privacy;
mod senders;
pub(crate) mod splits;
pub(crate) mod stored_instruments;
pub(crate) mod supporting;
