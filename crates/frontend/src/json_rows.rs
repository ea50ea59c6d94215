//! Reads a small result as JSON objects, for the statements that a node runs by itself.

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
    let spec = QuerySpec { encoding: row_block::NAME, cancel_on_disconnect: true, ..spec };
    let mut reader = ResultRowReader::open(service, service.submit(spec, client).await?.id, None);
    let mut rows = Vec::new();
    let mut bytes_left = JSON_BYTES_MAX;
    loop {
        let convert = move |FrontendBatch { rows, footer, .. }| {
            let mut writer =
                RowWriter::new(RowFormat::Json, Vec::new(), rows.schema_ref()).map_err(encoding_failure)?;
            writer.write(&rows).map_err(encoding_failure)?;
            let json = writer.finish().map_err(encoding_failure)?;
            let too_large = || encoding_failure(format!("the result exceeds {} MiB", JSON_BYTES_MAX >> 20));
            let bytes_left = bytes_left.checked_sub(json.len()).ok_or_else(too_large)?;
            let objects: Vec<Map<String, Value>> = serde_json::from_slice(&json).map_err(encoding_failure)?;
            Ok((rows.schema(), objects, footer, bytes_left))
        };
        let (schema, objects, footer, remaining) = reader.next_as(convert).await?;
        bytes_left = remaining;
        rows.extend(objects);
        if let Some(footer) = footer {
            return Ok(JsonRows { schema, rows, footer });
        }
    }
}
