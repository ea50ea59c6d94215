//! Encodes Arrow batches as `DataRow` messages, in PostgreSQL's text or binary format.

use std::fmt::Write;
use std::sync::Arc;

use arrow::array::timezone::Tz;
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{
    DataType, Date32Type, Float32Type, Float64Type, Int64Type, IntervalMonthDayNano, Schema, TimeUnit,
};
use arrow::error::ArrowError;
use bytes::{BufMut, Bytes};
use chrono::{DateTime, Datelike, Offset, TimeZone, Timelike};
use overlay_columnar::postgres_type::PostgresType;
use overlay_columnar::text::values::{as_intervals, formatter, unit_nanos};
use overlay_core::lengths::to_u32;
use pgwire::api::Type;
use pgwire::messages::data::{FieldDescription, MESSAGE_TYPE_BYTE_DATA_ROW, RowDescription};

use super::error::{Error, PROTOCOL_VIOLATION, Result};

pub const MICROS_PER_DAY: i64 = 86_400_000_000;
/// PostgreSQL's epoch, 2000-01-01, in Unix time.
pub const EPOCH_MICROS: i64 = 10_957 * MICROS_PER_DAY;
/// The sign field of a negative binary `numeric`.
pub const NUMERIC_NEGATIVE: u16 = 0x4000;
/// The size at which encoding pauses. It fits the socket's buffer, so the client reads while the next rows are encoded.
const OUTPUT_BYTES: usize = 512 << 10;

/// The format codes of parameters or columns: none for text, one for all, or one for each.
#[derive(Clone, Default)]
pub struct Formats(pub Arc<[i16]>);

impl Formats {
    /// Fails unless the codes are valid for `count` values.
    pub fn check(&self, count: usize) -> Result<()> {
        match (self.0.len() <= 1 || self.0.len() == count) && self.0.iter().all(|code| matches!(code, 0 | 1)) {
            true => Ok(()),
            false => Err(Error::new(PROTOCOL_VIOLATION, format!("invalid format codes for {count} values"))),
        }
    }

    pub fn is_binary(&self, index: usize) -> bool {
        self.0.get(index).or(self.0.first()) == Some(&1)
    }
}

/// Returns the type that clients see in a result.
pub fn postgres_type(data_type: &DataType) -> Type {
    Type::from_oid(PostgresType::of(data_type).oid).unwrap_or(Type::TEXT)
}

/// Describes a result. The table OIDs are 0, because drivers would look up any other in the catalog.
pub fn describe(schema: &Schema, formats: &Formats) -> RowDescription {
    let fields = schema.fields().iter().enumerate().map(|(index, field)| {
        let name = field.name().replace('\0', " ");
        let PostgresType { oid, bytes, .. } = PostgresType::of(field.data_type());
        FieldDescription::new(name, 0, 0, oid, bytes, -1, formats.is_binary(index).into())
    });
    RowDescription::new(fields.collect())
}

/// Encodes the first rows of a batch, at most `rows_max`. Returns the messages and their number.
pub fn encode(batch: &RecordBatch, formats: &Formats, rows_max: usize) -> Result<(Bytes, usize), ArrowError> {
    let batch = batch.slice(0, batch.num_rows().min(rows_max));
    let columns = batch.columns().iter().map(unpack).collect::<Result<Vec<_>, _>>()?;
    let column_count = i16::try_from(columns.len()).map_err(|_| out_of_range("the number of columns"))?;
    let mut writers = Vec::with_capacity(columns.len());
    for (index, column) in columns.iter().enumerate() {
        writers.push((column.logical_nulls(), value_writer(column, formats.is_binary(index))?));
    }
    let mut out = Vec::with_capacity((batch.num_rows() * columns.len() * 16).min(OUTPUT_BYTES + 4096));
    let mut row = 0;
    while row < batch.num_rows() && out.len() < OUTPUT_BYTES {
        out.push(MESSAGE_TYPE_BYTE_DATA_ROW);
        let row_start = out.len();
        out.put_u32(0);
        out.put_i16(column_count);
        for (nulls, write) in &mut writers {
            let start = out.len();
            out.put_i32(-1);
            if nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)) {
                write(row, &mut out)?;
                let length = to_u32(out.len() - start - 4);
                out[start..start + 4].copy_from_slice(&length.to_be_bytes());
            }
        }
        let length = to_u32(out.len() - row_start);
        out[row_start..row_start + 4].copy_from_slice(&length.to_be_bytes());
        row += 1;
    }
    Ok((out.into(), row))
}

