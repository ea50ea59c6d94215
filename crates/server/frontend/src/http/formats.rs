//! Encodes rows as CSV, JSON, JSON Lines, Arrow, Parquet or Excel. Arrow output has plain strings, because not every
//! client supports dictionaries.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use bytes::Bytes;
use overlay_columnar::plain_strings::{cast_to_schema, with_plain_strings};
use overlay_columnar::row_writer::{RowFormat, RowWriter};
use overlay_core::api::failure::Failure;
use overlay_core::api::response::{Footer, stale_warning};
use parking_lot::Mutex;
use serde_json::json;

use super::compression::{BodyCoding, BodyEncoder};
use crate::result_rows::encoding_failure;

/// The approximate number of bytes encoded before sending. A smaller value needs more time slices; a larger one holds
/// more memory for slow clients.
const STEP_BYTES: usize = 4 << 20;
const STEP_ROWS_MAX: usize = 16_384;
/// The rows encoded in the first step, while their size is unknown. A single row has at most 3 MiB.
const FIRST_STEP_ROWS: usize = 16;
/// The limit on bytes that are encoded but not yet sent.
const BUFFERED_BYTES_MAX: usize = 64 << 20;

const XLSX_MEDIA_TYPE: &str = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet";

/// Each format's name, its media type, and the media types that select it in `Accept`.
const FORMATS: [(RowFormat, &str, &str, &[&str]); 6] = [
    (RowFormat::Csv, "csv", "text/csv; charset=utf-8", &["text/csv"]),
    (RowFormat::Json, "json", "application/json", &["application/json"]),
    (RowFormat::JsonLines, "jsonl", "application/x-ndjson", &["application/x-ndjson", "application/jsonl"]),
    (RowFormat::ArrowStream, "arrow", "application/vnd.apache.arrow.stream", &["application/vnd.apache.arrow.stream"]),
    (RowFormat::Parquet, "parquet", "application/vnd.apache.parquet", &["application/vnd.apache.parquet"]),
    (RowFormat::Xlsx, "xlsx", XLSX_MEDIA_TYPE, &[XLSX_MEDIA_TYPE]),
];

/// Returns the first supported format in an `Accept` header, or CSV if there is none.
pub fn from_accept_header(accept: Option<&str>) -> RowFormat {
    let media_types =
        accept.unwrap_or_default().split(',').map(|entry| entry.split(';').next().unwrap_or_default().trim());
    let lookup = |name: &str| FORMATS.iter().find(|(.., names)| names.contains(&name)).map(|(format, ..)| *format);
    media_types.filter_map(lookup).next().unwrap_or(RowFormat::Csv)
}

/// Returns the format with this name, or an error that lists the names.
pub fn from_name(name: &str) -> Result<RowFormat, String> {
    let found = FORMATS.iter().find(|(_, candidate, ..)| *candidate == name);
    found
        .map(|(format, ..)| *format)
        .ok_or_else(|| format!("expected one of {}", names().collect::<Vec<_>>().join(", ")))
}

/// Returns the names of all formats.
pub fn names() -> impl Iterator<Item = &'static str> {
    FORMATS.iter().map(|(_, name, ..)| *name)
}

/// Returns the value of the `Content-Type` header.
pub fn media_type(format: RowFormat) -> &'static str {
    FORMATS.iter().find(|(candidate, ..)| *candidate == format).map_or("", |(_, _, media_type, _)| media_type)
}

/// Encodes the rows of one result. The output can be taken at any time.
pub struct RowEncoder {
    format: RowFormat,
    /// The schema of the output.
    output_schema: SchemaRef,
    out: DrainableBuffer,
    /// `None` once the output is complete.
    writer: Option<RowWriter<DrainableBuffer>>,
    body: BodyEncoder,
    /// The number of rows to encode in the next step.
    rows_per_step: usize,
}

