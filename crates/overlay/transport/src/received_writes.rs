//! Finishes every HTTP write whose body has arrived, even if its client hangs up.
//!
//! Devices close the connection right after sending, to save power. hyper then drops the request, even one that it has
//! not passed to the service yet, and tonic does not expose its option for half-closed connections. Therefore:
//!
//! 1. A [`crate::connector::Connection`] yields once before it reports its end, so that the service gets the request.
//! 2. It withholds its end while a received write is unanswered. The write thus stays within the limits of its
//!    connection, and a client that has closed only its own direction gets the response.
//! 3. A write that is dropped nonetheless, such as one whose HTTP/2 stream is reset, continues in a task. It keeps its
//!    connection's lease and its share of the request buffers.
//!
//! A body that is incomplete ends with an error, so nothing of it is written.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;

use crate::connection_limiter::ConnectionLease;
use crate::grpc_status::{malformed, to_status};

/// The maximum number of writes that continue without their request. Further ones are cancelled.
const DETACHED_MAX: usize = 1024;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The writes in progress on all listeners of a node.
#[derive(Debug)]
pub struct ReceivedWrites {
    detached_slots: Arc<Semaphore>,
    /// Cloned by each write that was received since the last call of [`ReceivedWrites::finish`].
    generation: Mutex<Arc<()>>,
}

impl Default for ReceivedWrites {
    fn default() -> ReceivedWrites {
        ReceivedWrites { detached_slots: Arc::new(Semaphore::new(DETACHED_MAX)), generation: Mutex::default() }
    }
}

impl ReceivedWrites {
    /// Counts a write as received until the returned value is dropped.
    pub fn hold(&self) -> Arc<()> {
        Arc::clone(&self.generation.lock())
    }

