//! Frames of the smallest size that HTTP/2 knows are written several at a time.
//!
//! Clients in Go and Java, ADBC and JDBC among them, take no frames of more than 16 KiB. The server writes and flushes each
//! by itself: 2,000 calls into the system for 33 MB, and as many wake-ups of the client, which took a third of the time of
//! both. A frame that is full is followed by another, so it may wait for it.
//!
//! Invariant: bytes leave in their order, and none waits for longer than until its connection is polled again, which is
//! asked for.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// With its head (RFC 9113, 4.1 and 4.2).
const FULL_FRAME_BYTES: usize = 9 + (16 << 10);
/// What a connection holds here at the most. More saves next to nothing, and stays while its client does not read.
const HELD_BYTES_MAX: usize = 8 * FULL_FRAME_BYTES;

/// See the module.
pub(super) struct Coalescing<S> {
    stream: S,
    held: Vec<u8>,
    /// Of those.
    sent: usize,
    /// Whether a frame came since the last flush.
    is_growing: bool,
}

impl<S: AsyncWrite + Unpin> Coalescing<S> {
    pub fn new(stream: S) -> Coalescing<S> {
        Coalescing { stream, held: Vec::new(), sent: 0, is_growing: false }
    }

    fn poll_send_held(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.held.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.held[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.sent += bytes,
            }
        }
        (self.held, self.sent) = (Vec::new(), 0);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_send_held(cx))?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let is_full_frame = pieces.iter().map(|piece| piece.len()).sum::<usize>() == FULL_FRAME_BYTES;
        if !is_full_frame || self.held.len() == HELD_BYTES_MAX {
            ready!(self.poll_send_held(cx))?;
        }
        if !is_full_frame {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, pieces);
        }
        let room = HELD_BYTES_MAX - self.held.len();
        self.held.reserve_exact(room);
        pieces.iter().for_each(|piece| self.held.extend_from_slice(piece));
        self.is_growing = true;
        Poll::Ready(Ok(FULL_FRAME_BYTES))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// The one that follows a full frame is put off until the next.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.is_growing) {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_send_held(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send_held(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_full_frame_waits_for_one_flush_and_no_longer() {
        let mut connection = Coalescing::new(Vec::new());
        let frame = vec![7; FULL_FRAME_BYTES];
        for frames in 0..20 {
            assert_eq!(connection.write_vectored(&[IoSlice::new(&frame)]).await.unwrap(), FULL_FRAME_BYTES);
            connection.flush().await.unwrap();
            assert_eq!(connection.stream.len(), frames / 8 * HELD_BYTES_MAX);
        }
        connection.flush().await.unwrap();
        assert_eq!(connection.stream.len(), 20 * FULL_FRAME_BYTES);
    }

    #[tokio::test]
    async fn bytes_keep_their_order_however_slowly_they_are_read() {
        let (near, mut far) = tokio::io::duplex(1000);
        let mut random = fastrand::Rng::with_seed(1);
        let all: Vec<u8> = std::iter::repeat_with(|| random.u8(..)).take(60 * FULL_FRAME_BYTES).collect();
        let writing = async {
            let (mut connection, mut rest) = (Coalescing::new(near), &all[..]);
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
        let mut came = Vec::new();
        tokio::join!(writing, far.read_to_end(&mut came)).1.unwrap();
        assert!(came == all);
    }
}
