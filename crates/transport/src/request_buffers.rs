//! Requests that are not whole yet: how much a node holds of them, and for how long. It keeps slow and half-sent
//! requests (slowloris) from filling a node.
//!
//! A message is put together before it can be read, so who sends most of one and never its end has that much of our
//! memory. What is under way is counted by connection and in all; beyond the bounds a request is refused, but for those
//! of connections that hold little. So nobody keeps others from asking.

use std::pin::Pin;
use std::task::{Context, Poll};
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

/// A request that is not whole by then is given up. Shorter: slow links between hosts lose large scans.
const TIME_MAX: Duration = Duration::from_secs(30);

/// A request on its way in.
pub struct RequestBody {
    body: Body,
    place: Option<ConnectionLease>,
    /// What came of it so far.
    bytes: u64,
    /// Runs while it is waited for.
    time: Option<Pin<Box<Sleep>>>,
}

impl RequestBody {
    /// Of a connection with this place, if it has one.
    pub fn new(body: Body, place: Option<ConnectionLease>) -> RequestBody {
        RequestBody { body, place, bytes: 0, time: None }
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some(place) = &self.place {
            place.let_go(self.bytes);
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
                let time = self.time.get_or_insert_with(|| Box::pin(sleep(TIME_MAX)));
                let is_over = time.as_mut().poll(context).is_ready();
                let message = format!("a request was not whole after {} s", TIME_MAX.as_secs());
                return if is_over {
                    Poll::Ready(Some(Err(to_status(Failure::new(Reason::RequestTime, message)))))
                } else {
                    Poll::Pending
                };
            }
        };
        let came = frame.as_ref().and_then(|frame| Some(frame.as_ref().ok()?.data_ref()?.len() as u64)).unwrap_or(0);
        self.bytes += came;
        match self.place.as_ref().is_none_or(|place| place.holds(came)) {
            true => Poll::Ready(frame),
            false => {
                let message = "too much of other requests is under way; send them to their end first";
                Poll::Ready(Some(Err(to_status(Failure::new(Reason::Requests, message)))))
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
