//! Writes result rows as a table, Markdown, CSV, JSON, Arrow, Parquet or Excel, to stdout or a file.
//!
//! A file appears only once it is complete. If a result fails midway on stdout, JSON is left unclosed and Arrow lacks
//! its end-of-stream marker, so that readers do not mistake it for a complete result.
//!
//! - `format` and [`destination`] select the format and open the output.
//! - [`table`] renders aligned tables, `markdown` those of reports, and [`snapshot`] the live view of a cluster.
//! - [`footer`], [`chunk_sizes`] and [`unassigned_days`] produce the summary and notes for stderr.
//! - [`html`] renders pages with charts.

use std::io::{self, BufWriter, IntoInnerError, IsTerminal, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use console::Term;
use flate2::Compression;
use flate2::write::GzEncoder;
use overlay_columnar::row_writer::RowWriter;
use overlay_columnar::text::values;
use overlay_core::api::response::Footer;
use overlay_core::plural::plural;

use destination::PartFile;
use table::{TextTable, format_count, terminal_width};

pub mod chunk_sizes;
pub mod destination;
pub mod footer;
mod format;
pub mod html;
mod markdown;
pub mod snapshot;
pub mod table;
pub mod unassigned_days;

pub use format::{OutputFileFormat, OutputFormat};
pub use markdown::escape as escape_markdown;

/// The name under which queries without a team are counted.
pub const NO_TEAM: &str = "none";
/// Maximum number of rows printed to a terminal if no format was specified.
const TERMINAL_ROWS_MAX: usize = 40;
/// The hint printed when the default table omits rows, columns or text.
const TRUNCATION_HINT: &str = "use --format table, --format csv or -o FILE to see everything";

/// An error while writing rows.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The reader of stdout closed the pipe, as `head` does.
    #[error("stdout was closed")]
    Closed,
    #[error("{0}")]
    Failed(String),
}

impl WriteError {
    /// Wraps an error that does not mean that stdout was closed.
    pub fn other(error: impl ToString) -> WriteError {
        WriteError::Failed(error.to_string())
    }
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> WriteError {
        if error.kind() == io::ErrorKind::BrokenPipe {
            WriteError::Closed
        } else {
            WriteError::Failed(error.to_string())
        }
    }
}

impl From<ArrowError> for WriteError {
    fn from(error: ArrowError) -> WriteError {
        match error {
            ArrowError::IoError(_, error) => error.into(),
            other => WriteError::Failed(other.to_string()),
        }
    }
}

/// Writes the batches of one result to stdout or a file.
pub struct RowOutput {
    writer: Writer,
    rows: u64,
    /// The temporary output file, until it is committed.
    part_file: Option<PartFile>,
}

enum Writer {
    Table { schema: SchemaRef, batches: Vec<RecordBatch>, rows_max: Option<usize>, out: OutputStream },
    Markdown { schema: SchemaRef, rows: Vec<Vec<String>>, out: OutputStream },
    Rows(RowWriter<BufWriter<OutputStream>>),
}

/// The output stream, optionally compressed.
enum OutputStream {
    Plain(Box<dyn Write + Send>),
    Gzip(Box<GzEncoder<Box<dyn Write + Send>>>),
}

impl OutputStream {
    /// Finishes the compression, if any, and flushes the stream.
    fn finish(self) -> io::Result<()> {
        match self {
            OutputStream::Plain(mut out) => out.flush(),
            OutputStream::Gzip(out) => out.finish()?.flush(),
        }
    }
}

impl Write for OutputStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            OutputStream::Plain(out) => out.write(bytes),
            OutputStream::Gzip(out) => out.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            OutputStream::Plain(out) => out.flush(),
            // Flushing ends a compressed block, and the writers flush after every batch. Skip it to keep the
            // compression ratio.
            OutputStream::Gzip(_) => Ok(()),
        }
    }
}

