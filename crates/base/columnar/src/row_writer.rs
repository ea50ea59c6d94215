//! Writes the batches of a result in one of the formats that users can request.
//!
//! Invariant: the closing markers of a format are written only by [`RowWriter::finish`], so that readers do not mistake
//! an abandoned result for a complete one.

use std::io::Write;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::ipc::writer::{FileWriter, StreamWriter};
use arrow::json::writer::LineDelimited;
use overlay_core::api::response::Footer;

use crate::growing_dictionaries::GrowingDictionaries;
use crate::parquet_writer::ParquetRowWriter;
use crate::plain_strings::{cast_to_schema, with_plain_strings};
use crate::text::csv::CsvRowWriter;
use crate::text::json::JsonRowWriter;
use crate::xlsx_writer::XlsxRowWriter;

/// A format in which rows are written to a file or a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowFormat {
    Csv,
    Tsv,
    /// One array of objects.
    Json,
    /// One object per line.
    JsonLines,
    ArrowStream,
    /// The Arrow IPC file format, which supports random access.
    ArrowFile,
    Parquet,
    /// An Excel workbook.
    Xlsx,
}

impl RowFormat {
    /// Checks that readers can recover the values of every column. CSV and TSV have no syntax for lists and structs.
    pub fn check_columns(self, schema: &Schema) -> Result<(), String> {
        match schema.fields().iter().find(|field| field.data_type().is_nested()) {
            Some(field) if matches!(self, RowFormat::Csv | RowFormat::Tsv) => {
                Err(format!("CSV cannot represent the arrays or rows in column {:?}", field.name()))
            }
            _ => Ok(()),
        }
    }
}

/// Writes batches of one schema in a [`RowFormat`].
pub struct RowWriter<W: Write + Send> {
    encoder: Encoder<W>,
    has_rows: bool,
}

enum Encoder<W: Write + Send> {
    Csv(Box<CsvRowWriter<W>>),
    Json(Box<JsonRowWriter<W>>),
    JsonLines(Box<JsonRowWriter<W, LineDelimited>>),
    ArrowStream(Box<StreamWriter<W>>, GrowingDictionaries),
    /// Strings are written without dictionary encoding. The file format allows only one dictionary per column, and its
    /// contents would not be known until the last batch.
    ArrowFile(Box<FileWriter<W>>, SchemaRef),
    Parquet(Box<ParquetRowWriter<W>>),
    Xlsx(Box<XlsxRowWriter<W>>),
}

impl<W: Write + Send> RowWriter<W> {
    /// Creates a writer and writes the header, if the format has one.
    ///
    /// # Errors
    /// Fails if `out` does, or if Parquet or Excel cannot store the columns.
    pub fn new(format: RowFormat, out: W, schema: &Schema) -> Result<RowWriter<W>, ArrowError> {
        let encoder = match format {
            RowFormat::Csv => Encoder::Csv(Box::new(CsvRowWriter::new(',', out, schema)?)),
            RowFormat::Tsv => Encoder::Csv(Box::new(CsvRowWriter::new('\t', out, schema)?)),
            RowFormat::Json => Encoder::Json(Box::new(JsonRowWriter::new(out))),
            RowFormat::JsonLines => Encoder::JsonLines(Box::new(JsonRowWriter::new(out))),
            RowFormat::ArrowStream => {
                let dictionaries = GrowingDictionaries::new(schema);
                Encoder::ArrowStream(Box::new(StreamWriter::try_new(out, dictionaries.schema())?), dictionaries)
            }
            RowFormat::ArrowFile => {
                let plain_schema = Arc::new(with_plain_strings(schema));
                Encoder::ArrowFile(Box::new(FileWriter::try_new(out, &plain_schema)?), plain_schema)
            }
            RowFormat::Parquet => Encoder::Parquet(Box::new(ParquetRowWriter::new(out, schema)?)),
            RowFormat::Xlsx => Encoder::Xlsx(Box::new(XlsxRowWriter::new(out, schema)?)),
        };
        Ok(RowWriter { encoder, has_rows: false })
    }

    /// Writes a batch. Parquet, Excel, and an Arrow stream with dictionaries, may hold rows back.
    pub fn write(&mut self, batch: &RecordBatch) -> Result<(), ArrowError> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        self.has_rows = true;
        match &mut self.encoder {
            Encoder::Csv(writer) => writer.write(batch),
            Encoder::Json(writer) => writer.write(batch),
            Encoder::JsonLines(writer) => writer.write(batch),
            Encoder::ArrowStream(writer, dictionaries) => {
                dictionaries.push(batch)?.iter().try_for_each(|batch| writer.write(batch))
            }
            Encoder::ArrowFile(writer, plain_schema) => writer.write(&cast_to_schema(batch, plain_schema)?),
            Encoder::Parquet(writer) => Ok(writer.write(batch)?),
            Encoder::Xlsx(writer) => writer.write(batch),
        }
    }

    /// Returns a note if the rows so far contain values that the format cannot represent.
    pub fn warning(&self) -> Option<&'static str> {
        match &self.encoder {
            Encoder::Json(writer) => writer.warning(),
            Encoder::JsonLines(writer) => writer.warning(),
            Encoder::Xlsx(writer) => writer.warning(),
            _ => None,
        }
    }

    /// Records in the output what the result lacks. Only an Excel workbook has a place for that.
    pub fn note_omissions(&mut self, footer: &Footer) {
        if let Encoder::Xlsx(writer) = &mut self.encoder {
            writer.note_omissions(footer);
        }
    }

    /// Completes the output and returns the underlying writer, which the caller must flush.
    pub fn finish(self) -> Result<W, ArrowError> {
        match self.encoder {
            Encoder::Csv(writer) => Ok(writer.into_inner()),
            Encoder::Json(mut writer) => {
                writer.finish()?;
                let mut out = writer.into_inner();
                out.write_all(b"\n")?;
                Ok(out)
            }
            Encoder::JsonLines(mut writer) => {
                writer.finish()?;
                Ok(writer.into_inner())
            }
            Encoder::ArrowStream(mut writer, mut dictionaries) => {
                dictionaries.finish()?.iter().try_for_each(|batch| writer.write(batch))?;
                // Some readers treat a stream without any batch as truncated.
                if !self.has_rows {
                    writer.write(&RecordBatch::new_empty(Arc::clone(dictionaries.schema())))?;
                }
                writer.into_inner()
            }
            Encoder::ArrowFile(mut writer, plain_schema) => {
                if !self.has_rows {
                    writer.write(&RecordBatch::new_empty(plain_schema))?;
                }
                writer.into_inner()
            }
            Encoder::Parquet(writer) => Ok(writer.finish()?),
            Encoder::Xlsx(writer) => writer.finish(),
        }
    }

    /// Flushes the rows of an incomplete result, but omits the closing markers.
    pub fn abandon(self) -> Result<(), ArrowError> {
        match self.encoder {
            Encoder::Csv(writer) => Ok(writer.into_inner().flush()?),
            Encoder::Json(writer) => Ok(writer.into_inner().flush()?),
            Encoder::JsonLines(writer) => Ok(writer.into_inner().flush()?),
            Encoder::ArrowStream(mut writer, _) => writer.flush(),
            // These formats are unreadable without their footers.
            Encoder::ArrowFile(..) | Encoder::Parquet(_) | Encoder::Xlsx(_) => Ok(()),
        }
    }
}
