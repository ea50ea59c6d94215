//! Serves bulk ingestion (`CommandStatementIngest`), which ADBC's `adbc_ingest` and the Python package use.
//!
//! Flight messages are Arrow IPC messages without their framing. This module restores it, so that the upload is an
//! ordinary Arrow stream, which the importer validates. No rows are decoded on the threads that serve connections.

use arrow::ipc::root_as_message;
use arrow_flight::FlightData;
use arrow_flight::sql::{CommandStatementIngest, DoPutUpdateResult, TableExistsOption, TableNotExistOption};
use bytes::{BufMut, Bytes};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{CATALOG, SCHEMA};
use overlay_core::lengths::to_u32;
use overlay_import::Format;
use overlay_transport::MESSAGE_BYTES_MAX;
use overlay_transport::credential::Credential;
use overlay_transport::grpc_status::find_failure;
use overlay_transport::principal::Principal;
use tonic::{Code, Status};

use super::{malformed, reject_transaction, to_status, unsupported};
use crate::upload::{IfExists, ImportService, Upload};

/// Writes the rows of `messages` to the table that `command` names.
pub async fn ingest(
    imports: &dyn ImportService,
    principal: &Principal,
    token: Option<Credential>,
    command: CommandStatementIngest,
    messages: impl Stream<Item = Result<FlightData, Status>> + Send + 'static,
) -> Result<DoPutUpdateResult, Status> {
    let mut upload = parse_command(command)?;
    upload.billed_team = principal.billed_team(None);
    let framed = messages.map(|message| frame(message.map_err(|status| stream_failure(&status))?));
    let body = framed.map_ok(|parts| stream::iter(parts.map(Ok))).try_flatten().boxed();
    let outcome = imports.import(upload, body, token).await.map_err(to_status)?;
    Ok(DoPutUpdateResult { record_count: i64::try_from(outcome.report.rows_accepted).unwrap_or(i64::MAX) })
}

fn parse_command(command: CommandStatementIngest) -> Result<Upload, Status> {
    reject_transaction(command.transaction_id.as_deref())?;
    if command.temporary {
        return Err(unsupported("a temporary table"));
    }
    let is_default = |name: &Option<String>, only: &str| name.iter().all(|name| name.is_empty() || name == only);
    if !is_default(&command.catalog, CATALOG) || !is_default(&command.schema, SCHEMA) {
        let message = format!("all tables are in the catalog {CATALOG:?} and the schema {SCHEMA:?}");
        return Err(to_status(Failure::new(Reason::InvalidQuery, message)));
    }
    let definition = command.table_definition_options.unwrap_or_default();
    let mut upload = Upload::new(command.table);
    upload.format = Some(Format::Arrow);
    upload.may_create = match definition.if_not_exist() {
        TableNotExistOption::Create => true,
        TableNotExistOption::Fail => false,
        TableNotExistOption::Unspecified => return Err(malformed(&"if_not_exist is not specified")),
    };
    upload.if_exists = match definition.if_exists() {
        TableExistsOption::Fail => IfExists::Fail,
        TableExistsOption::Append => IfExists::Append,
        TableExistsOption::Replace => IfExists::Replace,
        TableExistsOption::Unspecified => return Err(malformed(&"if_exists is not specified")),
    };
    command.options.iter().try_for_each(|(name, value)| upload.set_option(name, value)).map_err(to_status)?;
    Ok(upload)
}

/// Returns the header and the body of a message in the format of an IPC stream. See
/// <https://arrow.apache.org/docs/format/Columnar.html#encapsulated-message-format>.
fn frame(message: FlightData) -> Result<[Bytes; 2], Failure> {
    if message.data_header.is_empty() {
        // A message may carry only the descriptor. Otherwise this is the signal of a client that cannot cancel a call.
        return match message.flight_descriptor {
            Some(_) => Ok([Bytes::new(), Bytes::new()]),
            None => Err(Failure::new(Reason::Cancelled, "the client abandoned the upload; nothing was changed")),
        };
    }
    let invalid = |reason: String| Failure::new(Reason::Malformed, format!("invalid Arrow message: {reason}"));
    let declared = root_as_message(&message.data_header).map_err(|error| invalid(error.to_string()))?.bodyLength();
    let body_bytes = usize::try_from(declared).ok().filter(|bytes| *bytes <= message.data_body.len());
    let body_bytes = body_bytes.ok_or_else(|| invalid("the body is shorter than its header specifies".to_owned()))?;
    let header_bytes = message.data_header.len().next_multiple_of(8);
    let mut header = Vec::with_capacity(8 + header_bytes);
    header.put_u32_le(u32::MAX);
    header.put_u32_le(to_u32(header_bytes));
    header.put_slice(&message.data_header);
    header.resize(8 + header_bytes, 0);
    Ok([header.into(), message.data_body.slice(..body_bytes)])
}

fn stream_failure(status: &Status) -> Failure {
    if status.code() == Code::OutOfRange {
        let message = format!("a message exceeds {MESSAGE_BYTES_MAX} bytes; send smaller record batches");
        return Failure::new(Reason::RequestBytes, message);
    }
    let interrupted = || Failure::new(Reason::Malformed, format!("cannot read the upload: {}", status.message()));
    find_failure(status).filter(|failure| failure.reason.is_some()).unwrap_or_else(interrupted)
}
