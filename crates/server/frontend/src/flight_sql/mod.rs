//! The Arrow Flight SQL frontend, served on the gRPC port. ADBC and JDBC drivers use it, and through them pandas,
//! Polars and SQL tools.
//!
//! `GetFlightInfo` starts a statement and responds once the first rows are available. The schema is therefore that of
//! the running plan, and early errors are reported immediately. The response has one ticket, or on request several,
//! each for a part of the result. A ticket names a stored result, so every `DoGet` of it returns the same rows until it
//! expires. The frontend keeps no state between calls: the handle of a prepared statement contains the statement.
//!
//! - `call_options` reads query options from headers.
//! - `metadata` serves the catalog and capability commands.
//! - `prepared` implements prepared statements.
//! - `direct` lets other engines read from the replica nodes.
//! - `ingest` implements bulk ingestion, and `updates` the statements that write.
//! - `do_get`, `rows` and `row_message` stream result rows.
//! - `status` converts failures to gRPC statuses.
//!
//! The protocol is specified in <https://arrow.apache.org/docs/format/FlightSql.html>.

mod call_options;
mod direct;
mod do_get;
mod ingest;
mod metadata;
mod prepared;
mod row_message;
mod rows;
mod status;
mod updates;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::ipc::writer::IpcWriteOptions;
use arrow_flight::flight_service_server::{FlightService, FlightServiceServer};
use arrow_flight::sql::{
    ActionCancelQueryRequest, ActionCancelQueryResult, ActionClosePreparedStatementRequest,
    ActionCreatePreparedStatementRequest, ActionCreatePreparedStatementResult, Any, Command,
    DoPutPreparedStatementResult, ProstMessageExt,
};
use arrow_flight::{
    Action, ActionType, CancelFlightInfoRequest, CancelFlightInfoResult, CancelStatus, Criteria, Empty, FlightData,
    FlightDescriptor, FlightEndpoint, FlightInfo, HandshakeRequest, HandshakeResponse, IpcMessage, PollInfo, PutResult,
    SchemaAsIpc, SchemaResult, Ticket,
};
use async_trait::async_trait;
use axum::Router;
use axum::routing::post;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::ResultHeader;
use overlay_core::api::write::write_verb;
use overlay_transport::access_control::{authorize_upload, check_append_permission};
use overlay_transport::credential::{Credential, presented_token};
use overlay_transport::principal::Principal;
use overlay_transport::statement_outcome::StatementOutcome;
use overlay_transport::{MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX};
use prost::Message;
use tonic::metadata::MetadataValue;
use tonic::server::NamedService;
use tonic::{Request, Response, Status, Streaming};
use tower::ServiceExt;

use super::http::parameters::Parameters;
use super::result_rows::conversion_failure;
use super::{DirectReads, Imports, Service};
use call_options::CallOptions;
use prepared::PreparedStatement;
use rows::QueryTicket;
use status::to_status;

/// How long `PollFlightInfo` waits before reporting that the query is still running.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

const CANCEL_QUERY: &str = "CancelQuery";
const CANCEL_FLIGHT_INFO: &str = "CancelFlightInfo";
const CREATE_PREPARED: &str = "CreatePreparedStatement";
const CLOSE_PREPARED: &str = "ClosePreparedStatement";

/// The supported actions and their descriptions.
const ACTIONS: [(&str, &str); 4] = [
    (CREATE_PREPARED, "prepares a statement and returns its handle"),
    (CLOSE_PREPARED, "closes a prepared statement"),
    (CANCEL_FLIGHT_INFO, "cancels the query of a FlightInfo"),
    (CANCEL_QUERY, "cancels a query; older form of CancelFlightInfo"),
];

/// The minimum number of rows per part when a finished result is split for parallel reading.
const PART_ROWS_MIN: u64 = 50_000;
/// The maximum number of parts. More parts than the client has cores bring no gain.
const PARTS_MAX: u64 = 8;

