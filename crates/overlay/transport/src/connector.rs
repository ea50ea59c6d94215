//! Byte-stream connections for gRPC. The same transport runs over TCP, an in-process pipe or a simulated network.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use overlay_host::os;
use socket2::TcpKeepalive;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tonic::transport::server::Connected;

use crate::connection_limiter::ConnectionLease;
use crate::interleaving::UNSENT_BYTES_MAX;

/// The number of bytes that a connection may transfer before it yields to other tasks on its thread.
///
/// Without this, a connection that receives data faster than it is processed would monopolize the thread, delaying
/// small messages on other connections by tens of milliseconds. A smaller value causes more task switches; this one
/// yields about every 100 µs.
const YIELD_BYTES: usize = 256 << 10;

/// Writes of at least this size are sent immediately.
///
/// A smaller write first yields to other ready tasks if at least `BATCHED_READ_BYTES` have been read since the last
/// write. In that case several requests arrived together, and sending their responses together saves system calls and
/// remote wake-ups. The response to a single small request is never delayed, because a yield can take milliseconds when
/// other connections are busy.
const IMMEDIATE_WRITE_BYTES: usize = 16 << 10;
const BATCHED_READ_BYTES: usize = 512;

/// The kernel buffer size for each direction of a loopback connection.
///
/// Other connections use the system's sizing, which covers the data in flight on a long path. Loopback has no data in
/// flight, so its buffers (otherwise up to tens of megabytes) hold only unread bytes, behind which small messages must
/// wait. A smaller value causes more context switches between the two ends.
pub(super) const LOOPBACK_BUFFER_BYTES: usize = 1 << 20;

/// The idle time before the first TCP keepalive probe, and the interval between probes. By default, systems give up
/// after nine probes.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Either end of a connection.
pub struct Connection {
    stream: Pin<Box<dyn Duplex>>,
    caller: Caller,
    /// The number of bytes transferred since the last yield.
    bytes_since_yield: usize,
    /// The number of bytes read since the last write.
    bytes_read_since_write: usize,
    /// Whether the pending write has already yielded to let other tasks add to it.
    write_has_yielded: bool,
    /// Called whenever data arrives.
    on_read: Option<Box<dyn Fn() + Send>>,
    /// The end of an incoming stream or its error, while it is withheld from the reader.
    end: Option<io::Result<()>>,
    /// The bytes that are read before the rest of the stream.
    unread: Bytes,
    _no_request: Option<NoRequestGuard>,
}

/// Runs a callback when it is dropped, unless a request has begun on its connection.
struct NoRequestGuard {
    lease: ConnectionLease,
    callback: Box<dyn Fn() + Send>,
}

impl Drop for NoRequestGuard {
    fn drop(&mut self) {
        if !self.lease.writes().has_had_request() {
            (self.callback)();
        }
    }
}

/// The remote end of an incoming connection, as far as it is known.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    pub host: Option<IpAddr>,
    /// The caller's TCP port; 0 for other transports.
    pub port: u16,
    pub lease: Option<ConnectionLease>,
    pub is_over_unix_socket: bool,
}

impl Caller {
    /// Returns whether the connection comes over a network.
    pub fn is_remote(&self) -> bool {
        self.host.is_some_and(|host| !host.to_canonical().is_loopback())
    }
}

trait Duplex: AsyncRead + AsyncWrite + Send {}
impl<T: AsyncRead + AsyncWrite + Send> Duplex for T {}

