//! Calls as their connections see them: in use from the request to the last byte of the answer.
//!
//! gRPC is HTTP/2. Over HTTP/1 its services would answer as well, and that is what pages of other sites can have a
//! browser speak, to end a node for instance: there only what is meant for HTTP is answered, and one request a
//! connection, so that nobody waits for a next one.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body::{Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};

use crate::connection_limiter::{CallGuard, ConnectionLease, ConnectionState};
use crate::connector::Caller;
use crate::request_buffers::RequestBody;
use crate::response_buffers::SplitMessage;

/// A service whose calls show that their connection is in use, until the last byte of an answer was handed on.
#[derive(Debug, Clone)]
pub struct CountedCalls<S>(pub S);

impl<S> Service<http::Request<Body>> for CountedCalls<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = http::Response<CountedBody>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let is_http1 = request.version() < http::Version::HTTP_2;
        if is_http1 && is_of_grpc(request.uri().path()) {
            let mut refused = http::Response::new(CountedBody::default());
            *refused.status_mut() = http::StatusCode::HTTP_VERSION_NOT_SUPPORTED;
            close(&mut refused);
            return async move { Ok(refused) }.boxed();
        }
        let place = request.extensions().get::<Caller>().and_then(|caller| caller.place.clone());
        let call = place.as_ref().map(ConnectionLease::begin_call);
        let answering = self.0.call(request.map(|body| Body::new(RequestBody::new(body, place.clone()))));
        async move {
            let mut answer = answering.await?.map(|body| CountedBody { body, place, message: None, _call: call });
            if is_http1 {
                close(&mut answer);
            }
            Ok(answer)
        }
        .boxed()
    }
}

/// The connection ends with this answer.
fn close<B>(answer: &mut http::Response<B>) {
    answer.headers_mut().insert(http::header::CONNECTION, http::HeaderValue::from_static("close"));
}

/// Whether the path is `/package.Service/Method`.
fn is_of_grpc(path: &str) -> bool {
    let mut parts = path.split('/').skip(1);
    parts.next().is_some_and(|service| service.contains('.')) && parts.next().is_some()
}

/// An answer on its way.
#[derive(Default)]
pub struct CountedBody {
    body: Body,
    place: Option<ConnectionLease>,
    /// What is left of a large message.
    message: Option<SplitMessage<ConnectionState>>,
    _call: Option<CallGuard>,
}

impl CountedBody {
    fn next_piece(&mut self) -> Option<Frame<Bytes>> {
        let piece = self.message.as_mut()?.next();
        // Let go with its last piece, though the next message may be long in coming.
        self.message.take_if(|message| message.is_empty());
        piece.map(Frame::data)
    }
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(piece) = self.next_piece() {
            return Poll::Ready(Some(Ok(piece)));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            self.message = self.place.as_ref().and_then(|place| place.unread(data));
        }
        Poll::Ready(self.next_piece().map(Ok).or(frame))
    }

    fn is_end_stream(&self) -> bool {
        self.message.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
