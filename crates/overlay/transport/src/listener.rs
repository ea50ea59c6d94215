//! Accepts TCP connections and closes those that stay silent.
//!
//! Each connection uses a file descriptor, and a process typically has only 1,024. Health checks and port scanners
//! connect without sending anything, and HTTP/2 keepalives cover only connections that have completed the handshake.
//! This module therefore closes a connection that does not send its preface, and then its first request, in time. After
//! that, the server's keepalives monitor it and [`crate::connection_limiter`] decides on eviction.
//!
//! If descriptors run out anyway, `accept` fails immediately on every attempt, so retries are delayed.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{Stream, StreamExt, stream};
use overlay_host::os;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::sync::mpsc;
use tokio::time::{Sleep, sleep};

use crate::coalescing::CoalescingStream;
use crate::connection_limiter::{ConnectionLease, ConnectionLimiter};
use crate::connector::{Connection, Incoming, Tcp, configure_socket};
use crate::metered_socket::{MeteredSocket, PLAIN_CONNECTION_BYTES, TLS_CONNECTION_BYTES};

/// The timeout for the connection preface. It arrives in the first packet, so this only allows for slow networks and
/// busy hosts. A longer timeout lets silent connections hold descriptors longer.
pub const PREFACE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the first request. Clients connect when they have a request, and reconnect if they were closed. A
/// longer timeout lets idle connections hold descriptors longer.
pub const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The HTTP/2 connection preface. A connection that starts with anything else is treated as HTTP/1.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The first byte of an MQTT connection (MQTT 3.1.1, 3.1.1). No HTTP request starts with it.
pub const MQTT_CONNECT: u8 = 0x10;
/// The maximum size of an HTTP/1 request head. The server itself would buffer 400 KiB of an unterminated one.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// The size of an HTTP/2 frame header: three bytes of length, one of type, and five more (RFC 9113, 4.1).
const FRAME_HEADER_BYTES: usize = 9;
/// The type of the frame that starts a request.
const HEADERS_FRAME_TYPE: u8 = 1;
/// The delay after a failed `accept`. A longer delay keeps clients waiting after descriptors become available.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The number of connections that may wait to be accepted, if the system allows as many. Beyond the default of 128, a
/// client waits for a retransmission, and many sensors write at the same moment.
const BACKLOG: u32 = 4096;

/// The number of attempts to bind a port that is in use, and the delay between them: two seconds in total.
const BIND_ATTEMPTS_MAX: u32 = 20;
const BIND_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A source of incoming connections: TCP or a simulated network.
pub trait Listener: Send + Sync {
    /// Listens on an address such as `127.0.0.1:60051`. Port 0 selects a free port. Returns the bound address and the
    /// connections that `limiter` admits.
    fn listen(
        &self,
        address: String,
        limiter: Arc<ConnectionLimiter>,
    ) -> BoxFuture<'static, io::Result<(SocketAddr, Incoming)>>;
}

impl Listener for Tcp {
    fn listen(
        &self,
        address: String,
        limiter: Arc<ConnectionLimiter>,
    ) -> BoxFuture<'static, io::Result<(SocketAddr, Incoming)>> {
        Box::pin(async move {
            let listener = bind(&address).await?;
            Ok((listener.local_addr()?, tcp_incoming(listener, limiter, PLAIN_CONNECTION_BYTES, |socket| socket)))
        })
    }
}

/// Binds the address, retrying briefly if the port is in use. Overlay's default ports lie in the ephemeral range, so an
/// outgoing connection of any process may occupy one temporarily.
pub(super) async fn bind(address: &str) -> io::Result<TcpListener> {
    let mut attempts_left = BIND_ATTEMPTS_MAX;
    loop {
        attempts_left -= 1;
        match bind_first(address, bind_tcp).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse && attempts_left > 0 => sleep(BIND_RETRY_DELAY).await,
            bound => return bound,
        }
    }
}

/// Binds the first usable address that `address` resolves to.
pub(super) async fn bind_first<T>(address: &str, bind: fn(SocketAddr) -> io::Result<T>) -> io::Result<T> {
    let mut last_error = io::Error::new(ErrorKind::NotFound, format!("could not resolve {address}"));
    for address in lookup_host(address).await? {
        match bind(address) {
            Ok(socket) => return Ok(socket),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = os::tcp_socket(address)?;
    bind_dual_stack(&SockRef::from(&socket), address)?;
    socket.listen(BACKLOG)
}

/// Binds a socket so that the address `::` includes IPv4, which is not the default on Windows.
pub(super) fn bind_dual_stack(socket: &socket2::Socket, address: SocketAddr) -> io::Result<()> {
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())
}

/// Returns the HTTP connections that `limiter` admits. `wrap` may add TLS, and each costs `base_bytes` while it is silent.
pub(super) fn tcp_incoming<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    listener: TcpListener,
    limiter: Arc<ConnectionLimiter>,
    base_bytes: usize,
    wrap: impl Fn(MeteredSocket) -> S + Send + 'static,
) -> Incoming {
    admit(accept_tcp(listener), limiter, move |stream, lease| {
        http_connection(wrap(MeteredSocket::new(stream, lease, base_bytes)))
    })
}

