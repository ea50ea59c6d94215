//! Changes tables, on the Leader. Every change is a transaction.
//!
//! Each module imports only those that precede it in this list, which `tests/it/architecture.rs` checks:
//!
//! 1. `queues`, `batch`, `locks` and `expiry_clock`: the state that writes share.
//!    `fence`: ends abandoned requests.
//! 2. `writer`: holds that state, and runs and bills the work of writes.
//! 3. `permissions` and `adoption`: what a token may do, and how a write treats a configured table.
//! 4. `workspace`: the partitions that one write has received or computed.
//! 5. `transaction`: begins a change, has [`crate::air::write`] review it, and commits it.
//! 6. `plan`: computes the partitions that result from a change.
//! 7. `maintenance`: the changes that the Leader makes by itself.
//! 8. [`live`]: commits small writes to a replicated log.
//! 9. [`entry`]: serves the requests that write.

pub(crate) mod adoption;
mod batch;
pub mod entry;
mod expiry_clock;
pub(crate) mod fence;
pub mod live;
mod locks;
pub(crate) mod maintenance;
pub(crate) mod permissions;
pub(crate) mod plan;
pub(crate) mod queues;
pub(crate) mod transaction;
pub(crate) mod workspace;
pub(crate) mod writer;

pub use writer::check_table_name;
