//! Rows as a table, CSV, JSON, Arrow or Parquet, to stdout or to a file.
//!
//! A file appears only when it is whole. On stdout an answer that breaks off leaves JSON unclosed and Arrow without its
//! end mark, so that no reader takes it for the whole.

use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::Path;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use arrow::ipc::writer::{FileWriter, StreamWriter};
use arrow::json::writer::LineDelimited;
use console::Term;
use flate2::Compression;
use flate2::write::GzEncoder;
use overlay_columnar::growing_dictionaries::GrowingDictionaries;
use overlay_columnar::parquet_writer::ParquetRows;
use overlay_columnar::plain_strings::{in_schema, with_plain_texts};
use overlay_columnar::text::csv::CsvRows;
use overlay_columnar::text::json::JsonRows;
use overlay_columnar::text::values;
use overlay_core::plural::plural;
use parquet::errors::ParquetError;

use destination::PartFile;
use table::{TextTable, grouped, terminal_width};

pub(crate) mod destination;
pub(crate) mod empty_result;
pub(crate) mod footer;
mod format;
pub(crate) mod table;
pub(crate) mod unassigned_days;

pub use format::{FileForm, RowForm};

/// Rows shown of a table at a terminal that nobody asked for by name.
const TERMINAL_ROWS_MAX: usize = 40;
/// How to get the rows, columns and text that the default table omits.
const REMEDY: &str = "use --format table, --format csv or -o FILE to see everything";

/// Rows could not be written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// Whoever read stdout has had enough (`| head`).
    #[error("stdout was closed")]
    Closed,
    #[error("{0}")]
    Failed(String),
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

impl From<ParquetError> for WriteError {
    fn from(error: ParquetError) -> WriteError {
        ArrowError::from(error).into()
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

/// What is written where nobody said anything.
fn default_form(output: Option<&Path>) -> FileForm {
    let is_shown = output.is_none() && io::stdout().is_terminal();
    FileForm { form: if is_shown { RowForm::Table } else { RowForm::Csv }, is_gzip: false }
}

/// Takes an answer's batches.
pub struct RowWriter {
    form: OutputForm,
    rows: u64,
    /// The file, until it is whole.
    part: Option<PartFile>,
}

enum OutputForm {
    Table {
        schema: SchemaRef,
        batches: Vec<RecordBatch>,
        shown_max: Option<usize>,
        out: Box<Out>,
    },
    Csv(Box<CsvRows<Sink>>),
    Json(Box<JsonRows<Sink>>),
    JsonLines(Box<JsonRows<Sink, LineDelimited>>),
    ArrowStream(Box<StreamWriter<Sink>>, GrowingDictionaries),
    /// The format has one dictionary for a column, which is known only at the end: so texts are plain.
    ArrowFile(Box<FileWriter<Sink>>, SchemaRef),
    Parquet(Box<ParquetRows<Sink>>),
}

type Sink = BufWriter<Out>;

/// Where bytes go, compressed on their way or not.
enum Out {
    Plain(Box<dyn Write + Send>),
    Gzip(Box<GzEncoder<Box<dyn Write + Send>>>),
}

impl Out {
    /// Everything was written.
    fn finish(self) -> io::Result<()> {
        match self {
            Out::Plain(mut out) => out.flush(),
            Out::Gzip(out) => out.finish()?.flush(),
        }
    }
}

impl Write for Out {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Out::Plain(out) => out.write(bytes),
            Out::Gzip(out) => out.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Out::Plain(out) => out.flush(),
            // What is flushed is compressed by itself, and every batch is.
            Out::Gzip(_) => Ok(()),
        }
    }
}