impl RowOutput {
    /// Opens the destination for the result of a query. The default format is a short table on a terminal, or else CSV.
    pub fn new(
        schema: &SchemaRef,
        requested: Option<OutputFileFormat>,
        output: Option<&Path>,
    ) -> Result<RowOutput, WriteError> {
        if requested.is_none() && output.is_none() && io::stdout().is_terminal() {
            let out = OutputStream::Plain(Box::new(io::stdout()));
            let schema = SchemaRef::clone(schema);
            let writer = Writer::Table { schema, batches: Vec::new(), rows_max: Some(TERMINAL_ROWS_MAX), out };
            return Ok(RowOutput { writer, rows: 0, part_file: None });
        }
        let file_format = requested.unwrap_or(OutputFileFormat::CSV);
        if let OutputFormat::Rows(format) = file_format.format {
            format
                .check_columns(schema)
                .map_err(|problem| WriteError::Failed(format!("{problem}; use --format json")))?;
        }
        RowOutput::open(schema, file_format, output)
    }

    /// Opens the destination and writes the header, if the format has one.
    pub fn open(
        schema: &SchemaRef,
        OutputFileFormat { format, is_gzip }: OutputFileFormat,
        output: Option<&Path>,
    ) -> Result<RowOutput, WriteError> {
        let (out, part_file) = destination::open(output).map_err(|error| {
            let name = output.map_or("stdout".to_owned(), |path| path.display().to_string());
            WriteError::Failed(format!("cannot write to {name}: {error}"))
        })?;
        let out = match is_gzip {
            true => OutputStream::Gzip(Box::new(GzEncoder::new(out, Compression::default()))),
            false => OutputStream::Plain(out),
        };
        let writer = match format {
            OutputFormat::Table => {
                Writer::Table { schema: SchemaRef::clone(schema), batches: Vec::new(), rows_max: None, out }
            }
            OutputFormat::Markdown => Writer::Markdown { schema: SchemaRef::clone(schema), rows: Vec::new(), out },
            OutputFormat::Rows(format) => {
                Writer::Rows(RowWriter::new(format, BufWriter::with_capacity(1 << 16, out), schema)?)
            }
        };
        Ok(RowOutput { writer, rows: 0, part_file })
    }

    /// Returns the number of rows written so far.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the temporary file, which must be deleted if the result is never completed.
    pub fn temporary_path(&self) -> Option<&Path> {
        self.part_file.as_ref().map(PartFile::temporary_path)
    }

    /// Returns a note if the result contained values that this format cannot represent.
    pub fn warning(&self) -> Option<&'static str> {
        match &self.writer {
            Writer::Table { .. } | Writer::Markdown { .. } => None,
            Writer::Rows(writer) => writer.warning(),
        }
    }

    /// Records in the output what the result lacks, if the format has a place for that.
    pub fn note_omissions(&mut self, footer: &Footer) {
        if let Writer::Rows(writer) = &mut self.writer {
            writer.note_omissions(footer);
        }
    }

    /// Writes a batch. Tables are buffered until [`RowOutput::finish`].
    pub fn write(&mut self, batch: &RecordBatch) -> Result<(), WriteError> {
        self.rows += batch.num_rows() as u64;
        match &mut self.writer {
            Writer::Table { batches, rows_max, .. } => {
                let buffered: usize = batches.iter().map(RecordBatch::num_rows).sum();
                if batch.num_rows() > 0 && rows_max.is_none_or(|max| buffered < max) {
                    batches.push(batch.clone());
                }
            }
            Writer::Markdown { rows, .. } => rows.extend(format_cells(batch)?),
            Writer::Rows(writer) => catch_writer_panic(|| writer.write(batch))?,
        }
        Ok(())
    }

    /// Completes the output and, for a file, moves it into place.
    pub fn finish(self) -> Result<(), WriteError> {
        let out = match self.writer {
            Writer::Table { schema, batches, rows_max, mut out } => {
                write_table(&mut out, &schema, &batches, rows_max, self.rows)?;
                out
            }
            Writer::Markdown { schema, rows, mut out } => {
                out.write_all(markdown::render(&schema, &rows).as_bytes())?;
                out
            }
            Writer::Rows(writer) => {
                catch_writer_panic(|| writer.finish())?.into_inner().map_err(IntoInnerError::into_error)?
            }
        };
        out.finish()?;
        Ok(self.part_file.map_or(Ok(()), PartFile::commit)?)
    }

    /// Abandons an incomplete result. Output on stdout is left unterminated, and a file is deleted. Returns the number
    /// of rows printed.
    pub fn abandon(self) -> u64 {
        match self.writer {
            Writer::Rows(writer) if self.part_file.is_none() => {
                // The caller reports the error that ended the result.
                let _ = writer.abandon();
                self.rows
            }
            // A table is buffered, so nothing was printed yet. Dropping the guard of a temporary file deletes it.
            _ => 0,
        }
    }
}

