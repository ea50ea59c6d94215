//! Wire encodings of result chunks.
//!
//! An encoding converts chunks to messages and back. Chunks in one message share data, such as dictionaries, where
//! possible. An encoding neither chooses chunk boundaries nor compresses; compression belongs to the connection. To add
//! an encoding, implement [`Encoding`] and list it in [`ENCODINGS`]. Configuration validation, `--help`, the contract
//! tests and the benchmarks all iterate over that table.
//!
//! Verify the [`checksum`] before decoding, because Arrow's reader trusts the lengths it reads. Every decoder converts
//! panics to errors, but corruption should be detected before the decoder runs.
//!
//! Invariant: decoding an encoded message returns the same rows in the same order, as one batch per chunk, and the
//! `bytes` of a message's chunks sum to its length.
//!
//! - [`arrow_ipc`], [`row_block`] and `json` implement the encodings.
//! - [`size`] bounds the size of a chunk, and [`packing`] decides how many chunks a message contains.
//! - [`schema`] serializes schemas, and [`encoded_bytes`] holds the buffers of a message.
//! - [`pending_rows`] converts rows for the frontends, to batches or with [`flat_ipc`].
//! - `compact` and `ipc_stream` contain Arrow helpers that the encodings share.

pub mod arrow_ipc;
mod compact;
pub mod encoded_bytes;
pub mod flat_ipc;
mod ipc_stream;
mod json;
pub mod packing;
pub mod pending_rows;
pub mod row_block;
pub mod schema;
pub mod size;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use bytes::Bytes;

use crate::{Chunk, ColumnMismatch, RowSlice};
pub use encoded_bytes::EncodedBytes;
use size::Measure;

/// Metadata for one chunk of a message, sent separately from the encoded bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkMeta {
    /// The chunk's index in its result.
    pub index: u64,
    /// The number of rows.
    pub rows: u64,
    /// Whether this is the last chunk of the result.
    pub is_last: bool,
    /// The number of bytes that the chunk adds to the message. JSON messages are split by this length. An Arrow or
    /// packed chunk cannot be decoded without the preceding chunks of the same message.
    pub bytes: u64,
}

impl ChunkMeta {
    /// Describes a chunk that adds `bytes` to its message.
    pub fn new(chunk: &Chunk, bytes: u64) -> ChunkMeta {
        ChunkMeta { index: chunk.index, rows: chunk.rows() as u64, is_last: chunk.is_last, bytes }
    }
}

/// A wire format for chunks.
///
/// Implementations must guarantee that:
/// - decoding a message returns one batch per chunk, including empty chunks;
/// - a message with one chunk is self-contained;
/// - dictionaries built for a message contain only values that its rows reference.
pub trait Encoding: Measure + Send + Sync {
    /// Returns the name used on the wire and in the configuration.
    fn name(&self) -> &'static str;

    /// Encodes chunks of one result as a message, in the given order. `chunks` must not be empty.
    fn encode_message(
        &self,
        chunks: &[Chunk],
        schema: &SchemaRef,
    ) -> Result<(EncodedBytes, Vec<ChunkMeta>), EncodeError>;

    /// Decodes a complete message into one batch per entry of `metas`, each with the columns of `schema`. The caller
    /// must have verified the [`checksum`].
    fn decode(&self, bytes: &[u8], metas: &[ChunkMeta], schema: &SchemaRef) -> Result<Vec<RecordBatch>, DecodeError>;

    /// Encodes one chunk as a self-contained message.
    fn encode_chunk(&self, chunk: &Chunk, schema: &SchemaRef) -> Result<Bytes, EncodeError> {
        Ok(self.encode_message(std::slice::from_ref(chunk), schema)?.0.to_contiguous())
    }

    /// Returns whether these chunks are already encoded, so that building their message only copies bytes.
    fn is_pass_through(&self, _chunks: &[Chunk]) -> bool {
        false
    }

    /// Estimates the encoded size of these rows in bytes, preferring to overestimate.
    fn estimate_bytes(&self, rows: &[RowSlice]) -> u64;
}

