//! Changes tables, on the Leader. Every change is a transaction.
//!
//! Each module imports only those that precede it in this list, which `tests/it/architecture.rs` checks:
//!
//! 1. `queues`, `batch`, `locks`, `expiry_clock` and `device_records`: the state that writes share.
//!    `fence`: ends abandoned requests.
//! 2. `writer`: holds that state, and runs and bills the work of writes.
//! 3. `permissions` and `adoption`: what a token may do, and how a write treats a configured table.
//! 4. `workspace`: the partitions that one write has received or computed.
//!    `supporting` adds rows to the tables of a network, and `privacy` finds those that keep its sites private.
//!    `jurisdiction` records the rules that its files imply.
//! 5. `transaction`: begins and commits a change.
//! 6. `plan`: computes the partitions that result from a change.
//! 7. `maintenance`: the changes that the Leader makes by itself.
//! 8. [`live`]: commits small writes to a replicated log.
//! 9. [`entry`]: serves the requests that write.

mod adoption;
mod batch;
pub(crate) mod device_records;
pub mod entry;
mod expiry_clock;
pub(crate) mod fence;
mod jurisdiction;
pub mod live;
mod locks;
pub(crate) mod maintenance;
pub(crate) mod permissions;
mod plan;
pub(crate) mod privacy;
pub(crate) mod queues;
mod supporting;
mod transaction;
mod workspace;
pub(crate) mod writer;

pub use writer::check_table_name;
