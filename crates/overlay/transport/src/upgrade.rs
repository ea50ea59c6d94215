//! Turns an HTTP/1.1 request into a plain byte stream (RFC 9110, 7.8), which is then reversed or relayed.
//!
//! The request passes through TLS and the access policy like any other, and is refused with a gRPC status. tonic's server
//! has no upgrades, but it drops a connection after a response with the status 101. [`Connection`] then hands itself over.

use std::io;

use axum::http::request::Parts;
use axum::http::{HeaderValue, Request, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use crate::access_policy::{RELAY_PATH, REVERSE_PATH};
use crate::call_tracking::KeepAlive;
use crate::connection_limiter::ConnectionLease;
use crate::connector::{Caller, Connection};
use crate::credential::Credential;
use crate::grpc_status::{from_status, malformed};

/// The number of nodes through which a connection may be relayed. Nodes with different views could relay it in a circle.
pub const RELAYS_MAX: u8 = 16;

/// The value of the header `Upgrade`, which a page in a browser cannot set.
const PROTOCOL: &str = "overlay";
/// Holds the id of the node that reverses a connection, or the address to which one is relayed.
const NODE_HEADER: &str = "overlay-node";

/// The purpose of an upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Upgrade {
    /// The ends swap their roles: the node `from` has dialled, and serves the calls of the other.
    Reverse { from: NodeId },
    /// The callee connects the stream to the main port of a member, through at most `relays` nodes including itself.
    /// `address` is a [member's](crate::member_address), or only `HOST:PORT` from a client that knows no id.
    Relay { address: String, relays: u8 },
}

impl Upgrade {
    /// Requests the upgrade of a new connection, and returns its byte stream. The caller must limit the time.
    ///
    /// # Errors
    /// Fails if the connection breaks, or with the [`Failure`] with which the other end refuses.
    pub async fn request(&self, connection: Connection, credential: &Credential) -> io::Result<Connection> {
        let request = self.to_request(credential).map_err(io::Error::other)?;
        let (mut sender, driver) = http1::handshake(TokioIo::new(connection)).await.map_err(io::Error::other)?;
        let drive = async {
            // The response reports an error too.
            let _ = driver.with_upgrades().await;
            std::future::pending().await
        };
        let exchange = async {
            let response = sender.send_request(request).await.map_err(io::Error::other)?;
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                let status = Status::from_header_map(response.headers());
                let status = status.unwrap_or_else(|| Status::unimplemented("the node cannot upgrade connections"));
                return Err(io::Error::other(from_status(&status)));
            }
            let upgraded = hyper::upgrade::on(response).await.map_err(io::Error::other)?;
            let parts = upgraded.downcast::<TokioIo<Connection>>().expect("hyper returns the stream that it was given");
            let mut connection = parts.io.into_inner();
            connection.unread(&parts.read_buf);
            Ok(connection)
        };
        tokio::select! {
            biased;
            result = exchange => result,
            never = drive => never,
        }
    }

    fn to_request(&self, credential: &Credential) -> Result<Request<Body>, axum::http::Error> {
        let request = match self {
            Upgrade::Reverse { from } => Request::get(REVERSE_PATH).header(NODE_HEADER, from.as_str()),
            Upgrade::Relay { address, relays } => {
                Request::get(RELAY_PATH).header(NODE_HEADER, address).header(header::MAX_FORWARDS, u16::from(*relays))
            }
        };
        let mut request = request
            .header(header::HOST, PROTOCOL)
            .header(header::CONNECTION, "upgrade")
            .header(header::UPGRADE, PROTOCOL)
            .body(Body::empty())?;
        let mut metadata = MetadataMap::new();
        credential.attach(&mut metadata);
        request.headers_mut().extend(metadata.into_headers());
        Ok(request)
    }
}

/// An upgrade that a caller has requested.
pub struct UpgradeRequest {
    pub upgrade: Upgrade,
    pub lease: ConnectionLease,
}

impl UpgradeRequest {
    /// Parses a request for [`REVERSE_PATH`] or [`RELAY_PATH`].
    ///
    /// # Errors
    /// `MALFORMED` unless it is an upgrade of HTTP/1.1 with the headers that its path needs.
    pub fn parse(head: &Parts) -> Result<UpgradeRequest, Failure> {
        let text = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
        if head.version != Version::HTTP_11 || text(header::UPGRADE.as_str()) != Some(PROTOCOL) {
            return Err(malformed(format!("the path needs HTTP/1.1 and the header Upgrade: {PROTOCOL}")));
        }
        let Some(Caller { lease: Some(lease), .. }) = head.extensions.get() else {
            return Err(malformed("this connection cannot be upgraded"));
        };
        let node = text(NODE_HEADER).ok_or_else(|| malformed(format!("the header {NODE_HEADER} is missing")))?;
        if head.uri.path() == REVERSE_PATH {
            return Ok(UpgradeRequest { upgrade: Upgrade::Reverse { from: node.into() }, lease: lease.clone() });
        }
        let relays = text(header::MAX_FORWARDS.as_str()).and_then(|text| text.parse().ok());
        let Some(relays @ 1..=RELAYS_MAX) = relays else {
            return Err(malformed(format!("the header Max-Forwards must be from 1 to {RELAYS_MAX}")));
        };
        Ok(UpgradeRequest { upgrade: Upgrade::Relay { address: node.to_owned(), relays }, lease: lease.clone() })
    }

    /// Returns the response that grants the upgrade, and the receiver of the connection once that has been sent.
    pub fn accept(&self) -> (Response, oneshot::Receiver<Connection>) {
        let (sender, receiver) = oneshot::channel();
        *self.lease.successor().lock() = Some(sender);
        let mut response = StatusCode::SWITCHING_PROTOCOLS.into_response();
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static(PROTOCOL));
        response.extensions_mut().insert(KeepAlive);
        (response, receiver)
    }
}
