//! Turns the rows of a result into the fragments of a response body, one time slice at a time.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::BatchCoalescer;
use arrow::error::ArrowError;
use bytes::Bytes;
use overlay_columnar::encoding::flat_ipc::is_flat;
use overlay_columnar::row_writer::RowFormat;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::response::Footer;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::arrow_body::ArrowBody;
use super::compression::{BodyCoding, BodyEncoder};
use super::formats::RowEncoder;
use crate::Service;
use crate::result_rows::{FrontendBatch, OpenMessage, ResultRowReader, conversion_failure, encoding_failure};

/// Rows per batch in a result that is served in byte ranges.
const SLICE_ROWS: usize = 16_384;

/// Encodes the rows of a result as they arrive.
pub struct EncodedResult {
    format: RowFormat,
    coding: BodyCoding,
    pub rows: ResultRowReader,
    /// `None` until the first message provides the schema.
    encoder: Option<RowEncoder>,
    /// Replaces `encoder` for an Arrow stream of flat rows, unless its batches are fixed.
    arrow: Option<ArrowBody>,
    read_ahead_permits: Option<Arc<Semaphore>>,
    /// Held until the rows that were read ahead have been encoded.
    read_ahead_permit: Option<OwnedSemaphorePermit>,
    /// Whether rows are regrouped into batches of a fixed size, so that equal rows produce equal bytes.
    uses_fixed_batches: bool,
    coalescer: Option<BatchCoalescer>,
    /// Rows that have not been encoded yet.
    batches: VecDeque<RecordBatch>,
    footer: Option<Footer>,
    /// The data version from the footer, once the last of the fixed batches has arrived.
    pub data_version: String,
    is_finished: bool,
}

impl EncodedResult {
    pub fn open(service: &Service, id: QueryId, format: RowFormat, coding: BodyCoding) -> EncodedResult {
        EncodedResult {
            format,
            coding,
            rows: ResultRowReader::open(service, id, None),
            encoder: None,
            arrow: None,
            read_ahead_permits: None,
            read_ahead_permit: None,
            uses_fixed_batches: false,
            coalescer: None,
            batches: VecDeque::new(),
            footer: None,
            data_version: String::new(),
            is_finished: false,
        }
    }

    /// Makes the output depend only on the rows and their order, not on how they are batched on arrival.
    pub fn with_fixed_batches(self) -> EncodedResult {
        EncodedResult { uses_fixed_batches: true, ..self }
    }

    /// Waits briefly for all rows if that reveals the output's length, and if one of `permits` is free.
    pub fn with_read_ahead(mut self, permits: &Arc<Semaphore>) -> EncodedResult {
        if self.format == RowFormat::ArrowStream && self.coding == BodyCoding::Identity {
            self.read_ahead_permits = Some(Arc::clone(permits));
        }
        self
    }

    /// Returns the size of the whole output in bytes, if it was known with the first bytes.
    pub fn length(&self) -> Option<usize> {
        self.arrow.as_ref()?.length
    }

    /// Returns the next bytes, or `None` after the last. Must not be called after an error.
    pub async fn next(&mut self) -> Option<Result<Bytes, Failure>> {
        while !self.is_finished {
            match self.step().await {
                // The encoder may buffer rows without producing output.
                Ok(bytes) if bytes.is_empty() => {}
                other => return Some(other),
            }
        }
        None
    }

