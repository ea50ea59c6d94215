//! Compresses the messages of gRPC responses while their connection is slower than the compression.
//!
//! The request offers the codings. Each message says whether it is compressed
//! (<https://github.com/grpc/grpc/blob/master/doc/compression.md>), but tonic decides that once for a whole service.

use std::io::{self, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Request, Response, header};
use bytes::{Bytes, BytesMut};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use http_body::Frame;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::Service;

use crate::MESSAGE_BYTES_MAX;

const OFFER_HEADER: &str = "grpc-accept-encoding";
const CODING_HEADER: &str = "grpc-encoding";
/// Lower levels are hardly faster, and higher ones save little more.
const GZIP_LEVEL: u32 = 4;
const ZSTD_LEVEL: i32 = 3;
/// The time for a megabyte from which a connection is slow. gzip takes about as long.
const SLOW_PER_MB: Duration = Duration::from_millis(20);
/// A connection counts as slow until it has sent this much. Buffers take about 100 kB at once.
const MEASURED_BYTES_MIN: usize = 256 << 10;
/// The bytes after which earlier ones lose half of their weight. It exceeds the 4 MB to which a send buffer grows.
const HALF_LIFE_BYTES: usize = 8 << 20;
/// Smaller messages fit into one packet anyway.
const MESSAGE_BYTES_MIN: usize = 1 << 10;
/// A message begins with a flag that says whether it is compressed, and with its length in four bytes.
const PREFIX_BYTES: usize = 5;
const COMPRESSED: u8 = 1;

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

/// A format of compressed messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Coding {
    /// Finds the dictionaries that successive row blocks repeat, which are too far apart for gzip.
    Zstd,
    /// Is the one that every gRPC library can read.
    Gzip,
}

impl Coding {
    /// Returns the best coding that the headers of a gRPC request offer.
    pub fn offered(headers: &HeaderMap) -> Option<Coding> {
        let names = headers.get(OFFER_HEADER)?.to_str().ok()?;
        [Coding::Zstd, Coding::Gzip]
            .into_iter()
            .find(|coding| names.split(',').any(|name| name.trim() == coding.name()))
    }

    fn name(self) -> &'static str {
        match self {
            Coding::Zstd => "zstd",
            Coding::Gzip => "gzip",
        }
    }

    fn compress(self, payload: &[u8]) -> io::Result<Vec<u8>> {
        if self == Coding::Zstd {
            return zstd::bulk::compress(payload, ZSTD_LEVEL);
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::new(GZIP_LEVEL));
        encoder.write_all(payload)?;
        encoder.finish()
    }
}

/// Returns a gRPC response whose messages are compressed whenever `meter` finds the connection slow. Any other
/// response, such as the text for an unknown path, is unchanged.
pub(crate) fn compress(mut response: Response<Body>, coding: Coding, meter: Arc<SendMeter>) -> Response<Body> {
    let content_type = response.headers().get(header::CONTENT_TYPE);
    if !content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc")) {
        return response;
    }
    response.headers_mut().insert(CODING_HEADER, HeaderValue::from_static(coding.name()));
    response.map(|body| Conversion::Compress(coding, meter).of(body))
}

/// A channel that offers zstd, and decompresses the responses. tonic's own support would add a second version of zstd,
/// and its obsolete formats to every reader of files.
#[derive(Debug, Clone)]
pub struct DecompressingChannel(pub Channel);

impl Service<Request<Body>> for DecompressingChannel {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        request.headers_mut().insert(OFFER_HEADER, HeaderValue::from_static(Coding::Zstd.name()));
        self.0.call(request).map_ok(decompress).boxed()
    }
}

fn decompress(mut response: Response<Body>) -> Response<Body> {
    if response.headers().get(CODING_HEADER).is_none_or(|name| name != Coding::Zstd.name()) {
        return response;
    }
    response.headers_mut().remove(CODING_HEADER);
    response.map(|body| Conversion::Decompress.of(body))
}

/// The compression or decompression of the messages in a body.
enum Conversion {
    Compress(Coding, Arc<SendMeter>),
    Decompress,
}

impl Conversion {
    fn of(self, body: Body) -> Body {
        Body::new(Messages { body, conversion: self, rest: Bytes::new(), unchanged: 0, collected: BytesMut::new() })
    }