/// An output buffer that can be drained while a writer still holds it.
#[derive(Clone, Default)]
struct DrainableBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for DrainableBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut buffer = self.0.lock();
        if buffer.len() + bytes.len() > BUFFERED_BYTES_MAX {
            let message = format!(
                "a part of the result exceeds the limit of {} MiB when encoded; select less, or use `overlay sql -o FILE`",
                BUFFERED_BYTES_MAX >> 20
            );
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
        }
        buffer.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl RowEncoder {
    /// Creates an encoder for rows of `schema`. Fails if the format cannot represent them.
    pub fn new(format: RowFormat, coding: BodyCoding, schema: &SchemaRef) -> Result<RowEncoder, Failure> {
        format.check_columns(schema).map_err(|problem| encoding_failure(format!("{problem}; use format=json")))?;
        // Arrow output needs plain strings; the text and Parquet writers handle dictionaries efficiently.
        let output_schema = match format {
            RowFormat::ArrowStream => Arc::new(with_plain_strings(schema)),
            _ => Arc::clone(schema),
        };
        let out = DrainableBuffer::default();
        let writer = RowWriter::new(format, out.clone(), &output_schema).map_err(write_failure)?;
        let body = BodyEncoder::new(coding).map_err(encoding_failure)?;
        Ok(RowEncoder { format, output_schema, out, writer: Some(writer), body, rows_per_step: FIRST_STEP_ROWS })
    }

    /// Encodes rows from `batches` until a few megabytes of output are ready, and leaves the rest in the queue.
    ///
    /// The step size adapts to the measured output per row: rows that share a long dictionary string are small in
    /// memory but large once encoded.
    pub fn write_some(&mut self, batches: &mut VecDeque<RecordBatch>) -> Result<(), Failure> {
        while let Some(batch) = batches.pop_front() {
            let rows = batch.num_rows().min(self.rows_per_step);
            if rows < batch.num_rows() {
                batches.push_front(batch.slice(rows, batch.num_rows() - rows));
            }
            let bytes_before = self.out.0.lock().len();
            self.write(&batch.slice(0, rows))?;
            let buffered_bytes = self.out.0.lock().len();
            let row_bytes = ((buffered_bytes - bytes_before) / rows.max(1)).max(1);
            self.rows_per_step = (STEP_BYTES / row_bytes).clamp(1, (self.rows_per_step * 8).min(STEP_ROWS_MAX));
            if buffered_bytes >= STEP_BYTES {
                break;
            }
        }
        Ok(())
    }

    fn write(&mut self, batch: &RecordBatch) -> Result<(), Failure> {
        let Some(writer) = self.writer.as_mut().filter(|_| batch.num_rows() > 0) else { return Ok(()) };
        cast_to_schema(batch, &self.output_schema).and_then(|batch| writer.write(&batch)).map_err(write_failure)
    }

    /// Completes the output. JSON Lines ends with a line that reports the status and coverage.
    pub fn finish(&mut self, footer: &Footer) -> Result<(), Failure> {
        let Some(mut writer) = self.writer.take() else { return Ok(()) };
        writer.note_omissions(footer);
        let warning = writer.warning().map(str::to_owned);
        writer.finish().map_err(write_failure)?;
        if self.format != RowFormat::JsonLines {
            return Ok(());
        }
        let remarks = footer.stale.as_deref().map(stale_warning).into_iter().chain(warning);
        let summary = json!({
            "status": footer.state,
            "rows": footer.rows,
            "coverage": footer.coverage,
            "remark": remarks.reduce(|first, second| format!("{first}; {second}")),
            "stale": footer.stale,
        });
        self.out.write_all(format!("{summary}\n").as_bytes()).map_err(encoding_failure)
    }

    /// Returns the output produced since the last call.
    pub fn take_output(&mut self) -> Result<Bytes, Failure> {
        let output = std::mem::take(&mut *self.out.0.lock());
        self.body.encode(output, self.writer.is_none()).map(Bytes::from).map_err(encoding_failure)
    }
}

/// Converts an error of a [`RowWriter`], without Arrow's name for its kind.
fn write_failure(error: ArrowError) -> Failure {
    match error {
        ArrowError::ParquetError(message) | ArrowError::IoError(message, _) => encoding_failure(message),
        error => encoding_failure(error),
    }
}