    /// Encodes buffered rows or receives the next message. Only the footer finishes the output.
    async fn step(&mut self) -> Result<Bytes, Failure> {
        if let Some(encoder) = self.encoder.take_if(|_| !self.batches.is_empty() || self.footer.is_some()) {
            return self.write(encoder).await;
        }
        if let Some(body) = self.arrow.take() {
            return self.write_arrow(body).await;
        }
        if self.format == RowFormat::ArrowStream
            && !self.uses_fixed_batches
            && is_flat(self.rows.peek_schema().await?.as_ref())
        {
            // A slow query must not hold a permit while it computes its first rows.
            self.read_ahead_permit =
                self.read_ahead_permits.take().and_then(|permits| permits.try_acquire_owned().ok());
            if self.read_ahead_permit.is_some() {
                self.rows.read_ahead().await?;
            }
            self.arrow = Some(ArrowBody::new(BodyEncoder::new(self.coding).map_err(encoding_failure)?));
            return Ok(Bytes::new());
        }
        let FrontendBatch { rows, footer, .. } = self.rows.next().await?;
        if self.encoder.is_none() {
            self.encoder = Some(RowEncoder::new(self.format, self.coding, rows.schema_ref())?);
        }
        self.batches = match self.uses_fixed_batches {
            true => self.regroup(rows, footer.is_some()).await?,
            false => [rows].into(),
        };
        self.footer = footer;
        Ok(Bytes::new())
    }

    async fn write_arrow(&mut self, mut body: ArrowBody) -> Result<Bytes, Failure> {
        let encode = move |message: &mut OpenMessage| {
            let bytes = body.next_fragment(&mut message.rows, message.is_last).map_err(encoding_failure)?;
            Ok((body, bytes, message.rows.is_empty(), message.is_last))
        };
        let (body, bytes, is_drained, is_last) = self.rows.convert_next(encode).await?;
        self.arrow = Some(body);
        if is_drained {
            self.is_finished = is_last;
            self.read_ahead_permit = None;
        }
        self.rows.bill_sent(bytes.len());
        Ok(bytes)
    }

    /// Regroups rows into batches of [`SLICE_ROWS`]. The remainder is buffered until more rows or the last rows arrive.
    async fn regroup(&mut self, rows: RecordBatch, is_last: bool) -> Result<VecDeque<RecordBatch>, Failure> {
        let coalescer = self.coalescer.take();
        let coalesce = move || {
            let mut coalescer = coalescer.unwrap_or_else(|| BatchCoalescer::new(rows.schema(), SLICE_ROWS));
            coalescer.push_batch(rows)?;
            if is_last {
                coalescer.finish_buffered_batch()?;
            }
            let ready: VecDeque<RecordBatch> = std::iter::from_fn(|| coalescer.next_completed_batch()).collect();
            Ok::<_, ArrowError>((coalescer, ready))
        };
        let coalesce_result = self.rows.run_on_cpu_pool(coalesce).await?;
        let (coalescer, ready) = coalesce_result.map_err(|error| conversion_failure(&error))?;
        self.coalescer = Some(coalescer);
        Ok(ready)
    }

    /// Encodes buffered rows. The last rows also finish the output, so that a short response is sent in one write.
    async fn write(&mut self, mut encoder: RowEncoder) -> Result<Bytes, Failure> {
        let mut batches = std::mem::take(&mut self.batches);
        let footer = self.footer.take();
        let encode = move || {
            encoder.write_some(&mut batches)?;
            if batches.is_empty()
                && let Some(footer) = &footer
            {
                encoder.finish(footer)?;
            }
            let bytes = encoder.take_output()?;
            Ok::<_, Failure>((encoder, batches, footer, bytes))
        };
        let (encoder, batches, footer, bytes) = match self.format {
            // Parquet compresses and describes each column, which is slow even for few rows. A workbook is compressed
            // as a whole after its last rows.
            RowFormat::Parquet | RowFormat::Xlsx => self.rows.run_on_cpu_pool(encode).await??,
            _ => self.rows.compute(encode).await??,
        };
        if batches.is_empty()
            && let Some(footer) = &footer
        {
            self.data_version.clone_from(&footer.coverage.manifest_version);
            self.is_finished = true;
        }
        self.encoder = Some(encoder);
        self.batches = batches;
        self.footer = footer;
        self.rows.bill_sent(bytes.len());
        Ok(bytes)
    }
}
