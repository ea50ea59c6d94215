//! Serializes a schema for the first message of a result.

use arrow::datatypes::{Schema, SchemaRef};
use arrow::ipc::writer::StreamWriter;

use super::ipc_stream::read_stream;
use super::{DecodeError, EncodeError};

/// Takes the place of the encoding's name in error messages.
const NAME: &str = "a schema";

/// Encodes a schema as an Arrow IPC stream without batches.
pub fn encode_schema(schema: &Schema) -> Result<Vec<u8>, EncodeError> {
    let writer = StreamWriter::try_new(Vec::new(), schema);
    writer.and_then(StreamWriter::into_inner).map_err(|source| EncodeError { encoding: NAME, source })
}

/// Decodes the schema of an Arrow IPC stream, ignoring any batches.
pub fn decode_schema(bytes: &[u8]) -> Result<SchemaRef, DecodeError> {
    Ok(read_stream(bytes)?.0)
}
