//! Connections that are cut or slow on purpose, for those who want to see what an overlay makes of it.
//!
//! A cut one is silent, like one whose cable was pulled: nothing arrives, nothing ends, and when it is mended what
//! waited goes on its way. A slow one delivers everything later, and as much of it.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::connector::{Connection, Connector, SharedConnector};

/// How often a cut connection looks whether it is mended.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
/// What is read at once of a slow connection, and how much may be on its way: then the other end waits.
const PIECE_BYTES: usize = 64 << 10;
const PIECES_MAX: usize = 64;

/// What is the matter with a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Disturbance {
    pub is_cut: bool,
    /// By how much later everything arrives.
    pub delay: Duration,
}

/// Tells what is the matter now. Asked whenever something moves.
pub type DisturbanceNow = Arc<dyn Fn() -> Disturbance + Send + Sync>;

/// Makes connections of another connector that can be disturbed.
pub struct DisturbedConnector {
    pub connector: SharedConnector,
    pub now: DisturbanceNow,
}

impl Connector for DisturbedConnector {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let (connector, now) = (Arc::clone(&self.connector), Arc::clone(&self.now));
        Box::pin(async move {
            while now().is_cut {
                tokio::time::sleep(LOOK_PAUSE).await;
            }
            let connection = connector.connect(address).await?;
            let (read_timer, write_timer) = (None, None);
            Ok(Connection::new(DisturbedStream {
                connection,
                now,
                on_the_way: VecDeque::new(),
                read_timer,
                write_timer,
            }))
        })
    }
}

struct DisturbedStream {
    connection: Connection,
    now: DisturbanceNow,
    /// What has arrived, and when it is to; nothing of it is the end.
    on_the_way: VecDeque<(Instant, io::Result<Bytes>)>,
    read_timer: WakeTimer,
    write_timer: WakeTimer,
}

type WakeTimer = Option<Pin<Box<Sleep>>>;

/// Pending, with a wake when the time has come; ready if it has.
fn poll_until(timer: &mut WakeTimer, at: Instant, cx: &mut Context<'_>) -> Poll<()> {
    let sleep = timer.get_or_insert_with(|| Box::pin(sleep_until(at)));
    if sleep.deadline() != at {
        sleep.as_mut().reset(at);
    }
    sleep.as_mut().poll(cx)
}

