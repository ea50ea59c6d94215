//! Writes *flat* rows, which have only booleans, primitive values and strings, as Arrow IPC with plain strings.
//!
//! Arrow's writer needs arrays, for which every string would be expanded, validated and then copied again. This one
//! expands strings directly into the message. It also knows the size of a message before it writes any value.
//! The format is specified in <https://arrow.apache.org/docs/format/Columnar.html#recordbatch-message>.

pub(super) mod column;

use arrow::array::{Array, AsArray, BooleanBufferBuilder};
use arrow::datatypes::{DataType, Schema};
use arrow::ipc;
use flatbuffers::FlatBufferBuilder;

use crate::plain_strings::is_string_dictionary;
use column::{FlatColumn, OVERRUN_BYTES, Values};

/// The first bytes of every message, and of the end-of-stream marker.
pub const CONTINUATION: [u8; 4] = [0xff; 4];
/// The end-of-stream marker. A stream without it is truncated.
pub const END_OF_STREAM: [u8; 8] = [0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0];
/// The size of [`CONTINUATION`] and the length of the header, which precede the header.
pub const PREFIX_BYTES: usize = 8;

/// The alignment of buffers that Arrow recommends.
const ALIGNMENT_BYTES: usize = 64;

/// Returns whether rows of this schema are flat.
pub fn is_flat(schema: &Schema) -> bool {
    let mut types = schema.fields().iter().map(|field| field.data_type());
    types.all(|data_type| {
        data_type.primitive_width().is_some()
            || matches!(data_type, DataType::Boolean | DataType::Utf8 | DataType::Utf8View)
            || is_string_dictionary(data_type)
    })
}

/// A record batch message whose layout has been computed.
pub struct IpcBatch {
    rows: usize,
    header: Vec<u8>,
    body_bytes: usize,
    columns: Vec<IpcColumn>,
}

struct IpcColumn {
    /// The values of each slice of rows.
    parts: Vec<FlatColumn>,
    has_nulls: bool,
    layout: Layout,
}

#[derive(Clone, Copy)]
enum Layout {
    Bits,
    Primitive { value_bytes: usize },
    Strings { total_bytes: usize },
}

impl IpcBatch {
    /// Lays out `rows` rows of a flat schema. `parts` has the values of each field, in one or more pieces.
    pub(super) fn new(schema: &Schema, parts: Vec<Vec<FlatColumn>>, rows: usize) -> IpcBatch {
        let mut nodes = Vec::with_capacity(parts.len());
        let mut lengths = Vec::with_capacity(3 * parts.len());
        let mut columns = Vec::with_capacity(parts.len());
        for (field, parts) in schema.fields().iter().zip(parts) {
            let nulls: usize = parts.iter().filter_map(|part| Some(part.nulls.as_ref()?.null_count())).sum();
            nodes.push(ipc::FieldNode::new(rows as i64, nulls as i64));
            lengths.push(if nulls > 0 { rows.div_ceil(8) } else { 0 });
            let layout = match field.data_type().primitive_width() {
                Some(value_bytes) => Layout::Primitive { value_bytes },
                None if *field.data_type() == DataType::Boolean => Layout::Bits,
                None => Layout::Strings { total_bytes: parts.iter().map(FlatColumn::string_bytes).sum() },
            };
            match layout {
                Layout::Bits => lengths.push(rows.div_ceil(8)),
                Layout::Primitive { value_bytes } => lengths.push(rows * value_bytes),
                Layout::Strings { total_bytes } => lengths.extend([offset_bytes(rows), total_bytes]),
            }
            columns.push(IpcColumn { parts, has_nulls: nulls > 0, layout });
        }
        let mut buffers = Vec::with_capacity(lengths.len());
        let mut body_bytes = 0;
        for length in lengths {
            buffers.push(ipc::Buffer::new(body_bytes as i64, length as i64));
            body_bytes += aligned(length);
        }
        IpcBatch { rows, header: encode_header(rows, &nodes, &buffers, body_bytes), body_bytes, columns }
    }

    /// Returns the position of the body in the message, in bytes.
    pub fn body_start(&self) -> usize {
        aligned(PREFIX_BYTES + self.header.len())
    }

    /// Returns the size of the message in bytes.
    pub fn bytes(&self) -> usize {
        self.body_start() + self.body_bytes
    }