    /// Returns whether a message with this flag and length must be converted. tonic refuses one that is too long.
    fn applies_to(&self, flag: u8, length: usize) -> bool {
        match self {
            Conversion::Compress(_, meter) => length >= MESSAGE_BYTES_MIN && meter.is_slow(),
            Conversion::Decompress => flag == COMPRESSED && length <= PREFIX_BYTES + MESSAGE_BYTES_MAX,
        }
    }

    /// Converts a whole message. One that does not shrink stays uncompressed.
    fn apply(&self, message: Bytes) -> io::Result<Bytes> {
        let payload = &message[PREFIX_BYTES..];
        let Conversion::Compress(coding, _) = self else { return with_prefix(0, &decompress_payload(payload)?) };
        let compressed = coding.compress(payload)?;
        if compressed.len() < payload.len() { with_prefix(COMPRESSED, &compressed) } else { Ok(message) }
    }
}

fn decompress_payload(payload: &[u8]) -> io::Result<Vec<u8>> {
    match zstd::zstd_safe::get_frame_content_size(payload) {
        Ok(Some(length)) if length <= MESSAGE_BYTES_MAX as u64 => zstd::bulk::decompress(payload, length as usize),
        _ => Err(io::Error::other(format!("a compressed message is damaged, or exceeds {MESSAGE_BYTES_MAX} bytes"))),
    }
}

fn with_prefix(flag: u8, payload: &[u8]) -> io::Result<Bytes> {
    let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
    Ok([&[flag][..], &length.to_be_bytes(), payload].concat().into())
}

/// A body whose frames may begin and end anywhere in a message.
struct Messages {
    body: Body,
    conversion: Conversion,
    /// The unread part of the last frame of `body`.
    rest: Bytes,
    /// The remaining bytes of a message that is passed on without a copy.
    unchanged: usize,
    /// The beginning of a prefix, or of a message that will be converted.
    collected: BytesMut,
}

impl Messages {
    /// Consumes `rest` until there is something to pass on.
    fn advance(&mut self) -> io::Result<Option<Bytes>> {
        while !self.rest.is_empty() {
            if self.unchanged > 0 {
                let part = self.rest.split_to(self.unchanged.min(self.rest.len()));
                self.unchanged -= part.len();
                return Ok(Some(part));
            }
            if self.collected.is_empty()
                && let Some(length) = message_length(&self.rest)
                && !self.conversion.applies_to(self.rest[0], length)
            {
                self.unchanged = length;
                continue;
            }
            let wanted = message_length(&self.collected).unwrap_or(PREFIX_BYTES) - self.collected.len();
            self.collected.reserve(wanted);
            let part = self.rest.split_to(wanted.min(self.rest.len()));
            self.collected.extend_from_slice(&part);
            let Some(length) = message_length(&self.collected) else { continue };
            if self.collected.len() == PREFIX_BYTES && !self.conversion.applies_to(self.collected[0], length) {
                self.unchanged = length - PREFIX_BYTES;
                return Ok(Some(std::mem::take(&mut self.collected).freeze()));
            }
            if self.collected.len() == length {
                return self.conversion.apply(std::mem::take(&mut self.collected).freeze()).map(Some);
            }
        }
        Ok(None)
    }
}

/// Returns the length of the message that `bytes` begin with, including its prefix, if they have all of that.
fn message_length(bytes: &[u8]) -> Option<usize> {
    let [_, length @ ..] = *bytes.first_chunk::<PREFIX_BYTES>()?;
    Some(PREFIX_BYTES.saturating_add(u32::from_be_bytes(length) as usize))
}

impl http_body::Body for Messages {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some(data) = self.advance().map_err(|error| Status::internal(error.to_string()))? {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            let frame = ready!(Pin::new(&mut self.body).poll_frame(context)).transpose()?;
            match frame.map(Frame::into_data) {
                Some(Ok(data)) => self.rest = data,
                _ if !self.collected.is_empty() => {
                    return Poll::Ready(Some(Err(Status::unavailable("the response has ended within a message"))));
                }
                end => return Poll::Ready(end.and_then(Result::err).map(Ok)),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.collected.is_empty() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use axum::http::StatusCode;
    use tonic::codec::{Codec, CompressionEncoding};
    use tonic::{Code, Streaming};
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
        let body = compress(Response::new(Body::new("not found".to_owned())), Coding::Gzip, Arc::default()).into_body();
        assert_eq!(axum::body::to_bytes(axum::body::Body::new(body), 100).await.unwrap(), "not found");
    }

