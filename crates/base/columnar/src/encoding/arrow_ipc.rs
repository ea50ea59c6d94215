//! The `arrow_ipc` encoding. A message is one Arrow IPC stream: the schema, dictionaries, one record batch per chunk
//! and the end-of-stream marker.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use arrow::ipc::writer::StreamWriter;

use super::ipc_stream::{NAME, read_stream};
use super::size::Measure;
use super::{ChunkMeta, DecodeError, EncodeError, EncodedBytes, Encoding, check_counts, compact, packing};
use crate::array_size::batch_bytes;
use crate::row_slice::{BlockReader, new_batch};
use crate::{Chunk, RowSlice, schema_check};

/// Chunks with at least this many rows can carry their own dictionaries at negligible cost.
const OWN_DICTIONARY_ROWS_MIN: usize = 1_000;

/// Approximate overhead per column of a chunk, for buffer metadata and padding.
const COLUMN_OVERHEAD_BYTES: u64 = 200;

/// Encodes chunks as an Arrow IPC stream.
pub struct ArrowIpc;

impl Encoding for ArrowIpc {
    fn name(&self) -> &'static str {
        NAME
    }

    fn encode_message(
        &self,
        chunks: &[Chunk],
        schema: &SchemaRef,
    ) -> Result<(EncodedBytes, Vec<ChunkMeta>), EncodeError> {
        let encoded = write_chunks(chunks, schema).map_err(|source| EncodeError { encoding: NAME, source })?;
        Ok((encoded.0.into(), encoded.1))
    }

    fn decode(&self, bytes: &[u8], metas: &[ChunkMeta], schema: &SchemaRef) -> Result<Vec<RecordBatch>, DecodeError> {
        let (actual_schema, batches) = read_stream(bytes)?;
        schema_check::check(schema, &actual_schema)?;
        check_counts(bytes, &batches, metas)?;
        Ok(batches)
    }

    fn estimate_bytes(&self, rows: &[RowSlice]) -> u64 {
        let columns = rows.first().map_or(0, |slice| slice.schema().fields().len());
        packing::arrow_bytes(rows) + COLUMN_OVERHEAD_BYTES * columns as u64
    }
}

impl Measure for ArrowIpc {}

/// Writes the chunks as one IPC stream, and returns it with the metadata of each chunk.
fn write_chunks(chunks: &[Chunk], schema: &SchemaRef) -> Result<(Vec<u8>, Vec<ChunkMeta>), ArrowError> {
    assert!(!chunks.is_empty(), "a message must contain at least one chunk");
    let mut reader = BlockReader::new(chunks.iter().flat_map(|chunk| &chunk.slices));
    let batches = chunks.iter().flat_map(|chunk| &chunk.slices).map(|slice| reader.batch(slice));
    let batches = batches.collect::<Result<Vec<RecordBatch>, ArrowError>>()?;
    // Small chunks share dictionaries. Large chunks that consist of one slice keep their own: merging dictionaries
    // visits every string, whereas repeating a string in the message costs almost nothing.
    let separate_dictionaries = chunks
        .iter()
        .all(|chunk| chunk.slices.len() == 1 && (chunk.rows() >= OWN_DICTIONARY_ROWS_MIN || chunk.is_last));
    let joined = if separate_dictionaries {
        RecordBatch::new_empty(Arc::clone(schema))
    } else {
        compact::join(&batches, schema)?
    };
    let bytes = batches.iter().map(batch_bytes).sum::<u64>() as usize;
    let mut writer = StreamWriter::try_new(Vec::with_capacity(bytes + bytes / 8 + 4096), schema)?;
    let mut metas = Vec::with_capacity(chunks.len());
    let mut rows_before = 0;
    let mut bytes_before = 0;
    let mut batches = batches.iter();
    for chunk in chunks {
        let rows = chunk.rows();
        match batches.next() {
            Some(batch) if separate_dictionaries => {
                writer.write(&compact::trim(&new_batch(schema, batch.columns().to_vec(), rows)?)?)?;
            }
            _ => writer.write(&compact::slice(&joined, rows_before, rows)?)?,
        }
        rows_before += rows;
        let bytes = (writer.get_ref().len() - bytes_before) as u64;
        bytes_before = writer.get_ref().len();
        metas.push(ChunkMeta::new(chunk, bytes));
    }
    let bytes = writer.into_inner()?;
    if let Some(last) = metas.last_mut() {
        last.bytes += (bytes.len() - bytes_before) as u64;
    }
    Ok((bytes, metas))
}
