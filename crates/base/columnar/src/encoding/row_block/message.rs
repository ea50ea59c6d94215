//! The `packed` encoding. A message is a sequence of parts, each a block with a range of selected rows.
//!
//! Layout of a part: first selected row (u32), number of selected rows (u32), block length in bytes (u32), the block.
//! The selected rows of all parts, in order, are the rows of the message's chunks. A block received from another node
//! can therefore be forwarded unchanged even if a chunk ends inside it; the receiver splits the rows.

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use bytes::Bytes;
use overlay_core::lengths::to_u32;

use super::cursor::Input;
use super::decode::{self, BlockPart};
use super::read::Block;
use super::{BLOCK_ROWS_MAX, NAME, RowBlock, RowsByRun, decode_error, write};
use crate::encoding::encoded_bytes::EncodedBytesWriter;
use crate::encoding::size::{self, CHUNK_BYTES_MAX, Measure, ROW_BYTES_MAX, Size};
use crate::encoding::{
    ChunkMeta, DecodeError, EncodeError, EncodedBytes, Encoding, catch_decode_panic, check_counts, compact, packing,
};
use crate::{Chunk, RowSlice, schema_check};

/// The size of the header before each block: three `u32` values.
const PART_HEADER_BYTES: u64 = 12;
/// The wire size of a chunk's metadata (index, row count and byte count), which is sent alongside the message.
const CHUNK_META_BYTES: u64 = 32;

/// Consecutive batches are merged until they reach this many rows, so that they share one block and its strings.
const MERGED_ROWS_TARGET: usize = 1_000;

/// The encoding used between nodes and by Overlay's own client.
pub struct PackedEncoding;

impl Encoding for PackedEncoding {
    fn name(&self) -> &'static str {
        NAME
    }

    fn encode_message(
        &self,
        chunks: &[Chunk],
        schema: &SchemaRef,
    ) -> Result<(EncodedBytes, Vec<ChunkMeta>), EncodeError> {
        write_chunks(chunks, schema).map_err(|source| EncodeError { encoding: NAME, source })
    }

    fn decode(&self, bytes: &[u8], metas: &[ChunkMeta], schema: &SchemaRef) -> Result<Vec<RecordBatch>, DecodeError> {
        let result = catch_decode_panic(NAME, bytes, || Ok(read_chunks(bytes, metas, schema)))?;
        let (chunks, extra_rows) = result.map_err(|reason| decode_error(bytes, reason))?;
        let expected = metas.iter().map(|meta| meta.rows).sum::<u64>();
        if extra_rows > 0 {
            let actual = expected + extra_rows;
            return Err(DecodeError::CountMismatch { quantity: "rows in the message", expected, actual });
        }
        for chunk in &chunks {
            schema_check::check(schema, &chunk.schema())?;
        }
        check_counts(bytes, &chunks, metas)?;
        Ok(chunks)
    }

    fn is_pass_through(&self, chunks: &[Chunk]) -> bool {
        segments(chunks).iter().all(|(_, segment)| segment.is_pass_through())
    }

    fn estimate_bytes(&self, rows: &[RowSlice]) -> u64 {
        rows.iter().map(packing::packed_bytes).sum()
    }
}

impl Measure for PackedEncoding {
    /// Returns the wire size of the chunk's metadata.
    fn frame_bytes(&self, _: &SchemaRef) -> u64 {
        CHUNK_META_BYTES
    }

    /// Returns the overhead of giving a portion its own block.
    fn portion_bytes(&self, schema: &SchemaRef) -> u64 {
        PART_HEADER_BYTES + size::arrow_frame_bytes(schema)
    }

    fn sends_blocks(&self) -> bool {
        true
    }