impl RowWriter {
    /// Opens the place. A header is written at once where the form has one.
    pub fn new(schema: &SchemaRef, asked: Option<FileForm>, output: Option<&Path>) -> Result<RowWriter, WriteError> {
        let FileForm { form, is_gzip } = asked.unwrap_or_else(|| default_form(output));
        if matches!(form, RowForm::Csv | RowForm::Tsv)
            && let Some(field) = schema.fields().iter().find(|field| field.data_type().is_nested())
        {
            let why = format!("CSV has no form for column {:?}, a {}; take json", field.name(), field.data_type());
            return Err(WriteError::Failed(why));
        }
        let (out, part) = destination::open(output).map_err(|error| {
            let name = output.map_or("stdout".to_owned(), |path| path.display().to_string());
            WriteError::Failed(format!("{name} cannot be written: {error}"))
        })?;
        let out = match is_gzip {
            true => Out::Gzip(Box::new(GzEncoder::new(out, Compression::default()))),
            false => Out::Plain(out),
        };
        let is_terminal = output.is_none() && io::stdout().is_terminal();
        let sink = |out| BufWriter::with_capacity(1 << 16, out);
        let form = match form {
            RowForm::Table => {
                let shown_max = (is_terminal && asked.is_none()).then_some(TERMINAL_ROWS_MAX);
                let schema = SchemaRef::clone(schema);
                OutputForm::Table { schema, batches: Vec::new(), shown_max, out: Box::new(out) }
            }
            RowForm::Csv => OutputForm::Csv(Box::new(CsvRows::new(sink(out), schema)?)),
            RowForm::Tsv => OutputForm::Csv(Box::new(CsvRows::separated_by('\t', sink(out), schema)?)),
            RowForm::Json => OutputForm::Json(Box::new(JsonRows::new(sink(out)))),
            RowForm::JsonLines => OutputForm::JsonLines(Box::new(JsonRows::new(sink(out)))),
            RowForm::ArrowStream => {
                let grown = GrowingDictionaries::new(schema);
                OutputForm::ArrowStream(Box::new(StreamWriter::try_new(sink(out), grown.schema())?), grown)
            }
            RowForm::ArrowFile => {
                let plain = Arc::new(with_plain_texts(schema));
                OutputForm::ArrowFile(Box::new(FileWriter::try_new(sink(out), &plain)?), plain)
            }
            RowForm::Parquet => OutputForm::Parquet(Box::new(ParquetRows::new(sink(out), schema)?)),
        };
        Ok(RowWriter { form, rows: 0, part })
    }

    /// Rows taken so far.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// The file that has to go if the answer never gets whole.
    pub fn unfinished(&self) -> Option<&Path> {
        self.part.as_ref().map(PartFile::unnamed)
    }

    /// What the answer has that this form cannot show.
    pub fn remark(&self) -> Option<&'static str> {
        match &self.form {
            OutputForm::Json(writer) => writer.remark(),
            OutputForm::JsonLines(writer) => writer.remark(),
            _ => None,
        }
    }

    /// Takes a batch.
    pub fn write(&mut self, batch: &RecordBatch) -> Result<(), WriteError> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        self.rows += batch.num_rows() as u64;
        match &mut self.form {
            OutputForm::Table { batches, shown_max, .. } => {
                let held: usize = batches.iter().map(RecordBatch::num_rows).sum();
                if shown_max.is_none_or(|max| held < max) {
                    batches.push(batch.clone());
                }
            }
            OutputForm::Csv(writer) => writer.write(batch)?,
            OutputForm::Json(writer) => writer.write(batch)?,
            OutputForm::JsonLines(writer) => writer.write(batch)?,
            OutputForm::ArrowStream(writer, grown) => {
                for batch in grown.push(batch)? {
                    writer.write(&batch)?;
                }
            }
            OutputForm::ArrowFile(writer, plain) => writer.write(&in_schema(batch, plain)?)?,
            OutputForm::Parquet(writer) => writer.write(batch)?,
        }
        Ok(())
    }

    /// The answer is whole: closes the form, and gives the file its name.
    pub fn finish(mut self) -> Result<(), WriteError> {
        let rows = self.rows;
        let out = match self.form {
            OutputForm::Table { schema, batches, shown_max, mut out } => {
                write_table(&mut *out, &schema, &batches, shown_max, rows)?;
                *out
            }
            OutputForm::Csv(writer) => unbuffered(writer.into_inner())?,
            OutputForm::JsonLines(mut writer) => {
                writer.finish()?;
                unbuffered(writer.into_inner())?
            }
            OutputForm::Json(mut writer) => {
                writer.finish()?;
                let mut out = unbuffered(writer.into_inner())?;
                out.write_all(b"\n")?;
                out
            }
            OutputForm::ArrowStream(mut writer, mut grown) => {
                for batch in grown.finish()? {
                    writer.write(&batch)?;
                }
                // Readers take an answer without a batch for a broken one.
                if rows == 0 {
                    writer.write(&RecordBatch::new_empty(SchemaRef::clone(grown.schema())))?;
                }
                writer.finish()?;
                unbuffered(writer.into_inner()?)?
            }
            OutputForm::ArrowFile(mut writer, plain) => {
                if rows == 0 {
                    writer.write(&RecordBatch::new_empty(plain))?;
                }
                writer.finish()?;
                unbuffered(writer.into_inner()?)?
            }
            OutputForm::Parquet(writer) => unbuffered(writer.finish()?)?,
        };
        out.finish()?;
        if let Some(part) = self.part.take() {
            part.name()?;
        }
        Ok(())
    }

    /// The answer broke off: what was printed stays open-ended, a file never appears. Gives the rows printed.
    pub fn abandon(self) -> u64 {
        let rows = self.rows;
        match (self.form, self.part) {
            // Nothing of a table was printed yet.
            (OutputForm::Table { .. }, None) => return 0,
            (form, None) => {
                // What was counted as printed must be: the buffers go out, the closing marks do not.
                let _ = match form {
                    OutputForm::Csv(writer) => unbuffered(writer.into_inner()).map(|_| ()),
                    OutputForm::Json(writer) => unbuffered(writer.into_inner()).map(|_| ()),
                    OutputForm::JsonLines(writer) => unbuffered(writer.into_inner()).map(|_| ()),
                    OutputForm::ArrowStream(mut writer, _) => {
                        writer.flush().map_err(WriteError::from).map(|()| std::mem::forget(writer))
                    }
                    // Without their footers these are nothing.
                    OutputForm::ArrowFile(..) | OutputForm::Parquet(_) | OutputForm::Table { .. } => Ok(()),
                };
            }
            // The file goes with its guard; the final name was never given.
            (_, Some(_)) => return 0,
        }
        rows
    }
}

