//! Writes rows as an Excel workbook.
//!
//! Rows go to a temporary file, and the output gets its first byte in [`XlsxRowWriter::finish`]. A result that exceeds
//! a limit therefore fails without leaving a part of a workbook.
//!
//! Cells are converted from the text that CSV would have, so that a value that no typed cell can hold keeps that text.
//! The limits are from Microsoft's "Excel specifications and limits".

use std::io::{self, Write};

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Schema};
use arrow::error::ArrowError;
use chrono::{Datelike, NaiveDate, NaiveDateTime, NaiveTime, Timelike};
use overlay_core::api::response::{Footer, stale_warning};
use rust_xlsxwriter::{DocProperties, ExcelDateTime, Format, Workbook, XlsxError};

use crate::text::values::formatter;

/// The rows of a sheet below its header.
const ROWS_MAX: u32 = 1_048_575;
const COLUMNS_MAX: usize = 16_384;
/// In UTF-16 code units.
const CELL_CHARACTERS_MAX: usize = 32_767;
/// Excel shows further digits of a number as zeros.
const DIGITS_MAX: usize = 15;
/// Bounds the temporary file. A cell counts as its text and [`CELL_MARKUP_BYTES`].
const SHEET_BYTES_MAX: usize = 1 << 30;
const CELL_MARKUP_BYTES: usize = 40;

const TEXT_WARNING: &str = "values that Excel cannot represent were written as text: NaN, infinity, whole numbers of \
                            more than 15 digits, or dates before March 1900 or after 9999";

/// Writes a header and rows to one sheet, and any notes about the result to a second.
pub struct XlsxRowWriter<W> {
    out: W,
    workbook: Workbook,
    styles: Styles,
    /// The number of rows below the header.
    rows: u32,
    sheet_bytes: usize,
    has_values_as_text: bool,
    /// The name of the sheet of rows.
    title: &'static str,
    /// The ways in which the result may be incomplete.
    omissions: Vec<String>,
}

struct Styles {
    date: Format,
    timestamp: Format,
    time: Format,
    /// Keeps text from becoming a formula when its cell is edited.
    quoted: Format,
}

impl<W: Write + Send> XlsxRowWriter<W> {
    /// Creates a writer. The heading of a column of instants names the time zone of its cells.
    ///
    /// # Errors
    /// Fails if there are too many columns, or if the temporary file cannot be created.
    pub fn new(out: W, schema: &Schema) -> Result<XlsxRowWriter<W>, ArrowError> {
        let columns = schema.fields().len();
        if columns > COLUMNS_MAX {
            return Err(limit_error(&format!("the result has {columns} columns, and an Excel sheet {COLUMNS_MAX}")));
        }
        let styles = Styles {
            date: Format::new().set_num_format("yyyy-mm-dd"),
            timestamp: Format::new().set_num_format("yyyy-mm-dd hh:mm:ss"),
            time: Format::new().set_num_format("hh:mm:ss"),
            quoted: Format::new().set_quote_prefix(),
        };
        Ok(XlsxRowWriter {
            out,
            workbook: workbook_with_header(schema).map_err(write_error)?,
            styles,
            rows: 0,
            sheet_bytes: 0,
            has_values_as_text: false,
            title: "Result",
            omissions: Vec::new(),
        })
    }

    /// Writes a batch. NULL is an empty cell, and text is never a formula.
    ///
    /// # Errors
    /// Fails if the sheet or a cell exceeds its limit. Nothing is truncated.
    pub fn write(&mut self, batch: &RecordBatch) -> Result<(), ArrowError> {
        if self.rows as usize + batch.num_rows() > ROWS_MAX as usize {
            return Err(limit_error(&format!("the result has more than the {ROWS_MAX} rows of an Excel sheet")));
        }
        let mut columns = Vec::new();
        for (field, values) in batch.schema_ref().fields().iter().zip(batch.columns()) {
            columns.push((field, formatter(values.as_ref())?, values.logical_nulls()));
        }
        let sheet = self.workbook.worksheet_from_index(0).map_err(write_error)?;
        for index in 0..batch.num_rows() {
            self.rows += 1;
            let row = self.rows;
            for (column, (field, values, nulls)) in (0u16..).zip(&columns) {
                if nulls.as_ref().is_some_and(|nulls| nulls.is_null(index)) {
                    continue;
                }
                let text = values.value(index).try_to_string()?;
                if text.len() > CELL_CHARACTERS_MAX && text.encode_utf16().count() > CELL_CHARACTERS_MAX {
                    let name = field.name();
                    return Err(limit_error(&format!(
                        "column {name:?} of row {row} has more than the {CELL_CHARACTERS_MAX} characters of an Excel cell"
                    )));
                }
                self.sheet_bytes += text.len() + CELL_MARKUP_BYTES;
                if self.sheet_bytes > SHEET_BYTES_MAX {
                    let mebibytes = SHEET_BYTES_MAX >> 20;
                    return Err(limit_error(&format!("the Excel sheet exceeds {mebibytes} MiB at row {row}")));
                }
                let cell = to_cell(field.data_type(), &text);
                self.has_values_as_text |= cell.is_none();
                let styles = &self.styles;
                let written = match cell.unwrap_or(Cell::Text) {
                    Cell::Number(number) => sheet.write_number(row, column, number),
                    Cell::Boolean(value) => sheet.write_boolean(row, column, value),
                    Cell::Date(days) => sheet.write_number_with_format(row, column, days, &styles.date),
                    Cell::Timestamp(days) => sheet.write_number_with_format(row, column, days, &styles.timestamp),
                    Cell::Time(days) => sheet.write_number_with_format(row, column, days, &styles.time),
                    Cell::Text if text.starts_with(['=', '+', '-', '@']) => {
                        sheet.write_string_with_format(row, column, text, &styles.quoted)
                    }
                    Cell::Text => sheet.write_string(row, column, text),
                };
                written.map_err(write_error)?;
            }
        }
        Ok(())
    }