/// Returns the routes of the Flight SQL service.
pub fn routes(service: Service, imports: Imports, direct_reads: DirectReads, uses_tls: bool) -> Router {
    let flight = FlightSql { queries: service, imports, direct_reads, uses_tls };
    let do_get_route = post(do_get::do_get).with_state(flight.clone());
    let other_methods = FlightServiceServer::new(flight)
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    // Drivers send a record batch as one message. Only callers who may ingest can make the node buffer that much.
    let server = other_methods.clone();
    let do_put_route = tower::service_fn(move |request: axum::extract::Request| {
        let may_write = check_append_permission(request.extensions()).is_ok();
        let limit = if may_write { MESSAGE_BYTES_MAX } else { REQUEST_BYTES_MAX };
        server.clone().max_decoding_message_size(limit).oneshot(request)
    });
    let name = FlightServiceServer::<FlightSql>::NAME;
    Router::new()
        .route(&format!("/{name}/DoGet"), do_get_route)
        .route_service(&format!("/{name}/DoPut"), do_put_route)
        .route_service(&format!("/{name}/{{*method}}"), other_methods)
}

/// Formats an access failure, if `path` is a method of this service.
pub(super) fn rejection(path: &str, failure: &Failure) -> Option<axum::response::Response> {
    let is_flight = path.split('/').nth(1) == Some(FlightServiceServer::<FlightSql>::NAME);
    is_flight.then(|| to_status(failure.clone()).into_http())
}

#[derive(Clone)]
struct FlightSql {
    queries: Service,
    imports: Imports,
    direct_reads: DirectReads,
    uses_tls: bool,
}

type FlightStream<T> = BoxStream<'static, Result<T, Status>>;

/// A parsed Flight SQL command.
enum FlightRequest {
    Statement(Box<QuerySpec>),
    /// The result of a metadata command.
    Metadata(RecordBatch),
}

impl FlightSql {
    fn parse_command(&self, command: &[u8], options: &CallOptions) -> Result<FlightRequest, Status> {
        // A range query has the form of a URL's query. No protobuf message starts with that byte.
        if let Some(filters) = command.strip_prefix(b"?") {
            let filters = std::str::from_utf8(filters).map_err(|error| malformed(&error))?;
            let QuerySpec { kind, limit, .. } = Parameters::parse(filters, None, &[]).map_err(to_status)?.spec;
            return Ok(FlightRequest::Statement(Box::new(QuerySpec {
                kind,
                limit,
                ..options.query_spec(String::new())
            })));
        }
        match read_command(command)? {
            Command::CommandStatementQuery(request) => {
                reject_transaction(request.transaction_id.as_deref())?;
                Ok(FlightRequest::Statement(Box::new(options.query_spec(request.query))))
            }
            Command::CommandPreparedStatementQuery(request) => {
                let prepared = PreparedStatement::from_handle(&request.prepared_statement_handle).map_err(to_status)?;
                let time_zone =
                    options.time_zone.or(prepared.default_time_zone().map_err(to_status)?).unwrap_or_default();
                let statement = prepared.into_statement(&*self.queries).map_err(to_status)?;
                Ok(FlightRequest::Statement(Box::new(QuerySpec { time_zone, ..options.query_spec(statement) })))
            }
            other => {
                let tables = self.queries.tables(&options.principal);
                let rows =
                    metadata::command_result(&other, &tables).map_err(|error| to_status(conversion_failure(&error)))?;
                rows.map(FlightRequest::Metadata).ok_or_else(|| unsupported(other.type_url()))
            }
        }
    }

    /// Waits for the first rows and returns the result's header, with the schema that the client will receive.
    async fn result_header(&self, ticket: &QueryTicket) -> Result<ResultHeader, Failure> {
        let header = self.queries.result_header(ticket.id).await?;
        Ok(ResultHeader { schema: ticket.schema(&header.schema), ..header })
    }

    /// Starts a query and waits for its first rows. Dropping the future cancels the query.
    async fn start(&self, query: QuerySpec, options: &CallOptions) -> Result<(QueryTicket, ResultHeader), Failure> {
        let id = self.queries.submit(query, &options.client).await?.id;
        let mut guard = StartGuard { service: Arc::clone(&self.queries), id, is_armed: true };
        let ticket = QueryTicket { id, chunks: None, dictionaries: options.dictionaries };
        let header = self.result_header(&ticket).await?;
        guard.is_armed = false;
        Ok((ticket, header))
    }

    /// Returns the schema of a statement's result without computing any rows.
    async fn describe(&self, query: QuerySpec, options: &CallOptions) -> Result<SchemaRef, Failure> {
        if query.kind.as_write().is_some() && !query.parameters_only {
            return Ok(StatementOutcome::schema());
        }
        let (ticket, header) =
            self.start(QuerySpec { limit: Some(0), is_read_in_parts: false, ..query }, options).await?;
        // The query may have finished already.
        let _ = self.queries.cancel(ticket.id).await;
        Ok(header.schema)
    }