fn unbuffered(sink: Sink) -> Result<Out, WriteError> {
    let mut out = sink.into_inner().map_err(|error| WriteError::from(error.into_error()))?;
    out.flush()?;
    Ok(out)
}

/// Writes the first `shown_max` of `rows` rows, fitted to the terminal. Without `shown_max` the table is complete.
pub fn write_table(
    out: &mut dyn Write,
    schema: &SchemaRef,
    batches: &[RecordBatch],
    shown_max: Option<usize>,
    rows: u64,
) -> Result<(), WriteError> {
    let columns = schema.fields().iter().map(|field| (field.name().clone(), field.data_type().is_numeric()));
    let mut table = TextTable::of_columns(columns, REMEDY);
    let mut left = shown_max.unwrap_or(usize::MAX);
    for batch in batches {
        let shown = batch.slice(0, batch.num_rows().min(left));
        cells(&shown)?.into_iter().for_each(|row| table.row(row));
        left -= shown.num_rows();
    }
    out.write_all(table.render_within(shown_max.and_then(|_| terminal_width(&Term::stdout()))).as_bytes())?;
    if let Some(max) = shown_max.filter(|max| rows > *max as u64) {
        writeln!(
            out,
            "… {} (--format table, csv or -o FILE shows all)",
            plural(grouped(rows - max as u64), "more row")
        )?;
    }
    Ok(())
}

