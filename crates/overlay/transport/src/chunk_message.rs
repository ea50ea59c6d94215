//! The unit in which a result is sent to a client: one or more chunks.

use overlay_columnar::RowSlice;
use overlay_columnar::encoding::{ChunkMeta, EncodedBytes};
use overlay_core::api::response::Footer;

/// One message of a query result.
#[derive(Debug, Clone, PartialEq)]
pub struct ChunkMessage {
    pub chunks: Vec<ChunkMeta>,
    /// The rows, in the query's encoding.
    pub data: EncodedBytes,
    /// The rows as they are stored, in place of `data`, for a reader in the same process.
    pub slices: Vec<RowSlice>,
    /// The XXH3 hash of `data`.
    pub checksum: u64,
    /// Whether the result was known to be incomplete when this message was sent.
    pub partial: bool,
    /// See [`Footer::stale`].
    pub stale: Option<String>,
    /// The schema, as the header of an Arrow IPC stream. Empty if it has already been sent.
    pub schema: Vec<u8>,
    /// The version of the tables that the rows come from. `None` if unchanged tables may still produce a different
    /// result.
    pub tables_version: Option<u128>,
    /// The number of chunks in the whole result, if known.
    pub total_chunks: Option<u64>,
    /// Present with the last chunk.
    pub footer: Option<Footer>,
}
