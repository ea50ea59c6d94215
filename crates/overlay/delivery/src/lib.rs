//! Stores query results and splits them into the chunks that clients read.
//!
//! - [`result`] splits one result into chunks, using `rows` to buffer them and `reading_speed` to size them.
//! - [`store`] keeps all results within the memory and disk limits, and expires them.
//! - [`spill`] describes rows on disk.
//! - `chunk` defines the outcome of a chunk request.
//!
//! The chunking strategies are in [`overlay_scheduler::chunking`] and the encodings in [`overlay_columnar::encoding`].
//! This module does not decide which rows belong to a result or how bytes are transported. The code is synchronous;
//! every `now` argument is a [`overlay_core::moment::Moment`] from the same clock.
//!
//! Invariant: each appended row is in exactly one chunk, and a delivered chunk is identical on every later read.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod chunk;
mod reading_speed;
pub mod result;
mod rows;
pub mod spill;
pub mod store;

pub use chunk::{ChunkFragment, ChunkPlan, ChunkState, SpillReadCache};

use overlay_core::api::reason::Reason;

/// The reason that a result or chunk is not available.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum GoneReason {
    /// The client acknowledged the rows.
    #[error("acknowledged")]
    Acknowledged,
    /// The result was evicted to free space for others.
    #[error("evicted")]
    Evicted,
    /// The finished result was not read within its time to live.
    #[error("expired")]
    Expired,
    /// No client waited for or read the result within the idle timeout.
    #[error("abandoned")]
    Abandoned,
    /// Cancelled by its client or by the node.
    #[error("cancelled")]
    Cancelled,
    /// The query never existed, or was removed so long ago that the reason is no longer recorded.
    #[error("unknown")]
    Unknown,
}

impl GoneReason {
    /// Returns the reason code reported to clients.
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
