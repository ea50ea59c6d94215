//! Compresses the messages of gRPC responses while their connection is slower than the compression.
//!
//! The coding is gzip, which every gRPC library can read, and is used only if the request offers it. Each message says
//! whether it is compressed (<https://github.com/grpc/grpc/blob/master/doc/compression.md>), but tonic decides that once
//! for a whole service.

use std::io::{self, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Response, header};
use bytes::{Bytes, BytesMut};
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body::Frame;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;

/// Lower levels are hardly faster, and higher ones save little more.
const LEVEL: u32 = 4;
/// The time for a megabyte from which a connection is slow. The compression takes about as long.
const SLOW_PER_MB: Duration = Duration::from_millis(20);
/// A connection counts as slow until it has sent this much. Buffers take about 100 kB at once.
const MEASURED_BYTES_MIN: usize = 256 << 10;
/// The bytes after which earlier ones lose half of their weight. It exceeds the 4 MB to which a send buffer grows.
const HALF_LIFE_BYTES: usize = 8 << 20;
/// Smaller messages fit into one packet anyway.
const MESSAGE_BYTES_MIN: usize = 1 << 10;
/// A message begins with a flag that says whether it is compressed, and with its length in four bytes.
const PREFIX_BYTES: usize = 5;

/// Measures how long the writes to one connection wait.
#[derive(Debug, Default)]
pub(crate) struct SendMeter(Mutex<Waits>);

#[derive(Debug, Default)]
struct Waits {
    blocked_since: Option<Instant>,
    time: Duration,
    bytes: usize,
}

impl SendMeter {
    /// Records the bytes that a write or a flush has taken, or that it must wait.
    pub fn record(&self, written: Poll<usize>) {
        let mut waits = self.0.lock();
        let Poll::Ready(bytes) = written else {
            waits.blocked_since.get_or_insert_with(Instant::now);
            return;
        };
        if let Some(since) = waits.blocked_since.take() {
            waits.time += since.elapsed();
        }
        waits.bytes += bytes;
        if waits.bytes >= 2 * HALF_LIFE_BYTES {
            waits.bytes /= 2;
            waits.time /= 2;
        }
    }

    pub fn is_slow(&self) -> bool {
        let waits = self.0.lock();
        let current_wait = waits.blocked_since.map_or(Duration::ZERO, |since| since.elapsed());
        waits.bytes < MEASURED_BYTES_MIN || waits.time + current_wait > SLOW_PER_MB.mul_f64(waits.bytes as f64 / 1e6)
    }
}

/// Returns whether the headers of a gRPC request allow a compressed response.
pub(crate) fn is_offered(headers: &HeaderMap) -> bool {
    let codings = headers.get("grpc-accept-encoding").and_then(|value| value.to_str().ok());
    codings.is_some_and(|codings| codings.split(',').any(|coding| coding.trim() == "gzip"))
}

/// Returns a gRPC response whose messages are compressed whenever `meter` finds the connection slow. Any other
/// response, such as the text for an unknown path, is unchanged.
pub(crate) fn compress(mut response: Response<Body>, meter: Arc<SendMeter>) -> Response<Body> {
    let content_type = response.headers().get(header::CONTENT_TYPE);
    if !content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc")) {
        return response;
    }
    response.headers_mut().insert("grpc-encoding", HeaderValue::from_static("gzip"));
    response
        .map(|body| Body::new(Messages { body, meter, rest: Bytes::new(), unchanged: 0, collected: BytesMut::new() }))
}

/// A body whose frames may begin and end anywhere in a message.
struct Messages {
    body: Body,
    meter: Arc<SendMeter>,
    /// The unread part of the last frame of `body`.
    rest: Bytes,
    /// The remaining bytes of a message that is passed on without a copy.
    unchanged: usize,
    /// The beginning of a prefix, or of a message that will be compressed.
    collected: BytesMut,
}

impl Messages {
    /// Consumes `rest` until there is something to send.
    fn advance(&mut self) -> io::Result<Option<Bytes>> {
        while !self.rest.is_empty() {
            if self.unchanged > 0 {
                let part = self.rest.split_to(self.unchanged.min(self.rest.len()));
                self.unchanged -= part.len();
                return Ok(Some(part));
            }
            if self.collected.is_empty()
                && let Some(length) = message_length(&self.rest)
                && (length < MESSAGE_BYTES_MIN || !self.meter.is_slow())
            {
                self.unchanged = length;
                continue;
            }
            let wanted = message_length(&self.collected).unwrap_or(PREFIX_BYTES) - self.collected.len();
            self.collected.reserve(wanted);
            let part = self.rest.split_to(wanted.min(self.rest.len()));
            self.collected.extend_from_slice(&part);
            if message_length(&self.collected) == Some(self.collected.len()) {
                return shrink(std::mem::take(&mut self.collected).freeze()).map(Some);
            }
        }
        Ok(None)
    }
}

