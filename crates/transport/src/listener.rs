//! What arrives at a TCP listener, and how long it may be nothing.
//!
//! A connection costs a descriptor, and a process has few: 1,024 as a rule. Health checks and scanners connect and stay
//! silent, and the probes of HTTP/2 reach only who has begun to speak it. So who does not say its first words in time
//! is let go here, and so is who then asks for nothing; from then on the server's probes watch it, and
//! [`crate::connection_limiter`] says who stays when there are too many. Where descriptors are used up all the same,
//! taking the next connection fails at once, and again as often as it is tried: then there is a pause before each try.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{Stream, StreamExt, stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Sleep, sleep};

use crate::coalescing::Coalescing;
use crate::connection_limiter::ConnectionLimiter;
use crate::connector::{Connection, Incoming, Tcp, set_up};

/// How long the first words of a connection may take. They are sent with the first packet, so this is for slow networks
/// and busy hosts; longer lets silent connections hold descriptors for longer.
pub const FIRST_WORDS_MAX: Duration = Duration::from_secs(5);
/// How long a connection may be there before it asks for something. Clients connect when they do, and again if they
/// find themselves let go; longer lets idle ones hold descriptors for longer.
pub const FIRST_REQUEST_MAX: Duration = Duration::from_secs(30);
/// What every HTTP/2 connection begins with. Whoever says anything else speaks HTTP/1.
const FIRST_WORDS: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The longest head of a request over HTTP/1. The server would keep 400 KiB of one that does not end.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// What each frame begins with: three bytes for the length of the rest, one for its kind, five more (RFC 9113, 4.1).
const FRAME_HEAD_BYTES: usize = 9;
/// The kind of a frame that a request begins with.
const HEADERS: u8 = 1;
/// The pause after a connection could not be taken. Longer lets the others wait when there is room again.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

/// How often a port that is taken is tried, and the pause in between: two seconds in all.
const BIND_TRIES: u32 = 20;
const BIND_PAUSE: Duration = Duration::from_millis(100);

/// Where a node listens: TCP, or a simulated network.
pub trait Listener: Send + Sync {
    /// Listens at an address such as `127.0.0.1:60051`; port 0 is any that is free. Gives what arrives, as far as there
    /// are places for it, and the address that it has become.
    fn listen(
        &self,
        address: String,
        places: Arc<ConnectionLimiter>,
    ) -> BoxFuture<'static, io::Result<(SocketAddr, Incoming)>>;
}

impl Listener for Tcp {
    fn listen(
        &self,
        address: String,
        places: Arc<ConnectionLimiter>,
    ) -> BoxFuture<'static, io::Result<(SocketAddr, Incoming)>> {
        Box::pin(async move {
            let listener = bind(&address).await?;
            Ok((listener.local_addr()?, tcp_incoming(listener, places)))
        })
    }
}

/// Listens on the address. A port that is taken is tried again for a while: the customary ports of the overlay lie in
/// the range from which systems take ports for outgoing connections, so one may be in use for a moment by anybody.
async fn bind(address: &str) -> io::Result<TcpListener> {
    let mut tries = BIND_TRIES;
    loop {
        tries -= 1;
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse && tries > 0 => sleep(BIND_PAUSE).await,
            bound => return bound,
        }
    }
}

/// What arrives at the listener, without Nagle's delay: tonic's own setting does not reach a listener passed in.
pub fn tcp_incoming(listener: TcpListener, places: Arc<ConnectionLimiter>) -> Incoming {
    let accepted = stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some));
    let set_up = |accepted: io::Result<(TcpStream, SocketAddr)>| {
        let (stream, address) = accepted?;
        // It went away while it waited: no reason to pause.
        set_up(&stream).map_err(|error| io::Error::new(ErrorKind::ConnectionAborted, error))?;
        Ok((stream, address))
    };
    placed(accepted.map(set_up), places)
}

/// Those of the connections that find a place. Who finds none is let go at once, and so is who does not speak in time.
pub fn placed<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    accepted: impl Stream<Item = io::Result<(S, SocketAddr)>> + Unpin + Send + 'static,
    places: Arc<ConnectionLimiter>,
) -> Incoming {
    let placed = Backoff::new(accepted, ACCEPT_PAUSE).filter_map(move |(stream, address)| {
        let place = places.take(address.ip());
        let stream = HandshakeTimeout::new(Coalescing::new(stream), FIRST_WORDS_MAX, FIRST_REQUEST_MAX);
        std::future::ready(place.map(|place| Ok(Connection::new(stream).from_host(address, place))))
    });
    Box::pin(placed)
}

