//! Reads the results of the statements that a node runs by itself: a small one as JSON objects, and others by batch.

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use overlay_columnar::encoding::row_block;
use overlay_columnar::row_writer::{RowFormat, RowWriter};
use overlay_core::api::failure::Failure;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::Footer;
use serde_json::{Map, Value};

use super::Service;
use super::result_rows::{FrontendBatch, ResultRowReader, encoding_failure};

/// The maximum size of a result as JSON.
const JSON_BYTES_MAX: usize = 16 << 20;

/// A whole result.
pub struct JsonRows {
    pub schema: SchemaRef,
    pub rows: Vec<Map<String, Value>>,
    pub footer: Footer,
}

/// Runs a query. Dropping the future cancels it.
///
/// # Errors
/// Fails if the query does, or if its rows exceed 16 MiB.
pub async fn select(service: &Service, spec: QuerySpec, client: &str) -> Result<JsonRows, Failure> {
    let ((rows, _), schema, footer) = fold(service, spec, client, (Vec::new(), JSON_BYTES_MAX), add_objects).await?;
    Ok(JsonRows { schema, rows, footer })
}

/// Runs a query, and passes each batch of its result to `add`, which is billed to the query. Returns the final `state`.
/// Dropping the future cancels the query.
///
/// # Errors
/// Fails if the query or `add` does.
pub async fn fold<T: Send + 'static>(
    service: &Service,
    spec: QuerySpec,
    client: &str,
    mut state: T,
    add: fn(&mut T, &RecordBatch) -> Result<(), Failure>,
) -> Result<(T, SchemaRef, Footer), Failure> {
    let spec = QuerySpec { encoding: row_block::NAME, cancel_on_disconnect: true, ..spec };
    let mut reader = ResultRowReader::open(service, service.submit(spec, client).await?.id, None);
    loop {
        let convert = move |FrontendBatch { rows, footer, .. }| {
            add(&mut state, &rows)?;
            Ok((state, rows.schema(), footer))
        };
        let (next, schema, footer) = reader.next_as(convert).await?;
        if let Some(footer) = footer {
            return Ok((next, schema, footer));
        }
        state = next;
    }
}

/// Appends `rows` to the objects, and subtracts their size from the bytes that are left.
fn add_objects(state: &mut (Vec<Map<String, Value>>, usize), rows: &RecordBatch) -> Result<(), Failure> {
    let (objects, bytes_left) = state;
    let mut writer = RowWriter::new(RowFormat::Json, Vec::new(), rows.schema_ref()).map_err(encoding_failure)?;
    writer.write(rows).map_err(encoding_failure)?;
    let json = writer.finish().map_err(encoding_failure)?;
    let too_large = || encoding_failure(format!("the result exceeds {} MiB", JSON_BYTES_MAX >> 20));
    *bytes_left = bytes_left.checked_sub(json.len()).ok_or_else(too_large)?;
    let added: Vec<Map<String, Value>> = serde_json::from_slice(&json).map_err(encoding_failure)?;
    objects.extend(added);
    Ok(())
}
