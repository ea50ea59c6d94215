//! Converts the data of `COPY … FROM STDIN` to an Arrow stream, which the importer writes as one change.

use std::sync::Arc;

use arrow::array::timezone::Tz;
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringBuilder};
use arrow::compute::cast;
use arrow::compute::kernels::cast_utils::string_to_datetime;
use arrow::datatypes::{DataType, Field, Float32Type, Float64Type, Schema, SchemaRef, TimeUnit};
use arrow::ipc::writer::StreamWriter;
use bytes::Bytes;
use chrono::{Days, Offset, TimeZone, Utc};
use pgwire::api::Type;

use super::copy::{ESCAPES, Encoding, Format, SIGNATURE, TRAILER, split_row};
use super::error::{BAD_COPY_FILE_FORMAT, Error, INVALID_TEXT_REPRESENTATION, PROGRAM_LIMIT_EXCEEDED, Result};
use super::{parameters, rows};
use crate::result_rows::conversion_failure;

/// The maximum size of a row as it is sent.
const ROW_BYTES_MAX: usize = 1 << 20;
/// The size of the values from which a batch is completed. Converting it takes about a millisecond.
const BATCH_BYTES: usize = 256 << 10;

/// Parses data that arrives in pieces, which need not end with a row.
pub struct Decoder {
    format: Format,
    schema: SchemaRef,
    /// The bytes of an incomplete row.
    pending: Vec<u8>,
    /// The positions of the delimiters in `pending`.
    delimiters: Vec<usize>,
    /// Whether the next byte follows a backslash in text, or is within quotes in CSV.
    is_escaped: bool,
    /// Whether the header line or the signature is still to come.
    awaits_header: bool,
    /// Whether the end marker has arrived, after which data is ignored.
    has_ended: bool,
    /// The text of the values that are not yet in a batch.
    columns: Vec<StringBuilder>,
    batch_bytes: usize,
    /// The number of complete rows.
    pub rows: usize,
    writer: StreamWriter<Vec<u8>>,
}

impl Decoder {
    /// Creates a decoder for the given columns of a table. Times without an offset are in the zone of their type.
    pub fn new(format: Format, table: &Schema) -> Result<Decoder> {
        let fields = table.fields().iter().map(|field| {
            let data_type = match field.data_type() {
                // The importer decides what happens to a fraction that the column cannot hold.
                DataType::Timestamp(TimeUnit::Second | TimeUnit::Millisecond, zone) => {
                    DataType::Timestamp(TimeUnit::Microsecond, zone.clone())
                }
                other if rows::postgres_type(other) == Type::TEXT => DataType::Utf8,
                other => other.clone(),
            };
            Field::new(field.name(), data_type, true)
        });
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        Ok(Decoder {
            pending: Vec::new(),
            delimiters: Vec::new(),
            is_escaped: false,
            awaits_header: format.has_header || format.encoding == Encoding::Binary,
            has_ended: false,
            columns: schema.fields().iter().map(|_| StringBuilder::new()).collect(),
            batch_bytes: 0,
            rows: 0,
            writer: StreamWriter::try_new(Vec::new(), &schema).map_err(|error| conversion_failure(&error))?,
            schema,
            format,
        })
    }

    /// Parses the next piece. Returns the next bytes of the Arrow stream, which are often none.
    pub fn push(&mut self, data: &[u8]) -> Result<Bytes> {
        match self.format.encoding {
            Encoding::Binary => self.push_binary(data)?,
            _ => data.iter().try_for_each(|byte| self.push_text(*byte))?,
        }
        if self.pending.len() > ROW_BYTES_MAX {
            return Err(self.row_error(PROGRAM_LIMIT_EXCEEDED, &format!("the row exceeds {ROW_BYTES_MAX} bytes")));
        }
        if self.batch_bytes >= BATCH_BYTES {
            self.write_batch()?;
        }
        Ok(std::mem::take(self.writer.get_mut()).into())
    }

    /// Returns the rest of the Arrow stream.
    pub fn finish(&mut self) -> Result<Bytes> {
        if !self.pending.is_empty() && self.format.encoding != Encoding::Binary {
            self.push_text(b'\n')?;
        }
        if !self.pending.is_empty() {
            return Err(self.row_error(BAD_COPY_FILE_FORMAT, "the data ends within a value"));
        }
        self.write_batch()?;
        self.writer.finish().map_err(|error| conversion_failure(&error))?;
        Ok(std::mem::take(self.writer.get_mut()).into())
    }