impl Connection {
    /// Wraps any byte stream.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Connection {
        Connection {
            stream: Box::pin(stream),
            caller: Caller::default(),
            bytes_since_yield: 0,
            bytes_read_since_write: 0,
            write_has_yielded: false,
            on_read: None,
            end: None,
            unread: Bytes::new(),
            _no_request: None,
        }
    }

    /// Sets a callback that runs whenever data arrives.
    pub fn with_read_callback(mut self, on_read: impl Fn() + Send + 'static) -> Connection {
        self.on_read = Some(Box::new(on_read));
        self
    }

    /// Sets a callback that runs if an incoming connection ends without a request that the HTTP server could parse.
    pub fn with_no_request_callback(mut self, callback: impl Fn() + Send + 'static) -> Connection {
        self._no_request =
            self.caller.lease.clone().map(|lease| NoRequestGuard { lease, callback: Box::new(callback) });
        self
    }

    /// Records the caller's address and the connection's lease.
    pub fn with_caller(self, address: SocketAddr, lease: ConnectionLease) -> Connection {
        let mut connection = self.with_remote_address(address);
        connection.caller.lease = Some(lease);
        connection
    }

    /// Records the address of the other end. That of an outgoing connection is its caller's once it is reversed.
    pub fn with_remote_address(mut self, address: SocketAddr) -> Connection {
        self.caller.host = Some(address.ip());
        self.caller.port = address.port();
        self
    }

    /// Takes an incoming connection out of the connection limiter, so that this node can make calls on it.
    pub fn into_outgoing(mut self) -> Connection {
        if let Some(lease) = self.caller.lease.take() {
            lease.release_slot();
        }
        self
    }

    /// Returns the remote end of an incoming connection.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Waits for the next byte, and leaves it to be read.
    pub async fn peek(&mut self) -> io::Result<u8> {
        let byte = self.read_u8().await?;
        self.unread(&[byte]);
        Ok(byte)
    }

    /// Puts bytes before those that are yet to be read.
    pub fn unread(&mut self, bytes: &[u8]) {
        self.unread = [bytes, &self.unread[..]].concat().into();
    }

    /// Marks the connection as having arrived over a Unix socket.
    pub fn over_unix_socket(mut self) -> Connection {
        self.caller.is_over_unix_socket = true;
        self
    }

    /// Yields to other tasks once `YIELD_BYTES` have been transferred.
    fn poll_yield(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.bytes_since_yield < YIELD_BYTES {
            return Poll::Ready(());
        }
        self.bytes_since_yield = 0;
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Yields once before a small write if other tasks may have responses to add to it.
    fn poll_batch_write(&mut self, bytes: usize, cx: &mut Context<'_>) -> Poll<()> {
        self.write_has_yielded = !self.write_has_yielded
            && bytes < IMMEDIATE_WRITE_BYTES
            && self.bytes_read_since_write >= BATCHED_READ_BYTES;
        match self.write_has_yielded {
            true => pin!(tokio::task::yield_now()).poll(cx),
            false => Poll::Ready(()),
        }
    }

    /// Fails if the connection has been evicted. Writes check this too, because a stalled client leaves the connection
    /// blocked on a write.
    fn check_evicted(&self, cx: &mut Context<'_>) -> io::Result<()> {
        self.caller.lease.as_ref().map_or(Ok(()), |lease| lease.check_evicted(cx))
    }

    /// Reports the withheld end of the stream once every received write has a response. See [`crate::received_writes`].
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(lease) = &self.caller.lease {
            ready!(lease.writes().poll_answered(cx));
            // The server would discard the response that it is about to send.
            if self.write_has_yielded && lease.writes().is_latest_request() {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        Poll::Ready(self.end.take().unwrap_or(Ok(())))
    }

    /// Reports `success` if the response to a write cannot be sent because the client has hung up. The server then
    /// reads the requests that the client has sent after it.
    fn ignore_hang_up<T>(&self, result: Poll<io::Result<T>>, success: T) -> Poll<io::Result<T>> {
        let Poll::Ready(Err(error)) = &result else { return result };
        let has_hung_up = matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset);
        let is_write = self.caller.lease.as_ref().is_some_and(|lease| lease.writes().is_latest_request());
        if has_hung_up && is_write { Poll::Ready(Ok(success)) } else { result }
    }

    fn record_sent<T>(&self, result: &Poll<io::Result<T>>, bytes: fn(&T) -> usize) {
        if let Some(lease) = &self.caller.lease
            && self.caller.is_remote()
        {
            lease.send_meter().record(match result {
                Poll::Ready(result) => Poll::Ready(result.as_ref().map_or(0, bytes)),
                Poll::Pending => Poll::Pending,
            });
        }
    }

    fn record_transfer(&mut self, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        match &result {
            Poll::Ready(Ok(bytes)) => self.bytes_since_yield += bytes,
            // The stream is not ready, so other tasks will run anyway.
            _ => self.bytes_since_yield = 0,
        }
        result
    }
}