    /// Returns `None` for a partial or oversized block. A block is oversized only if it contains an oversized row.
    fn size_of_block(&self, block: &RowBlock, rows: usize) -> Option<Size> {
        let bytes = block.bytes().len() as u64 + PART_HEADER_BYTES;
        let bytes_max = if rows == 1 { ROW_BYTES_MAX } else { CHUNK_BYTES_MAX };
        (rows == block.rows() && bytes <= bytes_max).then_some(Size::Whole(bytes))
    }
}

/// Consecutive rows that are sent in one block.
enum Segment<'a> {
    /// Rows `from..to` of an existing block.
    Existing { block: &'a RowBlock, from: usize, to: usize },
    /// Batches to merge into a new block.
    Joined { batches: Vec<RecordBatch>, rows: usize },
}

impl Segment<'_> {
    /// Returns whether to forward the block unchanged. If at least half of its rows are selected, that is cheaper than
    /// encoding a new one.
    fn is_pass_through(&self) -> bool {
        matches!(self, Segment::Existing { block, from, to } if (to - from) * 2 >= block.rows())
    }
}

/// Splits the chunks into segments, each paired with the index in `chunks` of the chunk in which it starts.
fn segments(chunks: &[Chunk]) -> Vec<(usize, Segment<'_>)> {
    let mut segments: Vec<(usize, Segment<'_>)> = Vec::new();
    let slices = chunks.iter().enumerate().flat_map(|(at, chunk)| chunk.slices.iter().map(move |slice| (at, slice)));
    for (chunk_index, slice) in slices {
        match (slice, segments.last_mut()) {
            (RowSlice::Packed { block: slice_block, from, rows }, Some((_, Segment::Existing { block, to, .. })))
                if slice_block.ptr_eq(block) && from == to =>
            {
                *to += rows;
            }
            (RowSlice::Packed { block, from, rows }, _) => {
                segments.push((chunk_index, Segment::Existing { block, from: *from, to: from + rows }));
            }
            (RowSlice::Batch(batch), Some((_, Segment::Joined { batches, rows }))) if *rows < MERGED_ROWS_TARGET => {
                batches.push(batch.clone());
                *rows += batch.num_rows();
            }
            (RowSlice::Batch(batch), _) => {
                segments.push((chunk_index, Segment::Joined { batches: vec![batch.clone()], rows: batch.num_rows() }));
            }
        }
    }
    segments
}

fn write_chunks(chunks: &[Chunk], schema: &SchemaRef) -> Result<(EncodedBytes, Vec<ChunkMeta>), ArrowError> {
    let mut metas: Vec<ChunkMeta> = chunks.iter().map(|chunk| ChunkMeta::new(chunk, 0)).collect();
    let segments = segments(chunks);
    let mut out = EncodedBytesWriter::default();
    for (chunk_index, segment) in segments {
        let start = out.len();
        match &segment {
            &Segment::Existing { block, from, to } if segment.is_pass_through() => {
                write_part(from, to - from, block.bytes(), &mut out);
            }
            &Segment::Existing { block, from, to } => {
                let batch = RowSlice::Packed { block: block.clone(), from, rows: to - from }.to_batch()?;
                let reencoded: Bytes = write::encode_block(&RowsByRun::from_batch(&batch))?.into();
                match reencoded.len() <= block.bytes().len() {
                    true => write_part(0, to - from, &reencoded, &mut out),
                    // Without run-end encoding, a few rows can be larger than the whole original block.
                    false => write_part(from, to - from, block.bytes(), &mut out),
                }
            }
            Segment::Joined { batches, rows } => {
                let joined = compact::join(batches, schema)?;
                for from in (0..*rows).step_by(BLOCK_ROWS_MAX) {
                    let part = joined.slice(from, BLOCK_ROWS_MAX.min(rows - from));
                    write_part(
                        0,
                        part.num_rows(),
                        &write::encode_block(&RowsByRun::from_batch(&part))?.into(),
                        &mut out,
                    );
                }
            }
        }
        metas[chunk_index].bytes += (out.len() - start) as u64;
    }
    Ok((out.finish(), metas))
}

fn write_part(first_row: usize, rows: usize, block: &Bytes, out: &mut EncodedBytesWriter) {
    for number in [first_row, rows, block.len()] {
        out.append_copy(&to_u32(number).to_le_bytes());
    }
    out.append_shared(block);
}

/// Decodes one batch per entry of `metas`. Also returns the number of rows left over.
fn read_chunks(bytes: &[u8], metas: &[ChunkMeta], schema: &SchemaRef) -> Result<(Vec<RecordBatch>, u64), String> {
    let mut input = Input::new(bytes);
    let mut parts = Vec::new();
    while !input.is_empty() {
        parts.push(read_part(&mut input, schema)?);
    }
    let mut rest = RemainingRows { parts: &parts, offset: 0 };
    let chunks = metas.iter().map(|meta| decode::decode_parts(&rest.take_rows(meta.rows), schema));
    let chunks = chunks.collect::<Result<Vec<_>, String>>()?;
    Ok((chunks, rest.rows()))
}

fn read_part<'a>(input: &mut Input<'a>, schema: &'a SchemaRef) -> Result<(Block<'a>, Range<usize>), String> {
    let first_row = input.read_count()?;
    let rows = input.read_count()?;
    let length = input.read_count()?;
    let block = Block::parse(input.read_bytes(length)?, schema)?;
    match first_row.checked_add(rows).filter(|end| *end <= block.rows()) {
        Some(end) => Ok((block, first_row..end)),
        None => {
            Err(format!("{rows} rows at offset {first_row} are out of bounds for a block of {} rows", block.rows()))
        }
    }
}