    async fn build_flight_info(
        &self,
        descriptor: FlightDescriptor,
        options: &CallOptions,
    ) -> Result<FlightInfo, Status> {
        match self.parse_command(&descriptor.cmd, options)? {
            FlightRequest::Statement(query) if options.direct_rows.is_some() => {
                self.direct_info(*query, descriptor, options).await
            }
            FlightRequest::Statement(query) if query.kind.as_write().is_some() => {
                self.update_info(*query, descriptor, options).await
            }
            FlightRequest::Statement(query) => {
                let (ticket, header) = self.start(*query, options).await.map_err(to_status)?;
                result_info(&ticket, &header, descriptor, options)
            }
            // Metadata is cheap, so it is computed again when the ticket is read.
            FlightRequest::Metadata(rows) => {
                let ticket = descriptor.cmd.clone();
                flight_info(&rows.schema(), [ticket], descriptor)
            }
        }
    }

    /// Returns a column for each parameter of a statement. A parameter whose type cannot be inferred is a string.
    ///
    /// Inference plans the statement, so it runs as a query: with admission, a deadline and billing.
    async fn parameter_schema(&self, statement: &str, options: &CallOptions) -> Result<Schema, Failure> {
        let (numbered, count) = self.queries.number_parameters(statement)?;
        if count == 0 {
            return Ok(Schema::empty());
        }
        let inferred =
            match self.describe(QuerySpec { parameters_only: true, ..options.query_spec(numbered) }, options).await {
                Ok(inferred) => inferred,
                // Some statements can be planned only with values. An invalid one fails when it is executed.
                Err(failure) if failure.kind.is_caused_by_query() || failure.reason == Some(Reason::Plan) => {
                    Arc::new(Schema::empty())
                }
                Err(failure) => return Err(failure),
            };
        let field = |name: String| {
            inferred.field_with_name(&name).cloned().unwrap_or_else(|_| Field::new(name, DataType::Utf8, true))
        };
        Ok(Schema::new((1..=count).map(|number| field(format!("${number}"))).collect::<Vec<_>>()))
    }

    async fn prepare(
        &self,
        request: ActionCreatePreparedStatementRequest,
        options: &CallOptions,
    ) -> Result<Bytes, Status> {
        reject_transaction(request.transaction_id.as_deref())?;
        let parameters = self.parameter_schema(&request.query, options).await.map_err(to_status)?;
        let is_update = write_verb(&request.query).is_some();
        let prepared = PreparedStatement::new(request.query, options.time_zone);
        let statement = prepared.example_statement(&*self.queries, &parameters).map_err(to_status)?;
        let columns = match self.describe(options.query_spec(statement), options).await {
            Ok(_) if is_update => Arc::new(Schema::empty()),
            Ok(columns) => columns,
            // The statement may succeed with other values; if not, execution reports the error. Return a placeholder
            // column, because drivers treat a statement without columns as an update.
            Err(failure) if !parameters.fields().is_empty() && failure.kind.is_caused_by_query() => {
                Arc::new(Schema::new(vec![Field::new("?", DataType::Null, true)]))
            }
            Err(failure) => return Err(to_status(failure)),
        };
        let result = ActionCreatePreparedStatementResult {
            prepared_statement_handle: prepared.handle(),
            dataset_schema: schema_to_ipc(&columns)?,
            parameter_schema: schema_to_ipc(&parameters)?,
        };
        Ok(result.as_any().encode_to_vec().into())
    }

    /// Streams the rows identified by a ticket.
    async fn stream_rows(self, request: Request<Ticket>) -> Result<FlightStream<Bytes>, Status> {
        let options = CallOptions::from_request(&request).map_err(to_status)?;
        let ticket = &request.into_inner().ticket;
        match read_command(ticket)? {
            Command::TicketStatementQuery(ref query)
                if let Some(ticket) = query.statement_handle.strip_prefix(direct::HANDLE_PREFIX.as_bytes()) =>
            {
                self.read_directly(ticket, &options)
            }
            Command::TicketStatementQuery(ref query)
                if let Some(outcome) = query.statement_handle.strip_prefix(updates::HANDLE_PREFIX.as_bytes()) =>
            {
                updates::stream_outcome(outcome)
            }
            Command::TicketStatementQuery(_) => rows::stream_query(
                &self.queries,
                check_owner(QueryTicket::from_bytes(ticket)?, &options)?,
                options.from_chunk,
            )
            .map_err(to_status),
            _ => match self.parse_command(ticket, &options)? {
                FlightRequest::Metadata(rows) => rows::stream_batch(&rows, None).map_err(to_status),
                // Only `GetFlightInfo` and `PollFlightInfo` start statements.
                FlightRequest::Statement(_) => {
                    Err(malformed(&"expected a ticket but received a statement; call GetFlightInfo first"))
                }
            },
        }
    }

