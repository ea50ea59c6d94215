//! Queries as a client asks them, and answers read to their end.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use overlay_client::Client;
use overlay_core::DateRange;
use overlay_core::api::failure::Failure;
use overlay_core::api::request::{Ask, BoundingBox, QuerySpec, RangeFilter};
use overlay_core::api::response::Footer;

use crate::support::cluster::PATIENCE;
use crate::support::oracle::Question;
use crate::support::rows::texts;

/// An answer read to its end.
pub struct Answer {
    /// One text a row, sorted.
    pub rows: Vec<String>,
    /// One text a row, in the order of the answer.
    pub in_order: Vec<String>,
    /// Rows of each chunk.
    pub chunk_rows: Vec<usize>,
    pub schema: SchemaRef,
    pub footer: Footer,
    /// How many Leaders died over it.
    pub leaders_lost: u32,
}

/// Opens a query and reads its answer to the end.
pub async fn read(client: &Client, spec: QuerySpec) -> Result<Answer, Failure> {
    let mut answer = client.open(spec).await?;
    let mut batches: Vec<RecordBatch> = Vec::new();
    while let Some(batch) = answer.next().await {
        batches.push(batch?);
    }
    let in_order: Vec<String> = batches.iter().flat_map(texts).collect();
    let mut rows = in_order.clone();
    rows.sort();
    Ok(Answer {
        rows,
        in_order,
        chunk_rows: batches.iter().map(RecordBatch::num_rows).collect(),
        schema: Arc::clone(answer.schema().expect("an answer that ended has a schema")),
        leaders_lost: answer.times_resumed(),
        footer: answer.footer().expect("an answer that ended has a footer").clone(),
    })
}

/// A query with the client's defaults.
pub fn spec(ask: Ask) -> QuerySpec {
    QuerySpec { time_left: Some(PATIENCE), ..QuerySpec::of(ask) }
}

/// A SQL query.
pub fn sql(text: &str) -> QuerySpec {
    spec(Ask::Sql(text.to_owned()))
}

/// A range query that asks what the oracle is asked.
pub fn range(question: &Question) -> QuerySpec {
    let date = |text: &str| text.parse().expect("a date");
    let bbox = question.bbox.map(|[south, west, north, east]| BoundingBox { south, west, north, east });
    spec(Ask::Range(RangeFilter {
        table: None,
        parameter: question.parameter.map(str::to_owned),
        min: question.min,
        max: question.max,
        dates: question.dates.map(|(from, to)| DateRange { from: date(from), to: date(to) }),
        bbox,
        columns: question.columns.iter().map(|column| column.to_string()).collect(),
        ..RangeFilter::default()
    }))
}