impl Drop for Connection {
    /// Keeps the connection open if it has been [upgraded](crate::upgrade).
    fn drop(&mut self) {
        let successor = self.caller.lease.as_ref().and_then(|lease| lease.successor().lock().take());
        if let Some(successor) = successor {
            // Without a receiver, the connection closes after all.
            let _ = successor.send(std::mem::replace(self, Connection::new(tokio::io::empty())));
        }
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("host", &self.caller.host).finish_non_exhaustive()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_yield(cx));
        self.check_evicted(cx)?;
        if !self.unread.is_empty() {
            let count = self.unread.len().min(buf.remaining());
            buf.put_slice(&self.unread.split_to(count));
            return Poll::Ready(Ok(()));
        }
        if self.end.is_some() {
            return self.poll_end(cx);
        }
        let before = buf.filled().len();
        let read = self.stream.as_mut().poll_read(cx, buf).map_ok(|()| buf.filled().len() - before);
        if let (Some(callback), Poll::Ready(Ok(1..))) = (&self.on_read, &read) {
            callback();
        }
        if self.caller.lease.is_some()
            && buf.remaining() > 0
            && let Poll::Ready(end @ (Ok(0) | Err(_))) = read
        {
            // The server must start the request that it has read before it sees the end.
            self.end = Some(end.map(drop));
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.record_transfer(read).map_ok(|bytes| self.bytes_read_since_write += bytes)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_yield(cx));
        self.check_evicted(cx)?;
        ready!(self.poll_batch_write(buf.len(), cx));
        let written = self.stream.as_mut().poll_write(cx, buf);
        self.record_sent(&written, |bytes| *bytes);
        let written = self.ignore_hang_up(written, buf.len());
        self.bytes_read_since_write = 0;
        self.record_transfer(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_evicted(cx)?;
        let flushed = self.stream.as_mut().poll_flush(cx);
        self.record_sent(&flushed, |()| 0);
        self.ignore_hang_up(flushed, ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_yield(cx));
        self.check_evicted(cx)?;
        let bytes = buffers.iter().map(|buffer| buffer.len()).sum();
        ready!(self.poll_batch_write(bytes, cx));
        let written = self.stream.as_mut().poll_write_vectored(cx, buffers);
        self.record_sent(&written, |bytes| *bytes);
        let written = self.ignore_hang_up(written, bytes);
        self.bytes_read_since_write = 0;
        self.record_transfer(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

/// Opens connections to addresses such as `127.0.0.1:60051`.
pub trait Connector: Send + Sync {
    /// Opens a new connection.
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>>;

    /// Returns whether connections use TLS where they leave the host.
    fn is_encrypted(&self) -> bool {
        false
    }
}

/// Connects over TCP with Nagle's algorithm disabled, because it adds 40 ms per message pair.
pub struct Tcp;

impl Connector for Tcp {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        Box::pin(async move {
            let (stream, remote_address) = dial_node(&address).await?;
            Ok(Connection::new(stream).with_remote_address(remote_address))
        })
    }
}

/// Connects to the first reachable host that `address` resolves to.
pub async fn dial(address: &str) -> io::Result<TcpStream> {
    let mut last_error = io::Error::new(ErrorKind::NotFound, format!("could not resolve {address}"));
    for address in lookup_host(address).await? {
        let connected = async { os::tcp_socket(address)?.connect(address).await };
        match connected.await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Dials a node, and returns the configured socket with the node's IP address.
pub(super) async fn dial_node(address: &str) -> io::Result<(TcpStream, SocketAddr)> {
    let stream = dial(address).await?;
    configure_socket(&stream)?;
    // This end serves the scans if the connection is reversed.
    shorten_send_queue(&stream);
    let remote_address = stream.peer_addr()?;
    Ok((stream, remote_address))
}

/// Limits the unsent bytes of a connection that leaves the host; see [`crate::interleaving`].
pub(super) fn shorten_send_queue(stream: &TcpStream) {
    if !is_loopback(stream) {
        os::limit_unsent_bytes(stream, UNSENT_BYTES_MAX);
    }
}

fn is_loopback(stream: &TcpStream) -> bool {
    // A connection that was reset has no peer, but may still hold a complete write.
    stream.peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback())
}

/// Sets the socket options that both ends use.
pub(super) fn configure_socket(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    // HTTP/2 has its own keepalive, but HTTP/1 needs this to detect a dead peer. If it cannot be set, TCP still detects
    // that eventually.
    let _ = socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL));
    if is_loopback(stream) {
        // Linux doubles the requested size, up to its own limit. On failure, the system defaults apply.
        let _ = socket.set_send_buffer_size(LOOPBACK_BUFFER_BYTES / 2);
        let _ = socket.set_recv_buffer_size(LOOPBACK_BUFFER_BYTES / 2);
    }
    Ok(())
}

/// A stream of incoming connections.
pub type Incoming = BoxStream<'static, io::Result<Connection>>;

/// The connector that all outgoing connections of a process share.
pub type SharedConnector = Arc<dyn Connector>;

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Mutex;

    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Concurrent responses are sent in one write if their requests arrived together.
    #[tokio::test]
    async fn batches_responses_to_batched_requests() {
        for (received, expected) in
            [(BATCHED_READ_BYTES, &["one two three"][..]), (BATCHED_READ_BYTES - 1, &["one ", "two three"])]
        {
            let writes = Arc::default();
            let mut connection = Connection::new(RecordingStream(Arc::clone(&writes)));
            connection.read_exact(&mut vec![0; received]).await.unwrap();
            let shared = Arc::new(Mutex::new((connection, Vec::new())));
            // As in an HTTP/2 connection, each task appends to a shared buffer and one writer sends all of it.
            let add = |bytes: &'static [u8]| {
                let shared = Arc::clone(&shared);
                tokio::spawn(async move { shared.lock().unwrap().1.extend_from_slice(bytes) })
            };
            let write = || {
                let shared = Arc::clone(&shared);
                tokio::spawn(poll_fn(move |cx| {
                    let (connection, buffered) = &mut *shared.lock().unwrap();
                    let written = ready!(Pin::new(connection).poll_write(cx, buffered)).unwrap();
                    assert_eq!(written, buffered.len());
                    buffered.clear();
                    Poll::Ready(())
                }))
            };
            let first = [add(b"one "), write(), add(b"two "), add(b"three")];
            for task in first {
                task.await.unwrap();
            }
            if !shared.lock().unwrap().1.is_empty() {
                write().await.unwrap();
            }
            assert_eq!(*writes.lock().unwrap(), expected, "{received} bytes received");
        }
        let mut connection = Connection::new(RecordingStream(Arc::default()));
        connection.read_exact(&mut vec![0; BATCHED_READ_BYTES]).await.unwrap();
        let large = vec![b'x'; IMMEDIATE_WRITE_BYTES];
        let immediate = poll_fn(|cx| Pin::new(&mut connection).poll_write(cx, &large)).now_or_never();
        assert_eq!(immediate.expect("a large write is not delayed").unwrap(), large.len());
    }

    /// A node can listen on the local port of an outgoing connection, both while it is open and after it closes.
    #[cfg_attr(windows, ignore = "Windows cannot share the port of an open connection safely")]
    #[tokio::test]
    async fn outgoing_port_remains_bindable() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let outgoing = dial(&listener.local_addr().unwrap().to_string()).await.unwrap();
        let local_address = outgoing.local_addr().unwrap();
        drop(TcpListener::bind(local_address).await.expect("the port can be bound while the connection is open"));
        // The side that closes first keeps the port in TIME_WAIT for a minute.
        drop(outgoing);
        assert_eq!(listener.accept().await.unwrap().0.read(&mut [0]).await.unwrap(), 0);
        TcpListener::bind(local_address).await.expect("the port can be bound after the connection has closed");
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "other systems discard received data on a reset")]
    async fn connection_that_was_reset_while_queued_is_still_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut outgoing = dial(&listener.local_addr().unwrap().to_string()).await.unwrap();
        outgoing.write_all(b"air v=1").await.unwrap();
        socket2::SockRef::from(&outgoing).set_linger(Some(Duration::ZERO)).unwrap();
        drop(outgoing);
        let (mut incoming, _) = listener.accept().await.unwrap();
        configure_socket(&incoming).unwrap();
        let mut received = [0; 7];
        incoming.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"air v=1");
    }

    /// A stream that records each write and is always readable.
    struct RecordingStream(Arc<Mutex<Vec<String>>>);

    impl AsyncWrite for RecordingStream {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            self.0.lock().unwrap().push(String::from_utf8_lossy(buf).into_owned());
            Poll::Ready(Ok(buf.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncRead for RecordingStream {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            buf.put_slice(&vec![0; buf.remaining()]);
            Poll::Ready(Ok(()))
        }
    }

    /// A connection that always has data yields to other tasks without losing any bytes.
    #[tokio::test]
    async fn busy_connection_yields() {
        let data: Vec<u8> = (0..4 * YIELD_BYTES).map(|byte| byte as u8).collect();
        let (near, far) = tokio::io::duplex(data.len() + 3);
        let mut near = Connection::new(near);
        let mut far = Connection::new(far);
        let count_yields = |mut transfer: Pin<Box<dyn Future<Output = ()> + '_>>| {
            (0..).take_while(|_| transfer.as_mut().now_or_never().is_none()).take(100).count()
        };
        // A single write may transfer all the data, so only one yield is guaranteed.
        let write_yields = count_yields(Box::pin(async {
            near.write_all(&data).await.expect("the write succeeds");
            near.write_all(b"end").await.expect("the write succeeds");
        }));
        assert!((1..100).contains(&write_yields), "{write_yields} yields");
        let mut received = vec![0; data.len() + 3];
        let read_yields = count_yields(Box::pin(async {
            for part in received.chunks_mut(YIELD_BYTES / 4) {
                far.read_exact(part).await.expect("the read succeeds");
            }
        }));
        assert!((3..100).contains(&read_yields), "{read_yields} yields");
        assert!(received[..data.len()] == data && received[data.len()..] == *b"end");
    }
}
