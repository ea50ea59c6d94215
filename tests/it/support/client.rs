//! Builds client queries and collects their results.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use overlay_client::Client;
use overlay_core::DateRange;
use overlay_core::api::failure::Failure;
use overlay_core::api::request::{BoundingBox, QueryKind, QuerySpec, RangeFilter};
use overlay_core::api::response::Footer;

use crate::support::cluster::WAIT_TIMEOUT;
use crate::support::oracle::OracleQuery;
use crate::support::rows::row_strings;

/// A result that has been read completely.
pub struct CollectedResult {
    /// One string per row, sorted.
    pub rows: Vec<String>,
    /// One string per row, in result order.
    pub ordered_rows: Vec<String>,
    /// The number of rows in each chunk.
    pub chunk_rows: Vec<usize>,
    pub schema: SchemaRef,
    pub footer: Footer,
    /// The number of Leader failovers during the query.
    pub failovers: u32,
}

/// Runs a query and reads the whole result.
pub async fn collect_result(client: &Client, spec: QuerySpec) -> Result<CollectedResult, Failure> {
    let mut reader = client.open(spec).await?;
    let mut batches: Vec<RecordBatch> = Vec::new();
    while let Some(batch) = reader.next().await {
        batches.push(batch?);
    }
    let ordered_rows: Vec<String> = batches.iter().flat_map(row_strings).collect();
    let mut rows = ordered_rows.clone();
    rows.sort();
    Ok(CollectedResult {
        rows,
        ordered_rows,
        chunk_rows: batches.iter().map(RecordBatch::num_rows).collect(),
        schema: Arc::clone(reader.schema().expect("a finished result has a schema")),
        failovers: reader.times_resumed(),
        footer: reader.footer().expect("a finished result has a footer").clone(),
    })
}

/// Builds a query with the client's defaults.
pub fn spec(kind: QueryKind) -> QuerySpec {
    QuerySpec { time_left: Some(WAIT_TIMEOUT), ..QuerySpec::new(kind) }
}

/// Builds a SQL query.
pub fn sql(text: &str) -> QuerySpec {
    spec(QueryKind::Sql(text.to_owned()))
}

/// Builds the range query that corresponds to an oracle query.
pub fn range(query: &OracleQuery) -> QuerySpec {
    let date = |text: &str| text.parse().expect("the date is valid");
    let bbox = query.bbox.map(|[south, west, north, east]| BoundingBox { south, west, north, east });
    spec(QueryKind::Range(RangeFilter {
        table: None,
        parameter: query.parameter.map(str::to_owned),
        min: query.min,
        max: query.max,
        dates: query.dates.map(|(from, to)| DateRange { from: date(from), to: date(to) }),
        bbox,
        columns: query.columns.iter().map(|column| column.to_string()).collect(),
        ..RangeFilter::default()
    }))
}
