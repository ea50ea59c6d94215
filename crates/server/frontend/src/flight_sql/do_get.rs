//! Serves `DoGet` on a dedicated route. Its messages are already framed ([`super::row_message`]), and tonic's codecs
//! would copy them again.
//!
//! The wire format is specified in <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use arrow_flight::Ticket;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use futures::StreamExt;
use http_body::Frame;
use overlay_transport::REQUEST_BYTES_MAX;
use tonic::codec::Codec;
use tonic::metadata::MetadataMap;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::{FlightSql, FlightStream, malformed};

/// Streams the rows identified by the request's ticket.
pub async fn do_get(State(flight): State<FlightSql>, request: Request) -> Response {
    match async { flight.stream_rows(read_ticket(request).await?).await }.await {
        Ok(messages) => {
            let mut response = Response::new(Body::new(RowsBody(Some(messages))));
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            response
        }
        Err(status) => status.into_http(),
    }
}

async fn read_ticket(request: Request) -> Result<tonic::Request<Ticket>, Status> {
    let (head, body) = request.into_parts();
    let decoder = ProstCodec::<Ticket, Ticket>::default().decoder();
    let ticket = Streaming::new_request(decoder, body, None, Some(REQUEST_BYTES_MAX)).message().await?;
    let ticket = ticket.ok_or_else(|| malformed(&"the request has no ticket; call GetFlightInfo to get one"))?;
    Ok(tonic::Request::from_parts(MetadataMap::from_headers(head.headers), head.extensions, ticket))
}

/// A response body of messages followed by status trailers; `None` once the trailers have been sent.
struct RowsBody(Option<FlightStream<Bytes>>);

impl http_body::Body for RowsBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(messages) = &mut self.0 else { return Poll::Ready(None) };
        let status = match ready!(messages.poll_next_unpin(cx)) {
            Some(Ok(message)) => return Poll::Ready(Some(Ok(Frame::data(message)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.0 = None;
        let mut trailers = HeaderMap::new();
        // Ignoring an error is safe: the code is written first, and clients treat a missing code as a failure.
        let _ignored = status.add_header(&mut trailers);
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}
