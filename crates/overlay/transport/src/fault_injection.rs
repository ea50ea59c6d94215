//! Injects link failures and latency into connections, to show how a cluster responds.
//!
//! A cut connection behaves like an unplugged cable: no data arrives and the connection does not close. Pending data is
//! delivered once the link is restored. A slow connection delays all data. Its rate limits only the messages that pass a
//! [`Throttle`], because heartbeats would wait for the megabytes that a socket on loopback holds.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::connector::{Connection, Connector, SharedConnector};

/// The interval at which a cut connection checks whether it has been restored.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The size of one read on a slow connection, and the number of reads that may be queued before the sender is blocked.
const READ_BYTES: usize = 64 << 10;
const QUEUED_READS_MAX: usize = 64;

/// The fault injected into a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LinkFault {
    pub is_cut: bool,
    /// The delay added to all incoming data.
    pub delay: Duration,
    /// The time that 10⁶ bytes take.
    pub per_mb: Duration,
}

/// Returns the current fault. Called on every read and write.
pub type FaultSource = Arc<dyn Fn() -> LinkFault + Send + Sync>;

/// Lets the large messages of one link pass in turn, at the rate of its fault.
pub struct Throttle {
    current_fault: FaultSource,
    turn: tokio::sync::Mutex<()>,
}

impl Throttle {
    pub fn new(current_fault: FaultSource) -> Throttle {
        Throttle { current_fault, turn: Default::default() }
    }

    /// Waits until a message of this size would have arrived.
    pub async fn pass(&self, bytes: usize) {
        if !(self.current_fault)().per_mb.is_zero() {
            let _turn = self.turn.lock().await;
            tokio::time::sleep((self.current_fault)().per_mb.mul_f64(bytes as f64 / 1e6)).await;
        }
    }
}

/// Wraps a connector so that faults can be injected into its connections.
pub struct FaultyConnector {
    pub connector: SharedConnector,
    pub current_fault: FaultSource,
}

impl Connector for FaultyConnector {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let connector = Arc::clone(&self.connector);
        let current_fault = Arc::clone(&self.current_fault);
        Box::pin(async move {
            while current_fault().is_cut {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let connection = connector.connect(address).await?;
            let delayed = VecDeque::new();
            let read_timer = None;
            let write_timer = None;
            Ok(Connection::new(FaultyStream { connection, current_fault, delayed, read_timer, write_timer }))
        })
    }
}

struct FaultyStream {
    connection: Connection,
    current_fault: FaultSource,
    /// Received data with its delivery time. An empty buffer marks the end of the stream.
    delayed: VecDeque<(Instant, io::Result<Bytes>)>,
    read_timer: WakeTimer,
    write_timer: WakeTimer,
}

type WakeTimer = Option<Pin<Box<Sleep>>>;

/// Polls `timer` until `deadline`, resetting the timer if its deadline differs.
fn poll_until(timer: &mut WakeTimer, deadline: Instant, cx: &mut Context<'_>) -> Poll<()> {
    let sleep = timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
    if sleep.deadline() != deadline {
        sleep.as_mut().reset(deadline);
    }
    sleep.as_mut().poll(cx)
}

impl FaultyStream {
    /// Returns `Pending` while the connection is cut.
    fn poll_connected(current_fault: &FaultSource, timer: &mut WakeTimer, cx: &mut Context<'_>) -> Poll<()> {
        while current_fault().is_cut {
            ready!(poll_until(timer, Instant::now() + POLL_INTERVAL, cx));
        }
        Poll::Ready(())
    }

    /// Reads all available data and queues it for delivery after `delay`.
    fn fill_delay_queue(&mut self, delay: Duration, cx: &mut Context<'_>) {
        let has_ended = |queue: &VecDeque<(Instant, io::Result<Bytes>)>| {
            queue.back().is_some_and(|(_, data)| data.as_ref().map_or(true, Bytes::is_empty))
        };
        while self.delayed.len() < QUEUED_READS_MAX && !has_ended(&self.delayed) {
            let mut data = vec![0; READ_BYTES];
            let mut buffer = ReadBuf::new(&mut data);
            let Poll::Ready(read) = Pin::new(&mut self.connection).poll_read(cx, &mut buffer) else { return };
            let length = buffer.filled().len();
            data.truncate(length);
            self.delayed.push_back((Instant::now() + delay, read.map(|()| Bytes::from(data))));
        }
    }
}

