//! `arrow_ipc`: a message is one Arrow IPC stream (schema, dictionaries, one record batch per chunk, end mark).

use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use arrow::ipc::writer::StreamWriter;

use super::ipc_stream::{NAME, read_stream};
use super::row_block::RowBlock;
use super::size::{self, Measure, Size};
use super::{ChunkMeta, DecodeError, EncodeError, EncodedBytes, Encoding, check_counts, compact, packing};
use crate::array_size::batch_bytes;
use crate::row_slice::BlockReader;
use crate::{Chunk, RowSlice, schema_check};

/// A chunk of so many rows carries dictionaries of its own without a noticeable cost.
const LARGE_ROWS: usize = 1_000;

/// About what a column of a chunk takes beside its values: places and padding of its buffers.
const COLUMN_BYTES: u64 = 200;

/// The encoding.
pub struct ArrowIpc;

impl Encoding for ArrowIpc {
    fn name(&self) -> &'static str {
        NAME
    }

    fn message(&self, chunks: &[Chunk], schema: &SchemaRef) -> Result<(EncodedBytes, Vec<ChunkMeta>), EncodeError> {
        let written = write_chunks(chunks, schema).map_err(|source| EncodeError { encoding: NAME, source })?;
        Ok((written.0.into(), written.1))
    }

    fn decode(&self, bytes: &[u8], metas: &[ChunkMeta], schema: &SchemaRef) -> Result<Vec<RecordBatch>, DecodeError> {
        let (actual, batches) = read_stream(bytes)?;
        schema_check::check(schema, &actual)?;
        check_counts(bytes, &batches, metas)?;
        Ok(batches)
    }

    fn estimate(&self, rows: &[RowSlice]) -> u64 {
        let columns = rows.first().map_or(0, |piece| piece.schema().fields().len());
        packing::arrow_bytes(rows) + COLUMN_BYTES * columns as u64
    }
}

impl Measure for ArrowIpc {
    fn size_of_block(&self, block: &RowBlock, _: usize) -> Option<Size> {
        size::of_ordinary_block(block, self)
    }
}

fn write_chunks(chunks: &[Chunk], schema: &SchemaRef) -> Result<(Vec<u8>, Vec<ChunkMeta>), ArrowError> {
    assert!(!chunks.is_empty(), "a message without a chunk");
    let mut unpacked = BlockReader::of(chunks.iter().flat_map(|chunk| &chunk.pieces));
    let pieces = chunks.iter().flat_map(|chunk| &chunk.pieces).map(|piece| unpacked.batch(piece));
    let pieces = pieces.collect::<Result<Vec<RecordBatch>, ArrowError>>()?;
    // Small chunks share dictionaries. Large ones that came in one piece each bring their own instead: to make one of
    // several costs a look at every text, a second copy of a text in the message costs next to nothing.
    let apart = chunks.iter().all(|chunk| chunk.pieces.len() == 1 && (chunk.rows() >= LARGE_ROWS || chunk.is_last));
    let all = if apart { RecordBatch::new_empty(Arc::clone(schema)) } else { compact::join(&pieces, schema)? };
    let bytes = pieces.iter().map(batch_bytes).sum::<u64>() as usize;
    let mut writer = StreamWriter::try_new(Vec::with_capacity(bytes + bytes / 8 + 4096), schema)?;
    let mut metas = Vec::with_capacity(chunks.len());
    let (mut rows_before, mut bytes_before) = (0, 0);
    let mut pieces = pieces.iter();
    for chunk in chunks {
        let rows = chunk.rows();
        match pieces.next() {
            Some(piece) if apart => {
                let options = RecordBatchOptions::new().with_row_count(Some(rows));
                let own = RecordBatch::try_new_with_options(Arc::clone(schema), piece.columns().to_vec(), &options)?;
                writer.write(&compact::trim(&own)?)?;
            }
            _ => writer.write(&compact::slice(&all, rows_before, rows)?)?,
        }
        rows_before += rows;
        let bytes = (writer.get_ref().len() - bytes_before) as u64;
        bytes_before = writer.get_ref().len();
        metas.push(ChunkMeta { index: chunk.index, rows: rows as u64, is_last: chunk.is_last, bytes });
    }
    let bytes = writer.into_inner()?;
    if let Some(last) = metas.last_mut() {
        last.bytes += (bytes.len() - bytes_before) as u64;
    }
    Ok((bytes, metas))
}