    fn push_binary(&mut self, data: &[u8]) -> Result<()> {
        let mut pending = std::mem::take(&mut self.pending);
        pending.extend_from_slice(data);
        let mut rest = &pending[..];
        if self.awaits_header
            && let Some(signature) = rest.split_off(..SIGNATURE.len())
        {
            if signature != SIGNATURE {
                return Err(self.row_error(BAD_COPY_FILE_FORMAT, "the data lacks the signature of the binary format"));
            }
            self.awaits_header = false;
        }
        while !self.awaits_header {
            self.has_ended |= rest.starts_with(TRAILER);
            let mut after = rest;
            let Some(row) = split_row(&mut after).filter(|_| !self.has_ended) else { break };
            self.add_row(&row)?;
            rest = after;
        }
        self.pending = if self.has_ended { Vec::new() } else { rest.to_vec() };
        Ok(())
    }

    fn push_text(&mut self, byte: u8) -> Result<()> {
        match (byte, self.format.encoding) {
            _ if self.has_ended => return Ok(()),
            (b'"', Encoding::Csv) => self.is_escaped = !self.is_escaped,
            _ if self.is_escaped => self.is_escaped = self.format.encoding == Encoding::Csv,
            (b'\\', Encoding::Text) => self.is_escaped = true,
            (b'\n', _) => return self.end_line(),
            _ if self.pending.ends_with(b"\r") => {
                return Err(self.row_error(
                    BAD_COPY_FILE_FORMAT,
                    "a carriage return must be quoted, escaped or followed by a line feed",
                ));
            }
            _ if byte == self.format.delimiter => self.delimiters.push(self.pending.len()),
            _ => {}
        }
        self.pending.push(byte);
        Ok(())
    }

    fn end_line(&mut self) -> Result<()> {
        let line = std::mem::take(&mut self.pending);
        let line = line.strip_suffix(b"\r").unwrap_or(&line);
        let mut start = 0;
        let values = self.delimiters.drain(..).chain([line.len()]).map(|end| {
            let value = &line[std::mem::replace(&mut start, end + 1)..end];
            let unescape = if self.format.encoding == Encoding::Csv { unquote } else { unescape };
            (value != self.format.null.as_bytes()).then(|| unescape(value))
        });
        let values: Vec<_> = values.collect();
        self.has_ended = line == b"\\.";
        if self.has_ended || std::mem::take(&mut self.awaits_header) {
            return Ok(());
        }
        self.add_row(&values.iter().map(Option::as_deref).collect::<Vec<_>>())
    }

    fn add_row(&mut self, values: &[Option<&[u8]>]) -> Result<()> {
        if values.len() != self.columns.len() {
            let message = format!("expected {} values, found {}", self.columns.len(), values.len());
            return Err(self.row_error(BAD_COPY_FILE_FORMAT, &message));
        }
        for (index, (field, value)) in self.schema.fields().iter().zip(values).enumerate() {
            let data_type = rows::postgres_type(field.data_type());
            let is_binary = self.format.encoding == Encoding::Binary;
            let text = value.map(|value| parameters::decode(&data_type, value, is_binary)).transpose();
            let text = text.map_err(|_| invalid_value(self.rows, field, "these bytes"))?.map(|mut text| {
                normalize(&mut text, field.data_type());
                text
            });
            self.batch_bytes += 1 + text.as_ref().map_or(0, String::len);
            self.columns[index].append_option(text);
        }
        self.rows += 1;
        Ok(())
    }

    fn write_batch(&mut self) -> Result<()> {
        let columns = self.schema.fields().iter().zip(&mut self.columns).map(|(field, texts)| {
            let texts = texts.finish();
            // Arrow's cast would make each string the only element.
            if field.data_type().is_nested() && texts.null_count() < texts.len() {
                let message = format!("COPY cannot read the arrays of column {}; nothing was written", field.name());
                return Err(Error::new(INVALID_TEXT_REPRESENTATION, message));
            }
            let values = cast(&texts, field.data_type()).map_err(|error| conversion_failure(&error))?;
            match (0..texts.len()).find(|row| texts.is_valid(*row) && is_invalid(texts.value(*row), &values, *row)) {
                Some(row) => {
                    Err(invalid_value(self.rows - texts.len() + row, field, &format!("\"{:.64}\"", texts.value(row))))
                }
                None => Ok(values),
            }
        });
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns.collect::<Result<Vec<ArrayRef>>>()?);
        self.batch_bytes = 0;
        Ok(batch.and_then(|batch| self.writer.write(&batch)).map_err(|error| conversion_failure(&error))?)
    }

    fn row_error(&self, sqlstate: &'static str, message: &str) -> Error {
        Error::new(sqlstate, format!("COPY, row {}: {message}; nothing was written", self.rows + 1))
    }
}