impl AsyncRead for FaultyStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        ready!(FaultyStream::poll_connected(&this.current_fault, &mut this.read_timer, cx));
        let delay = (this.current_fault)().delay;
        if delay.is_zero() && this.delayed.is_empty() {
            return Pin::new(&mut this.connection).poll_read(cx, buf);
        }
        this.fill_delay_queue(delay, cx);
        let Some((due_at, _)) = this.delayed.front() else { return Poll::Pending };
        ready!(poll_until(&mut this.read_timer, *due_at, cx));
        let Some((_, data)) = this.delayed.front_mut() else { return Poll::Pending };
        match data {
            Ok(bytes) => {
                let length = bytes.len().min(buf.remaining());
                buf.put_slice(&bytes[..length]);
                bytes.advance(length);
                // An empty buffer marks the end of the stream and stays in the queue.
                if length > 0 && bytes.is_empty() {
                    this.delayed.pop_front();
                }
                Poll::Ready(Ok(()))
            }
            Err(error) => Poll::Ready(Err(io::Error::new(error.kind(), error.to_string()))),
        }
    }
}

impl AsyncWrite for FaultyStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        ready!(FaultyStream::poll_connected(&this.current_fault, &mut this.write_timer, cx));
        Pin::new(&mut this.connection).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        ready!(FaultyStream::poll_connected(&this.current_fault, &mut this.write_timer, cx));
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
            let end = self.0.lock().take().expect("the pipe is connected only once");
            Box::pin(async move { Ok(Connection::new(end)) })
        }
    }

    /// Returns the faulty end of a pipe, its other end, and the fault setting.
    async fn pipe() -> (Connection, DuplexStream, Arc<Mutex<LinkFault>>) {
        let (near, far) = duplex(1 << 20);
        let state = Arc::new(Mutex::new(LinkFault::default()));
        let current_fault: FaultSource = {
            let state = Arc::clone(&state);
            Arc::new(move || *state.lock())
        };
        let connector = FaultyConnector { connector: Arc::new(Pipe(Mutex::new(Some(near)))), current_fault };
        (connector.connect(String::new()).await.expect("the pipe connects"), far, state)
    }

    #[tokio::test(start_paused = true)]
    async fn delays_data_and_preserves_order() {
        let (mut near, mut far, state) = pipe().await;
        let delay = Duration::from_millis(200);
        state.lock().delay = delay;
        let start = Instant::now();
        let sent: Vec<u8> = (0..300_000_u32).map(|number| number as u8).collect();
        far.write_all(&sent).await.expect("the write succeeds");
        let mut received = vec![0; sent.len()];
        near.read_exact(&mut received).await.expect("the read succeeds");
        assert!(received == sent && start.elapsed() >= delay && start.elapsed() < delay * 2, "{:?}", start.elapsed());
        // Queued data stays in order after the delay is removed, and the end of the stream comes last.
        far.write_all(b"last").await.expect("the write succeeds");
        let mut first = [0; 1];
        near.read_exact(&mut first).await.expect("the read succeeds");
        state.lock().delay = Duration::ZERO;
        far.write_all(b" words").await.expect("the write succeeds");
        drop(far);
        let mut rest = String::new();
        near.read_to_string(&mut rest).await.expect("the read succeeds");
        assert_eq!(rest, "ast words");
    }

    #[tokio::test(start_paused = true)]
    async fn messages_share_the_rate() {
        let throttle = Throttle::new(Arc::new(|| LinkFault { per_mb: Duration::from_secs(8), ..LinkFault::default() }));
        let start = Instant::now();
        tokio::join!(throttle.pass(125_000), throttle.pass(250_000));
        assert_eq!(start.elapsed(), Duration::from_secs(3));
    }

    #[tokio::test(start_paused = true)]
    async fn cut_connection_stalls_until_restored() {
        let (mut near, mut far, state) = pipe().await;
        state.lock().is_cut = true;
        far.write_all(b"a").await.expect("the remote end does not notice the cut");
        let mut buffer = [0; 1];
        for _ in 0..2 {
            let read_result = tokio::time::timeout(Duration::from_secs(60), near.read_exact(&mut buffer)).await;
            assert!(read_result.is_err(), "the read neither returns data nor ends");
        }
        assert!(tokio::time::timeout(Duration::from_secs(60), near.write_all(b"b")).await.is_err());
        state.lock().is_cut = false;
        near.read_exact(&mut buffer).await.expect("pending data is delivered");
        near.write_all(b"c").await.expect("the write succeeds");
        assert_eq!(buffer, *b"a");
        far.read_exact(&mut buffer).await.expect("the read succeeds");
        assert_eq!(buffer, *b"c");
    }
}