/// Validates a message and returns its rows, which remain encoded.
///
/// # Errors
/// Fails if the bytes are corrupt or the number of rows differs from the metadata.
pub fn open(bytes: &Bytes, metas: &[ChunkMeta], schema: &SchemaRef) -> Result<Vec<RowSlice>, DecodeError> {
    let mut input = Input::new(bytes);
    let mut slices = Vec::new();
    while !input.is_empty() {
        let start = bytes.len() - input.len() + PART_HEADER_BYTES as usize;
        let (_, rows) = read_part(&mut input, schema).map_err(|reason| decode_error(bytes, reason))?;
        let block = RowBlock::open(bytes.slice(start..bytes.len() - input.len()), schema)?;
        slices.push(RowSlice::Packed { block, from: rows.start, rows: rows.len() });
    }
    let expected = metas.iter().fold(0, |rows: u64, meta| rows.saturating_add(meta.rows));
    let actual: u64 = slices.iter().map(|slice| slice.rows() as u64).sum();
    if actual != expected {
        return Err(DecodeError::CountMismatch { quantity: "rows in the message", expected, actual });
    }
    Ok(slices)
}

/// The rows of a message that have not been assigned to a chunk yet.
struct RemainingRows<'a> {
    parts: &'a [(Block<'a>, Range<usize>)],
    /// The number of rows of the first part that are already assigned.
    offset: usize,
}

impl<'a> RemainingRows<'a> {
    fn rows(&self) -> u64 {
        self.parts.iter().map(|(_, rows)| rows.len() as u64).sum::<u64>() - self.offset as u64
    }

    /// Takes the next `rows` rows, or fewer at the end of the message.
    fn take_rows(&mut self, rows: u64) -> Vec<BlockPart<'a>> {
        let mut rows_needed = usize::try_from(rows).unwrap_or(usize::MAX);
        let mut selected = Vec::new();
        while let [(block, rows), after @ ..] = self.parts {
            let taken = rows_needed.min(rows.len() - self.offset);
            if taken > 0 {
                let start = rows.start + self.offset;
                selected.push(block.part(start..start + taken));
                rows_needed -= taken;
                self.offset += taken;
            }
            if self.offset < rows.len() {
                break;
            }
            (self.parts, self.offset) = (after, 0);
        }
        selected
    }
}