/// Accepts connections and sets their socket options. tonic's own do not apply to a listener supplied by the caller.
fn accept_tcp(listener: TcpListener) -> impl Stream<Item = io::Result<(TcpStream, SocketAddr)>> {
    let accepted = stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some));
    let configure = |accepted: io::Result<(TcpStream, SocketAddr)>| {
        let (stream, address) = accepted?;
        // The client disconnected while queued. Report that as an aborted connection, which causes no backoff.
        configure_socket(&stream).map_err(|error| io::Error::new(ErrorKind::ConnectionAborted, error))?;
        Ok((stream, address))
    };
    accepted.map(configure)
}

/// Applies the connection limit and the handshake timeouts to accepted streams. A connection that is not admitted is
/// closed immediately.
pub fn admit_connections<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    accepted: impl Stream<Item = io::Result<(S, SocketAddr)>> + Unpin + Send + 'static,
    limiter: Arc<ConnectionLimiter>,
) -> Incoming {
    admit(accepted, limiter, |stream, _| http_connection(stream))
}

/// Admits outgoing connections that have been [reversed](crate::upgrade), as if their other ends had dialled.
pub fn admit_reversed(mut reversed: mpsc::Receiver<Connection>, limiter: Arc<ConnectionLimiter>) -> Incoming {
    let accepted = stream::poll_fn(move |cx| reversed.poll_recv(cx)).map(|connection| {
        // Only TCP has addresses. A Unix socket counts as loopback.
        let host = connection.caller().host.unwrap_or(Ipv4Addr::LOCALHOST.into());
        Ok((connection, SocketAddr::new(host, 0)))
    });
    admit_connections(accepted, limiter)
}

fn admit<S: Send + 'static>(
    accepted: impl Stream<Item = io::Result<(S, SocketAddr)>> + Unpin + Send + 'static,
    limiter: Arc<ConnectionLimiter>,
    connect: impl Fn(S, ConnectionLease) -> Connection + Send + 'static,
) -> Incoming {
    let admitted = Backoff::new(accepted, ACCEPT_RETRY_DELAY).filter_map(move |(stream, address)| {
        let lease = limiter.try_acquire(address.ip());
        std::future::ready(lease.map(|lease| Ok(connect(stream, lease.clone()).with_caller(address, lease))))
    });
    Box::pin(admitted)
}

fn http_connection(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Connection {
    Connection::new(HandshakeTimeout::new(CoalescingStream::new(stream), PREFACE_TIMEOUT, FIRST_REQUEST_TIMEOUT))
}

/// Listens on a TCP address for a protocol other than HTTP. The caller must limit the time of its handshake.
pub async fn listen_raw(address: &str, limiter: Arc<ConnectionLimiter>) -> io::Result<(SocketAddr, Incoming)> {
    let listener = bind(address).await?;
    let bound = listener.local_addr()?;
    let incoming = admit(accept_tcp(listener), limiter, |stream, lease| {
        Connection::new(MeteredSocket::new(stream, lease, TLS_CONNECTION_BYTES))
    });
    Ok((bound, incoming))
}

/// Yields the successful items of a stream and pauses after each error. An error never ends the stream.
struct Backoff<S> {
    inner: S,
    delay: Duration,
    pause: Option<Pin<Box<Sleep>>>,
    /// Whether the last attempt failed. Only the first of consecutive failures is logged.
    is_failing: bool,
}

impl<S> Backoff<S> {
    fn new(inner: S, delay: Duration) -> Backoff<S> {
        Backoff { inner, delay, pause: None, is_failing: false }
    }
}

impl<T, S: Stream<Item = io::Result<T>> + Unpin> Stream for Backoff<S> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            match ready!(self.inner.poll_next_unpin(cx)) {
                None => return Poll::Ready(None),
                Some(Ok(item)) => {
                    self.is_failing = false;
                    return Poll::Ready(Some(item));
                }
                Some(Err(error)) if is_connection_error(&error) => {}
                Some(Err(error)) => {
                    if !self.is_failing {
                        tracing::warn!(%error, "failed to accept a connection; retrying");
                    }
                    self.is_failing = true;
                    self.pause = Some(Box::pin(sleep(self.delay)));
                }
            }
        }
    }
}

/// Returns whether the error affects only one connection, so that the next `accept` may succeed.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset | ErrorKind::ConnectionRefused)
}