    /// Waits for the writes whose bodies have arrived by now. Later ones are ignored, because devices never pause.
    pub async fn finish(&self) {
        let generation = std::mem::take(&mut *self.generation.lock());
        while Arc::strong_count(&generation) > 1 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Tracks the writes in progress on one connection.
#[derive(Debug, Default)]
pub(crate) struct ConnectionWrites {
    has_had_request: AtomicBool,
    is_latest_request: AtomicBool,
    /// The number of writes that were received and have no response yet.
    unanswered: AtomicUsize,
    reader: AtomicWaker,
}

impl ConnectionWrites {
    pub(crate) fn begin_request(&self, is_write: bool) {
        self.is_latest_request.store(is_write, Ordering::Relaxed);
        self.has_had_request.store(true, Ordering::Relaxed);
    }

    /// Returns whether any request has begun.
    pub(crate) fn has_had_request(&self) -> bool {
        self.has_had_request.load(Ordering::Relaxed)
    }

    /// Returns whether the latest request is a write.
    pub(crate) fn is_latest_request(&self) -> bool {
        self.is_latest_request.load(Ordering::Relaxed)
    }

    /// Waits until every received write has a response.
    pub(crate) fn poll_answered(&self, context: &Context<'_>) -> Poll<()> {
        self.reader.register(context.waker());
        if self.unanswered.load(Ordering::Acquire) == 0 { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// One write, which its body and its handler share.
pub(crate) struct PendingWrite {
    writes: Arc<ReceivedWrites>,
    lease: Option<ConnectionLease>,
    /// Set when the body has arrived.
    generation: OnceLock<Arc<()>>,
}

impl PendingWrite {
    pub(crate) fn new(writes: &Arc<ReceivedWrites>, lease: Option<ConnectionLease>) -> Arc<PendingWrite> {
        Arc::new(PendingWrite { writes: Arc::clone(writes), lease, generation: OnceLock::new() })
    }

    /// Wraps the request's body, so that it ends without an error exactly if it is complete.
    pub(crate) fn watch(self: &Arc<Self>, body: Body, is_http1: bool) -> Body {
        let missing_bytes = body.size_hint().exact();
        Body::new(WriteBody { body, write: Arc::clone(self), is_http1, missing_bytes })
    }

    /// Wraps the request's handler, so that dropping it does not cancel it.
    pub(crate) fn protect<T: 'static>(self: Arc<Self>, handler: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
        Protected { handler: Some(handler), write: self }.boxed()
    }

    fn is_received(&self) -> bool {
        self.generation.get().is_some()
    }

    fn mark_received(&self) {
        if self.generation.set(self.writes.hold()).is_ok()
            && let Some(lease) = &self.lease
        {
            lease.writes().unanswered.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        if self.is_received()
            && let Some(lease) = &self.lease
        {
            lease.writes().unanswered.fetch_sub(1, Ordering::AcqRel);
            lease.writes().reader.wake();
        }
    }
}

struct WriteBody {
    body: Body,
    write: Arc<PendingWrite>,
    is_http1: bool,
    /// The rest of `Content-Length`, if the request has one.
    missing_bytes: Option<u64>,
}

impl http_body::Body for WriteBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.write.is_received() {
            return Poll::Ready(None);
        }
        let has_failed = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
            Some(Ok(frame)) => {
                let bytes = frame.data_ref().map_or(0, |data| data.len() as u64);
                self.missing_bytes = self.missing_bytes.map(|missing| missing.saturating_sub(bytes));
                return Poll::Ready(Some(Ok(frame)));
            }
            Some(Err(_)) => true,
            None => false,
        };
        let is_complete = match self.missing_bytes {
            Some(missing) => missing == 0,
            // hyper ends a body without an error if its HTTP/2 stream is reset with NO_ERROR.
            None => !has_failed && (self.is_http1 || self.body.is_end_stream()),
        };
        if !is_complete {
            let message = "the request body ended early or is framed incorrectly, so nothing was written";
            return Poll::Ready(Some(Err(to_status(malformed(message)))));
        }
        self.write.mark_received();
        Poll::Ready(None)
    }

    fn is_end_stream(&self) -> bool {
        self.write.is_received() || self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

struct Protected<T: 'static> {
    /// `None` once it has finished or panicked.
    handler: Option<BoxFuture<'static, T>>,
    write: Arc<PendingWrite>,
}

impl<T: 'static> Future for Protected<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let mut handler = self.handler.take().expect("a future is not polled after it has finished");
        let output = handler.poll_unpin(context);
        if output.is_pending() {
            self.handler = Some(handler);
        }
        output
    }
}

impl<T: 'static> Drop for Protected<T> {
    /// Continues even if the handler has not read the body yet, because all of it may be buffered.
    fn drop(&mut self) {
        if let Some(handler) = self.handler.take()
            && let Ok(slot) = Arc::clone(&self.write.writes.detached_slots).try_acquire_owned()
            && let Ok(runtime) = Handle::try_current()
        {
            let write = Arc::clone(&self.write);
            runtime.spawn(async move {
                handler.await;
                drop((write, slot));
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use tokio::sync::oneshot;

    use super::*;

    /// Reads a body of two bytes and, if `fails`, an error. Returns whether it counts as complete.
    async fn is_complete(length: Option<u64>, is_http1: bool, fails: bool) -> bool {
        let error = fails.then(|| Err(Status::cancelled("reset")));
        let fragments = stream::iter([Ok(Bytes::from("ab"))].into_iter().chain(error));
        let write = PendingWrite::new(&Arc::default(), None);
        let body = Body::new(axum::body::Body::from_stream(fragments));
        let body = WriteBody { body, write: Arc::clone(&write), is_http1, missing_bytes: length };
        let outcome = axum::body::to_bytes(axum::body::Body::new(body), 2).await;
        assert_eq!(outcome.is_ok(), write.is_received());
        outcome.is_ok()
    }

    #[tokio::test]
    async fn body_ends_normally_only_if_it_is_complete() {
        assert!(is_complete(Some(2), false, true).await, "reset after the last byte");
        assert!(is_complete(None, true, false).await, "last chunk");
        assert!(!is_complete(Some(3), true, false).await, "too short");
        assert!(!is_complete(None, true, true).await, "no last chunk");
        assert!(!is_complete(None, false, false).await, "reset with NO_ERROR");
    }

    #[tokio::test(start_paused = true)]
    async fn dropped_writes_continue_up_to_the_limit_and_are_awaited() {
        let writes = Arc::new(ReceivedWrites::default());
        let start = || {
            let (sender, receiver) = oneshot::channel::<()>();
            let write = PendingWrite::new(&writes, None);
            write.mark_received();
            drop(write.protect(receiver.boxed()));
            sender
        };
        let senders: Vec<_> = (0..DETACHED_MAX).map(|_| start()).collect();
        assert!(start().is_closed());
        assert!(!senders.iter().any(oneshot::Sender::is_closed));
        let mut finished = Box::pin(writes.finish());
        assert!(tokio::time::timeout(Duration::from_secs(1), &mut finished).await.is_err());
        drop(senders);
        finished.await;
        assert!(!start().is_closed());
    }
}
