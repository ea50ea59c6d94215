//! gRPC calls that Overlay's own client never makes: Flight SQL queries as a driver sends them, and malformed requests.

use std::io;

use arrow_flight::FlightDescriptor;
use arrow_flight::flight_service_client::FlightServiceClient;
use arrow_flight::sql::{Any, CommandStatementQuery, ProstMessageExt, TicketStatementQuery};
use overlay_core::api::query_id::QueryId;
use overlay_transport::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES};
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

/// A gRPC client for Flight SQL queries and malformed requests.
pub struct RawGrpcClient(Channel);

impl RawGrpcClient {
    /// Creates a channel that connects on its first call, using the current runtime. Fails if the address is invalid.
    pub fn new(address: &str) -> io::Result<RawGrpcClient> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(io::Error::other)?;
        let endpoint = endpoint.initial_stream_window_size(STREAM_WINDOW_BYTES);
        Ok(RawGrpcClient(endpoint.initial_connection_window_size(CONNECTION_WINDOW_BYTES).connect_lazy()))
    }

    /// Runs a Flight SQL query on behalf of a team and reads the result without decoding it. Returns the query id and
    /// the number of bytes.
    pub async fn read_statement(&self, query: String, team: &'static str) -> io::Result<(QueryId, u64)> {
        let mut flight = FlightServiceClient::new(self.0.clone());
        let command = CommandStatementQuery { query, transaction_id: None }.as_any().encode_to_vec();
        let mut request = Request::new(FlightDescriptor::new_cmd(command));
        request.metadata_mut().insert("overlay-team", MetadataValue::from_static(team));
        request.metadata_mut().insert("overlay-max-endpoints", 8_u64.into());
        let info = flight.get_flight_info(request).await.map_err(io::Error::other)?.into_inner();
        let mut id = None;
        let mut bytes = 0;
        for ticket in info.endpoint.into_iter().filter_map(|endpoint| endpoint.ticket) {
            let handle = Any::decode(&ticket.ticket[..])?.unpack::<TicketStatementQuery>().map_err(io::Error::other)?;
            // Each handle starts with the query id.
            let handle = handle.unwrap_or_default().statement_handle;
            id = String::from_utf8_lossy(&handle).split(' ').next().and_then(|id| id.parse().ok());
            let mut messages = flight.do_get(ticket).await.map_err(io::Error::other)?.into_inner();
            while let Some(message) = messages.message().await.map_err(io::Error::other)? {
                bytes += message.encoded_len() as u64;
            }
        }
        Ok((id.ok_or_else(|| io::Error::other("no ticket contains a query id"))?, bytes))
    }

    /// Calls the method at `path` with an empty message. Fails unless the call is rejected as a client error.
    pub async fn expect_rejection(&self, path: &'static str) -> io::Result<()> {
        let mut grpc = Grpc::new(self.0.clone());
        grpc.ready().await.map_err(io::Error::other)?;
        let codec = ProstCodec::<(), ()>::default();
        match grpc.unary(Request::new(()), PathAndQuery::from_static(path), codec).await {
            Err(status) if matches!(status.code(), Code::InvalidArgument | Code::Unimplemented) => Ok(()),
            Err(status) => Err(io::Error::other(status)),
            Ok(_) => Err(io::Error::other(format!("{path} accepted an empty message"))),
        }
    }
}