/// Runs a step of a [`RowWriter`], which must not be written to after an error. `rust_xlsxwriter` panics if a write to
/// its temporary file fails.
fn catch_writer_panic<T>(step: impl FnOnce() -> Result<T, ArrowError>) -> Result<T, WriteError> {
    let Ok(outcome) = catch_unwind(AssertUnwindSafe(step)) else {
        let message = "the encoder failed; an Excel workbook needs free space in the temporary directory (TMPDIR, or TMP on Windows)";
        return Err(WriteError::Failed(message.to_owned()));
    };
    Ok(outcome?)
}

/// Writes a table of at most `rows_max` rows, fitted to the terminal. `rows` is the row count of the whole result. If
/// `rows_max` is `None`, nothing is omitted or shortened.
pub fn write_table(
    out: &mut dyn Write,
    schema: &SchemaRef,
    batches: &[RecordBatch],
    rows_max: Option<usize>,
    rows: u64,
) -> Result<(), WriteError> {
    let columns = schema.fields().iter().map(|field| (field.name().clone(), field.data_type().is_numeric()));
    let mut table = TextTable::from_columns(columns, TRUNCATION_HINT);
    let mut remaining = rows_max.unwrap_or(usize::MAX);
    for batch in batches {
        let visible_rows = batch.slice(0, batch.num_rows().min(remaining));
        format_cells(&visible_rows)?.into_iter().for_each(|row| table.add_row(row));
        remaining -= visible_rows.num_rows();
    }
    out.write_all(table.render_within(rows_max.and_then(|_| terminal_width(&Term::stdout()))).as_bytes())?;
    if let Some(max) = rows_max.filter(|max| rows > *max as u64) {
        let omitted = plural(format_count(rows - max as u64), "more row");
        writeln!(out, "… {omitted} (use --format table, --format csv or -o FILE to see all)")?;
    }
    Ok(())
}

/// Formats each cell as a string, as shown in a table. Nulls are empty.
pub fn format_cells(batch: &RecordBatch) -> Result<Vec<Vec<String>>, ArrowError> {
    let columns = batch.columns().iter().map(|column| values::formatter(column));
    let columns = columns.collect::<Result<Vec<_>, _>>()?;
    let format_row = |row: usize| columns.iter().map(|column| column.value(row).try_to_string()).collect();
    (0..batch.num_rows()).map(format_row).collect()
}