    /// Returns a note if a number or a time has been written as text.
    pub fn warning(&self) -> Option<&'static str> {
        self.has_values_as_text.then_some(TEXT_WARNING)
    }

    /// Records what the result lacks, because a workbook is passed on without the footer.
    pub fn note_omissions(&mut self, footer: &Footer) {
        let coverage = &footer.coverage;
        if let Some(reason) = &footer.stale {
            self.title = "Possibly stale result";
            self.omissions.push(stale_warning(reason));
        }
        if !coverage.is_complete() {
            self.title = "Partial result";
            self.omissions.push("PARTIAL: this result omits the rows of the missing partitions".to_owned());
        }
        for gap in &coverage.gaps {
            self.omissions.push(format!("missing: {} (partition {})", gap.date, gap.partition));
        }
        for node in &coverage.unannounced_nodes {
            self.omissions.push(format!("missing: any partitions that only node {node} has"));
        }
        for days in &coverage.unassigned_days {
            self.omissions.push(format!("not served by any node: {} to {}", days.from, days.to));
        }
    }

    /// Writes the workbook and returns the underlying writer.
    pub fn finish(mut self) -> Result<W, ArrowError> {
        self.save().map_err(write_error)?;
        Ok(self.out)
    }

    fn save(&mut self) -> Result<(), XlsxError> {
        self.workbook.worksheet_from_index(0)?.set_name(self.title)?;
        let notes: Vec<&str> = self.omissions.iter().map(String::as_str).chain(self.warning()).collect();
        if !notes.is_empty() {
            let sheet = self.workbook.add_worksheet_with_constant_memory()?;
            sheet.set_name("Notes")?;
            // The workbook of an incomplete result opens on the notes.
            sheet.set_active(!self.omissions.is_empty());
            for (row, note) in (0u32..).zip(notes) {
                sheet.write_string(row, 0, note)?;
            }
        }
        self.workbook.save_to_writer(&mut self.out)
    }
}

fn workbook_with_header(schema: &Schema) -> Result<Workbook, XlsxError> {
    let mut workbook = Workbook::new();
    // Range requests need equal rows to give equal bytes, so the present time is not recorded.
    let created = ExcelDateTime::from_ymd(2000, 1, 1)?;
    workbook.set_properties(&DocProperties::new().set_creation_datetime(&created));
    let bold = Format::new().set_bold();
    let sheet = workbook.add_worksheet_with_constant_memory()?;
    sheet.set_freeze_panes(1, 0)?;
    for (column, field) in (0u16..).zip(schema.fields().iter()) {
        let data_type = value_type(field.data_type());
        let heading = match data_type {
            DataType::Timestamp(_, Some(time_zone)) => format!("{} ({time_zone})", field.name()),
            _ => field.name().clone(),
        };
        // Excel shows `####` for a time that is wider than its column.
        let width_min = if matches!(data_type, DataType::Timestamp(..)) { 20 } else { 12 };
        let width = (heading.chars().count() + 2).clamp(width_min, 50);
        sheet.set_column_width(column, width as f64)?;
        sheet.write_string_with_format(0, column, heading, &bold)?;
    }
    Ok(workbook)
}

/// The content of a cell. Dates and times are in days; see [`serial_day`].
#[derive(Debug, PartialEq)]
enum Cell {
    Number(f64),
    Boolean(bool),
    Date(f64),
    Timestamp(f64),
    Time(f64),
    Text,
}

