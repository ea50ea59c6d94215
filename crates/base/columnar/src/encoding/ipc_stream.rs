//! Reads and writes Arrow IPC streams. They are used for `arrow_ipc` messages and for row block columns that have no
//! more compact encoding.

use arrow::array::RecordBatch;
use arrow::buffer::Buffer;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamDecoder;
use arrow::ipc::writer::StreamWriter;

use super::flat_ipc::END_OF_STREAM;
use super::{DecodeError, catch_decode_panic, compact};
use crate::array_size::batch_bytes;

/// The name of the encoding.
pub(super) const NAME: &str = "arrow_ipc";

/// Encodes one batch as a self-contained stream.
pub(super) fn write_batch(batch: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
    let trimmed = compact::trim(batch)?;
    let bytes = batch_bytes(&trimmed) as usize;
    let mut writer = StreamWriter::try_new(Vec::with_capacity(bytes + bytes / 8 + 4096), &batch.schema())?;
    writer.write(&trimmed)?;
    writer.into_inner()
}

/// Decodes the schema and all batches of a stream. Fails if the end-of-stream marker is missing.
///
/// This uses the push-based `StreamDecoder`, which works on the bytes already available. `StreamReader` would first
/// allocate as much memory as a corrupt length field specifies.
pub(super) fn read_stream(bytes: &[u8]) -> Result<(SchemaRef, Vec<RecordBatch>), DecodeError> {
    catch_decode_panic(NAME, bytes, || {
        if !bytes.ends_with(&END_OF_STREAM) {
            return Err(ArrowError::IpcError("the end-of-stream marker is missing".to_owned()));
        }
        // The copy also aligns the values, so that they can be used in place.
        let mut rest = Buffer::from(bytes);
        let mut decoder = StreamDecoder::new();
        let mut batches = Vec::new();
        while !rest.is_empty() {
            batches.extend(decoder.decode(&mut rest)?);
        }
        decoder.finish()?;
        let schema = decoder.schema().ok_or_else(|| ArrowError::IpcError("the stream has no schema".to_owned()))?;
        Ok((schema, batches))
    })
}
