//! `arrow.flight.protocol.FlightData` as it is sent: like the generated one, but with its body in pieces, which are the
//! buffers of the columns. Each is copied once, by who has just made it and in its query's turn, into the bytes that the
//! connection takes; the generated service copies every row two or three times, on the one thread that all connections share.

use arrow::buffer::Buffer;
use arrow::error::ArrowError;
use arrow::ipc::root_as_message;
use bytes::{BufMut, Bytes};
use overlay_core::lengths::in_32_bits;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

// The numbers of the fields.
const HEADER: u32 = 2;
const APP_METADATA: u32 = 3;
const BODY: u32 = 1000;

/// What stands before a message in a stream of Arrow: a mark, and the length of the header.
const PREFIX_BYTES: usize = 8;

/// What stands before a message of gRPC: whether it is compressed, and its length.
const GRPC_PREFIX_BYTES: usize = 5;

/// See the module.
#[derive(Debug, Clone, Default)]
pub struct RowMessage {
    header: Vec<Buffer>,
    pub app_metadata: Bytes,
    body: Vec<Buffer>,
}

impl RowMessage {
    /// Cuts a stream of Arrow into its messages.
    ///
    /// # Errors
    /// For what is no such stream.
    pub fn of_stream(pieces: Vec<Buffer>) -> Result<Vec<RowMessage>, ArrowError> {
        let broken = |why: &str| ArrowError::IpcError(format!("a message of rows {why}"));
        let mut pieces = pieces.into_iter().filter(|piece| !piece.is_empty());
        let mut messages = Vec::new();
        while let Some(prefix) = pieces.next() {
            let length = prefix.get(4..PREFIX_BYTES).and_then(|bytes| bytes.try_into().ok()).map(u32::from_le_bytes);
            let header = take(&mut pieces, length.ok_or_else(|| broken("has no length"))? as usize);
            let first = header.as_ref().and_then(|header| header.first()).ok_or_else(|| broken("has no header"))?;
            let read = root_as_message(first).map_err(|error| broken(&error.to_string()))?;
            let body = usize::try_from(read.bodyLength()).ok().and_then(|length| take(&mut pieces, length));
            let (header, body) = header.zip(body).ok_or_else(|| broken("is cut off"))?;
            messages.push(RowMessage { header, app_metadata: Bytes::new(), body });
        }
        Ok(messages)
    }

    fn fields(&self) -> [(u32, usize, &[Buffer]); 2] {
        let length = |pieces: &[Buffer]| pieces.iter().map(Buffer::len).sum();
        [(HEADER, length(&self.header), &self.header), (BODY, length(&self.body), &self.body)]
    }

    /// Bytes on the wire.
    pub fn encoded_len(&self) -> usize {
        let field = |number, length| key_len(number) + encoded_len_varint(length as u64) + length;
        let pieces = self.fields().map(|(number, length, _)| if length > 0 { field(number, length) } else { 0 });
        let said = self.app_metadata.len();
        pieces.iter().sum::<usize>() + if said > 0 { field(APP_METADATA, said) } else { 0 }
    }

    /// As it stands in the body of a call. It must have less than 4 GiB.
    pub fn framed(&self) -> Bytes {
        let length = self.encoded_len();
        let mut out = Vec::with_capacity(GRPC_PREFIX_BYTES + length);
        out.put_u8(0);
        out.put_u32(in_32_bits(length));
        self.encode(&mut out);
        out.into()
    }

    fn encode(&self, out: &mut impl BufMut) {
        let begin = |number, length: usize, out: &mut _| {
            encode_key(number, WireType::LengthDelimited, out);
            encode_varint(length as u64, out);
        };
        // What is empty is left out.
        if !self.app_metadata.is_empty() {
            begin(APP_METADATA, self.app_metadata.len(), out);
            out.put_slice(&self.app_metadata);
        }
        for (number, length, pieces) in self.fields().into_iter().filter(|(_, length, _)| *length > 0) {
            begin(number, length, out);
            pieces.iter().for_each(|piece| out.put_slice(piece));
        }
    }
}

/// Pieces of this length together; `None` if they end elsewhere.
fn take(pieces: &mut impl Iterator<Item = Buffer>, length: usize) -> Option<Vec<Buffer>> {
    let (mut taken, mut left) = (Vec::new(), length);
    while left > 0 {
        let piece = pieces.next()?;
        left = left.checked_sub(piece.len())?;
        taken.push(piece);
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

    /// Read by the libraries that clients have.
    #[tokio::test]
    async fn others_read_what_is_written() {
        let texts: DictionaryArray<Int32Type> = ["a", "b", "a", "c"].into_iter().collect();
        let columns: [(&str, ArrayRef); 5] = [
            ("numbers", Arc::new(Int64Array::from(vec![Some(1), None, Some(3), Some(4)]))),
            ("texts", Arc::new(StringArray::from(vec!["x", "", "long enough", "y"]))),
            ("coded", Arc::new(texts)),
            ("flags", Arc::new(BooleanArray::from(vec![true, false, false, true]))),
            ("nothing", Arc::new(NullArray::new(4))),
        ];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        for rows in [0..4, 1..3, 3..3] {
            let rows = batch.slice(rows.start, rows.len());
            let mut encoder = StreamEncoder::try_new(&rows.schema()).unwrap();
            let mut messages = RowMessage::of_stream(encoder.encode(&rows).unwrap()).unwrap();
            messages.last_mut().unwrap().app_metadata = "the end".into();
            let written = messages.iter().map(|message| {
                let mut bytes = Vec::new();
                message.encode(&mut bytes);
                assert_eq!(bytes.len(), message.encoded_len());
                Ok(FlightData::decode(&bytes[..]).unwrap())
            });
            let written: Vec<_> = written.collect();
            assert_eq!(written.last().unwrap().as_ref().unwrap().app_metadata, "the end");
            let read = FlightRecordBatchStream::new_from_flight_data(stream::iter(written));
            assert_eq!(read.try_collect::<Vec<_>>().await.unwrap(), [rows]);
        }
        assert!(RowMessage::of_stream(vec![Buffer::from(&[1u8, 2, 3])]).is_err());
    }
}