/// A stream whose reads fail if the preface or the first request does not arrive in time.
struct HandshakeTimeout<S> {
    stream: S,
    /// `None` once the first request has arrived.
    handshake: Option<Handshake>,
}

/// The progress of a connection toward its first request.
struct Handshake {
    deadline: Pin<Box<Sleep>>,
    /// The timeout for the first request, measured from the end of the preface.
    request_timeout: Duration,
    /// The number of bytes until the next frame header: the rest of the preface, or of the current frame.
    bytes_to_skip: usize,
    /// The bytes received so far of the next frame header.
    frame_header: Vec<u8>,
    is_protocol_known: bool,
    /// Set if the connection uses HTTP/1.
    http1: Option<Http1Head>,
}

/// Finds the end of an HTTP/1 request head, which is an empty line. Like the server, it skips leading empty lines and
/// accepts lines without a carriage return.
#[derive(Default)]
struct Http1Head {
    bytes: usize,
    has_content: bool,
    is_line_empty: bool,
}

impl Http1Head {
    /// Consumes the next bytes and returns whether the head ends within them. Fails if the head is too long.
    fn feed(&mut self, bytes: &[u8]) -> io::Result<bool> {
        for byte in bytes {
            self.bytes += 1;
            match byte {
                b'\n' if self.has_content && self.is_line_empty => return Ok(true),
                b'\n' => self.is_line_empty = true,
                b'\r' => {}
                _ => (self.has_content, self.is_line_empty) = (true, false),
            }
            if self.bytes > HEAD_BYTES_MAX {
                return Err(io::Error::new(ErrorKind::InvalidData, "the HTTP request headers are too large"));
            }
        }
        Ok(false)
    }
}

impl Handshake {
    /// Consumes the next bytes. Returns whether an HTTP/2 request starts, or an HTTP/1 request head ends, within them.
    /// Fails if that head is too long.
    fn feed(&mut self, mut bytes: &[u8]) -> io::Result<bool> {
        // The port for devices limits MQTT itself, and the other servers reject this byte at once.
        if !self.is_protocol_known && self.bytes_to_skip == PREFACE.len() && bytes.first() == Some(&MQTT_CONNECT) {
            return Ok(true);
        }
        while !bytes.is_empty() {
            if let Some(head) = &mut self.http1 {
                return head.feed(bytes);
            }
            if self.bytes_to_skip > 0 {
                let skipped = self.bytes_to_skip.min(bytes.len());
                if !self.is_protocol_known
                    && !PREFACE[PREFACE.len() - self.bytes_to_skip..].starts_with(&bytes[..skipped])
                {
                    self.is_protocol_known = true;
                    self.deadline = Box::pin(sleep(self.request_timeout));
                    self.http1 = Some(Http1Head::default());
                    continue;
                }
                self.bytes_to_skip -= skipped;
                bytes = &bytes[skipped..];
                if self.bytes_to_skip == 0 && !self.is_protocol_known {
                    self.is_protocol_known = true;
                    self.deadline = Box::pin(sleep(self.request_timeout));
                }
                continue;
            }
            let (header_bytes, rest) = bytes.split_at((FRAME_HEADER_BYTES - self.frame_header.len()).min(bytes.len()));
            self.frame_header.extend_from_slice(header_bytes);
            bytes = rest;
            if let [high, middle, low, kind, ..] = self.frame_header[..]
                && self.frame_header.len() == FRAME_HEADER_BYTES
            {
                if kind == HEADERS_FRAME_TYPE {
                    return Ok(true);
                }
                self.bytes_to_skip = u32::from_be_bytes([0, high, middle, low]) as usize;
                self.frame_header.clear();
            }
        }
        Ok(false)
    }
}

