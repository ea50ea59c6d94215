//! Arrow IPC streams: what a message of `arrow_ipc` is, and a column that a block has no narrower form for.

use arrow::array::RecordBatch;
use arrow::buffer::Buffer;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamDecoder;
use arrow::ipc::writer::StreamWriter;

use super::{DecodeError, compact, without_panic};
use crate::array_size::batch_bytes;

/// What the encoding is called.
pub(super) const NAME: &str = "arrow_ipc";

/// What every stream ends with; without it the stream was cut off.
const END_MARK: [u8; 8] = [0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0];

/// One batch as a stream of its own.
pub(super) fn write_batch(batch: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
    let trimmed = compact::trim(batch)?;
    let bytes = batch_bytes(&trimmed) as usize;
    let mut writer = StreamWriter::try_new(Vec::with_capacity(bytes + bytes / 8 + 4096), &batch.schema())?;
    writer.write(&trimmed)?;
    writer.into_inner()
}

/// A stream's schema and all its batches. The stream must be whole: without its end mark it was cut off.
///
/// The push decoder is used because it takes lengths from the bytes at hand; the pulling reader would first allocate
/// whatever a damaged length says.
pub(super) fn read_stream(bytes: &[u8]) -> Result<(SchemaRef, Vec<RecordBatch>), DecodeError> {
    without_panic(NAME, bytes, || {
        if !bytes.ends_with(&END_MARK) {
            return Err(ArrowError::IpcError("the end mark is missing".to_owned()));
        }
        // This copy also brings the values into the alignment that makes them usable in place.
        let mut rest = Buffer::from(bytes);
        let mut decoder = StreamDecoder::new();
        let mut batches = Vec::new();
        while !rest.is_empty() {
            batches.extend(decoder.decode(&mut rest)?);
        }
        decoder.finish()?;
        let schema = decoder.schema().ok_or_else(|| ArrowError::IpcError("there is no schema".to_owned()))?;
        Ok((schema, batches))
    })
}
