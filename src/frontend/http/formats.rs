//! Rows in the formats that others read. Texts are plain, because not everybody knows dictionaries.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, Write};
use std::str::FromStr;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use arrow::ipc::writer::StreamWriter;
use arrow::json::writer::LineDelimited;
use bytes::Bytes;
use overlay_columnar::parquet_writer::ParquetRows;
use overlay_columnar::plain_strings::{in_schema, with_plain_texts};
use overlay_columnar::text::csv::CsvRows;
use overlay_columnar::text::json::JsonRows;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::response::Footer;
use parking_lot::Mutex;
use serde_json::json;

use super::compression::{BodyCoding, BodyEncoder};

/// What is written before it is sent, about. Less: more turns on the cores. More: it waits in memory for a reader that
/// is slow.
const BYTES_AT_A_TIME: usize = 4 << 20;
const ROWS_AT_A_TIME: usize = 16_384;
/// Of which nobody knows how long they are. A single row has at most 3 MiB.
const FIRST_ROWS: usize = 16;
/// The most that may be written and not sent.
const WRITTEN_BYTES_MAX: usize = 64 << 20;

/// How rows are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnswerFormat {
    Csv,
    Json,
    JsonLines,
    Arrow,
    Parquet,
}

/// Name, media type, and what else clients call it.
const FORMATS: [(AnswerFormat, &str, &str, &[&str]); 5] = [
    (AnswerFormat::Csv, "csv", "text/csv; charset=utf-8", &["text/csv"]),
    (AnswerFormat::Json, "json", "application/json", &["application/json"]),
    (AnswerFormat::JsonLines, "jsonl", "application/x-ndjson", &["application/x-ndjson", "application/jsonl"]),
    (AnswerFormat::Arrow, "arrow", "application/vnd.apache.arrow.stream", &["application/vnd.apache.arrow.stream"]),
    (AnswerFormat::Parquet, "parquet", "application/vnd.apache.parquet", &["application/vnd.apache.parquet"]),
];

impl AnswerFormat {
    /// The first that a client says it accepts; CSV where it says nothing that is known here.
    pub fn accepted(accept: Option<&str>) -> AnswerFormat {
        let wanted = accept.unwrap_or_default().split(',').map(|one| one.split(';').next().unwrap_or_default().trim());
        let known = |name: &str| FORMATS.iter().find(|(.., names)| names.contains(&name)).map(|(format, ..)| *format);
        wanted.filter_map(known).next().unwrap_or(AnswerFormat::Csv)
    }

    /// What they are called.
    pub fn names() -> impl Iterator<Item = &'static str> {
        FORMATS.iter().map(|(_, name, ..)| *name)
    }

    /// What stands in `Content-Type`.
    pub fn media_type(self) -> &'static str {
        FORMATS.iter().find(|(format, ..)| *format == self).map_or("", |(_, _, media_type, _)| media_type)
    }
}

impl FromStr for AnswerFormat {
    type Err = String;

    fn from_str(name: &str) -> Result<AnswerFormat, String> {
        let found = FORMATS.iter().find(|(_, known, ..)| *known == name);
        let names = || AnswerFormat::names().collect::<Vec<_>>().join(", ");
        found.map(|(format, ..)| *format).ok_or_else(|| format!("there are {}", names()))
    }
}

/// Writes the rows of one answer. What is written can be taken at any time.
pub struct RowEncoder {
    /// Of the rows as they are written.
    written: SchemaRef,
    out: Drain,
    form: Form,
    body: BodyEncoder,
    is_finished: bool,
    has_rows: bool,
    /// Rows that are written at once.
    rows_fitting: usize,
}

enum Form {
    Csv(CsvRows<Drain>),
    Json(Box<JsonRows<Drain>>),
    JsonLines(Box<JsonRows<Drain, LineDelimited>>),
    Arrow(Box<StreamWriter<Drain>>),
    Parquet(Option<Box<ParquetRows<Drain>>>),
}

/// Bytes that are taken away while somebody still writes.
#[derive(Clone, Default)]
struct Drain(Arc<Mutex<Vec<u8>>>);

