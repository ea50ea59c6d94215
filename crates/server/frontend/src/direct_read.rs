//! The interface through which a frontend lets clients read from the replica nodes directly.
//!
//! A query with `ticket_rows` passes through admission like any other. Its result has one row per endpoint.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryArray, RecordBatch};
use arrow::datatypes::{Schema, SchemaRef};
use bytes::Bytes;
use futures::stream::BoxStream;
use overlay_columnar::encoding::schema::{decode_schema, encode_schema};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::principal::Principal;
use serde::{Deserialize, Serialize};

/// Converts a batch to messages for the client. The flag marks the last batch, which has no rows.
pub type Encoder = Box<dyn FnMut(&RecordBatch, bool) -> Result<Vec<Bytes>, Failure> + Send>;

/// Serves tickets.
pub trait DirectReadService: Send + Sync + 'static {
    /// Streams the rows of a ticket, in no particular order. The stream ends with a failure unless it had all rows.
    /// `new_encoder` receives the reason why the rows are possibly stale, if there is one.
    fn read(
        &self,
        ticket: &str,
        principal: &Principal,
        new_encoder: fn(Option<String>) -> Encoder,
    ) -> Result<BoxStream<'static, Result<Vec<Bytes>, Failure>>, Failure>;
}

/// One part of a statement's result.
#[derive(Debug, Serialize, Deserialize)]
pub struct Endpoint {
    pub ticket: String,
    /// The nodes that store the rows, as `host:port`.
    pub addresses: Vec<String>,
}

/// Represents endpoints as the result of a query. `schema` describes the rows that they serve.
pub fn endpoints_to_batch(endpoints: &[Endpoint], schema: &Schema) -> Result<RecordBatch, Failure> {
    let schemas = vec![encode_schema(schema).map_err(invalid)?; endpoints.len()];
    let endpoints = endpoints.iter().map(serde_json::to_vec).collect::<Result<_, _>>().map_err(invalid)?;
    let column = |values: Vec<Vec<u8>>| Arc::new(BinaryArray::from_iter_values(values)) as ArrayRef;
    RecordBatch::try_from_iter([("endpoint", column(endpoints)), ("schema", column(schemas))]).map_err(invalid)
}

/// Reverses [`endpoints_to_batch`].
pub fn endpoints_from_batches(batches: &[RecordBatch]) -> Result<(Vec<Endpoint>, SchemaRef), Failure> {
    let values = |name| {
        let columns = batches.iter().filter_map(move |batch| batch.column_by_name(name)?.as_binary_opt::<i32>());
        columns.flatten().flatten()
    };
    let schema = values("schema").next().ok_or_else(|| invalid("the Leader returned none"))?;
    let endpoints = values("endpoint").map(serde_json::from_slice).collect::<Result<_, _>>().map_err(invalid)?;
    Ok((endpoints, decode_schema(schema).map_err(invalid)?))
}

fn invalid(error: impl std::fmt::Display) -> Failure {
    Failure::new(Reason::Encoding, format!("cannot convert the endpoints of a direct read: {error}"))
}
