//! Limits the size and age of incomplete requests, to defend against slow-request (slowloris) attacks.
//!
//! A message is buffered until it is complete, so a client that never finishes one ties up memory. Buffered bytes are
//! counted per connection and in total, and requests beyond the limits are rejected. Connections with little buffered
//! data are exempt from the total limit, so one client cannot lock others out.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::body::Body;

use crate::connection_limiter::ConnectionLease;
use crate::grpc_status::to_status;

/// The time allowed for a request to arrive completely. A shorter timeout would fail large scan requests on slow links.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// An incoming request body, subject to the size and time limits.
pub struct RequestBody {
    body: Body,
    lease: Option<ConnectionLease>,
    /// The number of bytes received so far.
    bytes: u64,
    /// Started when the body first has to wait for data.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl RequestBody {
    /// Wraps `body`, charging its bytes to the connection's lease if there is one.
    pub fn new(body: Body, lease: Option<ConnectionLease>) -> RequestBody {
        RequestBody { body, lease, bytes: 0, deadline: None }
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some(lease) = &self.lease {
            lease.release_request_bytes(self.bytes);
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
