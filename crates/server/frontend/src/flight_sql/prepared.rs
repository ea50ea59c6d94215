//! Stateless prepared statements.
//!
//! A handle contains the statement and, after binding, also the statement with its values. Nodes therefore keep no
//! state for clients that may never return.

use std::panic::AssertUnwindSafe;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Schema};
use arrow::error::ArrowError;
use arrow::ipc::root_as_message;
use arrow_flight::FlightData;
use arrow_flight::decode::FlightRecordBatchStream;
use arrow_flight::error::FlightError;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::plural;
use overlay_core::time_zone::TimeZone;
use overlay_transport::REQUEST_BYTES_MAX;
use overlay_transport::services::ClientService;
use prost::Message;
use tonic::{Status, Streaming};

use super::malformed;
use crate::result_rows::conversion_failure;

/// The contents of a prepared statement handle.
#[derive(Clone, PartialEq, Message)]
pub struct PreparedStatement {
    /// The statement with its parameter placeholders.
    #[prost(string, tag = "1")]
    statement: String,
    /// The statement with the bound values substituted.
    #[prost(string, optional, tag = "2")]
    bound_statement: Option<String>,
    /// The session time zone of the call that prepared it.
    #[prost(string, optional, tag = "3")]
    time_zone: Option<String>,
}

impl PreparedStatement {
    pub fn new(statement: String, time_zone: Option<TimeZone>) -> PreparedStatement {
        PreparedStatement {
            statement,
            bound_statement: None,
            time_zone: time_zone.map(|time_zone| time_zone.to_string()),
        }
    }

    pub fn from_handle(handle: &Bytes) -> Result<PreparedStatement, Failure> {
        let unreadable = |error| Failure::new(Reason::Malformed, format!("invalid prepared statement handle: {error}"));
        PreparedStatement::decode(handle.clone()).map_err(unreadable)
    }

    pub fn handle(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    /// Returns the time zone that applies if the call that executes the statement names none.
    pub fn default_time_zone(&self) -> Result<Option<TimeZone>, Failure> {
        let time_zone = self.time_zone.as_deref().map(str::parse::<TimeZone>).transpose();
        time_zone
            .map_err(|error| Failure::new(Reason::Malformed, format!("invalid prepared statement handle: {error}")))
    }

    /// Returns the statement with a sample value for each parameter, for determining its result schema.
    pub fn example_statement(&self, service: &dyn ClientService, parameters: &Schema) -> Result<String, Failure> {
        // Some parameters cannot take an arbitrary string, such as the one after `AT TIME ZONE`. The first call
        // replaces those with valid constants, and the second counts the parameters that remain.
        let (numbered, _) = service.number_parameters(&self.statement)?;
        let (_, count) = service.number_parameters(&numbered)?;
        if count == 0 {
            return Ok(numbered);
        }
        let values =
            parameters.fields().iter().take(count).map(|field| Ok((field.name(), example_value(field.data_type())?)));
        let row = values.collect::<Result<Vec<_>, _>>().and_then(RecordBatch::try_from_iter);
        service.bind_parameters(&numbered, &row.map_err(|error| conversion_failure(&error))?)
    }

    /// Binds the single row of `values` to the parameters.
    pub fn bind(self, service: &dyn ClientService, values: &RecordBatch) -> Result<PreparedStatement, Failure> {
        let bound_statement = Some(service.bind_parameters(&self.statement, values)?);
        Ok(PreparedStatement { bound_statement, ..self })
    }

    /// Returns the statement to execute. Fails if it has unbound parameters.
    pub fn into_statement(self, service: &dyn ClientService) -> Result<String, Failure> {
        match self.bound_statement {
            Some(statement) => Ok(statement),
            None => match service.number_parameters(&self.statement)?.1 {
                0 => Ok(self.statement),
                count => {
                    let message = format!("the statement has {}, but no values were bound", plural(count, "parameter"));
                    Err(Failure::new(Reason::InvalidQuery, message))
                }
            },
        }
    }
}

/// Returns a sample value of `data_type` that is valid in most expressions.
fn example_value(data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    match data_type {
        DataType::Interval(_) => cast(&StringArray::from(vec!["1 hour"]), data_type),
        _ => cast(&Int64Array::from(vec![1]), data_type),
    }
}

/// Reads the single row of parameter values from a `DoPut` stream.
pub async fn read_values(first: FlightData, rest: Streaming<FlightData>) -> Result<RecordBatch, Status> {
    match &read_rows(first, rest).await?[..] {
        [row] if row.num_rows() == 1 => Ok(row.clone()),
        [] => Err(malformed(&"no parameter values were sent")),
        _ => Err(malformed(&"expected one row of parameter values; execute the statement once per row")),
    }
}

/// Reads any number of rows of parameter values from a `DoPut` stream. No batch is empty.
pub async fn read_rows(first: FlightData, rest: Streaming<FlightData>) -> Result<Vec<RecordBatch>, Status> {
    let mut bytes = 0;
    // The first message may carry only the descriptor.
    let first = Some(first).filter(|first| !first.data_header.is_empty());
    let messages = stream::iter(first.map(Ok)).chain(rest).map(move |message| {
        let message = message?;
        bytes += message.data_header.len() + message.data_body.len();
        if bytes > REQUEST_BYTES_MAX {
            return Err(malformed(&format!("the parameter values exceed the limit of {REQUEST_BYTES_MAX} bytes")));
        }
        check_lengths(&message)?;
        Ok(message)
    });
    let messages = messages.map_err(|status: Status| FlightError::Tonic(Box::new(status)));
    let batches = FlightRecordBatchStream::new_from_flight_data(messages).try_collect::<Vec<_>>();
    // Arrow's reader panics on some malformed input.
    let batches =
        AssertUnwindSafe(batches).catch_unwind().await.map_err(|_| malformed(&"cannot decode the parameter values"))?;
    let batches = batches.map_err(|error| match error {
        FlightError::Tonic(status) => *status,
        other => malformed(&other),
    })?;
    Ok(batches.into_iter().filter(|batch| batch.num_rows() > 0).collect())
}

/// Checks that the lengths in a message's header fit its body. Rejects compressed messages, whose decompressed size is
/// unbounded.
fn check_lengths(message: &FlightData) -> Result<(), Status> {
    let header = root_as_message(&message.data_header).map_err(|error| malformed(&error))?;
    let dictionary = header.header_as_dictionary_batch().and_then(|dictionary| dictionary.data());
    let Some(batch) = header.header_as_record_batch().or(dictionary) else { return Ok(()) };
    if batch.compression().is_some() {
        return Err(malformed(&"compressed parameter values are not supported"));
    }
    let length = message.data_body.len() as i64;
    let is_within = |offset: i64, bytes: i64| offset >= 0 && bytes >= 0 && offset.saturating_add(bytes) <= length;
    let buffers_fit =
        batch.buffers().is_none_or(|buffers| buffers.iter().all(|buffer| is_within(buffer.offset(), buffer.length())));
    let is_valid_count = |rows: i64| (0..=length.max(1)).contains(&rows);
    let rows_fit = batch.nodes().is_none_or(|nodes| {
        nodes.iter().all(|node| is_valid_count(node.length()) && is_valid_count(node.null_count()))
    });
    match buffers_fit && rows_fit && is_valid_count(batch.length()) {
        true => Ok(()),
        false => Err(malformed(&"the parameter values are shorter than their header specifies")),
    }
}