/// The successes of a stream that may fail for a while, with a pause after each failure. It never ends.
struct Backoff<S> {
    inner: S,
    length: Duration,
    pause: Option<Pin<Box<Sleep>>>,
    /// Whether the last try failed, which is told once.
    is_failing: bool,
}

impl<S> Backoff<S> {
    fn new(inner: S, length: Duration) -> Backoff<S> {
        Backoff { inner, length, pause: None, is_failing: false }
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
                Some(Ok(taken)) => {
                    self.is_failing = false;
                    return Poll::Ready(Some(taken));
                }
                Some(Err(error)) if is_of_one_connection(&error) => {}
                Some(Err(error)) => {
                    if !self.is_failing {
                        tracing::warn!(%error, "no connection can be taken; trying on");
                    }
                    self.is_failing = true;
                    self.pause = Some(Box::pin(sleep(self.length)));
                }
            }
        }
    }
}

/// Whether it went away while it waited: the next one may be well.
fn is_of_one_connection(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset | ErrorKind::ConnectionRefused)
}

/// A stream that fails to be read if its first words, or its first request, do not come in time.
struct HandshakeTimeout<S> {
    stream: S,
    /// Until both are here.
    awaited: Option<Handshake>,
}

/// What is waited for, and how far it has come.
struct Handshake {
    time: Pin<Box<Sleep>>,
    /// From the first words on.
    time_for_request: Duration,
    /// Bytes before the next frame: of the first words, then of the frame that is being read.
    before_frame: usize,
    /// What is here of the next frame's head.
    head: Vec<u8>,
    has_spoken: bool,
    /// Over HTTP/1.
    text: Option<TextHead>,
}

/// The head of a request over HTTP/1, as far as it is here. It ends with an empty line; those before it are passed
/// over, and a line may end without its carriage return, as the server reads it too.
#[derive(Default)]
struct TextHead {
    bytes: usize,
    has_words: bool,
    is_line_empty: bool,
}

impl TextHead {
    /// Whether it ends within these bytes, which came next. Fails if it is too long.
    fn hear(&mut self, bytes: &[u8]) -> io::Result<bool> {
        for byte in bytes {
            self.bytes += 1;
            match byte {
                b'\n' if self.has_words && self.is_line_empty => return Ok(true),
                b'\n' => self.is_line_empty = true,
                b'\r' => {}
                _ => (self.has_words, self.is_line_empty) = (true, false),
            }
            if self.bytes > HEAD_BYTES_MAX {
                return Err(io::Error::new(ErrorKind::InvalidData, "the head of a request is too long"));
            }
        }
        Ok(false)
    }
}

impl Handshake {
    /// Whether a request begins within these bytes, which came next; over HTTP/1, whether its head ends there. Fails if
    /// that is too long.
    fn hear(&mut self, mut bytes: &[u8]) -> io::Result<bool> {
        while !bytes.is_empty() {
            if let Some(text) = &mut self.text {
                return text.hear(bytes);
            }
            if self.before_frame > 0 {
                let passed = self.before_frame.min(bytes.len());
                if !self.has_spoken
                    && !FIRST_WORDS[FIRST_WORDS.len() - self.before_frame..].starts_with(&bytes[..passed])
                {
                    self.has_spoken = true;
                    self.time = Box::pin(sleep(self.time_for_request));
                    self.text = Some(TextHead::default());
                    continue;
                }
                self.before_frame -= passed;
                bytes = &bytes[passed..];
                if self.before_frame == 0 && !self.has_spoken {
                    self.has_spoken = true;
                    self.time = Box::pin(sleep(self.time_for_request));
                }
                continue;
            }
            let (of_head, rest) = bytes.split_at((FRAME_HEAD_BYTES - self.head.len()).min(bytes.len()));
            self.head.extend_from_slice(of_head);
            bytes = rest;
            if let [high, middle, low, kind, ..] = self.head[..]
                && self.head.len() == FRAME_HEAD_BYTES
            {
                if kind == HEADERS {
                    return Ok(true);
                }
                self.before_frame = u32::from_be_bytes([0, high, middle, low]) as usize;
                self.head.clear();
            }
        }
        Ok(false)
    }
}

