//! Marks a connection as busy from the start of a request until the last byte of its response.
//!
//! Also restricts HTTP/1. gRPC requires HTTP/2, but its services would respond over HTTP/1 too, which a page of another
//! site could exploit through a browser, for example to shut down a node. HTTP/1 is therefore limited to the HTTP
//! routes, and to one request per connection so that no idle connection remains, unless a response has `KeepAlive`.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body::{Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};

use crate::access_policy;
use crate::compression::{self, Coding};
use crate::connection_limiter::{CallGuard, ConnectionLease, ConnectionState, VisitorCharge};
use crate::connector::Caller;
use crate::interleaving::Flow;
use crate::received_writes::{PendingWrite, ReceivedWrites};
use crate::request_buffers::{RequestBody, UploadSwitch};
use crate::response_buffers::SplitMessage;

/// Marks a response whose HTTP/1 connection may stay open. The connection limiter closes it if it needs the slot.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeepAlive;

/// A service wrapper that marks a connection as busy until the last byte of each response has been sent. It
/// also lets writes outlive their clients; see [`crate::received_writes`].
#[derive(Debug, Clone)]
pub struct CallTracking<S>(pub S, pub Arc<ReceivedWrites>);

impl<S> Service<http::Request<Body>> for CallTracking<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
    S::Error: 'static,
{
    type Response = http::Response<TrackedBody>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let is_http1 = request.version() < http::Version::HTTP_2;
        let is_grpc = is_grpc_path(request.uri().path());
        if is_http1 && is_grpc {
            let mut rejection = http::Response::new(TrackedBody::default());
            *rejection.status_mut() = http::StatusCode::HTTP_VERSION_NOT_SUPPORTED;
            set_connection_close(&mut rejection);
            return async move { Ok(rejection) }.boxed();
        }
        let caller = request.extensions().get::<Caller>();
        let is_remote = caller.is_some_and(Caller::is_remote);
        let coding = Coding::offered(request.headers()).filter(|_| is_grpc);
        let lease = caller.and_then(|caller| caller.lease.clone());
        let call = lease.as_ref().map(ConnectionLease::begin_call);
        let is_write = !is_grpc && access_policy::is_write(request.method(), request.uri());
        if let Some(lease) = &lease {
            lease.writes().begin_request(is_write);
        }
        let write = is_write.then(|| PendingWrite::new(&self.1, lease.clone()));
        let upload = UploadSwitch::default();
        request.extensions_mut().insert(upload.clone());
        let pending_response = self.0.call(request.map(|body| {
            let body = match &write {
                Some(write) => write.watch(body, is_http1),
                None => body,
            };
            let body = RequestBody::new(body, lease.clone(), upload);
            Body::new(if is_grpc { body } else { body.lingering() })
        }));
        let handler = async move {
            let mut response = pending_response.await?;
            if is_remote && let Some(lease) = &lease {
                response = adapt_to_network(response, lease, coding);
            }
            let mut response = response.map(|body| TrackedBody { body, is_grpc, lease, message: None, _call: call });
            if is_http1 && response.extensions().get::<KeepAlive>().is_none() {
                set_connection_close(&mut response);
            }
            Ok(response)
        };
        match write {
            Some(write) => write.protect(handler.boxed()),
            None => handler.boxed(),
        }
    }
}

/// Compresses a response to another host, and lets it share its connection.
fn adapt_to_network(
    mut response: http::Response<Body>,
    lease: &ConnectionLease,
    coding: Option<Coding>,
) -> http::Response<Body> {
    let flow = response.extensions_mut().remove::<Flow>();
    // Parquet is compressed already.
    if let Some(coding) = coding
        && flow != Some(Flow::Replicas)
    {
        response = compression::compress(response, coding, Arc::clone(lease.send_meter()));
    }
    match flow {
        Some(flow) => response.map(|body| lease.interleaver().interleave(flow, body)),
        None => response,
    }
}

/// Closes the connection after this response.
fn set_connection_close<B>(response: &mut http::Response<B>) {
    response.headers_mut().insert(http::header::CONNECTION, http::HeaderValue::from_static("close"));
}

/// Returns whether the path has the form `/package.Service/Method`.
fn is_grpc_path(path: &str) -> bool {
    let mut parts = path.split('/').skip(1);
    parts.next().is_some_and(|service| service.contains('.')) && parts.next().is_some()
}

/// A part of a response to a visitor. HTTP/2 may hold it long after the call has ended.
struct VisitorData {
    bytes: Bytes,
    _charge: VisitorCharge,
}

impl AsRef<[u8]> for VisitorData {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A response body that keeps its call active and tracks large messages.
#[derive(Default)]
pub struct TrackedBody {
    body: Body,
    is_grpc: bool,
    lease: Option<ConnectionLease>,
    /// The unsent remainder of a large message.
    message: Option<SplitMessage<ConnectionState>>,
    _call: Option<CallGuard>,
}

impl TrackedBody {
    fn next_fragment(&mut self) -> Option<Frame<Bytes>> {
        let fragment = self.message.as_mut()?.next();
        // Release the message with its last fragment, because the next message may not arrive for a long time.
        self.message.take_if(|message| message.is_empty());
        fragment.map(Frame::data)
    }
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(fragment) = self.next_fragment() {
            return Poll::Ready(Some(Ok(fragment)));
        }
        let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
            // An error would reset the stream, which tells the client no reason.
            Some(Err(status)) if self.is_grpc => {
                self.body = Body::empty();
                let mut trailers = http::HeaderMap::new();
                Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)))
            }
            frame => frame,
        };
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            // A visitor's responses must not count towards the limit at which the owner's are closed.
            if let Some(lease) = &self.lease
                && lease.is_visitor()
            {
                let charged = VisitorData { bytes: data.clone(), _charge: lease.charge_visitor(data.len()) };
                return Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(charged)))));
            }
            self.message = self.lease.as_ref().and_then(|lease| lease.track_response(data));
        }
        Poll::Ready(self.next_fragment().map(Ok).or(frame))
    }

    fn is_end_stream(&self) -> bool {
        self.message.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
