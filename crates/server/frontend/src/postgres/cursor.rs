//! Runs a query and encodes its rows on demand. The encoding and its bytes are billed to the query.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use bytes::Bytes;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::request::QuerySpec;

use super::error::Result;
use super::rows::{self, Formats};
use crate::Service;
use crate::result_rows::{ResultRowReader, encoding_failure};

/// A position in a result. Dropping it before the end cancels the query.
pub struct Cursor {
    service: Service,
    id: QueryId,
    reader: ResultRowReader,
    unsent: RecordBatch,
    /// Whether the footer has arrived, which confirms that the result is complete.
    has_footer: bool,
    /// The version of the data, if the result is complete and depends on a partition.
    pub version: Option<String>,
    /// Whether the position is neither before the first row nor after the last.
    pub is_on_row: bool,
}

impl Cursor {
    /// Submits a query and waits for its first rows.
    pub async fn open(service: &Service, query: QuerySpec, client: &str) -> Result<Cursor> {
        let id = service.submit(query, client).await?.id;
        let reader = ResultRowReader::open(service, id, None);
        let unsent = RecordBatch::new_empty(Schema::empty().into());
        let mut cursor = Cursor {
            service: Arc::clone(service),
            id,
            reader,
            unsent,
            has_footer: false,
            version: None,
            is_on_row: false,
        };
        cursor.read_batch().await?;
        Ok(cursor)
    }

    pub fn schema(&self) -> SchemaRef {
        self.unsent.schema()
    }

    /// Returns the reason why the result is possibly stale, if there is one.
    pub fn stale(&self) -> Option<&str> {
        self.reader.stale()
    }

    /// Returns the next `DataRow` messages and their number, which is at most `rows_max`; `None` at the end.
    /// The messages are passed through `convert`.
    pub async fn next(
        &mut self,
        formats: Formats,
        rows_max: usize,
        convert: impl FnOnce(Bytes) -> Bytes + Send + 'static,
    ) -> Result<Option<(Bytes, usize)>> {
        while self.unsent.num_rows() == 0 {
            if self.has_footer {
                self.is_on_row = false;
                return Ok(None);
            }
            self.read_batch().await?;
        }
        let batch = self.unsent.clone();
        let encode = move || rows::encode(&batch, &formats, rows_max).map(|(rows, count)| (convert(rows), count));
        let encoded = self.reader.compute(encode).await?;
        let (messages, count) = encoded.map_err(encoding_failure)?;
        self.unsent = self.unsent.slice(count, self.unsent.num_rows() - count);
        self.is_on_row = true;
        self.reader.bill_sent(messages.len());
        Ok(Some((messages, count)))
    }

    async fn read_batch(&mut self) -> Result<()> {
        let batch = self.reader.next_as(Ok).await?;
        (self.unsent, self.has_footer) = (batch.rows, batch.footer.is_some());
        let coverage = batch.footer.map(|footer| footer.coverage).filter(|coverage| coverage.partitions > 0);
        self.version = coverage.map(|coverage| coverage.manifest_version);
        Ok(())
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        if !self.has_footer {
            self.service.abandon(self.id);
        }
    }
}
