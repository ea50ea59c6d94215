//! Encodes rows as CSV, JSON, JSON Lines, Arrow or Parquet. Arrow output has plain strings, because not every client
//! supports dictionaries.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::str::FromStr;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use arrow::ipc::writer::StreamWriter;
use arrow::json::writer::LineDelimited;
use bytes::Bytes;
use overlay_columnar::parquet_writer::ParquetRowWriter;
use overlay_columnar::plain_strings::{cast_to_schema, with_plain_strings};
use overlay_columnar::text::csv::CsvRowWriter;
use overlay_columnar::text::json::JsonRowWriter;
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

/// The format of a response body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpFormat {
    Csv,
    Json,
    JsonLines,
    Arrow,
    Parquet,
}

/// Each format's name, its media type, and the media types that select it in `Accept`.
const FORMATS: [(HttpFormat, &str, &str, &[&str]); 5] = [
    (HttpFormat::Csv, "csv", "text/csv; charset=utf-8", &["text/csv"]),
    (HttpFormat::Json, "json", "application/json", &["application/json"]),
    (HttpFormat::JsonLines, "jsonl", "application/x-ndjson", &["application/x-ndjson", "application/jsonl"]),
    (HttpFormat::Arrow, "arrow", "application/vnd.apache.arrow.stream", &["application/vnd.apache.arrow.stream"]),
    (HttpFormat::Parquet, "parquet", "application/vnd.apache.parquet", &["application/vnd.apache.parquet"]),
];

impl HttpFormat {
    /// Returns the first supported format in an `Accept` header, or CSV if there is none.
    pub fn from_accept_header(accept: Option<&str>) -> HttpFormat {
        let media_types =
            accept.unwrap_or_default().split(',').map(|entry| entry.split(';').next().unwrap_or_default().trim());
        let lookup = |name: &str| FORMATS.iter().find(|(.., names)| names.contains(&name)).map(|(format, ..)| *format);
        media_types.filter_map(lookup).next().unwrap_or(HttpFormat::Csv)
    }

    /// Returns the names of all formats.
    pub fn names() -> impl Iterator<Item = &'static str> {
        FORMATS.iter().map(|(_, name, ..)| *name)
    }

    /// Returns the value of the `Content-Type` header.
    pub fn media_type(self) -> &'static str {
        FORMATS.iter().find(|(format, ..)| *format == self).map_or("", |(_, _, media_type, _)| media_type)
    }
}

impl FromStr for HttpFormat {
    type Err = String;

    fn from_str(name: &str) -> Result<HttpFormat, String> {
        let found = FORMATS.iter().find(|(_, candidate, ..)| *candidate == name);
        let names = || HttpFormat::names().collect::<Vec<_>>().join(", ");
        found.map(|(format, ..)| *format).ok_or_else(|| format!("expected one of {}", names()))
    }
}

/// Encodes the rows of one result. The output can be taken at any time.
pub struct RowEncoder {
    /// The schema of the output.
    output_schema: SchemaRef,
    out: DrainableBuffer,
    writer: FormatWriter,
    body: BodyEncoder,
    is_finished: bool,
    has_rows: bool,
    /// The number of rows to encode in the next step.
    rows_per_step: usize,
}

enum FormatWriter {
    Csv(CsvRowWriter<DrainableBuffer>),
    Json(Box<JsonRowWriter<DrainableBuffer>>),
    JsonLines(Box<JsonRowWriter<DrainableBuffer, LineDelimited>>),
    Arrow(Box<StreamWriter<DrainableBuffer>>),
    Parquet(Option<Box<ParquetRowWriter<DrainableBuffer>>>),
}