    /// Cancels the query that `info` describes.
    async fn cancel(&self, info: &FlightInfo, options: &CallOptions) -> Result<CancelStatus, Status> {
        let ticket = info.endpoint.first().and_then(|endpoint| endpoint.ticket.as_ref());
        let ticket = ticket.ok_or_else(|| Status::invalid_argument("the FlightInfo has no ticket"))?;
        if let Ok(Command::TicketStatementQuery(query)) = read_command(&ticket.ticket)
            && query.statement_handle.starts_with(updates::HANDLE_PREFIX.as_bytes())
        {
            return Ok(CancelStatus::NotCancellable);
        }
        let previous_state = self
            .queries
            .cancel(check_owner(QueryTicket::from_bytes(&ticket.ticket)?, options)?.id)
            .await
            .map_err(to_status)?;
        Ok(if previous_state.has_ended() { CancelStatus::NotCancellable } else { CancelStatus::Cancelled })
    }
}

/// Cancels a query on drop if its client has not received the ticket.
struct StartGuard {
    service: Service,
    id: QueryId,
    is_armed: bool,
}

impl Drop for StartGuard {
    fn drop(&mut self) {
        if self.is_armed {
            self.service.abandon(self.id);
        }
    }
}

/// Returns the ticket if the caller may access its query.
fn check_owner(ticket: QueryTicket, options: &CallOptions) -> Result<QueryTicket, Status> {
    options.principal.check_query(ticket.id).map(|_| ticket).map_err(to_status)
}

fn malformed(error: &dyn Display) -> Status {
    to_status(Failure::new(Reason::Malformed, format!("invalid Flight SQL message: {error}")))
}

fn unsupported(operation: &str) -> Status {
    Status::unimplemented(format!(
        "{} is not supported; this server runs SQL statements and ingests rows",
        operation.rsplit('.').next().unwrap_or(operation)
    ))
}

fn read_command(bytes: &[u8]) -> Result<Command, Status> {
    let any = Any::decode(bytes).map_err(|error| malformed(&error))?;
    Command::try_from(any).map_err(|error| malformed(&error))
}

/// Decodes the body of an action.
fn unpack<M: ProstMessageExt>(body: &[u8]) -> Result<M, Status> {
    let any = Any::decode(body).map_err(|error| malformed(&error))?;
    let message = any.unpack().map_err(|error| malformed(&error))?;
    message.ok_or_else(|| malformed(&format!("received {} but expected {}", any.type_url, M::type_url())))
}

fn reject_transaction(id: Option<&[u8]>) -> Result<(), Status> {
    match id.unwrap_or_default() {
        [] => Ok(()),
        _ => Err(unsupported("a transaction")),
    }
}

fn schema_to_ipc(schema: &Schema) -> Result<Bytes, Status> {
    let message: Result<IpcMessage, ArrowError> = SchemaAsIpc::new(schema, &IpcWriteOptions::default()).try_into();
    message.map(|message| message.0).map_err(|error| to_status(conversion_failure(&error)))
}

/// Lists the endpoints of a result: one, or several if the client accepts them and the result is complete and large.
fn result_info(
    ticket: &QueryTicket,
    header: &ResultHeader,
    descriptor: FlightDescriptor,
    options: &CallOptions,
) -> Result<FlightInfo, Status> {
    let chunks = header.total_chunks.unwrap_or_default();
    let rows = header.total_records.unwrap_or_default();
    let parts = (rows / PART_ROWS_MIN).min(PARTS_MAX).min(chunks).min(options.endpoints_max.map_or(1, u64::from));
    let part = |part: u64| part * chunks / parts.max(1);
    let tickets = (0..parts).map(|n| QueryTicket { chunks: Some(part(n)..part(n + 1)), ..ticket.clone() }.to_bytes());
    let info = match parts {
        0 | 1 => flight_info(&header.schema, [ticket.to_bytes()], descriptor)?,
        _ => flight_info(&header.schema, tickets, descriptor)?,
    };
    let info = info.with_app_metadata(rows::stale_metadata(header.stale.as_deref()));
    // Flight uses -1 for an unknown row count.
    Ok(info.with_total_records(header.total_records.and_then(|rows| i64::try_from(rows).ok()).unwrap_or(-1)))
}

