//! From accepted rows to the chunks a client reads: how a result is cut, kept and encoded.
//!
//! Decides where chunks begin and end ([`chunking`]), how long a result stays, in how much memory and how much of it on
//! disk ([`store`], [`spool`]). What its bytes look like is [`crate::columnar::encoding`]'s. Leaves to others which
//! rows belong to a result (the leader's acceptance) and how bytes travel (`transport`). Plain synchronous code: `now`
//! is a [`crate::moment::Moment`], of one clock in every call.
//!
//! Invariant: a row once appended is in exactly one chunk, and a chunk once handed out is the same at every later read.

pub mod cached_answer;
mod chunk;
pub mod chunking;
pub mod message;
mod reading_speed;
pub mod result;
mod rows;
pub mod spool;
pub mod store;

pub use chunk::{ChunkPlan, ChunkState, Piece, SpillReadCache};

use crate::api::reason::Reason;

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
