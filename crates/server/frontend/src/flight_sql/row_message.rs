//! Encodes `arrow.flight.protocol.FlightData` messages directly from column buffers.
//!
//! Each buffer is copied only once, into the bytes passed to the connection. The thread that produced the buffer makes
//! the copy, within the query's time slice. The service that tonic generates would copy every row two or three times,
//! on the single thread that all connections share.

use arrow::buffer::Buffer;
use arrow::error::ArrowError;
use arrow::ipc::root_as_message;
use bytes::{BufMut, Bytes};
use overlay_columnar::encoding::flat_ipc::{self, IpcBatch};
use overlay_core::lengths::to_u32;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

// Protobuf field numbers.
const HEADER_FIELD: u32 = 2;
const APP_METADATA_FIELD: u32 = 3;
const BODY_FIELD: u32 = 1000;

/// The prefix of a gRPC message: a compression flag and the length.
const GRPC_PREFIX_BYTES: usize = 5;

/// A `FlightData` message whose header and body are lists of buffers.
#[derive(Debug, Clone, Default)]
pub struct RowMessage {
    header: Vec<Buffer>,
    pub app_metadata: Bytes,
    body: Vec<Buffer>,
}

impl RowMessage {
    /// Writes a batch.
    pub fn from_batch(batch: &IpcBatch) -> RowMessage {
        let mut bytes = Vec::new();
        batch.write(&mut bytes);
        let bytes = Buffer::from_vec(bytes);
        let header = bytes.slice_with_length(flat_ipc::PREFIX_BYTES, batch.body_start() - flat_ipc::PREFIX_BYTES);
        RowMessage { header: vec![header], app_metadata: Bytes::new(), body: vec![bytes.slice(batch.body_start())] }
    }

    /// Splits an Arrow IPC stream into its messages.
    ///
    /// # Errors
    /// Fails if the buffers are not a valid IPC stream.
    pub fn from_stream(buffers: Vec<Buffer>) -> Result<Vec<RowMessage>, ArrowError> {
        let invalid = |detail: &str| ArrowError::IpcError(format!("invalid Arrow IPC message: {detail}"));
        let mut buffers = buffers.into_iter().filter(|buffer| !buffer.is_empty());
        let mut messages = Vec::new();
        while let Some(prefix) = buffers.next() {
            let length =
                prefix.get(4..flat_ipc::PREFIX_BYTES).and_then(|bytes| bytes.try_into().ok()).map(u32::from_le_bytes);
            let header = take_exact(&mut buffers, length.ok_or_else(|| invalid("missing length"))? as usize);
            let first = header.as_ref().and_then(|header| header.first()).ok_or_else(|| invalid("missing header"))?;
            let parsed = root_as_message(first).map_err(|error| invalid(&error.to_string()))?;
            let body = usize::try_from(parsed.bodyLength()).ok().and_then(|length| take_exact(&mut buffers, length));
            let (header, body) = header.zip(body).ok_or_else(|| invalid("truncated body"))?;
            messages.push(RowMessage { header, app_metadata: Bytes::new(), body });
        }
        Ok(messages)
    }

    fn fields(&self) -> [(u32, usize, &[Buffer]); 2] {
        let length = |buffers: &[Buffer]| buffers.iter().map(Buffer::len).sum();
        [(HEADER_FIELD, length(&self.header), &self.header), (BODY_FIELD, length(&self.body), &self.body)]
    }

    /// Returns the size of the protobuf encoding in bytes.
    pub fn encoded_len(&self) -> usize {
        let field_len = |number, length| key_len(number) + encoded_len_varint(length as u64) + length;
        let field_bytes =
            self.fields().map(|(number, length, _)| if length > 0 { field_len(number, length) } else { 0 });
        let metadata_bytes = self.app_metadata.len();
        field_bytes.iter().sum::<usize>()
            + if metadata_bytes > 0 { field_len(APP_METADATA_FIELD, metadata_bytes) } else { 0 }
    }

    /// Returns the message with its gRPC prefix. The message must be smaller than 4 GiB.
    pub fn to_grpc_frame(&self) -> Bytes {
        let length = self.encoded_len();
        let mut out = Vec::with_capacity(GRPC_PREFIX_BYTES + length);
        out.put_u8(0);
        out.put_u32(to_u32(length));
        self.encode(&mut out);
        out.into()
    }

    fn encode(&self, out: &mut impl BufMut) {
        let write_field_header = |number, length: usize, out: &mut _| {
            encode_key(number, WireType::LengthDelimited, out);
            encode_varint(length as u64, out);
        };
        // Empty fields are omitted.
        if !self.app_metadata.is_empty() {
            write_field_header(APP_METADATA_FIELD, self.app_metadata.len(), out);
            out.put_slice(&self.app_metadata);
        }
        for (number, length, buffers) in self.fields().into_iter().filter(|(_, length, _)| *length > 0) {
            write_field_header(number, length, out);
            buffers.iter().for_each(|buffer| out.put_slice(buffer));
        }
    }
}

/// Takes buffers that total exactly `length` bytes. Returns `None` if no buffer ends at that offset.
fn take_exact(buffers: &mut impl Iterator<Item = Buffer>, length: usize) -> Option<Vec<Buffer>> {
    let mut taken = Vec::new();
    let mut remaining = length;
    while remaining > 0 {
        let buffer = buffers.next()?;
        remaining = remaining.checked_sub(buffer.len())?;
        taken.push(buffer);
    }
    Some(taken)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, BooleanArray, DictionaryArray, Int64Array, NullArray, RecordBatch, StringArray};
    use arrow::datatypes::Int32Type;
    use arrow::ipc::writer::StreamEncoder;
    use arrow_flight::FlightData;
    use arrow_flight::decode::FlightRecordBatchStream;
    use futures::{TryStreamExt, stream};
    use prost::Message;

    use super::*;

    /// Decodes the messages with the library that clients use.
    #[tokio::test]
    async fn arrow_flight_decodes_encoded_messages() {
        let strings: DictionaryArray<Int32Type> = ["a", "b", "a", "c"].into_iter().collect();
        let columns: [(&str, ArrayRef); 5] = [
            ("numbers", Arc::new(Int64Array::from(vec![Some(1), None, Some(3), Some(4)]))),
            ("texts", Arc::new(StringArray::from(vec!["x", "", "long enough", "y"]))),
            ("coded", Arc::new(strings)),
            ("flags", Arc::new(BooleanArray::from(vec![true, false, false, true]))),
            ("nothing", Arc::new(NullArray::new(4))),
        ];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        for rows in [0..4, 1..3, 3..3] {
            let rows = batch.slice(rows.start, rows.len());
            let mut encoder = StreamEncoder::try_new(&rows.schema()).unwrap();
            let mut messages = RowMessage::from_stream(encoder.encode(&rows).unwrap()).unwrap();
            messages.last_mut().unwrap().app_metadata = "the end".into();
            let decoded = messages.iter().map(|message| {
                let mut bytes = Vec::new();
                message.encode(&mut bytes);
                assert_eq!(bytes.len(), message.encoded_len());
                Ok(FlightData::decode(&bytes[..]).unwrap())
            });
            let decoded: Vec<_> = decoded.collect();
            assert_eq!(decoded.last().unwrap().as_ref().unwrap().app_metadata, "the end");
            let batches = FlightRecordBatchStream::new_from_flight_data(stream::iter(decoded));
            assert_eq!(batches.try_collect::<Vec<_>>().await.unwrap(), [rows]);
        }
        assert!(RowMessage::from_stream(vec![Buffer::from(&[1u8, 2, 3])]).is_err());
    }
}