/// A column of a report: its heading as in [`TextTable::new`], and the function that formats its cells.
pub type Column<T> = (&'static str, fn(&T) -> String);

/// Builds a table with one row per item.
pub fn tabulate<T>(items: &[T], columns: &[Column<T>]) -> TextTable {
    let mut table = TextTable::new(&columns.iter().map(|(heading, _)| *heading).collect::<Vec<_>>());
    for item in items {
        table.add_row(columns.iter().map(|(_, cell)| cell(item)).collect());
    }
    table
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{
        ArrayRef, Date32Array, Date64Array, DurationMicrosecondArray, DurationSecondArray, Float64Array,
        IntervalMonthDayNanoArray, IntervalYearMonthArray, ListArray, StringArray, Time32SecondArray,
        TimestampMicrosecondArray, TimestampMillisecondArray, TimestampNanosecondArray, TimestampSecondArray,
    };
    use arrow::buffer::OffsetBuffer;
    use arrow::datatypes::{Field, IntervalMonthDayNano};
    use overlay_columnar::row_writer::RowFormat::{Csv, Json, Parquet};

    use super::OutputFormat::{Rows, Table};
    use super::*;

    /// 2020-08-10T01:00:00Z
    const TIMESTAMP_S: i64 = 1_597_021_200;

    fn write_to_string(format: OutputFormat, columns: Vec<(&str, ArrayRef)>) -> Result<String, WriteError> {
        let columns = columns.into_iter().map(|(name, column)| (name, column, true));
        let batch = RecordBatch::try_from_iter_with_nullable(columns).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("rows");
        let mut writer =
            RowOutput::new(&batch.schema(), Some(OutputFileFormat { format, is_gzip: false }), Some(&path))?;
        writer.write(&batch)?;
        writer.finish()?;
        Ok(std::fs::read_to_string(path).unwrap())
    }

    /// Asserts that the column's only value is written as `expected` in table, CSV and JSON format.
    fn check(column: impl arrow::array::Array + 'static, expected: &str) {
        let column: ArrayRef = Arc::new(column);
        let write = |format| write_to_string(format, vec![("t", Arc::clone(&column))]).unwrap();
        assert_eq!(write(Table), format!("t\n{expected}\n"));
        assert_eq!(write(Rows(Csv)), format!("t\n{expected}\n"));
        assert_eq!(write(Rows(Json)), format!("[{{\"t\":\"{expected}\"}}]\n"));
    }

    #[test]
    fn timestamps_include_their_utc_offset() {
        let seconds =
            |seconds: i64, time_zone: &str| TimestampSecondArray::from(vec![seconds]).with_timezone(time_zone);
        check(seconds(TIMESTAMP_S, "UTC"), "2020-08-10T01:00:00Z");
        check(seconds(TIMESTAMP_S, "+00:00"), "2020-08-10T01:00:00Z");
        check(seconds(TIMESTAMP_S, "America/Los_Angeles"), "2020-08-09T18:00:00-07:00");
        check(seconds(TIMESTAMP_S, "Asia/Kathmandu"), "2020-08-10T06:45:00+05:45");
        check(seconds(TIMESTAMP_S, "+05:30"), "2020-08-10T06:30:00+05:30");
        // Summer and winter time in one time zone, and a historical offset with seconds.
        check(seconds(TIMESTAMP_S, "Europe/London"), "2020-08-10T02:00:00+01:00");
        check(seconds(TIMESTAMP_S + 150 * 86_400, "Europe/London"), "2021-01-07T01:00:00Z");
        check(seconds(-2_840_140_800, "America/Los_Angeles"), "1879-12-31T16:07:02-07:52:58");
        let time_zone = "America/New_York";
        let millis = TimestampMillisecondArray::from(vec![TIMESTAMP_S * 1000 + 5]).with_timezone(time_zone);
        check(millis, "2020-08-09T21:00:00.005-04:00");
        let micros = TimestampMicrosecondArray::from(vec![TIMESTAMP_S * 1_000_000 + 5]).with_timezone(time_zone);
        check(micros, "2020-08-09T21:00:00.000005-04:00");
        let nanos = TimestampNanosecondArray::from(vec![TIMESTAMP_S * 1_000_000_000 + 5]).with_timezone(time_zone);
        check(nanos, "2020-08-09T21:00:00.000000005-04:00");
        check(TimestampSecondArray::from(vec![TIMESTAMP_S]), "2020-08-10T01:00:00");
        check(TimestampMillisecondArray::from(vec![TIMESTAMP_S * 1000 + 50]), "2020-08-10T01:00:00.050");
        check(Date32Array::from(vec![18_484]), "2020-08-10");
        check(Date64Array::from(vec![TIMESTAMP_S * 1000]), "2020-08-10T01:00:00");
        check(Time32SecondArray::from(vec![3601]), "01:00:01");
    }

    #[test]
    fn offsets_follow_daylight_saving_time_and_years_reach_9999() {
        let pacific_time = |seconds| TimestampSecondArray::from(vec![seconds]).with_timezone("America/Los_Angeles");
        check(pacific_time(1_583_661_599), "2020-03-08T01:59:59-08:00");
        check(pacific_time(1_583_661_600), "2020-03-08T03:00:00-07:00");
        check(pacific_time(1_604_219_400), "2020-11-01T01:30:00-07:00");
        check(pacific_time(1_604_223_000), "2020-11-01T01:30:00-08:00");
        let max_timestamp = TimestampMicrosecondArray::from(vec![253_402_300_799_999_999]);
        check(max_timestamp.clone(), "9999-12-31T23:59:59.999999");
        check(max_timestamp.clone().with_timezone("UTC"), "9999-12-31T23:59:59.999999Z");
        check(max_timestamp.with_timezone("America/Los_Angeles"), "9999-12-31T15:59:59.999999-08:00");
        check(TimestampMicrosecondArray::from(vec![-62_135_596_800_000_000]), "0001-01-01T00:00:00");
    }

    #[test]
    fn intervals_and_durations_print_as_in_postgresql() {
        check(DurationSecondArray::from(vec![74 * 3600]), "3 days 02:00:00");
        check(DurationSecondArray::from(vec![-74 * 3600]), "-3 days -02:00:00");
        check(DurationMicrosecondArray::from(vec![1_500_000]), "00:00:01.5");
        check(IntervalYearMonthArray::from(vec![14]), "1 year 2 mons");
        let hours = IntervalMonthDayNanoArray::from(vec![IntervalMonthDayNano::new(0, 0, 74 * 3_600_000_000_000)]);
        check(hours.clone(), "74:00:00");
        let error = write_to_string(Rows(Parquet), vec![("t", Arc::new(hours))]).unwrap_err().to_string();
        assert!(error.contains("column \"t\" has intervals"), "{error}");
    }

    #[test]
    fn lists_show_utc_offsets_and_nulls() {
        let zoned = TimestampSecondArray::from(vec![Some(TIMESTAMP_S), None]).with_timezone("America/Los_Angeles");
        let list = |values: ArrayRef| -> ArrayRef {
            let field = Arc::new(Field::new("item", values.data_type().clone(), true));
            Arc::new(ListArray::new(field, OffsetBuffer::from_lengths([values.len()]), values, None))
        };
        let times = vec![("t", list(Arc::new(zoned)))];
        assert_eq!(write_to_string(Table, times.clone()).unwrap(), "t\n[2020-08-09T18:00:00-07:00, null]\n");
        assert_eq!(write_to_string(Rows(Json), times).unwrap(), "[{\"t\":[\"2020-08-09T18:00:00-07:00\",null]}]\n");
        let strings = vec![(">9", list(Arc::new(StringArray::from(vec!["a, b", ""]))))];
        assert_eq!(write_to_string(Table, strings).unwrap(), ">9\n[\"a, b\", \"\"]\n");
    }

    #[test]
    fn out_of_range_timestamp_is_an_error() {
        for format in [Table, Rows(Csv), Rows(Json)] {
            for out_of_range in [TimestampSecondArray::from(vec![i64::MAX]).with_timezone("UTC"), vec![i64::MAX].into()]
            {
                let error = write_to_string(format, vec![("t", Arc::new(out_of_range))]).unwrap_err().to_string();
                assert!(error.contains("9223372036854775807"), "{format:?}: {error}");
            }
        }
    }

    #[test]
    fn non_finite_numbers_in_json_produce_a_note() {
        let check = |value: f64, text: &str, has_note: bool| {
            let column: ArrayRef = Arc::new(Float64Array::from(vec![value]));
            let batch = RecordBatch::try_from_iter([("n", column)]).unwrap();
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("rows");
            let json = Some(OutputFileFormat { format: Rows(Json), is_gzip: false });
            let mut writer = RowOutput::new(&batch.schema(), json, Some(&path)).unwrap();
            writer.write(&batch).unwrap();
            assert_eq!(writer.warning().is_some(), has_note, "{value}");
            writer.finish().unwrap();
            assert_eq!(std::fs::read_to_string(path).unwrap(), format!("[{{\"n\":{text}}}]\n"));
        };
        check(-0.0, "-0.0", false);
        check(f64::NAN, "null", true);
        check(f64::NEG_INFINITY, "null", true);
    }
}
