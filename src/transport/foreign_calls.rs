//! Calls of any service that mean nothing to it, as a stranger would make them.

use std::io;

use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

/// A connection for them.
pub struct ForeignCalls(Channel);

impl ForeignCalls {
    /// It is made with the first call, on the runtime of now. Fails for what is no address.
    pub fn new(address: &str) -> io::Result<ForeignCalls> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(io::Error::other)?;
        Ok(ForeignCalls(endpoint.connect_lazy()))
    }

    /// Calls the method at this path with an empty message. Fails unless it is refused as the caller's fault.
    pub async fn is_refused(&self, path: &'static str) -> io::Result<()> {
        let mut grpc = Grpc::new(self.0.clone());
        grpc.ready().await.map_err(io::Error::other)?;
        let codec = ProstCodec::<(), ()>::default();
        match grpc.unary(Request::new(()), PathAndQuery::from_static(path), codec).await {
            Err(status) if matches!(status.code(), Code::InvalidArgument | Code::Unimplemented) => Ok(()),
            Err(status) => Err(io::Error::other(status)),
            Ok(_) => Err(io::Error::other(format!("{path} answered an empty message"))),
        }
    }
}
