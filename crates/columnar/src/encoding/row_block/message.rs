//! `packed`: a message is some blocks, each with which of its rows are meant.
//!
//! Layout of each: rows left out before (u32), rows meant (u32), bytes of the block (u32), the block. The rows meant,
//! one block's after the other's, are the rows of the message's chunks. So a block that came from another node goes on
//! as it is, also where a chunk ends within it: its rows are cut apart by the one who reads them.

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use bytes::Bytes;
use overlay_core::lengths::in_32_bits;

use super::cursor::Input;
use super::decode::{self, BlockPart};
use super::read::Block;
use super::{BLOCK_ROWS_MAX, NAME, RowBlock, RowsByRun, unreadable, write};
use crate::encoding::encoded_bytes::EncodedBytesWriter;
use crate::encoding::size::{self, CHUNK_BYTES_MAX, Measure, ROW_BYTES_MAX, Size};
use crate::encoding::{
    ChunkMeta, DecodeError, EncodeError, EncodedBytes, Encoding, check_counts, compact, packing, without_panic,
};
use crate::{Chunk, RowSlice, schema_check};

/// What stands before each block, see above.
const PART_HEAD_BYTES: u64 = 12;
/// What is said of a chunk beside the bytes of its message: its index, its rows, its bytes.
const CHUNK_META_BYTES: u64 = 32;

/// Rows that came as batches are put together until there are so many: they share a block, and its texts.
const LARGE_ROWS: usize = 1_000;

/// What nodes send each other, and what this program's own client asks for.
pub struct PackedEncoding;

impl Encoding for PackedEncoding {
    fn name(&self) -> &'static str {
        NAME
    }

    fn message(&self, chunks: &[Chunk], schema: &SchemaRef) -> Result<(EncodedBytes, Vec<ChunkMeta>), EncodeError> {
        write_chunks(chunks, schema).map_err(|source| EncodeError { encoding: NAME, source })
    }

    fn decode(&self, bytes: &[u8], metas: &[ChunkMeta], schema: &SchemaRef) -> Result<Vec<RecordBatch>, DecodeError> {
        let read = without_panic(NAME, bytes, || Ok(read_chunks(bytes, metas, schema)))?;
        let (chunks, left) = read.map_err(|reason| unreadable(bytes, reason))?;
        let announced = metas.iter().map(|meta| meta.rows).sum::<u64>();
        if left > 0 {
            return Err(DecodeError::OtherCount {
                what: "rows of the message",
                expected: announced,
                actual: announced + left,
            });
        }
        for chunk in &chunks {
            schema_check::check(schema, &chunk.schema())?;
        }
        check_counts(bytes, &chunks, metas)?;
        Ok(chunks)
    }

    fn passes_on(&self, chunks: &[Chunk]) -> bool {
        segments(chunks).iter().all(|(_, segment)| segment.passes_on())
    }

    fn estimate(&self, rows: &[RowSlice]) -> u64 {
        rows.iter().map(packing::packed_bytes).sum()
    }
}

impl Measure for PackedEncoding {
    /// What is said of the chunk on the wire.
    fn frame_bytes(&self, _: &SchemaRef) -> u64 {
        CHUNK_META_BYTES
    }

    /// Those of a block of their own.
    fn portion_bytes(&self, schema: &SchemaRef) -> u64 {
        PART_HEAD_BYTES + size::arrow_frame_bytes(schema)
    }

    fn sends_blocks(&self) -> bool {
        true
    }

    /// A block that is too large has a row that is.
    fn size_of_block(&self, block: &RowBlock, rows: usize) -> Option<Size> {
        let bytes = block.bytes().len() as u64 + PART_HEAD_BYTES;
        let bytes_max = if rows == 1 { ROW_BYTES_MAX } else { CHUNK_BYTES_MAX };
        (rows == block.rows() && bytes <= bytes_max).then_some(Size::Whole(bytes))
    }
}

/// Neighbouring rows that go into one block.
enum Segment<'a> {
    /// They are these rows of a block that is there.
    Of { block: &'a RowBlock, from: usize, to: usize },
    /// They are put together.
    Joined { batches: Vec<RecordBatch>, rows: usize },
}

