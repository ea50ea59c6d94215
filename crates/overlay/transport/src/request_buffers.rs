//! Limits the size and age of incomplete requests, to defend against slow-request (slowloris) attacks.
//!
//! A message is buffered until it is complete, so a client that never finishes one ties up memory. Buffered bytes are
//! counted per connection and in total, and requests beyond the limits are rejected. Connections with little buffered
//! data are exempt from the total limit, so one client cannot lock others out.
//!
//! An authorized upload is not buffered, and may be large and slow. Its bytes are not counted, and the time limit
//! applies to each pause.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use http_body::{Body as _, Frame, SizeHint};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use tokio::runtime::Handle;
use tokio::time::{Sleep, sleep, timeout};
use tonic::Status;
use tonic::body::Body;

use crate::connection_limiter::ConnectionLease;
use crate::grpc_status::to_status;

/// The time allowed for a request to arrive completely. A shorter timeout would fail large scan requests on slow links.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the rest of a rejected request is read and discarded: several round trips on a slow link.
const LINGER_TIME: Duration = Duration::from_secs(1);

/// A request extension that marks the body as an authorized upload.
#[derive(Clone, Default)]
pub struct UploadSwitch(Arc<AtomicBool>);

impl UploadSwitch {
    pub fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub fn turn_on(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// An incoming request body, subject to the size and time limits.
pub struct RequestBody {
    body: Body,
    lease: Option<ConnectionLease>,
    upload: UploadSwitch,
    /// The number of bytes that are charged to the lease.
    bytes: u64,
    /// Started when the body first has to wait for data.
    deadline: Option<Pin<Box<Sleep>>>,
    lingers: bool,
}

impl RequestBody {
    /// Wraps `body`, charging its bytes to the connection's lease if there is one.
    pub fn new(body: Body, lease: Option<ConnectionLease>, upload: UploadSwitch) -> RequestBody {
        RequestBody { body, lease, upload, bytes: 0, deadline: None, lingers: false }
    }

    /// Keeps reading for a moment after the handler has dropped the body. A client that is still sending would
    /// otherwise get a reset instead of the error response (RFC 9112, 9.6).
    pub fn lingering(mut self) -> RequestBody {
        self.lingers = true;
        self
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some(lease) = &self.lease {
            lease.release_request_bytes(self.bytes);
        }
        if self.lingers
            && !self.body.is_end_stream()
            && let Ok(runtime) = Handle::try_current()
        {
            let rest = axum::body::Body::new(std::mem::take(&mut self.body)).into_data_stream();
            runtime.spawn(async { timeout(LINGER_TIME, rest.map_ok(drop).try_collect::<()>()).await });
        }
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match Pin::new(&mut self.body).poll_frame(context) {
            Poll::Ready(frame) => frame,
            Poll::Pending => {
                let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(REQUEST_TIMEOUT)));
                ready!(deadline.as_mut().poll(context));
                let message = format!("request was not received completely within {} s", REQUEST_TIMEOUT.as_secs());
                return Poll::Ready(Some(Err(to_status(Failure::new(Reason::RequestTime, message)))));
            }
        };
        if self.upload.is_on() {
            self.deadline = None;
            return Poll::Ready(frame);
        }
        let received =
            frame.as_ref().and_then(|frame| Some(frame.as_ref().ok()?.data_ref()?.len() as u64)).unwrap_or(0);
        self.bytes += received;
        match self.lease.as_ref().is_none_or(|lease| lease.reserve_request_bytes(received)) {
            true => Poll::Ready(frame),
            false => {
                let message = "request buffer limit exceeded; finish sending pending requests, then retry";
                Poll::Ready(Some(Err(to_status(Failure::new(Reason::RequestBufferFull, message)))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt, stream};

    use super::*;
    use crate::connection_limiter::ConnectionLimiter;
    use crate::grpc_status::find_failure;

    /// Reads a body of 64 MiB that pauses before each MiB. Returns the reason if that fails.
    async fn read(is_upload: bool, pause: Duration) -> Option<Reason> {
        let fragments = stream::repeat(Bytes::from(vec![0; 1 << 20])).take(64).then(move |fragment| async move {
            sleep(pause).await;
            Ok::<_, Status>(fragment)
        });
        let lease = ConnectionLimiter::new(1).try_acquire([10, 0, 0, 1].into());
        let upload = UploadSwitch(Arc::new(AtomicBool::new(is_upload)));
        let body = RequestBody::new(Body::new(axum::body::Body::from_stream(fragments)), lease, upload);
        let result = axum::body::Body::new(body).into_data_stream().map_ok(drop).try_collect::<()>().await;
        result.err().map(|error| find_failure(&error).and_then(|failure| failure.reason).expect("a reason"))
    }

    #[tokio::test(start_paused = true)]
    async fn lingers_for_a_limited_time() {
        let (sender, mut receiver) = tokio::sync::mpsc::channel::<Result<Bytes, Status>>(1);
        let body = axum::body::Body::from_stream(stream::poll_fn(move |context| receiver.poll_recv(context)));
        let start = tokio::time::Instant::now();
        drop(RequestBody::new(Body::new(body), None, UploadSwitch::default()).lingering());
        sender.closed().await;
        assert_eq!(start.elapsed(), LINGER_TIME);
    }

    #[tokio::test(start_paused = true)]
    async fn only_uploads_may_be_large_and_slow() {
        let step = Duration::from_millis(10);
        assert_eq!(read(false, step).await, Some(Reason::RequestBufferFull));
        assert_eq!(read(false, REQUEST_TIMEOUT - step).await, Some(Reason::RequestTime));
        assert_eq!(read(true, REQUEST_TIMEOUT - step).await, None);
        assert_eq!(read(true, REQUEST_TIMEOUT + step).await, Some(Reason::RequestTime));
    }
}