/// Removes dictionary encoding. Strings become views, which does not copy them.
fn unpack(column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    match column.data_type() {
        DataType::Dictionary(_, values) if **values != DataType::Utf8 => cast(column, values),
        DataType::Dictionary(..) | DataType::Utf8 => cast(column, &DataType::Utf8View),
        DataType::Date64 => cast(column, &DataType::Date32),
        DataType::Float16 => cast(column, &DataType::Float32),
        _ => Ok(Arc::clone(column)),
    }
}

fn cast(column: &ArrayRef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    cast_with_options(column, to, &CastOptions { safe: false, ..CastOptions::default() })
}

/// A function that appends the value of a row, which is not null.
type ValueWriter<'a> = Box<dyn FnMut(usize, &mut Vec<u8>) -> Result<(), ArrowError> + 'a>;

fn infallible<'a>(write: impl Fn(usize, &mut Vec<u8>) + 'a) -> ValueWriter<'a> {
    Box::new(move |row, out| {
        write(row, out);
        Ok(())
    })
}

fn value_writer(column: &ArrayRef, is_binary: bool) -> Result<ValueWriter<'_>, ArrowError> {
    if let Some(strings) = column.as_string_view_opt() {
        return Ok(infallible(|row, out| out.extend_from_slice(strings.value(row).as_bytes())));
    }
    let data_type = postgres_type(column.data_type());
    Ok(match (&data_type, is_binary) {
        (&Type::BOOL, _) => {
            let values = column.as_boolean();
            let symbols = if is_binary { [0, 1] } else { *b"ft" };
            infallible(move |row, out| out.push(symbols[usize::from(values.value(row))]))
        }
        (&(Type::INT2 | Type::INT4 | Type::INT8), true) => {
            let values = cast(column, &DataType::Int64)?.as_primitive::<Int64Type>().clone();
            let size = PostgresType::of(column.data_type()).bytes as usize;
            infallible(move |row, out| out.put_int(values.value(row), size))
        }
        (&Type::FLOAT4, true) => infallible(|row, out| out.put_f32(column.as_primitive::<Float32Type>().value(row))),
        (&Type::FLOAT8, true) => infallible(|row, out| out.put_f64(column.as_primitive::<Float64Type>().value(row))),
        (&(Type::FLOAT4 | Type::FLOAT8), false) => from_text(column, |text, out| {
            let text = match text {
                "inf" => "Infinity",
                "-inf" => "-Infinity",
                _ => text.strip_suffix(".0").unwrap_or(text),
            };
            out.extend_from_slice(text.as_bytes());
        })?,
        (&Type::NUMERIC, true) => from_text(column, write_numeric)?,
        // Drivers reject more than six fractional digits, and PostgreSQL omits trailing zeros.
        (&(Type::TIME | Type::INTERVAL), false) => from_text(column, |text, out| {
            let (whole, fraction) = text.rsplit_once('.').unwrap_or((text, ""));
            let fraction = fraction.get(..6).unwrap_or(fraction).trim_end_matches('0');
            out.extend_from_slice(whole.as_bytes());
            if !fraction.is_empty() {
                out.push(b'.');
                out.extend_from_slice(fraction.as_bytes());
            }
        })?,
        (&Type::INTERVAL, true) => {
            let values = as_intervals(column)?;
            infallible(move |row, out| {
                let IntervalMonthDayNano { months, days, nanoseconds } = values.value(row);
                out.put_i64(nanoseconds / 1_000);
                out.put_i32(days);
                out.put_i32(months);
            })
        }
        (&Type::DATE, true) => {
            let days = column.as_primitive::<Date32Type>();
            let epoch = (EPOCH_MICROS / MICROS_PER_DAY) as i32;
            infallible(move |row, out| out.put_i32(days.value(row).saturating_sub(epoch)))
        }
        (&Type::TIME, true) => {
            let micros = cast(&cast(column, &DataType::Time64(TimeUnit::Microsecond))?, &DataType::Int64)?;
            infallible(move |row, out| out.put_i64(micros.as_primitive::<Int64Type>().value(row)))
        }
        _ => match column.data_type() {
            DataType::Timestamp(unit, time_zone) => timestamp_writer(column, *unit, time_zone.as_deref(), is_binary)?,
            _ => from_text(column, |text, out| out.extend_from_slice(text.as_bytes()))?,
        },
    })
}