fn flight_info(
    schema: &Schema,
    tickets: impl IntoIterator<Item = Bytes>,
    descriptor: FlightDescriptor,
) -> Result<FlightInfo, Status> {
    let info = FlightInfo::new().try_with_schema(schema).map_err(|error| to_status(conversion_failure(&error)))?;
    let endpoints = tickets.into_iter().map(|ticket| FlightEndpoint::new().with_ticket(Ticket { ticket }));
    Ok(endpoints.fold(info, FlightInfo::with_endpoint).with_descriptor(descriptor).with_ordered(true))
}

fn once<T: Send + 'static>(value: T) -> FlightStream<T> {
    stream::iter([Ok(value)]).boxed()
}

#[async_trait]
impl FlightService for FlightSql {
    type HandshakeStream = FlightStream<HandshakeResponse>;

    /// Returns the password, which the access policy has verified, as the Bearer token for later calls. Clients that
    /// send a password expect a token even from a cluster without authentication.
    async fn handshake(
        &self,
        request: Request<Streaming<HandshakeRequest>>,
    ) -> Result<Response<Self::HandshakeStream>, Status> {
        let mut response = Response::new(once(HandshakeResponse::default()));
        match presented_token(request.metadata().as_ref()).and_then(|secret| Credential::token(&secret)) {
            Some(token) => token.attach(response.metadata_mut()),
            None => {
                drop(response.metadata_mut().insert("authorization", MetadataValue::from_static("Bearer anonymous")))
            }
        }
        Ok(response)
    }

    type ListFlightsStream = FlightStream<FlightInfo>;

    async fn list_flights(&self, _: Request<Criteria>) -> Result<Response<Self::ListFlightsStream>, Status> {
        Err(unsupported("ListFlights (use CommandGetTables)"))
    }

    async fn get_flight_info(&self, request: Request<FlightDescriptor>) -> Result<Response<FlightInfo>, Status> {
        let options = CallOptions::from_request(&request).map_err(to_status)?;
        self.build_flight_info(request.into_inner(), &options).await.map(Response::new)
    }

    /// Starts or polls a long-running query. Until rows are available, the response contains a descriptor for the next
    /// poll.
    async fn poll_flight_info(&self, request: Request<FlightDescriptor>) -> Result<Response<PollInfo>, Status> {
        let options = CallOptions::from_request(&request).map_err(to_status)?;
        let descriptor = request.into_inner();
        let ticket = match QueryTicket::from_bytes(&descriptor.cmd) {
            Ok(ticket) => check_owner(ticket, &options)?,
            Err(_) => match self.parse_command(&descriptor.cmd, &options)? {
                FlightRequest::Statement(query) if options.direct_rows.is_none() && query.kind.as_write().is_none() => {
                    let id = self.queries.submit(*query, &options.client).await.map_err(to_status)?.id;
                    QueryTicket { id, chunks: None, dictionaries: options.dictionaries }
                }
                _ => {
                    let info = self.build_flight_info(descriptor, &options).await?;
                    return Ok(Response::new(PollInfo::new().with_info(info)));
                }
            },
        };
        let next_poll = FlightDescriptor::new_cmd(ticket.to_bytes());
        Ok(Response::new(match tokio::time::timeout(POLL_TIMEOUT, self.result_header(&ticket)).await {
            Ok(header) => {
                PollInfo::new().with_info(result_info(&ticket, &header.map_err(to_status)?, descriptor, &options)?)
            }
            Err(_) => {
                PollInfo::new().with_info(FlightInfo::new().with_descriptor(descriptor)).with_descriptor(next_poll)
            }
        }))
    }

    async fn get_schema(&self, request: Request<FlightDescriptor>) -> Result<Response<SchemaResult>, Status> {
        let options = CallOptions::from_request(&request).map_err(to_status)?;
        let schema = match self.parse_command(&request.get_ref().cmd, &options)? {
            FlightRequest::Statement(query) => self.describe(*query, &options).await.map_err(to_status)?,
            FlightRequest::Metadata(rows) => rows.schema(),
        };
        Ok(Response::new(SchemaResult { schema: schema_to_ipc(&schema)? }))
    }

    type DoGetStream = FlightStream<FlightData>;

    /// Never called, because [`do_get`] has a dedicated route.
    async fn do_get(&self, _: Request<Ticket>) -> Result<Response<Self::DoGetStream>, Status> {
        Err(unsupported("DoGet on this route"))
    }

