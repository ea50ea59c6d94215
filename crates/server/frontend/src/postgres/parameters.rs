//! Binds parameter values. A binary value is first converted to its text form.
//!
//! A declared type takes precedence over the type of the column that the value is compared with. A value without a
//! type is treated as a string literal.

use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::DataType;
use bytes::Buf;
use chrono::{DateTime, NaiveDateTime};
use overlay_columnar::interval_text::interval_text;
use overlay_columnar::postgres_type::PostgresType;
use overlay_transport::services::ClientService;
use pgwire::api::Type;

use super::error::{Error, FEATURE_NOT_SUPPORTED, INVALID_PARAMETER_VALUE, Result};
use super::rows::{EPOCH_MICROS, MICROS_PER_DAY, NUMERIC_NEGATIVE, postgres_type};
use super::statement::{replace, texts, tokenize};
use crate::result_rows::conversion_failure;

/// A parameter's type, and its value as text unless it is null.
pub type Parameter = (Type, Option<String>);

/// Returns the statement with its placeholders replaced. Surplus parameters are ignored.
pub fn bind(service: &dyn ClientService, sql: &str, parameters: &[Parameter]) -> Result<String> {
    if parameters.is_empty() {
        return Ok(sql.to_owned());
    }
    let values = parameters.iter().take(service.number_parameters(sql)?.1).map(to_arrow).collect::<Result<Vec<_>>>()?;
    if values.is_empty() {
        return Ok(sql.to_owned());
    }
    let tokens = tokenize(sql)?;
    let casts = tokens.iter().zip(tokens.iter().skip(1)).filter_map(|(previous, token)| {
        let index = token.text.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)?;
        let cast = match (parameters.get(index)?, previous.text.as_str()) {
            // The engine accepts no string literal here.
            ((Type::UNKNOWN, _), "limit" | "offset") => "bigint".to_owned(),
            // Without a scale, the engine would round to 16 digits.
            ((Type::NUMERIC, Some(text)), _) => format!("numeric(38, {})", plain_decimal(text)?.1),
            _ => values.get(index)?.1?.to_owned(),
        };
        Some((token.bytes.clone(), format!("CAST({} AS {cast})", token.text)))
    });
    let sql = replace(sql, casts);
    let row = RecordBatch::try_from_iter(values.into_iter().map(|(value, _)| ("", value)));
    Ok(service.bind_parameters(&sql, &row.map_err(|error| conversion_failure(&error))?)?)
}

