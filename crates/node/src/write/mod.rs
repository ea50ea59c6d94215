//! Changes tables, on the Leader.

pub mod entry;
pub mod live;
pub(crate) mod maintenance;
mod permissions;
pub(crate) mod plan;
pub(crate) mod queues;
pub mod writer;