impl Segment<'_> {
    /// Half a block that is sent is less to do than to make another.
    fn passes_on(&self) -> bool {
        matches!(self, Segment::Of { block, from, to } if (to - from) * 2 >= block.rows())
    }
}

/// The segments of these chunks, each with the place of the chunk that it begins in.
fn segments(chunks: &[Chunk]) -> Vec<(usize, Segment<'_>)> {
    let mut segments: Vec<(usize, Segment<'_>)> = Vec::new();
    let pieces = chunks.iter().enumerate().flat_map(|(at, chunk)| chunk.pieces.iter().map(move |piece| (at, piece)));
    for (at, piece) in pieces {
        match (piece, segments.last_mut()) {
            (RowSlice::Packed { block: own, from, rows }, Some((_, Segment::Of { block, to, .. })))
                if own.is_same(block) && from == to =>
            {
                *to += rows;
            }
            (RowSlice::Packed { block, from, rows }, _) => {
                segments.push((at, Segment::Of { block, from: *from, to: from + rows }));
            }
            (RowSlice::Batch(batch), Some((_, Segment::Joined { batches, rows }))) if *rows < LARGE_ROWS => {
                batches.push(batch.clone());
                *rows += batch.num_rows();
            }
            (RowSlice::Batch(batch), _) => {
                segments.push((at, Segment::Joined { batches: vec![batch.clone()], rows: batch.num_rows() }));
            }
        }
    }
    segments
}

fn write_chunks(chunks: &[Chunk], schema: &SchemaRef) -> Result<(EncodedBytes, Vec<ChunkMeta>), ArrowError> {
    let mut metas: Vec<ChunkMeta> = chunks
        .iter()
        .map(|chunk| ChunkMeta { index: chunk.index, rows: chunk.rows() as u64, is_last: chunk.is_last, bytes: 0 })
        .collect();
    let segments = segments(chunks);
    let mut out = EncodedBytesWriter::default();
    for (at, segment) in segments {
        let start = out.len();
        match &segment {
            &Segment::Of { block, from, to } if segment.passes_on() => {
                put(from, to - from, block.bytes(), &mut out);
            }
            &Segment::Of { block, from, to } => {
                let batch = RowSlice::Packed { block: block.clone(), from, rows: to - from }.to_batch()?;
                let alone: Bytes = write::block(&RowsByRun::of_batch(&batch))?.into();
                match alone.len() <= block.bytes().len() {
                    true => put(0, to - from, &alone, &mut out),
                    // Without runs few rows may take more than all with them.
                    false => put(from, to - from, block.bytes(), &mut out),
                }
            }
            Segment::Joined { batches, rows } => {
                let joined = compact::join(batches, schema)?;
                for from in (0..*rows).step_by(BLOCK_ROWS_MAX) {
                    let part = joined.slice(from, BLOCK_ROWS_MAX.min(rows - from));
                    put(0, part.num_rows(), &write::block(&RowsByRun::of_batch(&part))?.into(), &mut out);
                }
            }
        }
        metas[at].bytes += (out.len() - start) as u64;
    }
    Ok((out.finish(), metas))
}

fn put(left_out: usize, rows: usize, block: &Bytes, out: &mut EncodedBytesWriter) {
    for number in [left_out, rows, block.len()] {
        out.put(&in_32_bits(number).to_le_bytes());
    }
    out.share(block);
}

/// A batch for each of `metas`, and how many rows were left over.
fn read_chunks(bytes: &[u8], metas: &[ChunkMeta], schema: &SchemaRef) -> Result<(Vec<RecordBatch>, u64), String> {
    let parts = read_parts(bytes, schema)?;
    let mut rest = RemainingRows { parts: &parts, at: 0 };
    let chunks = metas.iter().map(|meta| decode::batch(&rest.chunk(meta.rows), schema));
    let chunks = chunks.collect::<Result<Vec<_>, String>>()?;
    Ok((chunks, rest.rows()))
}

/// Blocks, and which of their rows are meant.
fn read_parts<'a>(bytes: &'a [u8], schema: &'a SchemaRef) -> Result<Vec<(Block<'a>, Range<usize>)>, String> {
    let mut input = Input::new(bytes);
    let mut parts = Vec::new();
    while !input.is_empty() {
        parts.push(read_part(&mut input, schema)?);
    }
    Ok(parts)
}

