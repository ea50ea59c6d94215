//! Limits the kernel's send buffer of a visitor's socket, and charges its buffers to the [`crate::visitor_budget`].
//!
//! The kernel, TLS and HTTP do not report the sizes of their buffers, so the charges are estimated from the traffic.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::connection_limiter::{ConnectionLease, VisitorCharge};
use crate::connector::{LOOPBACK_BUFFER_BYTES, shorten_send_queue};

/// The charges for a silent connection: its socket and task, and with TLS also the session and its read buffer.
pub(crate) const PLAIN_CONNECTION_BYTES: usize = 24 << 10;
pub(crate) const TLS_CONNECTION_BYTES: usize = 128 << 10;
/// The kernel's send buffer of a visitor, which would otherwise grow to megabytes.
const SEND_BUFFER_BYTES: usize = 128 << 10;
/// The output from which that limit applies. A handshake is smaller, so other clients keep the system's sizing.
const SMALL_OUTPUT_BYTES: usize = 16 << 10;
/// The charge while a write is blocked: the write buffers of TLS and HTTP fill, and so may the kernel's receive buffer.
const BLOCKED_BYTES: usize = 1 << 20;
/// The most input that the HTTP server buffers between calls.
const IDLE_INPUT_BYTES_MAX: usize = 512 << 10;
/// The time in which a visitor must read the rest of the send buffer after the server has closed the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// An accepted TCP connection, below TLS.
pub(crate) struct MeteredSocket {
    /// `None` only while it is dropped.
    stream: Option<TcpStream>,
    lease: ConnectionLease,
    charge: VisitorCharge,
    base_bytes: usize,
    input_bytes: usize,
    output_bytes: usize,
    is_blocked: bool,
    has_small_buffer: bool,
    is_link: bool,
}

impl MeteredSocket {
    /// Makes the connection a visitor, which costs `base_bytes` while it is silent.
    pub fn new(stream: TcpStream, lease: ConnectionLease, base_bytes: usize) -> MeteredSocket {
        lease.begin_visit();
        MeteredSocket {
            stream: Some(stream),
            charge: lease.charge_visitor(base_bytes),
            lease,
            base_bytes,
            input_bytes: 0,
            output_bytes: 0,
            is_blocked: false,
            has_small_buffer: false,
            is_link: false,
        }
    }

    fn stream(&mut self) -> &mut TcpStream {
        self.stream.as_mut().expect("only drop takes the stream")
    }

    fn update_charge(&mut self) {
        if !self.lease.is_visitor() {
            return;
        }
        if self.lease.is_idle() {
            self.input_bytes = self.input_bytes.min(IDLE_INPUT_BYTES_MAX);
        }
        let blocked_bytes = if self.is_blocked { BLOCKED_BYTES } else { 0 };
        self.charge.resize(self.base_bytes + self.input_bytes + self.output_bytes + blocked_bytes);
    }

    /// Shrinks the send buffer before a visitor's first large output, and enlarges it when the visitor has signed in.
    /// Shortens its queue when the connection becomes a link.
    fn size_send_buffer(&mut self, next_bytes: usize) {
        if !self.is_link && self.lease.is_neighbor() {
            self.is_link = true;
            shorten_send_queue(self.stream());
        }
        let is_large = self.has_small_buffer || self.output_bytes + next_bytes > SMALL_OUTPUT_BYTES;
        let needs_small_buffer = is_large && self.lease.is_visitor();
        if needs_small_buffer != self.has_small_buffer {
            self.has_small_buffer = needs_small_buffer;
            let bytes = if needs_small_buffer { SEND_BUFFER_BYTES } else { LOOPBACK_BUFFER_BYTES };
            // Linux doubles the size. The call fails only on a broken connection, which the write reports.
            let _ = SockRef::from(&*self.stream()).set_send_buffer_size(bytes / 2);
        }
    }
}

impl Drop for MeteredSocket {
    fn drop(&mut self) {
        if self.has_small_buffer
            && self.lease.is_visitor()
            && let Some(stream) = self.stream.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(close(stream, self.lease.clone(), self.output_bytes));
        }
    }
}

/// Keeps a socket in the budget until the visitor closes it too, and then resets it. After an ordinary close, the kernel
/// would keep the unread output for minutes, for any number of sockets.
async fn close(mut stream: TcpStream, lease: ConnectionLease, output_bytes: usize) {
    let _charge = lease.charge_visitor(PLAIN_CONNECTION_BYTES + output_bytes);
    // Each failure means that there is nothing left to wait for.
    let _ = stream.shutdown().await;
    let _ = timeout(CLOSE_TIMEOUT, poll_fn(|cx| poll_discard(&mut stream, &lease, cx))).await;
    let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
}

/// Discards input until it ends. Fails if the connection is evicted.
fn poll_discard(stream: &mut TcpStream, lease: &ConnectionLease, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
    lease.check_evicted(cx)?;
    let mut bytes = [0; 4096];
    loop {
        let mut buffer = ReadBuf::new(&mut bytes);
        ready!(Pin::new(&mut *stream).poll_read(cx, &mut buffer))?;
        if buffer.filled().is_empty() {
            return Poll::Ready(Ok(()));
        }
    }
}

impl AsyncRead for MeteredSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(self.stream()).poll_read(cx, buf);
        self.input_bytes = self.input_bytes.saturating_add(buf.filled().len() - before);
        self.update_charge();
        read
    }
}

impl AsyncWrite for MeteredSocket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.size_send_buffer(buffers.iter().map(|buffer| buffer.len()).sum());
        let written = Pin::new(self.stream()).poll_write_vectored(cx, buffers);
        if let Poll::Ready(Ok(bytes)) = written {
            self.output_bytes = SEND_BUFFER_BYTES.min(self.output_bytes + bytes);
        } else if written.is_pending() {
            // TLS also writes during a shutdown, when no higher layer checks this.
            self.lease.check_evicted(cx)?;
            self.is_blocked = true;
        }
        self.update_charge();
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The higher layers flush the socket only when their own buffers are empty.
        self.is_blocked = false;
        self.update_charge();
        Pin::new(self.stream()).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.stream()).poll_shutdown(cx)
    }
}