impl<S> HandshakeTimeout<S> {
    fn new(stream: S, first_words: Duration, first_request: Duration) -> HandshakeTimeout<S> {
        let awaited = Handshake {
            time: Box::pin(sleep(first_words)),
            time_for_request: first_request,
            before_frame: FIRST_WORDS.len(),
            head: Vec::with_capacity(FRAME_HEAD_BYTES),
            has_spoken: false,
            text: None,
        };
        HandshakeTimeout { stream, awaited: Some(awaited) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HandshakeTimeout<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        let Some(awaited) = &mut self.awaited else { return read };
        // What is here counts, however late it is looked at.
        match awaited.hear(&buf.filled()[before..]) {
            Ok(true) => self.awaited = None,
            Ok(false) if read.is_pending() => {
                ready!(awaited.time.as_mut().poll(cx));
                let what = if awaited.has_spoken { "it asked for nothing" } else { "it did not begin to speak HTTP" };
                return Poll::Ready(Err(io::Error::new(ErrorKind::TimedOut, what)));
            }
            Ok(false) => {}
            Err(error) => {
                // Whoever hears of an error takes nothing as read.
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

    const LONG: Duration = Duration::from_secs(3600);
    /// Who waits so long waits for ever.
    const PATIENCE: Duration = Duration::from_secs(10);

    /// How reading goes on after a client has said this, with no time left for more: `None` if it waits for more.
    async fn check(said: &[u8], expected: Option<ErrorKind>) {
        let (mut near, far) = tokio::io::duplex(1 << 10);
        let mut far = HandshakeTimeout::new(far, Duration::ZERO, Duration::ZERO);
        near.write_all(said).await.unwrap();
        // Byte by byte, as slow ones send; what was said is read whatever the time is.
        for _ in said {
            far.read_u8().await.unwrap();
        }
        if expected.is_none() {
            // Nothing is waited for: a timer that is still there would now be over.
            sleep(Duration::from_millis(2)).await;
        }
        let next = async { far.read_u8().await.unwrap_err().kind() };
        let found = match expected {
            Some(_) => timeout(PATIENCE, next).await.ok(),
            None => next.now_or_never(),
        };
        assert_eq!(found, expected, "{} bytes", said.len());
    }

    #[tokio::test]
    async fn who_does_not_speak_or_asks_for_nothing_is_let_go() {
        let words = FIRST_WORDS;
        // A frame of settings with six bytes, one that acknowledges, and one that begins a request.
        let (settings, settled) = ([0, 0, 6, 4, 0, 0, 0, 0, 0, 1, 1, 1, 1, 1, 1], [0, 0, 0, 4, 1, 0, 0, 0, 0]);
        let request = [0, 0, 1, HEADERS, 4, 0, 0, 0, 1];
        let all = [words, &settings, &settled, &request].concat();
        for said in 0..all.len() {
            check(&all[..said], Some(ErrorKind::TimedOut)).await;
        }
        check(&all, None).await;
        check(&[&all[..], b"x"].concat(), None).await;
        // POST begins as the first words do.
        check(b"P", Some(ErrorKind::TimedOut)).await;
        let get = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n";
        for said in 0..get.len() {
            check(&get[..said], Some(ErrorKind::TimedOut)).await;
        }
        check(get, None).await;
        check(b"POST / HTTP/1.1\r\n\r\n12", None).await;
        check(b"\r\n\r\nGET / HTTP/1.1\r\n", Some(ErrorKind::TimedOut)).await;
        check(b"\r\n\r\nGET / HTTP/1.1\nhost: x\n\n", None).await;
        let (_near, far) = tokio::io::duplex(1);
        assert!(HandshakeTimeout::new(far, LONG, LONG).read_u8().now_or_never().is_none(), "there is time");
    }

    #[tokio::test]
    async fn a_head_that_does_not_end_is_refused() {
        let (mut near, far) = tokio::io::duplex(1 << 20);
        near.write_all(&[b'x'; HEAD_BYTES_MAX + 1]).await.unwrap();
        let mut far = HandshakeTimeout::new(far, LONG, LONG);
        let ended = timeout(PATIENCE, far.read_to_end(&mut Vec::new())).await.expect("it waits for more");
        assert_eq!(ended.unwrap_err().kind(), ErrorKind::InvalidData);
    }

    #[tokio::test]
    async fn after_a_failure_there_is_a_pause_unless_it_was_of_one_connection() {
        let tries = |kind: ErrorKind, length: Duration| {
            let mut left = [Ok(7), Err(kind), Err(kind)].into_iter().rev().fuse();
            let inner = stream::poll_fn(move |_| Poll::Ready(left.next().map(|one| one.map_err(io::Error::from))));
            async move { Backoff::new(inner, length).next().await }
        };
        assert_eq!(tries(ErrorKind::Other, LONG).now_or_never(), None, "it waits");
        assert_eq!(tries(ErrorKind::Other, Duration::ZERO).await, Some(7), "and goes on");
        assert_eq!(tries(ErrorKind::ConnectionAborted, LONG).now_or_never(), Some(Some(7)));
    }
}
