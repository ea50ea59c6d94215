//! Serves direct reads: one endpoint per group of partitions, whose locations are the nodes that store them.

use arrow_flight::sql::{ProstMessageExt, TicketStatementQuery};
use arrow_flight::{FlightDescriptor, FlightInfo, Location};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use overlay_columnar::plain_strings::with_plain_strings;
use overlay_core::api::request::QuerySpec;
use prost::Message;
use tonic::Status;

use super::call_options::CallOptions;
use super::metadata::with_type_names;
use super::status::to_status;
use super::{FlightSql, FlightStream, flight_info, rows};
use crate::direct_read::endpoints_from_batches;
use crate::result_rows::ResultRowReader;

/// Distinguishes the handle of a direct read from that of a stored result.
pub const HANDLE_PREFIX: &str = "direct ";

impl FlightSql {
    /// Obtains the endpoints of a statement from the Leader.
    pub(super) async fn direct_info(
        &self,
        query: QuerySpec,
        descriptor: FlightDescriptor,
        options: &CallOptions,
    ) -> Result<FlightInfo, Status> {
        let ticket_rows = options.direct_rows.map(u64::from);
        let query = QuerySpec { ticket_rows, is_read_in_parts: false, cancel_on_disconnect: true, ..query };
        let id = self.queries.submit(query, &options.client).await.map_err(to_status)?.id;
        let mut reader = ResultRowReader::open(&self.queries, id, None);
        let mut batches = Vec::new();
        let mut is_last = false;
        while !is_last {
            let batch = reader.next_as(Ok).await.map_err(to_status)?;
            batches.push(batch.rows);
            is_last = batch.is_last;
        }
        let (endpoints, schema) = endpoints_from_batches(&batches).map_err(to_status)?;
        let tickets = endpoints.iter().map(|endpoint| {
            let statement_handle = format!("{HANDLE_PREFIX}{}", endpoint.ticket).into();
            TicketStatementQuery { statement_handle }.as_any().encode_to_vec().into()
        });
        let mut info = flight_info(&with_plain_strings(&with_type_names(&schema)), tickets, descriptor)?;
        for (flight_endpoint, endpoint) in info.endpoint.iter_mut().zip(&endpoints) {
            let transport = if self.uses_tls { "tls" } else { "tcp" };
            let location = |address| Location { uri: format!("grpc+{transport}://{address}") };
            flight_endpoint.location = endpoint.addresses.iter().map(location).collect();
        }
        Ok(info.with_ordered(false).with_app_metadata(rows::stale_metadata(reader.stale())))
    }

    /// Streams the rows of a ticket, given the handle without its prefix.
    pub(super) fn read_directly(&self, ticket: &[u8], options: &CallOptions) -> Result<FlightStream<Bytes>, Status> {
        let messages = self
            .direct_reads
            .read(&String::from_utf8_lossy(ticket), &options.principal, rows::encoder)
            .map_err(to_status)?;
        Ok(messages.map_err(to_status).map_ok(|messages| stream::iter(messages).map(Ok)).try_flatten().boxed())
    }
}