impl Write for Drain {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut written = self.0.lock();
        if written.len() + bytes.len() > WRITTEN_BYTES_MAX {
            let why = format!("a part of the answer takes more than {} MiB as text", WRITTEN_BYTES_MAX >> 20);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
        }
        written.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl RowEncoder {
    /// For rows of this schema. Fails if the format has no form for them.
    pub fn new(format: AnswerFormat, coding: BodyCoding, schema: &SchemaRef) -> Result<RowEncoder, Failure> {
        let written = written_schema(schema, format);
        let out = Drain::default();
        let form = match format {
            AnswerFormat::Csv => {
                if let Some(field) = schema.fields().iter().find(|field| field.data_type().is_nested()) {
                    let (name, kind) = (field.name(), field.data_type());
                    return Err(unfit(&format!("CSV has no form for column {name:?}, a {kind}; take json")));
                }
                Form::Csv(CsvRows::new(out.clone(), &written).map_err(|error| unfit(&error))?)
            }
            AnswerFormat::Json => Form::Json(Box::new(JsonRows::new(out.clone()))),
            AnswerFormat::JsonLines => Form::JsonLines(Box::new(JsonRows::new(out.clone()))),
            AnswerFormat::Arrow => {
                Form::Arrow(Box::new(StreamWriter::try_new(out.clone(), &written).map_err(|error| unfit(&error))?))
            }
            AnswerFormat::Parquet => {
                Form::Parquet(Some(Box::new(ParquetRows::new(out.clone(), schema).map_err(|error| unfit(&error))?)))
            }
        };
        let body = BodyEncoder::new(coding).map_err(|error| unfit(&error))?;
        Ok(RowEncoder { written, out, form, body, is_finished: false, has_rows: false, rows_fitting: FIRST_ROWS })
    }

    /// Writes rows until a few megabytes can be taken, and leaves the others. How many fit shows only when some are
    /// written: what is small in memory, because it shares a long text, may be large when each row has its own.
    pub fn write_some(&mut self, batches: &mut VecDeque<RecordBatch>) -> Result<(), Failure> {
        while let Some(batch) = batches.pop_front() {
            let rows = batch.num_rows().min(self.rows_fitting);
            if rows < batch.num_rows() {
                batches.push_front(batch.slice(rows, batch.num_rows() - rows));
            }
            let before = self.out.0.lock().len();
            self.write(&batch.slice(0, rows))?;
            let written = self.out.0.lock().len();
            let row_bytes = ((written - before) / rows.max(1)).max(1);
            self.rows_fitting = (BYTES_AT_A_TIME / row_bytes).clamp(1, (self.rows_fitting * 8).min(ROWS_AT_A_TIME));
            if written >= BYTES_AT_A_TIME {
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
        let batch = in_schema(batch, &self.written).map_err(|error| unfit(&error))?;
        let written = match &mut self.form {
            Form::Csv(rows) => rows.write(&batch),
            Form::Json(rows) => rows.write(&batch),
            Form::JsonLines(rows) => rows.write(&batch),
            Form::Arrow(rows) => rows.write(&batch),
            Form::Parquet(rows) => match rows {
                Some(rows) => rows.write(&batch).map_err(ArrowError::from),
                None => Ok(()),
            },
        };
        written.map_err(|error| unfit(&error))
    }

    /// The answer is whole, or says what is missing.
    pub fn finish(&mut self, footer: &Footer) -> Result<(), Failure> {
        let finished = match &mut self.form {
            Form::Csv(_) => Ok(()),
            Form::Json(rows) => rows.finish().and_then(|()| Ok(self.out.write_all(b"\n")?)),
            Form::JsonLines(rows) => rows.finish().and_then(|()| {
                let (status, rows_sent) = (footer.state, footer.rows);
                let remark = rows.remark();
                let end = json!({ "status": status, "rows": rows_sent, "coverage": footer.coverage, "remark": remark });
                Ok(self.out.write_all(format!("{end}\n").as_bytes())?)
            }),
            // Readers take an answer without a batch for a broken one.
            Form::Arrow(rows) => {
                let none = (!self.has_rows).then(|| RecordBatch::new_empty(Arc::clone(&self.written)));
                none.map_or(Ok(()), |none| rows.write(&none)).and_then(|()| rows.finish())
            }
            Form::Parquet(rows) => match rows.take() {
                Some(rows) => rows.finish().map(|_| ()).map_err(ArrowError::from),
                None => Ok(()),
            },
        };
        self.is_finished = true;
        finished.map_err(|error| unfit(&error))
    }

    /// What was written since the last time.
    pub fn take(&mut self) -> Result<Bytes, Failure> {
        let written = std::mem::take(&mut *self.out.0.lock());
        self.body.code(written, self.is_finished).map(Bytes::from).map_err(|error| unfit(&error))
    }
}

fn unfit(why: &dyn fmt::Display) -> Failure {
    Failure::new(Reason::Execution, why.to_string())
}

/// Text for people keeps its dictionaries, which are read quickly, and what writes Parquet takes rows as they are.
/// Arrow gets plain texts.
fn written_schema(schema: &SchemaRef, format: AnswerFormat) -> SchemaRef {
    match format {
        AnswerFormat::Arrow => Arc::new(with_plain_texts(schema)),
        _ => Arc::clone(schema),
    }
}