/// Converts the text of a value. Returns `None` for a number or a time that Excel cannot represent.
fn to_cell(data_type: &DataType, text: &str) -> Option<Cell> {
    match value_type(data_type) {
        DataType::Boolean => Some(Cell::Boolean(text == "true")),
        DataType::Date32 | DataType::Date64 => {
            let (date, _) = NaiveDate::parse_and_remainder(text, "%Y-%m-%d").ok()?;
            Some(Cell::Date(serial_day(date)?))
        }
        DataType::Timestamp(..) => {
            // A cell has no time zone, so it gets the wall-clock time without the offset.
            let (time, _) = NaiveDateTime::parse_and_remainder(text, "%Y-%m-%dT%H:%M:%S%.f").ok()?;
            Some(Cell::Timestamp(serial_day(time.date())? + day_fraction(time.time())))
        }
        DataType::Time32(_) | DataType::Time64(_) => {
            let time = NaiveTime::parse_from_str(text, "%H:%M:%S%.f").ok()?;
            Some(Cell::Time(day_fraction(time)))
        }
        data_type if data_type.is_numeric() => {
            let number: f64 = text.parse().ok()?;
            let whole_digits = text.trim_start_matches('-').bytes().take_while(u8::is_ascii_digit).count();
            let fits = number.is_finite() && (data_type.is_floating() || whole_digits <= DIGITS_MAX);
            fits.then_some(Cell::Number(number))
        }
        _ => Some(Cell::Text),
    }
}

fn value_type(data_type: &DataType) -> &DataType {
    match data_type {
        DataType::Dictionary(_, values) => values.as_ref(),
        DataType::RunEndEncoded(_, values) => values.data_type(),
        _ => data_type,
    }
}

/// Returns the days since 1899-12-30, which is how Excel stores a date. Returns `None` after 9999, and before March
/// 1900: Excel takes 1900 for a leap year, so spreadsheets disagree about its first two months.
fn serial_day(date: NaiveDate) -> Option<f64> {
    let epoch = NaiveDate::from_ymd_opt(1899, 12, 30)?;
    let is_in_range = (date.year(), date.month()) >= (1900, 3) && date.year() <= 9999;
    is_in_range.then_some(f64::from(date.num_days_from_ce() - epoch.num_days_from_ce()))
}

fn day_fraction(time: NaiveTime) -> f64 {
    (f64::from(time.num_seconds_from_midnight()) + f64::from(time.nanosecond()) / 1e9) / 86_400.0
}

fn limit_error(problem: &str) -> ArrowError {
    io::Error::new(io::ErrorKind::FileTooLarge, format!("{problem}; select less, or use CSV or Parquet")).into()
}

fn write_error(error: XlsxError) -> ArrowError {
    match error {
        XlsxError::IoError(error) => error.into(),
        error => io::Error::other(format!("cannot write the Excel workbook: {error}")).into(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Int64Array, NullArray};
    use arrow::datatypes::{Field, TimeUnit};

    use super::*;

    #[test]
    fn values_are_typed_up_to_the_limits_of_excel() {
        let instant = DataType::Timestamp(TimeUnit::Second, Some("Asia/Tokyo".into()));
        // Microsoft documents 39448 for 2008-01-01, and 2958465 for the last day.
        for (data_type, text, expected) in [
            (DataType::Date32, "2008-01-01", Some(Cell::Date(39_448.0))),
            (DataType::Date32, "1900-03-01", Some(Cell::Date(61.0))),
            (DataType::Date32, "1900-02-28", None),
            (DataType::Date32, "9999-12-31", Some(Cell::Date(2_958_465.0))),
            (DataType::Date32, "+10000-01-01", None),
            (instant, "2008-01-01T18:00:00+09:00", Some(Cell::Timestamp(39_448.75))),
            (DataType::Int64, "-999999999999999", Some(Cell::Number(-999_999_999_999_999.0))),
            (DataType::Int64, "1000000000000000", None),
            (DataType::Float64, "1000000000000000.0", Some(Cell::Number(1e15))),
            (DataType::Float64, "-inf", None),
            (DataType::Utf8, "007", Some(Cell::Text)),
        ] {
            assert_eq!(to_cell(&data_type, text), expected, "{text}");
        }
    }

    #[test]
    fn sheet_is_rejected_beyond_its_limits() {
        let batch = |values: ArrayRef| RecordBatch::try_from_iter([("n", values)]).unwrap();
        let full = batch(Arc::new(NullArray::new(ROWS_MAX as usize)));
        let mut writer = XlsxRowWriter::new(Vec::new(), full.schema_ref()).unwrap();
        writer.write(&full).unwrap();
        assert!(writer.write(&full.slice(0, 1)).unwrap_err().to_string().contains("1048575 rows"));

        let one = batch(Arc::new(Int64Array::from(vec![1])));
        let mut writer = XlsxRowWriter::new(Vec::new(), one.schema_ref()).unwrap();
        writer.sheet_bytes = SHEET_BYTES_MAX - CELL_MARKUP_BYTES - 1;
        writer.write(&one).unwrap();
        assert!(writer.write(&one).unwrap_err().to_string().contains("1024 MiB at row 2"));

        let wide = |columns: usize| Schema::new(vec![Field::new("n", DataType::Int64, true); columns]);
        assert!(XlsxRowWriter::new(Vec::new(), &wide(COLUMNS_MAX)).is_ok());
        assert!(XlsxRowWriter::new(Vec::new(), &wide(COLUMNS_MAX + 1)).is_err());
    }
}