impl<S> HandshakeTimeout<S> {
    fn new(stream: S, preface_timeout: Duration, first_request_timeout: Duration) -> HandshakeTimeout<S> {
        let handshake = Handshake {
            deadline: Box::pin(sleep(preface_timeout)),
            request_timeout: first_request_timeout,
            bytes_to_skip: PREFACE.len(),
            frame_header: Vec::with_capacity(FRAME_HEADER_BYTES),
            is_protocol_known: false,
            http1: None,
        };
        HandshakeTimeout { stream, handshake: Some(handshake) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HandshakeTimeout<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        let Some(handshake) = &mut self.handshake else { return read };
        // Data that has already arrived counts, even if the deadline has passed.
        match handshake.feed(&buf.filled()[before..]) {
            Ok(true) => self.handshake = None,
            Ok(false) if read.is_pending() => {
                ready!(handshake.deadline.as_mut().poll(cx));
                let message = if handshake.is_protocol_known {
                    "timed out waiting for the first request"
                } else {
                    "timed out waiting for the HTTP handshake"
                };
                return Poll::Ready(Err(io::Error::new(ErrorKind::TimedOut, message)));
            }
            Ok(false) => {}
            Err(error) => {
                // A read that returns an error must not report any bytes.
                buf.set_filled(before);
                return Poll::Ready(Err(error));
            }
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HandshakeTimeout<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    use super::*;

    const LONG_TIMEOUT: Duration = Duration::from_secs(3600);
    /// A timeout that expires only if the test hangs.
    const TEST_TIMEOUT: Duration = Duration::from_secs(10);

    /// Checks the read that follows `sent`, with both timeouts already expired. `None` expects the read to stay
    /// pending.
    async fn check(sent: &[u8], expected: Option<ErrorKind>) {
        let (mut near, far) = tokio::io::duplex(1 << 10);
        let mut far = HandshakeTimeout::new(far, Duration::ZERO, Duration::ZERO);
        near.write_all(sent).await.unwrap();
        // Read byte by byte, as from a slow client. Data that has arrived is readable regardless of the timeout.
        for _ in sent {
            far.read_u8().await.unwrap();
        }
        if expected.is_none() {
            // If a timer were still armed, it would expire during this sleep.
            sleep(Duration::from_millis(2)).await;
        }
        let next = async { far.read_u8().await.unwrap_err().kind() };
        let actual = match expected {
            Some(_) => timeout(TEST_TIMEOUT, next).await.ok(),
            None => next.now_or_never(),
        };
        assert_eq!(actual, expected, "{} bytes", sent.len());
    }

    #[tokio::test]
    async fn closes_connection_without_preface_or_request() {
        let preface = PREFACE;
        // A six-byte SETTINGS frame, its acknowledgement, and a HEADERS frame.
        let settings = [0, 0, 6, 4, 0, 0, 0, 0, 0, 1, 1, 1, 1, 1, 1];
        let settings_ack = [0, 0, 0, 4, 1, 0, 0, 0, 0];
        let request = [0, 0, 1, HEADERS_FRAME_TYPE, 4, 0, 0, 0, 1];
        let full_handshake = [preface, &settings, &settings_ack, &request].concat();
        for length in 0..full_handshake.len() {
            check(&full_handshake[..length], Some(ErrorKind::TimedOut)).await;
        }
        check(&full_handshake, None).await;
        check(&[&full_handshake[..], b"x"].concat(), None).await;
        // "P" is a prefix of both POST and the HTTP/2 preface.
        check(b"P", Some(ErrorKind::TimedOut)).await;
        let get = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n";
        for length in 0..get.len() {
            check(&get[..length], Some(ErrorKind::TimedOut)).await;
        }
        check(get, None).await;
        check(b"POST / HTTP/1.1\r\n\r\n12", None).await;
        check(b"\r\n\r\nGET / HTTP/1.1\r\n", Some(ErrorKind::TimedOut)).await;
        check(b"\r\n\r\nGET / HTTP/1.1\nhost: x\n\n", None).await;
        let (_near, far) = tokio::io::duplex(1);
        assert!(
            HandshakeTimeout::new(far, LONG_TIMEOUT, LONG_TIMEOUT).read_u8().now_or_never().is_none(),
            "the timeout has not expired"
        );
    }

    #[tokio::test]
    async fn rejects_oversized_request_head() {
        let (mut near, far) = tokio::io::duplex(1 << 20);
        near.write_all(&[b'x'; HEAD_BYTES_MAX + 1]).await.unwrap();
        let mut far = HandshakeTimeout::new(far, LONG_TIMEOUT, LONG_TIMEOUT);
        let read_result = timeout(TEST_TIMEOUT, far.read_to_end(&mut Vec::new()))
            .await
            .expect("the read fails instead of waiting for more data");
        assert_eq!(read_result.unwrap_err().kind(), ErrorKind::InvalidData);
    }

    #[tokio::test]
    async fn backs_off_except_after_connection_errors() {
        let first_item_after_errors = |kind: ErrorKind, delay: Duration| {
            let mut results = [Ok(7), Err(kind), Err(kind)].into_iter().rev().fuse();
            let inner =
                stream::poll_fn(move |_| Poll::Ready(results.next().map(|result| result.map_err(io::Error::from))));
            async move { Backoff::new(inner, delay).next().await }
        };
        assert_eq!(
            first_item_after_errors(ErrorKind::Other, LONG_TIMEOUT).now_or_never(),
            None,
            "the stream pauses after an error"
        );
        assert_eq!(
            first_item_after_errors(ErrorKind::Other, Duration::ZERO).await,
            Some(7),
            "the stream resumes after the pause"
        );
        assert_eq!(first_item_after_errors(ErrorKind::ConnectionAborted, LONG_TIMEOUT).now_or_never(), Some(Some(7)));
    }
}
