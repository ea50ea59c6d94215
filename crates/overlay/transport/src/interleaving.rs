//! Shares a slow connection among the large responses on it, and keeps small responses from waiting behind them.
//!
//! HTTP/2 sends one frame of each stream in turn. This module cuts a large response into *pieces*, each of which becomes
//! a frame, so the sizes of the pieces are the weights of a weighted round robin. A round takes a few tens of
//! milliseconds at any rate. A stream whose reader has stalled holds back no other.
//!
//! The kernel's buffer is first in, first out, so it must be short too: see [`UNSENT_BYTES_MAX`].

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::task::AtomicWaker;
use http_body::Frame;
use overlay_core::Team;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;

use crate::FRAME_BYTES_MAX;

/// The data that the kernel may hold for a link beyond what is in flight: 0.13 s at 1 Mbit/s.
pub(crate) const UNSENT_BYTES_MAX: u32 = 16 << 10;

/// The period over which the rate of a connection is measured.
const PERIOD: Duration = Duration::from_secs(1);
/// The number of turns that the heaviest flow gets in a period.
const TURNS_PER_PERIOD: usize = 25;
/// The least that it sends in a turn, and the smallest piece. A frame and a TLS record add 31 bytes to each.
const TURN_BYTES_MIN: usize = 8 << 10;
const PIECE_BYTES_MIN: usize = 512;
/// The number of unsent pieces of one stream. The second is ready when the first has been sent.
const UNSENT_PIECES_MAX: usize = 2;
/// Replicas get this fraction of the heaviest team's share. It is not less, because writes wait for replicas too.
const REPLICA_DIVISOR: usize = 4;

/// The least that a measurement of the rate covers. Buffers take about 100 kB at once.
const MEASURED_BYTES_MIN: usize = 512 << 10;
/// A longer pause between two pieces means that their readers have stalled, and is not measured.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The party for which a large response is sent. A handler puts it into the extensions of that response.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flow {
    /// The scans of a team, or of queries without one. Teams share a connection by weight, however many scans they have.
    Scans {
        team: Option<Team>,
        weight: u32,
    },
    Replicas,
}

/// The large responses of one connection.
#[derive(Debug, Default)]
pub(crate) struct Interleaver(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The number of unsent pieces of each flow that has any.
    unsent: BTreeMap<Flow, usize>,
    period_start: Option<Instant>,
    /// The bytes sent in this period and in the one before.
    period_bytes: usize,
    previous_bytes: usize,
    /// The time at which the backlog began, or at which its last piece was sent.
    progress_at: Option<Instant>,
    /// The time with a backlog since the last measurement, and the bytes that were sent in it.
    busy_time: Duration,
    busy_bytes: usize,
}

impl Flow {
    fn weight(&self) -> Option<usize> {
        match self {
            Flow::Scans { weight, .. } => Some(*weight.max(&1) as usize),
            Flow::Replicas => None,
        }
    }
}

impl Interleaver {
    /// Counts a new piece of `flow`, and returns its greatest size in bytes.
    fn begin_piece(&self, flow: &Flow) -> usize {
        let mut state = self.0.lock();
        if state.unsent.is_empty() {
            state.progress_at = Some(Instant::now());
        }
        let unsent = state.unsent.entry(flow.clone()).or_default();
        *unsent += 1;
        let streams = unsent.div_ceil(UNSENT_PIECES_MAX);
        let turn_bytes = state.period_bytes.max(state.previous_bytes) / TURNS_PER_PERIOD;
        let turn_bytes = turn_bytes.clamp(TURN_BYTES_MIN, FRAME_BYTES_MAX as usize);
        let flow_bytes = match (flow.weight(), state.unsent.keys().filter_map(Flow::weight).max()) {
            (Some(weight), Some(heaviest)) => turn_bytes.saturating_mul(weight) / heaviest,
            (None, Some(_)) => turn_bytes / REPLICA_DIVISOR,
            (_, None) => turn_bytes,
        };
        PIECE_BYTES_MIN.max(flow_bytes / streams)
    }

