//! Encodes a [flat](overlay_columnar::encoding::flat_ipc) result as an Arrow stream.
//!
//! If all rows are available from the start, the body's length is computed first. A client can then read the body into
//! one buffer, instead of joining its HTTP chunks.

use arrow::error::ArrowError;
use arrow::ipc::writer::StreamWriter;
use bytes::Bytes;
use overlay_columnar::encoding::flat_ipc::{CONTINUATION, END_OF_STREAM};
use overlay_columnar::encoding::pending_rows::PendingRows;
use overlay_columnar::plain_strings::with_plain_strings;

use super::compression::BodyEncoder;

/// The size at which measuring a body is abandoned, because it runs in one time slice.
const MEASURED_BYTES_MAX: usize = 128 << 20;

/// The state of one response body.
pub struct ArrowBody {
    encoder: BodyEncoder,
    has_started: bool,
    /// The size of the whole body in bytes, if it was known with the first fragment.
    pub length: Option<usize>,
}

impl ArrowBody {
    /// Starts a body that is compressed by `encoder`.
    pub fn new(encoder: BodyEncoder) -> ArrowBody {
        ArrowBody { encoder, has_started: false, length: None }
    }

    /// Encodes the next batch of `rows`, which end the result if `are_last`.
    pub fn next_fragment(&mut self, rows: &mut PendingRows, are_last: bool) -> Result<Bytes, ArrowError> {
        let is_first = !std::mem::replace(&mut self.has_started, true);
        let mut out: Vec<u8> = Vec::new();
        if is_first {
            StreamWriter::try_new(&mut out, &with_plain_strings(rows.schema()))?;
        }
        // Some readers treat a stream without any batch as truncated.
        if is_first || !rows.is_empty() {
            rows.next_ipc()?.write(&mut out);
        }
        if is_first && are_last && matches!(self.encoder, BodyEncoder::Identity) {
            self.length = rows.ipc_bytes(MEASURED_BYTES_MAX)?.map(|rest| out.len() + rest + END_OF_STREAM.len());
        }
        let is_last = are_last && rows.is_empty();
        if is_last {
            out.extend_from_slice(&END_OF_STREAM);
        }
        if self.length.is_none() {
            return Ok(self.encoder.encode(out, is_last)?.into());
        }
        // Some clients do not check the length, and accept a stream that ends between two messages. Each fragment
        // therefore ends inside the next message, in case this node fails before it sends the rest.
        if !is_last {
            out.extend_from_slice(&CONTINUATION);
        }
        let sent_bytes = if is_first { 0 } else { CONTINUATION.len() };
        Ok(Bytes::from(out).slice(sent_bytes..))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Int64Array, RecordBatch};
    use arrow::ipc::reader::StreamReader;

    use super::*;

    fn read(stream: &[u8]) -> Result<Vec<RecordBatch>, ArrowError> {
        StreamReader::try_new(stream, None)?.collect()
    }

    #[test]
    fn complete_result_has_a_length_and_no_readable_prefix() {
        let column: ArrayRef = Arc::new(Int64Array::from_iter_values(0..5000));
        let batch = RecordBatch::try_from_iter([("n", column)]).unwrap();
        for is_complete in [false, true] {
            let mut rows = PendingRows::new(batch.schema());
            rows.append(vec![batch.clone().into(); 3]);
            let mut body = ArrowBody::new(BodyEncoder::Identity);
            let mut stream = body.next_fragment(&mut rows, is_complete).unwrap().to_vec();
            while !rows.is_empty() {
                assert_eq!(read(&stream).is_err(), is_complete);
                stream.extend_from_slice(&body.next_fragment(&mut rows, true).unwrap());
            }
            assert_eq!(body.length, is_complete.then_some(stream.len()));
            assert_eq!(read(&stream).unwrap(), vec![batch.clone(); 3]);
        }
    }
}
