//! `DoGet`, which has a route of its own: its messages come framed ([`super::row_message`]), and tonic's codecs would copy
//! them once more. The protocol: <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>.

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

/// A ticket in, rows out.
pub async fn do_get(State(flight): State<FlightSql>, request: Request) -> Response {
    match async { flight.rows(ticket_of(request).await?).await }.await {
        Ok(messages) => {
            let mut response = Response::new(Body::new(RowsBody(Some(messages))));
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            response
        }
        Err(status) => status.into_http(),
    }
}

async fn ticket_of(request: Request) -> Result<tonic::Request<Ticket>, Status> {
    let (head, body) = request.into_parts();
    let decoder = ProstCodec::<Ticket, Ticket>::default().decoder();
    let ticket = Streaming::new_request(decoder, body, None, Some(REQUEST_BYTES_MAX)).message().await?;
    let ticket = ticket.ok_or_else(|| malformed(&"the call has no ticket"))?;
    Ok(tonic::Request::from_parts(MetadataMap::from_headers(head.headers), head.extensions, ticket))
}

/// Messages, and behind them how the call ended; `None` once that was said.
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
        // Its code goes in first, and a call that ends without one has failed too.
        let _is_not_all_said = status.add_header(&mut trailers);
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}