    fn end_piece(&self, flow: &Flow, bytes: usize) {
        let mut state = self.0.lock();
        match state.unsent.get_mut(flow) {
            Some(unsent) if *unsent > 1 => *unsent -= 1,
            _ => drop(state.unsent.remove(flow)),
        }
        let now = Instant::now();
        if let Some(before) = state.progress_at.replace(now)
            && now - before < PAUSE_MAX
        {
            state.busy_time += now - before;
            state.busy_bytes = state.busy_bytes.saturating_add(bytes);
        }
        if state.period_start.is_none_or(|start| now - start >= PERIOD) {
            state.period_start = Some(now);
            state.previous_bytes = std::mem::take(&mut state.period_bytes);
        }
        state.period_bytes = state.period_bytes.saturating_add(bytes);
    }

    /// Returns the time that a million bytes have taken since the last measurement, if enough have been sent.
    pub fn measure(&self) -> Option<Duration> {
        let mut state = self.0.lock();
        if state.busy_bytes < MEASURED_BYTES_MIN {
            return None;
        }
        let megabytes = std::mem::take(&mut state.busy_bytes) as f64 / 1e6;
        Some(std::mem::take(&mut state.busy_time).div_f64(megabytes))
    }

    /// Returns `body` in pieces.
    pub fn interleave(self: &Arc<Self>, flow: Flow, body: Body) -> Body {
        let unsent = AtomicUsize::new(0);
        let stream = Arc::new(Stream { interleaver: Arc::clone(self), flow, unsent, waker: AtomicWaker::new() });
        Body::new(Pieces { body, rest: Bytes::new(), stream })
    }
}

/// What a response shares with its pieces.
struct Stream {
    interleaver: Arc<Interleaver>,
    flow: Flow,
    unsent: AtomicUsize,
    waker: AtomicWaker,
}

/// A part of a response. HTTP/2 drops it when the socket has taken it.
struct Piece {
    bytes: Bytes,
    stream: Arc<Stream>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        self.stream.interleaver.end_piece(&self.stream.flow, self.bytes.len());
        self.stream.unsent.fetch_sub(1, Ordering::AcqRel);
        self.stream.waker.wake();
    }
}

struct Pieces {
    body: Body,
    /// The part of the last frame of `body` that is in no piece yet.
    rest: Bytes,
    stream: Arc<Stream>,
}

