//! Coalesces 16 KiB HTTP/2 frames into larger socket writes.
//!
//! Go and Java clients, including ADBC and JDBC drivers, accept frames of at most 16 KiB. The server writes and flushes
//! each frame separately. For 33 MB that is 2,000 system calls and as many client wake-ups, which took a third of the
//! time on both sides. A full frame is normally followed by another, so it can be buffered until that one arrives.
//!
//! Invariant: bytes are sent in order, and are buffered only until the connection is next polled. That poll is always
//! scheduled.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The size of a full frame, including its header (RFC 9113, 4.1 and 4.2).
const FULL_FRAME_BYTES: usize = 9 + (16 << 10);
/// The maximum buffer size per connection. A larger buffer saves almost nothing, and stays allocated while a client is
/// stalled.
const BUFFER_BYTES_MAX: usize = 8 * FULL_FRAME_BYTES;

/// A stream wrapper that buffers full frames and writes them together.
pub(super) struct CoalescingStream<S> {
    stream: S,
    buffer: Vec<u8>,
    /// The number of bytes of `buffer` that have been written.
    bytes_written: usize,
    /// Whether a frame has been buffered since the last flush.
    buffered_since_flush: bool,
}

impl<S: AsyncWrite + Unpin> CoalescingStream<S> {
    pub fn new(stream: S) -> CoalescingStream<S> {
        CoalescingStream { stream, buffer: Vec::new(), bytes_written: 0, buffered_since_flush: false }
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.bytes_written < self.buffer.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer[self.bytes_written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.bytes_written += bytes,
            }
        }
        (self.buffer, self.bytes_written) = (Vec::new(), 0);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescingStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let is_full_frame = slices.iter().map(|slice| slice.len()).sum::<usize>() == FULL_FRAME_BYTES;
        if !is_full_frame || self.buffer.len() == BUFFER_BYTES_MAX {
            ready!(self.poll_drain(cx))?;
        }
        if !is_full_frame {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        }
        let remaining_capacity = BUFFER_BYTES_MAX - self.buffer.len();
        self.buffer.reserve_exact(remaining_capacity);
        slices.iter().for_each(|slice| self.buffer.extend_from_slice(slice));
        self.buffered_since_flush = true;
        Poll::Ready(Ok(FULL_FRAME_BYTES))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// Flushes the stream, unless a full frame was just buffered. In that case it wakes the task instead, so that the
    /// next poll either adds another frame or flushes.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.buffered_since_flush) {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn defers_full_frame_by_one_flush() {
        let mut connection = CoalescingStream::new(Vec::new());
        let frame = vec![7; FULL_FRAME_BYTES];
        for frames in 0..20 {
            assert_eq!(connection.write_vectored(&[IoSlice::new(&frame)]).await.unwrap(), FULL_FRAME_BYTES);
            connection.flush().await.unwrap();
            assert_eq!(connection.stream.len(), frames / 8 * BUFFER_BYTES_MAX);
        }
        connection.flush().await.unwrap();
        assert_eq!(connection.stream.len(), 20 * FULL_FRAME_BYTES);
    }

    #[tokio::test]
    async fn preserves_byte_order_with_slow_reader() {
        let (writer, mut reader) = tokio::io::duplex(1000);
        let mut random = fastrand::Rng::with_seed(1);
        let data: Vec<u8> = std::iter::repeat_with(|| random.u8(..)).take(60 * FULL_FRAME_BYTES).collect();
        let writing = async {
            let mut connection = CoalescingStream::new(writer);
            let mut rest = &data[..];
            while !rest.is_empty() {
                let length = if random.u8(0..8) > 0 { FULL_FRAME_BYTES } else { random.usize(1..20_000) };
                let next = IoSlice::new(&rest[..length.min(rest.len())]);
                rest = &rest[connection.write_vectored(&[next]).await.unwrap()..];
                if random.bool() {
                    connection.flush().await.unwrap();
                }
            }
            connection.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        tokio::join!(writing, reader.read_to_end(&mut received)).1.unwrap();
        assert!(received == data);
    }
}