    fn response_in_frames(bytes: &[u8], frame_bytes: usize) -> Response<Body> {
        let frames = Vec::from_iter(bytes.chunks(frame_bytes).map(|frame| Ok::<_, Infallible>(frame.to_vec())));
        let body = Body::new(axum::body::Body::from_stream(futures::stream::iter(frames)));
        Response::builder().header(header::CONTENT_TYPE, "application/grpc").body(body).unwrap()
    }

    /// Reads a response as a client does: tonic's gzip stands for other libraries.
    fn receive(sent: &[u8], frame_bytes: usize, coding: Coding) -> Streaming<Vec<u8>> {
        let mut response = response_in_frames(sent, frame_bytes);
        response.headers_mut().insert(CODING_HEADER, HeaderValue::from_static(coding.name()));
        let decoder = ProstCodec::<Vec<u8>, Vec<u8>>::default().decoder();
        let gzip = (coding == Coding::Gzip).then_some(CompressionEncoding::Gzip);
        Streaming::new_response(
            decoder,
            decompress(response).into_body(),
            StatusCode::OK,
            gzip,
            Some(MESSAGE_BYTES_MAX),
        )
    }

    /// Returns the bytes that are sent for `values`, if these arrive in frames of `frame_bytes`. tonic must read them.
    async fn sent_bytes(values: &[Vec<u8>], frame_bytes: usize, coding: Coding, meter: &Arc<SendMeter>) -> usize {
        let mut framed = Vec::new();
        for value in values {
            framed.extend(with_prefix(0, &prost::Message::encode_to_vec(value)).unwrap());
        }
        let body = compress(response_in_frames(&framed, frame_bytes), coding, Arc::clone(meter)).into_body();
        let sent = axum::body::to_bytes(axum::body::Body::new(body), usize::MAX).await.unwrap();
        let mut messages = receive(&sent, frame_bytes, coding);
        for value in values {
            assert_eq!(messages.message().await.unwrap().as_ref(), Some(value), "{coding:?}, frames of {frame_bytes}");
        }
        sent.len()
    }

    #[tokio::test(start_paused = true)]
    async fn compresses_only_what_shrinks_and_only_on_a_slow_connection() {
        let mut noise = vec![0; 5_000];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        let values = [vec![], vec![7; 20_000], vec![1; 9], noise, vec![8; 20_000], vec![]];
        for coding in [Coding::Zstd, Coding::Gzip] {
            let meter = Arc::default();
            for frame_bytes in [1, 3, 7, 1_000, 100_000] {
                assert!((5_000..5_300).contains(&sent_bytes(&values, frame_bytes, coding, &meter).await));
            }
            send_megabyte(&meter, 0).await;
            assert!(sent_bytes(&values, 1_000, coding, &meter).await > 45_000);
        }
    }

    #[test]
    fn prefers_zstd_among_the_offered_codings() {
        for (offer, coding) in [("gzip, zstd", Some(Coding::Zstd)), ("deflate, gzip", Some(Coding::Gzip)), ("br", None)]
        {
            let mut headers = HeaderMap::new();
            headers.insert(OFFER_HEADER, HeaderValue::from_static(offer));
            assert_eq!(Coding::offered(&headers), coding);
        }
    }

    #[tokio::test]
    async fn refuses_a_message_that_is_damaged_incomplete_or_too_long() {
        let compressed = |length| Coding::Zstd.compress(&vec![0; length]).unwrap();
        assert_eq!(decompress_payload(&compressed(MESSAGE_BYTES_MAX)).unwrap().len(), MESSAGE_BYTES_MAX);
        assert!(decompress_payload(&compressed(MESSAGE_BYTES_MAX + 1)).is_err());
        let whole = with_prefix(COMPRESSED, &compressed(0)).unwrap();
        let damaged = with_prefix(COMPRESSED, b"text").unwrap();
        let incomplete = &whole[..whole.len() - 1];
        let long = [COMPRESSED, 9, 0, 0, 0];
        for (sent, code) in [(&damaged[..], Code::Internal), (incomplete, Code::Unavailable), (&long, Code::Internal)] {
            assert_eq!(receive(sent, 2, Coding::Zstd).message().await.unwrap_err().code(), code, "{sent:?}");
        }
    }
}
