//! From accepted rows to the chunks a client reads: how a result is cut, kept and encoded.
//!
//! Decides where chunks begin and end ([`overlay_scheduler::chunking`]), how long a result stays, in how much memory and how much of it on
//! disk ([`store`], [`spill`]). What its bytes look like is [`overlay_columnar::encoding`]'s. Leaves to others which
//! rows belong to a result (the leader's acceptance) and how bytes travel (`transport`). Plain synchronous code: `now`
//! is a [`overlay_core::moment::Moment`], of one clock in every call.
//!
//! Invariant: a row once appended is in exactly one chunk, and a chunk once handed out is the same at every later read.

mod chunk;
mod reading_speed;
pub mod result;
mod rows;
pub mod spill;
pub mod store;

pub use chunk::{ChunkPlan, ChunkState, Piece, SpillReadCache};

use overlay_core::api::reason::Reason;

/// Why rows that may once have been there cannot be had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum GoneReason {
    /// The client said it has them.
    #[error("acknowledged")]
    Acknowledged,
    /// Others needed the memory.
    #[error("evicted")]
    Evicted,
    /// Nobody read the finished result for its time to live.
    #[error("expired")]
    Expired,
    /// Nobody attended to the query at all.
    #[error("abandoned")]
    Abandoned,
    /// Cancelled by its client or by the node.
    #[error("cancelled")]
    Cancelled,
    /// Never heard of, or gone for so long that the reason is forgotten.
    #[error("unknown")]
    Unknown,
}

impl GoneReason {
    /// The same for who asks for them.
    pub fn reason(self) -> Reason {
        match self {
            GoneReason::Acknowledged => Reason::Acknowledged,
            GoneReason::Evicted => Reason::Evicted,
            GoneReason::Expired => Reason::Expired,
            GoneReason::Abandoned => Reason::Abandoned,
            GoneReason::Cancelled => Reason::CancelledResult,
            GoneReason::Unknown => Reason::UnknownQuery,
        }
    }
}