impl DisturbedStream {
    /// Pending while it is cut.
    fn poll_whole(now: &DisturbanceNow, timer: &mut WakeTimer, cx: &mut Context<'_>) -> Poll<()> {
        while now().is_cut {
            if poll_until(timer, Instant::now() + LOOK_PAUSE, cx).is_pending() {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    /// Takes in what there is, each piece with its time.
    fn fetch(&mut self, delay: Duration, cx: &mut Context<'_>) {
        let has_ended = |pieces: &VecDeque<(Instant, io::Result<Bytes>)>| {
            pieces.back().is_some_and(|(_, piece)| piece.as_ref().map_or(true, Bytes::is_empty))
        };
        while self.on_the_way.len() < PIECES_MAX && !has_ended(&self.on_the_way) {
            let mut piece = vec![0; PIECE_BYTES];
            let mut buffer = ReadBuf::new(&mut piece);
            let Poll::Ready(read) = Pin::new(&mut self.connection).poll_read(cx, &mut buffer) else { return };
            let length = buffer.filled().len();
            piece.truncate(length);
            self.on_the_way.push_back((Instant::now() + delay, read.map(|()| Bytes::from(piece))));
        }
    }
}

impl AsyncRead for DisturbedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        std::task::ready!(DisturbedStream::poll_whole(&this.now, &mut this.read_timer, cx));
        let delay = (this.now)().delay;
        if delay.is_zero() && this.on_the_way.is_empty() {
            return Pin::new(&mut this.connection).poll_read(cx, buf);
        }
        this.fetch(delay, cx);
        let Some((at, _)) = this.on_the_way.front() else { return Poll::Pending };
        std::task::ready!(poll_until(&mut this.read_timer, *at, cx));
        let Some((_, piece)) = this.on_the_way.front_mut() else { return Poll::Pending };
        match piece {
            Ok(bytes) => {
                let taken = bytes.len().min(buf.remaining());
                buf.put_slice(&bytes[..taken]);
                bytes.advance(taken);
                // An empty piece is the end, and stays.
                if taken > 0 && bytes.is_empty() {
                    this.on_the_way.pop_front();
                }
                Poll::Ready(Ok(()))
            }
            Err(error) => Poll::Ready(Err(io::Error::new(error.kind(), error.to_string()))),
        }
    }
}

impl AsyncWrite for DisturbedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        std::task::ready!(DisturbedStream::poll_whole(&this.now, &mut this.write_timer, cx));
        Pin::new(&mut this.connection).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        std::task::ready!(DisturbedStream::poll_whole(&this.now, &mut this.write_timer, cx));
        Pin::new(&mut this.connection).poll_write_vectored(cx, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    struct Pipe(Mutex<Option<DuplexStream>>);

    impl Connector for Pipe {
        fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Connection>> {
            let end = self.0.lock().take().expect("dialled once");
            Box::pin(async move { Ok(Connection::new(end)) })
        }
    }

    /// One end of a pipe that can be disturbed, the other, and what disturbs it.
    async fn pipe() -> (Connection, DuplexStream, Arc<Mutex<Disturbance>>) {
        let (near, far) = duplex(1 << 20);
        let state = Arc::new(Mutex::new(Disturbance::default()));
        let now: DisturbanceNow = {
            let state = Arc::clone(&state);
            Arc::new(move || *state.lock())
        };
        let connector = DisturbedConnector { connector: Arc::new(Pipe(Mutex::new(Some(near)))), now };
        (connector.connect(String::new()).await.expect("a pipe"), far, state)
    }

    #[tokio::test(start_paused = true)]
    async fn everything_arrives_later_and_in_its_order() {
        let (mut near, mut far, state) = pipe().await;
        let delay = Duration::from_millis(200);
        state.lock().delay = delay;
        let begun = Instant::now();
        let sent: Vec<u8> = (0..300_000_u32).map(|number| number as u8).collect();
        far.write_all(&sent).await.expect("written");
        let mut read = vec![0; sent.len()];
        near.read_exact(&mut read).await.expect("read");
        assert!(read == sent && begun.elapsed() >= delay && begun.elapsed() < delay * 2, "{:?}", begun.elapsed());
        // What is on its way keeps its place once there is no delay any more; the end comes last.
        far.write_all(b"last").await.expect("written");
        let mut first = [0; 1];
        near.read_exact(&mut first).await.expect("read");
        state.lock().delay = Duration::ZERO;
        far.write_all(b" words").await.expect("written");
        drop(far);
        let mut rest = String::new();
        near.read_to_string(&mut rest).await.expect("read");
        assert_eq!(rest, "ast words");
    }

    #[tokio::test(start_paused = true)]
    async fn a_cut_connection_is_silent_until_it_is_mended() {
        let (mut near, mut far, state) = pipe().await;
        state.lock().is_cut = true;
        far.write_all(b"a").await.expect("it does not know");
        let mut buffer = [0; 1];
        for _ in 0..2 {
            let waiting = tokio::time::timeout(Duration::from_secs(60), near.read_exact(&mut buffer)).await;
            assert!(waiting.is_err(), "nothing arrives, and nothing ends");
        }
        assert!(tokio::time::timeout(Duration::from_secs(60), near.write_all(b"b")).await.is_err());
        state.lock().is_cut = false;
        near.read_exact(&mut buffer).await.expect("it was on its way");
        near.write_all(b"c").await.expect("written");
        assert_eq!(buffer, *b"a");
        far.read_exact(&mut buffer).await.expect("read");
        assert_eq!(buffer, *b"c");
    }
}
