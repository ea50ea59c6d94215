//! What a client is sent at a time: one chunk of its answer, or several.

use overlay_columnar::encoding::{ChunkMeta, EncodedBytes};
use overlay_core::api::response::Footer;

/// One message of an answer.
#[derive(Debug, Clone, PartialEq)]
pub struct ChunkMessage {
    pub chunks: Vec<ChunkMeta>,
    /// In the query's encoding.
    pub data: EncodedBytes,
    /// xxh3 of `data`.
    pub checksum: u64,
    /// A gap was known when this was sent.
    pub partial: bool,
    /// The schema as the head of an Arrow IPC stream; empty where it was sent before.
    pub schema: Vec<u8>,
    /// Identifies the tables that the rows come from; `None` if the same tables may give another result.
    pub tables_version: Option<u128>,
    pub total_chunks: Option<u64>,
    /// With the last chunk.
    pub footer: Option<Footer>,
}