    /// Appends the message, and leaves capacity for [`END_OF_STREAM`].
    pub fn write(&self, out: &mut Vec<u8>) {
        out.reserve(self.bytes() + OVERRUN_BYTES);
        let start = out.len();
        out.extend_from_slice(&CONTINUATION);
        out.extend_from_slice(&((self.body_start() - PREFIX_BYTES) as u32).to_le_bytes());
        out.extend_from_slice(&self.header);
        pad(start, out);
        for column in &self.columns {
            if column.has_nulls {
                column.write_validity(self.rows, out);
                pad(start, out);
            }
            match column.layout {
                Layout::Bits => column.write_bits(self.rows, out),
                Layout::Primitive { value_bytes } => column.write_primitives(value_bytes, out),
                Layout::Strings { total_bytes } => column.write_strings(self.rows, total_bytes, out),
            }
            pad(start, out);
        }
        assert_eq!(out.len() - start, self.bytes(), "a message has the size of its layout");
    }
}

impl IpcColumn {
    fn write_validity(&self, rows: usize, out: &mut Vec<u8>) {
        let mut bits = BooleanBufferBuilder::new(rows);
        for part in &self.parts {
            match &part.nulls {
                Some(nulls) => bits.append_buffer(nulls.inner()),
                None => bits.append_n(part.rows, true),
            }
        }
        out.extend_from_slice(&bits.as_slice()[..rows.div_ceil(8)]);
    }

    fn write_bits(&self, rows: usize, out: &mut Vec<u8>) {
        let mut bits = BooleanBufferBuilder::new(rows);
        for part in &self.parts {
            if let Values::Fixed(array) = &part.values {
                bits.append_buffer(array.as_boolean().values());
            }
        }
        out.extend_from_slice(&bits.as_slice()[..rows.div_ceil(8)]);
    }

    fn write_primitives(&self, value_bytes: usize, out: &mut Vec<u8>) {
        for part in &self.parts {
            if let Values::Fixed(array) = &part.values {
                out.extend_from_slice(&array.to_data().buffers()[0].as_slice()[..part.rows * value_bytes]);
            }
        }
    }

    fn write_strings(&self, rows: usize, total_bytes: usize, out: &mut Vec<u8>) {
        let offsets_start = out.len();
        let strings_start = offsets_start + aligned(offset_bytes(rows));
        out.resize(strings_start + total_bytes + OVERRUN_BYTES, 0);
        let (before, strings) = out.split_at_mut(strings_start);
        let (offsets, _) = before[offsets_start..].as_chunks_mut::<4>();
        let mut row = 0;
        let mut at = 0;
        for part in &self.parts {
            // The first offset stays 0.
            at = part.write_strings(&mut offsets[row + 1..], strings, at);
            row += part.rows;
        }
        // The overrun may have strings of rows that are not in the result.
        out.truncate(strings_start + total_bytes);
    }
}

fn encode_header(rows: usize, nodes: &[ipc::FieldNode], buffers: &[ipc::Buffer], body_bytes: usize) -> Vec<u8> {
    let mut builder = FlatBufferBuilder::with_capacity(128 + size_of_val(nodes) + size_of_val(buffers));
    let nodes = Some(builder.create_vector(nodes));
    let buffers = Some(builder.create_vector(buffers));
    let batch = ipc::RecordBatchArgs { length: rows as i64, nodes, buffers, ..Default::default() };
    let batch = ipc::RecordBatch::create(&mut builder, &batch);
    let message = ipc::MessageArgs {
        version: ipc::MetadataVersion::V5,
        header_type: ipc::MessageHeader::RecordBatch,
        header: Some(batch.as_union_value()),
        bodyLength: body_bytes as i64,
        custom_metadata: None,
    };
    let message = ipc::Message::create(&mut builder, &message);
    builder.finish(message, None);
    builder.finished_data().to_vec()
}

fn offset_bytes(rows: usize) -> usize {
    (rows + 1) * size_of::<i32>()
}

fn aligned(bytes: usize) -> usize {
    bytes.next_multiple_of(ALIGNMENT_BYTES)
}

/// Pads the message that begins at `start` for its next buffer.
fn pad(start: usize, out: &mut Vec<u8>) {
    out.resize(start + aligned(out.len() - start), 0);
}