/// An output buffer that can be drained while a writer still holds it.
#[derive(Clone, Default)]
struct DrainableBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for DrainableBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut buffer = self.0.lock();
        if buffer.len() + bytes.len() > BUFFERED_BYTES_MAX {
            let message = format!(
                "a part of the result exceeds the limit of {} MiB when encoded as text",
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
    pub fn new(format: HttpFormat, coding: BodyCoding, schema: &SchemaRef) -> Result<RowEncoder, Failure> {
        // Arrow output needs plain strings; the text and Parquet writers handle dictionaries efficiently.
        let output_schema = match format {
            HttpFormat::Arrow => Arc::new(with_plain_strings(schema)),
            _ => Arc::clone(schema),
        };
        let out = DrainableBuffer::default();
        let writer = match format {
            HttpFormat::Csv => {
                if let Some(field) = schema.fields().iter().find(|field| field.data_type().is_nested()) {
                    let name = field.name();
                    let data_type = field.data_type();
                    let message = format!("CSV cannot represent column {name:?} of type {data_type}; use format=json");
                    return Err(encoding_failure(message));
                }
                FormatWriter::Csv(CsvRowWriter::new(out.clone(), &output_schema).map_err(encoding_failure)?)
            }
            HttpFormat::Json => FormatWriter::Json(Box::new(JsonRowWriter::new(out.clone()))),
            HttpFormat::JsonLines => FormatWriter::JsonLines(Box::new(JsonRowWriter::new(out.clone()))),
            HttpFormat::Arrow => FormatWriter::Arrow(Box::new(
                StreamWriter::try_new(out.clone(), &output_schema).map_err(encoding_failure)?,
            )),
            HttpFormat::Parquet => FormatWriter::Parquet(Some(Box::new(
                ParquetRowWriter::new(out.clone(), schema).map_err(encoding_failure)?,
            ))),
        };
        let body = BodyEncoder::new(coding).map_err(encoding_failure)?;
        Ok(RowEncoder {
            output_schema,
            out,
            writer,
            body,
            is_finished: false,
            has_rows: false,
            rows_per_step: FIRST_STEP_ROWS,
        })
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
        if batch.num_rows() == 0 {
            return Ok(());
        }
        self.has_rows = true;
        let batch = cast_to_schema(batch, &self.output_schema).map_err(encoding_failure)?;
        let write_result = match &mut self.writer {
            FormatWriter::Csv(rows) => rows.write(&batch),
            FormatWriter::Json(rows) => rows.write(&batch),
            FormatWriter::JsonLines(rows) => rows.write(&batch),
            FormatWriter::Arrow(rows) => rows.write(&batch),
            FormatWriter::Parquet(Some(rows)) => rows.write(&batch).map_err(ArrowError::from),
            FormatWriter::Parquet(None) => Ok(()),
        };
        write_result.map_err(encoding_failure)
    }

    /// Completes the output. JSON Lines ends with a line that reports the status and coverage.
    pub fn finish(&mut self, footer: &Footer) -> Result<(), Failure> {
        let finish_result = match &mut self.writer {
            FormatWriter::Csv(_) => Ok(()),
            FormatWriter::Json(rows) => rows.finish().and_then(|()| Ok(self.out.write_all(b"\n")?)),
            FormatWriter::JsonLines(rows) => rows.finish().and_then(|()| {
                let remarks =
                    footer.stale.as_deref().map(stale_warning).into_iter().chain(rows.warning().map(str::to_owned));
                let summary = json!({
                    "status": footer.state,
                    "rows": footer.rows,
                    "coverage": footer.coverage,
                    "remark": remarks.reduce(|first, second| format!("{first}; {second}")),
                    "stale": footer.stale,
                });
                Ok(self.out.write_all(format!("{summary}\n").as_bytes())?)
            }),
            // Arrow readers treat a stream without any batch as corrupt.
            FormatWriter::Arrow(rows) => {
                let empty_batch = (!self.has_rows).then(|| RecordBatch::new_empty(Arc::clone(&self.output_schema)));
                empty_batch.map_or(Ok(()), |batch| rows.write(&batch)).and_then(|()| rows.finish())
            }
            FormatWriter::Parquet(rows) => match rows.take() {
                Some(rows) => rows.finish().map(|_| ()).map_err(ArrowError::from),
                None => Ok(()),
            },
        };
        self.is_finished = true;
        finish_result.map_err(encoding_failure)
    }

    /// Returns the output produced since the last call.
    pub fn take_output(&mut self) -> Result<Bytes, Failure> {
        let output = std::mem::take(&mut *self.out.0.lock());
        self.body.encode(output, self.is_finished).map(Bytes::from).map_err(encoding_failure)
    }
}