impl http_body::Body for Pieces {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        while self.rest.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) else { return Poll::Ready(None) };
            match frame?.into_data() {
                Ok(data) => self.rest = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        let stream = Arc::clone(&self.stream);
        stream.waker.register(context.waker());
        if stream.unsent.load(Ordering::Acquire) >= UNSENT_PIECES_MAX {
            return Poll::Pending;
        }
        stream.unsent.fetch_add(1, Ordering::AcqRel);
        let length = stream.interleaver.begin_piece(&stream.flow).min(self.rest.len());
        let bytes = self.rest.split_to(length);
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(Piece { bytes, stream })))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use axum::http::{Request, Response};
    use futures::StreamExt;
    use hyper::body::Incoming;
    use hyper::client::conn::http2::{Builder, SendRequest};
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES};

    /// Returns the ends of a link that takes `bytes_per_s` from the second to the first.
    fn slow_link(bytes_per_s: usize) -> (DuplexStream, DuplexStream) {
        let step_bytes = bytes_per_s / 100;
        let (client, near) = duplex(1 << 20);
        let (server, far) = duplex(step_bytes.max(UNSENT_BYTES_MAX as usize));
        let (mut requests, mut to_client) = split(near);
        let (mut responses, mut to_server) = split(far);
        tokio::spawn(async move { tokio::io::copy(&mut requests, &mut to_server).await });
        tokio::spawn(async move {
            let mut buffer = vec![0; step_bytes];
            while let Ok(length @ 1..) = responses.read(&mut buffer).await
                && to_client.write_all(&buffer[..length]).await.is_ok()
            {
                sleep(Duration::from_millis(10)).await;
            }
        });
        (client, server)
    }

    /// Connects to a server whose path `/small` has a short response. `/replicas` and `/WEIGHT` have endless ones.
    async fn connect(bytes_per_s: usize, interleaver: Arc<Interleaver>) -> SendRequest<Body> {
        let (client, server) = slow_link(bytes_per_s);
        let service = service_fn(move |request: Request<Incoming>| {
            let endless = futures::stream::repeat(Bytes::from(vec![0; 1 << 20])).map(Ok::<_, Infallible>);
            let endless = Body::new(axum::body::Body::from_stream(endless));
            let body = match &request.uri().path()[1..] {
                "small" => Body::new("small".to_owned()),
                "replicas" => interleaver.interleave(Flow::Replicas, endless),
                team => {
                    let flow = Flow::Scans { team: Some(team.into()), weight: team.parse().unwrap() };
                    interleaver.interleave(flow, endless)
                }
            };
            std::future::ready(Ok::<_, Infallible>(Response::new(body)))
        });
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(builder.serve_connection(TokioIo::new(server), service));
        let (sender, driver) = Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES_MAX)
            .handshake(TokioIo::new(client))
            .await
            .unwrap();
        tokio::spawn(driver);
        sender
    }

    async fn get(mut sender: SendRequest<Body>, path: &str) -> axum::body::BodyDataStream {
        let request = Request::get(format!("http://overlay/{path}")).body(Body::empty()).unwrap();
        axum::body::Body::new(sender.send_request(request).await.unwrap().into_body()).into_data_stream()
    }

    /// Returns the number of bytes of a response that arrive within a time.
    async fn read_for(sender: SendRequest<Body>, path: &str, seconds: u64) -> usize {
        let mut bytes = 0;
        let read = async {
            let mut body = get(sender, path).await;
            while let Some(data) = body.next().await {
                bytes += data.unwrap().len();
            }
        };
        let _ = timeout(Duration::from_secs(seconds), read).await;
        bytes
    }

    #[tokio::test(start_paused = true)]
    async fn small_response_does_not_wait_for_large_ones() {
        for bytes_per_s in [125_000, 1_250_000, 12_500_000] {
            let sender = connect(bytes_per_s, Arc::default()).await;
            let large = ["1", "1", "2", "replicas"].map(|path| tokio::spawn(read_for(sender.clone(), path, 4)));
            for _ in 0..5 {
                sleep(Duration::from_millis(300)).await;
                let start = Instant::now();
                assert_eq!(read_for(sender.clone(), "small", 9).await, 5);
                // The buffers below HTTP/2 and one round of pieces take 0.4 s at 1 Mbit/s. One message takes 8 s.
                assert!(start.elapsed() < Duration::from_millis(500), "{:?} at {bytes_per_s}", start.elapsed());
            }
            let total: usize = futures::future::try_join_all(large).await.unwrap().into_iter().sum();
            assert!(total * 10 > 4 * bytes_per_s * 8, "{total} bytes at {bytes_per_s}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn teams_share_by_weight_and_replicas_yield() {
        let sender = connect(1_250_000, Arc::default()).await;
        let paths = ["2", "replicas", "replicas", "1", "1", "1", "1", "1", "1"];
        let bytes = futures::future::join_all(paths.map(|path| read_for(sender.clone(), path, 10))).await;
        let share_of = |streams: &[usize]| streams.iter().sum::<usize>() as f64 / bytes[0] as f64;
        assert!((0.22..0.28).contains(&share_of(&bytes[1..3])), "{bytes:?}");
        assert!((0.45..0.55).contains(&share_of(&bytes[3..])), "{bytes:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn measures_the_rate_without_the_idle_time() {
        let interleaver = Arc::new(Interleaver::default());
        let sender = connect(1_000_000, Arc::clone(&interleaver)).await;
        assert_eq!(interleaver.measure(), None);
        for _ in 0..2 {
            read_for(sender.clone(), "1", 1).await;
            sleep(Duration::from_secs(1)).await;
        }
        let seconds = interleaver.measure().unwrap().as_secs_f64();
        assert!((0.8..1.2).contains(&seconds), "{seconds}");
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_reader_leaves_the_link_to_others() {
        let sender = connect(1_250_000, Arc::default()).await;
        let _stalled = get(sender.clone(), "1000").await;
        sleep(Duration::from_secs(5)).await;
        let bytes = read_for(sender.clone(), "1", 2).await;
        assert!(bytes > 2_000_000, "{bytes}");
    }
}