    type DoPutStream = FlightStream<PutResult>;

    /// Binds values to the parameters of a prepared statement, executes a write, or ingests rows.
    async fn do_put(&self, request: Request<Streaming<FlightData>>) -> Result<Response<Self::DoPutStream>, Status> {
        let options = CallOptions::from_request(&request);
        let (_, extensions, mut messages) = request.into_parts();
        let first =
            messages.message().await?.ok_or_else(|| malformed(&"the DoPut stream is empty; send at least one row"))?;
        let command = first.flight_descriptor.as_ref().map(|descriptor| read_command(&descriptor.cmd)).transpose()?;
        let result = match command {
            Some(Command::CommandPreparedStatementQuery(request)) => {
                let prepared = PreparedStatement::from_handle(&request.prepared_statement_handle).map_err(to_status)?;
                let values = prepared::read_values(first, messages).await?;
                let bound = prepared.bind(&*self.queries, &values).map_err(to_status)?;
                DoPutPreparedStatementResult { prepared_statement_handle: Some(bound.handle()) }.encode_to_vec()
            }
            Some(Command::CommandStatementUpdate(request)) => {
                reject_transaction(request.transaction_id.as_deref())?;
                let prepared = PreparedStatement::new(request.query, None);
                self.update(prepared, &[], &options.map_err(to_status)?).await.map_err(to_status)?.encode_to_vec()
            }
            Some(Command::CommandPreparedStatementUpdate(request)) => {
                let prepared = PreparedStatement::from_handle(&request.prepared_statement_handle).map_err(to_status)?;
                let values = prepared::read_rows(first, messages).await?;
                self.update(prepared, &values, &options.map_err(to_status)?).await.map_err(to_status)?.encode_to_vec()
            }
            Some(Command::CommandStatementIngest(command)) => {
                let token = authorize_upload(&extensions, &command.table).map_err(to_status)?;
                let messages = once(first).chain(messages);
                let principal = Principal::of(&extensions);
                ingest::ingest(&*self.imports, principal, token, command, messages).await?.encode_to_vec()
            }
            Some(other) => return Err(unsupported(other.type_url())),
            None => return Err(malformed(&"the DoPut stream has no descriptor")),
        };
        Ok(Response::new(once(PutResult { app_metadata: result.into() })))
    }

    type DoExchangeStream = FlightStream<FlightData>;

    async fn do_exchange(&self, _: Request<Streaming<FlightData>>) -> Result<Response<Self::DoExchangeStream>, Status> {
        Err(unsupported("DoExchange"))
    }

    type DoActionStream = FlightStream<arrow_flight::Result>;

    async fn do_action(&self, request: Request<Action>) -> Result<Response<Self::DoActionStream>, Status> {
        let options = CallOptions::from_request(&request).map_err(to_status)?;
        let Action { r#type: name, body } = request.into_inner();
        let result: Bytes = match name.as_str() {
            CREATE_PREPARED => self.prepare(unpack(&body)?, &options).await?,
            CLOSE_PREPARED => {
                unpack::<ActionClosePreparedStatementRequest>(&body)?;
                return Ok(Response::new(stream::empty().boxed()));
            }
            CANCEL_FLIGHT_INFO => {
                let request = CancelFlightInfoRequest::decode(body).map_err(|error| malformed(&error))?;
                let status = self.cancel(&request.info.unwrap_or_default(), &options).await? as i32;
                CancelFlightInfoResult { status }.encode_to_vec().into()
            }
            CANCEL_QUERY => {
                let request: ActionCancelQueryRequest = unpack(&body)?;
                let info = FlightInfo::decode(request.info).map_err(|error| malformed(&error))?;
                // `CancelStatus` and `CancelResult` use the same numeric values.
                let result = self.cancel(&info, &options).await? as i32;
                ActionCancelQueryResult { result }.as_any().encode_to_vec().into()
            }
            other => return Err(unsupported(other)),
        };
        Ok(Response::new(once(arrow_flight::Result { body: result })))
    }

    type ListActionsStream = FlightStream<ActionType>;

    async fn list_actions(&self, _: Request<Empty>) -> Result<Response<Self::ListActionsStream>, Status> {
        let actions = ACTIONS
            .map(|(name, description)| Ok(ActionType { r#type: name.to_owned(), description: description.to_owned() }));
        Ok(Response::new(stream::iter(actions).boxed()))
    }
}