/// Rewrites the values that Arrow's cast would read differently from PostgreSQL.
fn normalize(text: &mut String, data_type: &DataType) {
    const DATE_BYTES: usize = "2020-01-01".len();
    let time = text.get(DATE_BYTES..).and_then(|rest| rest.strip_prefix([' ', 'T']));
    let is_zone = |character: char| character.is_alphabetic() || matches!(character, '+' | '-');
    let zone_start = time.and_then(|time| time.find(is_zone)).map(|start| DATE_BYTES + 1 + start);
    match (data_type, zone_start) {
        // The cast rejects an era, which must not be dropped with the time.
        (DataType::Date32, _) if time.is_some_and(|time| !time.to_ascii_uppercase().contains("BC")) => {
            text.truncate(DATE_BYTES)
        }
        (DataType::Timestamp(_, None), Some(start)) if text[start..].starts_with(['+', '-']) => {
            text.truncate(text[..start].trim_end().len());
        }
        // A local time that is repeated is the later one. One that is skipped has the offset of the day before.
        (DataType::Timestamp(_, Some(zone)), None) if &**zone != "UTC" => {
            let (Ok(zone), Ok(local)) = (zone.parse::<Tz>(), string_to_datetime(&Utc, text)) else { return };
            let local = local.naive_utc();
            let before = || zone.offset_from_utc_datetime(&(local - Days::new(1)));
            *text = format!("{local}{}", zone.offset_from_local_datetime(&local).latest().unwrap_or_else(before).fix());
        }
        (DataType::Decimal128(..), _) if let Some((plain, _)) = parameters::plain_decimal(text) => *text = plain,
        _ => {}
    }
}

/// Returns whether the cast of `text` has failed, or has overflowed to infinity.
fn is_invalid(text: &str, values: &ArrayRef, row: usize) -> bool {
    let is_infinite = match values.data_type() {
        DataType::Float32 => values.as_primitive::<Float32Type>().value(row).is_infinite(),
        DataType::Float64 => values.as_primitive::<Float64Type>().value(row).is_infinite(),
        _ => false,
    };
    values.is_null(row) || is_infinite && text.contains(|character: char| character.is_ascii_digit())
}

fn invalid_value(row: usize, field: &Field, value: &str) -> Error {
    let data_type = rows::postgres_type(field.data_type());
    let place = format!("COPY, row {}, column {}", row + 1, field.name());
    Error::new(INVALID_TEXT_REPRESENTATION, format!("{place}: cannot read {value} as {data_type}; nothing was written"))
}

/// Removes the quotes of a CSV value. Two quotes within quotes stand for one.
fn unquote(value: &[u8]) -> Vec<u8> {
    let parts: Vec<&[u8]> = value.split(|byte| *byte == b'"').collect();
    let is_doubled =
        |index: usize| index.is_multiple_of(2) && (1..parts.len() - 1).contains(&index) && parts[index].is_empty();
    (0..parts.len()).flat_map(|index| if is_doubled(index) { b"\"" } else { parts[index] }).copied().collect()
}

/// Resolves the backslashes of a text value: before a letter of [`ESCAPES`], up to three octal digits, `x` and up to
/// two hexadecimal digits, or any other byte.
fn unescape(mut value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(value.len());
    while let Some(&byte) = value.split_off_first() {
        let (radix, skipped, digits_max) = if value.starts_with(b"x") { (16, 1, 2) } else { (8, 0, 3) };
        let digits = value.iter().skip(skipped).take(digits_max).map_while(|digit| char::from(*digit).to_digit(radix));
        bytes.push(match byte {
            b'\\' if digits.clone().next().is_some() => {
                value = &value[skipped + digits.clone().count()..];
                digits.fold(0, |number, digit| number * radix + digit) as u8
            }
            b'\\' => value.split_off_first().map_or(byte, |&next| {
                ESCAPES.iter().find(|(_, letter)| *letter == next).map_or(next, |(escaped, _)| *escaped)
            }),
            _ => byte,
        });
    }
    bytes
}