/// The rows as text, cell by cell, as a table shows them; nulls are empty.
pub fn cells(batch: &RecordBatch) -> Result<Vec<Vec<String>>, ArrowError> {
    let columns = batch.columns().iter().map(|column| values::formatter(column));
    let columns = columns.collect::<Result<Vec<_>, _>>()?;
    let row = |row: usize| columns.iter().map(|column| column.value(row).try_to_string()).collect();
    (0..batch.num_rows()).map(row).collect()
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

    use super::*;

    /// 2020-08-10T01:00:00Z
    const HOUR: i64 = 1_597_021_200;

    fn written(form: RowForm, columns: Vec<(&str, ArrayRef)>) -> Result<String, WriteError> {
        let columns = columns.into_iter().map(|(name, column)| (name, column, true));
        let batch = RecordBatch::try_from_iter_with_nullable(columns).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("rows");
        let mut writer = RowWriter::new(&batch.schema(), Some(FileForm { form, is_gzip: false }), Some(&path))?;
        writer.write(&batch)?;
        writer.finish()?;
        Ok(std::fs::read_to_string(path).unwrap())
    }

    /// The one value of a column reads so in every form.
    fn check(column: impl arrow::array::Array + 'static, expected: &str) {
        let column: ArrayRef = Arc::new(column);
        let write = |form| written(form, vec![("t", Arc::clone(&column))]).unwrap();
        assert_eq!(write(RowForm::Table), format!("t\n{expected}\n"));
        assert_eq!(write(RowForm::Csv), format!("t\n{expected}\n"));
        assert_eq!(write(RowForm::Json), format!("[{{\"t\":\"{expected}\"}}]\n"));
    }

    #[test]
    fn times_name_their_instant() {
        let seconds = |seconds: i64, zone: &str| TimestampSecondArray::from(vec![seconds]).with_timezone(zone);
        check(seconds(HOUR, "UTC"), "2020-08-10T01:00:00Z");
        check(seconds(HOUR, "+00:00"), "2020-08-10T01:00:00Z");
        check(seconds(HOUR, "America/Los_Angeles"), "2020-08-09T18:00:00-07:00");
        check(seconds(HOUR, "Asia/Kathmandu"), "2020-08-10T06:45:00+05:45");
        check(seconds(HOUR, "+05:30"), "2020-08-10T06:30:00+05:30");
        // Summer and winter of one zone; and a day when its offset still had seconds.
        check(seconds(HOUR, "Europe/London"), "2020-08-10T02:00:00+01:00");
        check(seconds(HOUR + 150 * 86_400, "Europe/London"), "2021-01-07T01:00:00Z");
        check(seconds(-2_840_140_800, "America/Los_Angeles"), "1879-12-31T16:07:02-07:52:58");
        let zone = "America/New_York";
        let millis = TimestampMillisecondArray::from(vec![HOUR * 1000 + 5]).with_timezone(zone);
        check(millis, "2020-08-09T21:00:00.005-04:00");
        let micros = TimestampMicrosecondArray::from(vec![HOUR * 1_000_000 + 5]).with_timezone(zone);
        check(micros, "2020-08-09T21:00:00.000005-04:00");
        let nanos = TimestampNanosecondArray::from(vec![HOUR * 1_000_000_000 + 5]).with_timezone(zone);
        check(nanos, "2020-08-09T21:00:00.000000005-04:00");
        check(TimestampSecondArray::from(vec![HOUR]), "2020-08-10T01:00:00");
        check(TimestampMillisecondArray::from(vec![HOUR * 1000 + 50]), "2020-08-10T01:00:00.050");
        check(Date32Array::from(vec![18_484]), "2020-08-10");
        check(Date64Array::from(vec![HOUR * 1000]), "2020-08-10T01:00:00");
        check(Time32SecondArray::from(vec![3601]), "01:00:01");
    }

    #[test]
    fn offsets_follow_daylight_saving_time_and_years_reach_9999() {
        let local = |seconds| TimestampSecondArray::from(vec![seconds]).with_timezone("America/Los_Angeles");
        check(local(1_583_661_599), "2020-03-08T01:59:59-08:00");
        check(local(1_583_661_600), "2020-03-08T03:00:00-07:00");
        check(local(1_604_219_400), "2020-11-01T01:30:00-07:00");
        check(local(1_604_223_000), "2020-11-01T01:30:00-08:00");
        let last = TimestampMicrosecondArray::from(vec![253_402_300_799_999_999]);
        check(last.clone(), "9999-12-31T23:59:59.999999");
        check(last.clone().with_timezone("UTC"), "9999-12-31T23:59:59.999999Z");
        check(last.with_timezone("America/Los_Angeles"), "9999-12-31T15:59:59.999999-08:00");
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
        let error = written(RowForm::Parquet, vec![("t", Arc::new(hours))]).unwrap_err().to_string();
        assert!(error.contains("column \"t\" has intervals"), "{error}");
    }

    #[test]
    fn times_within_lists_do_too_and_a_null_is_seen() {
        let zoned = TimestampSecondArray::from(vec![Some(HOUR), None]).with_timezone("America/Los_Angeles");
        let list = |values: ArrayRef| -> ArrayRef {
            let field = Arc::new(Field::new("item", values.data_type().clone(), true));
            Arc::new(ListArray::new(field, OffsetBuffer::from_lengths([values.len()]), values, None))
        };
        let times = vec![("t", list(Arc::new(zoned)))];
        assert_eq!(written(RowForm::Table, times.clone()).unwrap(), "t\n[2020-08-09T18:00:00-07:00, null]\n");
        assert_eq!(written(RowForm::Json, times).unwrap(), "[{\"t\":[\"2020-08-09T18:00:00-07:00\",null]}]\n");
        let texts = vec![(">9", list(Arc::new(StringArray::from(vec!["a, b", ""]))))];
        assert_eq!(written(RowForm::Table, texts).unwrap(), ">9\n[\"a, b\", \"\"]\n");
    }

    #[test]
    fn what_cannot_be_written_is_an_error_and_no_text() {
        for form in [RowForm::Table, RowForm::Csv, RowForm::Json] {
            for beyond in [TimestampSecondArray::from(vec![i64::MAX]).with_timezone("UTC"), vec![i64::MAX].into()] {
                let error = written(form, vec![("t", Arc::new(beyond))]).unwrap_err().to_string();
                assert!(error.contains("9223372036854775807"), "{form:?}: {error}");
            }
        }
    }

    #[test]
    fn numbers_without_a_form_in_json_are_told_of() {
        let check = |value: f64, text: &str, is_told: bool| {
            let column: ArrayRef = Arc::new(Float64Array::from(vec![value]));
            let batch = RecordBatch::try_from_iter([("n", column)]).unwrap();
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("rows");
            let json = Some(FileForm { form: RowForm::Json, is_gzip: false });
            let mut writer = RowWriter::new(&batch.schema(), json, Some(&path)).unwrap();
            writer.write(&batch).unwrap();
            assert_eq!(writer.remark().is_some(), is_told, "{value}");
            writer.finish().unwrap();
            assert_eq!(std::fs::read_to_string(path).unwrap(), format!("[{{\"n\":{text}}}]\n"));
        };
        check(-0.0, "-0.0", false);
        check(f64::NAN, "null", true);
        check(f64::NEG_INFINITY, "null", true);
    }
}