/// Passes each value to `write` as the command line prints it.
fn from_text<'a>(column: &'a ArrayRef, write: impl Fn(&str, &mut Vec<u8>) + 'a) -> Result<ValueWriter<'a>, ArrowError> {
    let values = formatter(column.as_ref())?;
    let mut text = String::new();
    Ok(Box::new(move |row, out| {
        text.clear();
        values.value(row).write(&mut text).map(|()| write(&text, out))
    }))
}

fn timestamp_writer(
    column: &ArrayRef,
    unit: TimeUnit,
    time_zone: Option<&str>,
    is_binary: bool,
) -> Result<ValueWriter<'static>, ArrowError> {
    let counts = cast(column, &DataType::Int64)?.as_primitive::<Int64Type>().clone();
    let time_zone = time_zone.map(str::parse::<Tz>).transpose()?;
    // Consecutive rows often have the same time.
    let mut previous = None;
    let mut text = String::new();
    let mut write = move |row, out: &mut Vec<u8>| {
        let micros = match unit {
            TimeUnit::Nanosecond => counts.value(row).div_euclid(1_000),
            _ => counts.value(row).checked_mul(unit_nanos(unit) / 1_000)?,
        };
        if is_binary {
            out.put_i64(micros.checked_sub(EPOCH_MICROS)?);
        } else {
            if previous.replace(micros) != Some(micros) {
                text = timestamp_text(micros, time_zone)?;
            }
            out.extend_from_slice(text.as_bytes());
        }
        Some(())
    };
    Ok(Box::new(move |row, out| write(row, out).ok_or_else(|| out_of_range("a timestamp"))))
}

/// Formats a timestamp as `2020-08-10 01:00:00.5-07`. Several clients misread RFC 3339 without an error.
fn timestamp_text(micros: i64, time_zone: Option<Tz>) -> Option<String> {
    let instant = DateTime::from_timestamp_micros(micros)?.naive_utc();
    let offset = time_zone.map(|time_zone| time_zone.offset_from_utc_datetime(&instant).fix());
    let local = offset.map_or(Some(instant), |offset| instant.checked_add_offset(offset))?;
    let (is_common_era, year) = local.year_ce();
    let mut text = String::with_capacity(32);
    write!(text, "{year:04}-{:02}-{:02} {}", local.month(), local.day(), local.time()).ok()?;
    if local.nanosecond() != 0 {
        text.truncate(text.trim_end_matches('0').len());
    }
    if let Some(offset) = offset {
        write!(text, "{offset}").ok()?;
        text.truncate(text.trim_end_matches(":00").len());
    }
    Some(if is_common_era { text } else { text + " BC" })
}

/// Converts a number such as `-12.5` to digits in base 10,000, preceded by their count, weight, sign and scale.
fn write_numeric(text: &str, out: &mut Vec<u8>) {
    let magnitude = text.trim_start_matches('-');
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    let whole_width = whole.len().next_multiple_of(4);
    let fraction_width = fraction.len().next_multiple_of(4);
    let padded = format!("{whole:0>whole_width$}{fraction:0<fraction_width$}");
    let to_digit = |group: &[u8]| group.iter().fold(0, |digit, byte| digit * 10 + u16::from(byte & 0xf));
    let mut digits: Vec<u16> = padded.as_bytes().chunks(4).map(to_digit).skip_while(|digit| *digit == 0).collect();
    let weight = if digits.is_empty() { 0 } else { digits.len() as i16 - (fraction_width / 4) as i16 - 1 };
    while digits.pop_if(|digit| *digit == 0).is_some() {}
    out.put_u16(digits.len() as u16);
    out.put_i16(weight);
    out.put_u16(if text.starts_with('-') { NUMERIC_NEGATIVE } else { 0 });
    out.put_u16(fraction.len() as u16);
    digits.into_iter().for_each(|digit| out.put_u16(digit));
}

fn out_of_range(subject: &str) -> ArrowError {
    ArrowError::CastError(format!("{subject} is out of range for PostgreSQL"))
}