fn read_part<'a>(input: &mut Input<'a>, schema: &'a SchemaRef) -> Result<(Block<'a>, Range<usize>), String> {
    let (left_out, rows, length) = (input.count()?, input.count()?, input.count()?);
    let block = Block::find(input.bytes(length)?, schema)?;
    match left_out.checked_add(rows).filter(|end| *end <= block.rows()) {
        Some(end) => Ok((block, left_out..end)),
        None => Err(format!("rows {left_out} and {rows} more of {}", block.rows())),
    }
}

/// The rows of a message, unpacked a few blocks at a time: for who writes them in another form, and does not mind where
/// chunks end. All at once they take five times the message, and are out of the processor's cache before they are written.
#[derive(Debug)]
pub struct PackedRows {
    unread: EncodedBytes,
    /// As many as were announced, and not read yet.
    rows_left: u64,
}

impl PackedRows {
    /// Of a message with these chunks.
    pub fn new(bytes: EncodedBytes, metas: &[ChunkMeta]) -> PackedRows {
        PackedRows { unread: bytes, rows_left: metas.iter().fold(0, |rows, meta| rows.saturating_add(meta.rows)) }
    }

    /// Whether all was read.
    pub fn is_empty(&self) -> bool {
        self.unread.is_empty() && self.rows_left == 0
    }

    /// The rows of the next blocks, as many of them as it takes to have `rows_min`, if there are so many.
    ///
    /// # Errors
    /// For damaged bytes, and for more or fewer rows than were announced.
    pub fn next_batch(&mut self, schema: &SchemaRef, rows_min: usize) -> Result<RecordBatch, DecodeError> {
        let bytes = &self.unread.joined();
        let read = || {
            let (mut input, mut parts, mut count) = (Input::new(bytes), Vec::new(), 0);
            while count < rows_min && !input.is_empty() {
                let (block, rows) = read_part(&mut input, schema)?;
                count += rows.len();
                parts.push((block, rows));
            }
            let parts: Vec<_> = parts.iter().map(|(block, rows)| block.part(rows.clone())).collect();
            Ok((decode::batch(&parts, schema)?, input.len()))
        };
        let (batch, left) = without_panic(NAME, bytes, || Ok(read()))?.map_err(|reason| unreadable(bytes, reason))?;
        let (expected, actual) = (self.rows_left, batch.num_rows() as u64);
        if actual > expected || (left == 0 && actual < expected) {
            return Err(DecodeError::OtherCount { what: "last rows of the message", expected, actual });
        }
        *self = PackedRows { unread: bytes.slice(bytes.len() - left..).into(), rows_left: expected - actual };
        Ok(batch)
    }
}

/// The rows of a message that were not handed out yet.
struct RemainingRows<'a> {
    parts: &'a [(Block<'a>, Range<usize>)],
    /// Rows of the first part that were.
    at: usize,
}

impl<'a> RemainingRows<'a> {
    fn rows(&self) -> u64 {
        self.parts.iter().map(|(_, rows)| rows.len() as u64).sum::<u64>() - self.at as u64
    }

    /// The next rows; fewer if there are no more.
    fn chunk(&mut self, rows: u64) -> Vec<BlockPart<'a>> {
        let mut wanted = usize::try_from(rows).unwrap_or(usize::MAX);
        let mut pieces = Vec::new();
        while let [(block, rows), after @ ..] = self.parts {
            let taken = wanted.min(rows.len() - self.at);
            if taken > 0 {
                let start = rows.start + self.at;
                pieces.push(block.part(start..start + taken));
                wanted -= taken;
                self.at += taken;
            }
            if self.at < rows.len() {
                break;
            }
            (self.parts, self.at) = (after, 0);
        }
        pieces
    }
}