/// An entry of [`ENCODINGS`].
pub struct EncodingEntry {
    /// The name on the wire and in the configuration.
    pub name: &'static str,
    /// Creates the encoding.
    pub make: fn() -> Box<dyn Encoding>,
    /// A one-line description for `--help`.
    pub help: &'static str,
}

/// All supported encodings.
pub const ENCODINGS: &[EncodingEntry] = &[
    EncodingEntry {
        name: "arrow_ipc",
        make: || Box::new(arrow_ipc::ArrowIpc),
        help: "Arrow IPC streams: typed, compact, read without parsing",
    },
    EncodingEntry {
        name: "packed",
        make: || Box::new(row_block::message::PackedEncoding),
        help: "for Overlay's own client: typed, about a fifth of the size of arrow_ipc",
    },
    EncodingEntry {
        name: "json",
        make: || Box::new(json::JsonEncoding),
        help: "JSON arrays of objects: readable by any client",
    },
];

/// Returns the encoding with the given name, or `None` if there is none.
pub fn by_name(name: &str) -> Option<Box<dyn Encoding>> {
    ENCODINGS.iter().find(|entry| entry.name == name).map(|entry| (entry.make)())
}

/// Returns the 64-bit XXH3 checksum of `bytes`, which is sent separately from them. It detects accidental corruption,
/// not tampering.
pub fn checksum(bytes: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(bytes)
}

/// Rows could not be encoded, because a type is unsupported or a dictionary overflows its key type. Retrying does not
/// help.
#[derive(Debug, thiserror::Error)]
#[error("cannot encode rows as {encoding}: {source}")]
pub struct EncodeError {
    encoding: &'static str,
    source: ArrowError,
}

/// A message is malformed. None of its contents may be used, but another copy may be intact.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The bytes cannot be parsed.
    #[error("cannot decode {bytes} bytes as {encoding}: {reason}")]
    Unreadable {
        /// The expected encoding.
        encoding: &'static str,
        /// The length of the input in bytes.
        bytes: usize,
        /// The decoder's error message.
        reason: String,
    },
    /// The columns differ from the expected schema.
    #[error(transparent)]
    ColumnMismatch(#[from] ColumnMismatch),
    /// The number of chunks, rows or bytes differs from the metadata.
    #[error("wrong number of {quantity}: found {actual}, expected {expected}")]
    CountMismatch {
        /// The quantity that was counted.
        quantity: &'static str,
        /// The count in the metadata.
        expected: u64,
        /// The count in the message.
        actual: u64,
    },
}

/// Runs a decoder and converts its errors and panics to a [`DecodeError`].
fn catch_decode_panic<R>(
    encoding: &'static str,
    bytes: &[u8],
    read: impl FnOnce() -> Result<R, ArrowError>,
) -> Result<R, DecodeError> {
    let unreadable = |reason| DecodeError::Unreadable { encoding, bytes: bytes.len(), reason };
    // No state that the decoder modifies outlives a panic, so unwinding cannot expose broken invariants.
    match std::panic::catch_unwind(std::panic::AssertUnwindSafe(read)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(unreadable(error.to_string())),
        Err(_) => Err(unreadable("the decoder panicked".to_owned())),
    }
}

/// Checks that the numbers of bytes, chunks and rows match `metas`.
fn check_counts(bytes: &[u8], batches: &[RecordBatch], metas: &[ChunkMeta]) -> Result<(), DecodeError> {
    let check_count = |quantity, expected, actual| match expected == actual {
        true => Ok(()),
        false => Err(DecodeError::CountMismatch { quantity, expected, actual }),
    };
    let expected_bytes = metas.iter().fold(0, |sum: u64, meta| sum.saturating_add(meta.bytes));
    check_count("bytes in the message", expected_bytes, bytes.len() as u64)?;
    check_count("chunks in the message", metas.len() as u64, batches.len() as u64)?;
    for (batch, meta) in batches.iter().zip(metas) {
        check_count("rows in a chunk", meta.rows, batch.num_rows() as u64)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