/// Rewrites a number such as `1.5E-7` without the exponent, which the engine's cast rejects. Also returns its scale.
pub fn plain_decimal(number: &str) -> Option<(String, usize)> {
    let (sign, magnitude) = number.split_at(usize::from(number.starts_with(['-', '+'])));
    let (digits, exponent) = magnitude.split_once(['e', 'E']).unwrap_or((magnitude, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let exponent = exponent.parse::<i8>().ok().filter(|_| whole.len() + fraction.len() > 0)?;
    let zeros = "0".repeat(exponent.unsigned_abs().into());
    let padded = [&zeros, whole, fraction, &zeros].concat();
    let (whole, fraction) =
        padded.split_at_checked((zeros.len() + whole.len()).checked_add_signed(exponent.into())?)?;
    let whole = whole.trim_start_matches('0');
    let fraction = fraction.trim_end_matches('0');
    Some((format!("{sign}{whole:0>1}.{fraction:0<1}"), fraction.len()))
}

/// Returns a parameter's value, and the type to which the statement must cast it.
fn to_arrow((data_type, text): &Parameter) -> Result<(ArrayRef, Option<&str>)> {
    let cast = match *data_type {
        Type::INT2 | Type::INT4 | Type::INT8 => Some("bigint"),
        Type::FLOAT4 | Type::FLOAT8 => Some("double"),
        Type::BOOL | Type::NUMERIC | Type::DATE | Type::TIME | Type::TIMESTAMP | Type::TIMESTAMPTZ | Type::INTERVAL => {
            Some(data_type.name())
        }
        Type::BYTEA => return Err(Error::new(FEATURE_NOT_SUPPORTED, "bytea parameters are not supported")),
        _ => None,
    };
    let string = |text: Option<&str>| (Arc::new(StringArray::from(vec![text])) as ArrayRef, cast);
    let Some(text) = text else { return Ok(string(None)) };
    let integer = |value: i64| (Arc::new(Int64Array::from(vec![value])) as ArrayRef, None);
    let float = |value: f64| (Arc::new(Float64Array::from(vec![value])) as ArrayRef, None);
    let value = match *data_type {
        Type::INT2 | Type::INT4 | Type::INT8 => text.trim().parse().ok().map(integer),
        Type::FLOAT4 => text.trim().parse::<f32>().ok().map(f64::from).map(float),
        Type::FLOAT8 => text.trim().parse().ok().map(float),
        Type::NUMERIC => plain_decimal(text).map(|(text, _)| string(Some(&text))),
        _ if cast.is_some() && is_date_with_offset(text.as_bytes()) => {
            Some(string(Some(&text.replacen(' ', " 00:00:00", 1))))
        }
        _ => Some(string(Some(text))),
    };
    value.ok_or_else(|| Error::new(INVALID_PARAMETER_VALUE, format!("invalid value for type {data_type}: {text:?}")))
}

/// Returns whether a value looks like `2020-08-10 -07`, which is how JDBC sends a date, without declaring its type.
pub fn is_date_with_offset(value: &[u8]) -> bool {
    matches!(value, [_, _, _, _, b'-', _, _, b'-', _, _, b' ', b'+' | b'-', ..])
}

/// Returns the type of a parameter for which the engine has inferred `data_type`.
pub fn inferred_type(data_type: &DataType) -> Type {
    match data_type {
        DataType::List(item) => Type::from_oid(PostgresType::of(item.data_type()).array_oid).unwrap_or(Type::TEXT),
        other => postgres_type(other),
    }
}

/// Returns whether a parameter without a type is an operand of arithmetic, where the engine accepts no string.
pub fn has_untyped_operand(sql: &str, types: &[Type]) -> Result<bool> {
    let is_untyped = |word: &str| {
        let index = word.strip_prefix('$').and_then(|number| number.parse::<usize>().ok()?.checked_sub(1));
        index.and_then(|index| types.get(index)) == Some(&Type::UNKNOWN)
    };
    let is_operator = |word: &str| matches!(word, "+" | "-" | "*" | "/" | "%" | "^");
    let tokens = if types.contains(&Type::UNKNOWN) { tokenize(sql)? } else { Vec::new() };
    Ok(texts(&tokens)
        .windows(2)
        .any(|pair| pair.iter().any(|it| is_untyped(it)) && pair.iter().any(|it| is_operator(it))))
}

/// Replaces the query with which asyncpg looks up array types, and the types of its parameters. It is recursive for the
/// sake of nested types, which do not exist here.
pub fn replace_type_lookup(sql: &mut String, types: &mut Vec<Type>) {
    if sql.starts_with("WITH RECURSIVE typeinfo_tree(") {
        *sql =
            "SELECT oid, 'pg_catalog' AS ns, typname AS name, typtype AS kind, NULL AS basetype, typelem AS elemtype,
            typdelim AS elemdelim, NULL AS range_subtype, NULL AS attrtypoids, NULL AS attrnames, 0 AS depth,
            NULL AS basetype_name, typelem::regtype AS elemtype_name, NULL AS range_subtype_name
            FROM pg_type WHERE oid = ANY($1)"
                .to_owned();
        *types = vec![Type::OID_ARRAY];
    }
}

/// Returns a value with which a statement can be planned before it is bound. `string` is used for all string types.
pub fn example(data_type: &Type, string: &str) -> Parameter {
    let text = match *data_type {
        Type::DATE | Type::TIMESTAMP | Type::TIMESTAMPTZ => "2000-01-01",
        Type::TIME | Type::INTERVAL => "01:00:00",
        Type::TEXT | Type::VARCHAR | Type::UNKNOWN => string,
        _ if is_array(data_type) => "{}",
        _ => "1",
    };
    (data_type.clone(), Some(text.to_owned()))
}

fn is_array(data_type: &Type) -> bool {
    data_type.name().starts_with('_')
}

/// Returns the text form of a value.
pub fn decode(data_type: &Type, bytes: &[u8], is_binary: bool) -> Result<String> {
    let text = match is_binary {
        true if is_array(data_type) => array_text(bytes),
        true => scalar_text(data_type, bytes),
        false => scalar_text(&Type::TEXT, bytes),
    };
    text.ok_or_else(|| Error::new(INVALID_PARAMETER_VALUE, format!("invalid or unsupported value of type {data_type}")))
}

fn scalar_text(data_type: &Type, mut bytes: &[u8]) -> Option<String> {
    Some(match (data_type, bytes.len()) {
        (&Type::BOOL, 1) => (bytes[0] != 0).to_string(),
        (&Type::INT2, 2) => bytes.get_i16().to_string(),
        (&Type::INT4, 4) => bytes.get_i32().to_string(),
        (&Type::OID, 4) => bytes.get_u32().to_string(),
        (&Type::INT8, 8) => bytes.get_i64().to_string(),
        (&Type::FLOAT4, 4) => format!("{:?}", f64::from(bytes.get_f32())),
        (&Type::FLOAT8, 8) => format!("{:?}", bytes.get_f64()),
        (&Type::NUMERIC, 8..) => numeric_text(bytes)?,
        (&Type::DATE, 4) => timestamp(i64::from(bytes.get_i32()).checked_mul(MICROS_PER_DAY)?)?.date().to_string(),
        (&Type::TIME, 8) => {
            let micros = Some(bytes.get_i64()).filter(|micros| (0..MICROS_PER_DAY).contains(micros))?;
            timestamp(micros)?.time().to_string()
        }
        (&Type::TIMESTAMP, 8) => timestamp(bytes.get_i64())?.to_string(),
        (&Type::TIMESTAMPTZ, 8) => format!("{}+00", timestamp(bytes.get_i64())?),
        (&Type::INTERVAL, 16) => {
            let micros = bytes.get_i64();
            let days = bytes.get_i32();
            let months = bytes.get_i32();
            interval_text(months, days, micros.checked_mul(1_000)?)
        }
        (&(Type::TEXT | Type::VARCHAR | Type::BPCHAR | Type::NAME), _) if !bytes.contains(&0) => {
            str::from_utf8(bytes).ok()?.to_owned()
        }
        _ => return None,
    })
}

fn timestamp(micros: i64) -> Option<NaiveDateTime> {
    Some(DateTime::from_timestamp_micros(micros.checked_add(EPOCH_MICROS)?)?.naive_utc())
}

/// Converts a finite `numeric`, whose digits are in base 10,000. The weight is the exponent of the first digit.
fn numeric_text(mut bytes: &[u8]) -> Option<String> {
    /// Covers the 38 decimal digits that the engine supports.
    const WEIGHT_MAX: i32 = 10;
    let count = bytes.get_u16();
    let weight = i32::from(bytes.get_i16());
    let sign = bytes.get_u16();
    let _scale = bytes.get_u16();
    if bytes.len() != 2 * usize::from(count) || weight.abs() > WEIGHT_MAX || !matches!(sign, 0 | NUMERIC_NEGATIVE) {
        return None;
    }
    let mut text = String::from(if sign == 0 { "" } else { "-" });
    for exponent in ((weight + 1 - i32::from(count)).min(0)..=weight.max(0)).rev() {
        let digit = if exponent > weight { 0 } else { bytes.try_get_u16().unwrap_or(0) };
        text += &(digit < 10_000).then(|| format!("{}{digit:04}", if exponent == -1 { "." } else { "" }))?;
    }
    Some(text)
}

/// Converts an array of at most one dimension.
fn array_text(mut bytes: &[u8]) -> Option<String> {
    let mut header = bytes.split_off(..12)?;
    let dimensions = header.get_u32();
    let _has_nulls = header.get_u32();
    let item_type = Type::from_oid(header.get_u32())?;
    let count = match dimensions {
        0 => 0,
        1 => bytes.split_off(..8)?.get_u32(),
        _ => return None,
    };
    let items = (0..count).map(|_| {
        let Ok(length) = usize::try_from(bytes.try_get_i32().ok()?) else { return Some("NULL".to_owned()) };
        let text = scalar_text(&item_type, bytes.split_off(..length)?)?;
        Some(format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")))
    });
    Some(format!("{{{}}}", items.collect::<Option<Vec<_>>>()?.join(",")))
}