/// Returns the length of the message that `bytes` begin with, including its prefix, if they have all of that.
fn message_length(bytes: &[u8]) -> Option<usize> {
    let [_, length @ ..] = *bytes.first_chunk::<PREFIX_BYTES>()?;
    Some(PREFIX_BYTES + u32::from_be_bytes(length) as usize)
}

/// Compresses a whole message, unless that would enlarge it.
fn shrink(message: Bytes) -> io::Result<Bytes> {
    let mut encoder = GzEncoder::new(vec![1; PREFIX_BYTES], Compression::new(LEVEL));
    encoder.write_all(&message[PREFIX_BYTES..])?;
    let mut compressed = encoder.finish()?;
    if compressed.len() >= message.len() {
        return Ok(message);
    }
    let length = u32::try_from(compressed.len() - PREFIX_BYTES).map_err(io::Error::other)?;
    compressed[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(compressed.into())
}

impl http_body::Body for Messages {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some(data) = self.advance()? {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) else { return Poll::Ready(None) };
            match frame?.into_data() {
                Ok(data) => self.rest = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use axum::http::StatusCode;
    use tonic::Streaming;
    use tonic::codec::{Codec, CompressionEncoding};
    use tonic_prost::ProstCodec;

    use super::*;

    /// Sends a megabyte in ten writes, each of which waits for a time.
    async fn send_megabyte(meter: &SendMeter, wait_ms: u64) {
        for _ in 0..10 {
            meter.record(Poll::Pending);
            tokio::time::advance(Duration::from_millis(wait_ms)).await;
            meter.record(Poll::Ready(100_000));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_slow_until_it_has_proved_fast() {
        let meter = SendMeter::default();
        assert!(meter.is_slow());
        send_megabyte(&meter, 1).await;
        assert!(!meter.is_slow());
        send_megabyte(&meter, 80).await;
        for megabyte in 0..100 {
            // A large send buffer takes the first at once.
            assert!(meter.is_slow() || megabyte > 4);
            send_megabyte(&meter, 0).await;
        }
        assert!(!meter.is_slow());
    }

    #[tokio::test]
    async fn text_is_not_taken_for_messages() {
        let body = compress(Response::new(Body::new("not found".to_owned())), Arc::default()).into_body();
        assert_eq!(axum::body::to_bytes(axum::body::Body::new(body), 100).await.unwrap(), "not found");
    }

    /// Returns the bytes that are sent for `values`, if these arrive in frames of `frame_bytes`. tonic must read them.
    async fn sent_bytes(values: &[Vec<u8>], frame_bytes: usize, meter: &Arc<SendMeter>) -> usize {
        let mut framed = Vec::new();
        for value in values {
            let encoded = prost::Message::encode_to_vec(value);
            framed.push(0);
            framed.extend(u32::try_from(encoded.len()).unwrap().to_be_bytes());
            framed.extend(encoded);
        }
        let frames = Vec::from_iter(framed.chunks(frame_bytes).map(|frame| Ok::<_, Infallible>(frame.to_vec())));
        let body = Body::new(axum::body::Body::from_stream(futures::stream::iter(frames)));
        let body = compress(
            Response::builder().header(header::CONTENT_TYPE, "application/grpc").body(body).unwrap(),
            Arc::clone(meter),
        )
        .into_body();
        let sent = axum::body::to_bytes(axum::body::Body::new(body), usize::MAX).await.unwrap();

        let decoder = ProstCodec::<Vec<u8>, Vec<u8>>::default().decoder();
        let body = axum::body::Body::from(sent.clone());
        let mut messages =
            Streaming::new_response(decoder, body, StatusCode::OK, Some(CompressionEncoding::Gzip), None);
        for value in values {
            assert_eq!(messages.message().await.unwrap().as_ref(), Some(value), "frames of {frame_bytes}");
        }
        sent.len()
    }

    #[tokio::test(start_paused = true)]
    async fn compresses_only_what_shrinks_and_only_on_a_slow_connection() {
        let mut noise = vec![0; 5_000];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        let values = [vec![], vec![7; 20_000], vec![1; 9], noise, vec![8; 20_000], vec![]];
        let meter = Arc::default();
        for frame_bytes in [1, 3, 7, 1_000, 100_000] {
            assert!((5_000..5_300).contains(&sent_bytes(&values, frame_bytes, &meter).await));
        }
        send_megabyte(&meter, 0).await;
        assert!(sent_bytes(&values, 1_000, &meter).await > 45_000);
    }
}
