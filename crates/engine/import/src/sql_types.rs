//! Names types in SQL, and decides which types hold the values of which others.

use arrow::datatypes::{DataType, TimeUnit};
use overlay_columnar::sql_type::sql_type;

use crate::Error;

const UNITS: [(&str, TimeUnit); 4] =
    [("0", TimeUnit::Second), ("3", TimeUnit::Millisecond), ("6", TimeUnit::Microsecond), ("9", TimeUnit::Nanosecond)];

/// Returns the type of timestamps that are instants.
pub fn utc_timestamp(unit: TimeUnit) -> DataType {
    DataType::Timestamp(unit, Some("UTC".into()))
}

pub fn is_string(data_type: &DataType) -> bool {
    sql_type(data_type) == Some("VARCHAR")
}

/// Returns whether a column of this type can be the time column.
pub fn is_time(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(..) | DataType::Date32)
}

/// Returns the name of a type. [`parse_type`] accepts the name of every type that text is inferred as.
pub fn type_name(data_type: &DataType) -> String {
    match data_type {
        DataType::Timestamp(unit, _) => match UNITS.iter().find(|(_, other)| other == unit) {
            Some((digits, _)) if *unit != TimeUnit::Microsecond => format!("TIMESTAMP({digits})"),
            _ => "TIMESTAMP".to_owned(),
        },
        DataType::Decimal128(precision, scale) | DataType::Decimal256(precision, scale) => {
            format!("DECIMAL({precision},{scale})")
        }
        DataType::UInt8 => "TINYINT UNSIGNED".to_owned(),
        DataType::UInt16 => "SMALLINT UNSIGNED".to_owned(),
        DataType::UInt32 => "INTEGER UNSIGNED".to_owned(),
        DataType::UInt64 => "BIGINT UNSIGNED".to_owned(),
        _ => sql_type(data_type).map_or_else(|| data_type.to_string(), str::to_owned),
    }
}

/// Parses an SQL type. Every string type is `Utf8`, and every timestamp is labelled UTC.
pub fn parse_type(name: &str) -> Result<DataType, Error> {
    let upper = name.trim().to_ascii_uppercase();
    let (base, arguments) = match upper.strip_suffix(')').and_then(|rest| rest.split_once('(')) {
        Some((base, arguments)) => (base.trim(), arguments.split(',').map(str::trim).collect()),
        None => (upper.as_str(), Vec::new()),
    };
    let decimal = |precision: &str, scale: &str| {
        let precision: u8 = precision.parse().ok()?;
        let scale: u8 = scale.parse().ok()?;
        ((1..=38).contains(&precision) && scale <= precision).then_some(DataType::Decimal128(precision, scale as i8))
    };
    let data_type = match (base, arguments.as_slice()) {
        ("BOOLEAN" | "BOOL", []) => Some(DataType::Boolean),
        ("TINYINT", []) => Some(DataType::Int8),
        ("SMALLINT", []) => Some(DataType::Int16),
        ("INTEGER" | "INT", []) => Some(DataType::Int32),
        ("BIGINT", []) => Some(DataType::Int64),
        ("TINYINT UNSIGNED", []) => Some(DataType::UInt8),
        ("SMALLINT UNSIGNED", []) => Some(DataType::UInt16),
        ("INTEGER UNSIGNED" | "INT UNSIGNED", []) => Some(DataType::UInt32),
        ("BIGINT UNSIGNED", []) => Some(DataType::UInt64),
        ("REAL" | "FLOAT", []) => Some(DataType::Float32),
        ("DOUBLE" | "DOUBLE PRECISION", []) => Some(DataType::Float64),
        ("DECIMAL" | "NUMERIC", [precision]) => decimal(precision, "0"),
        ("DECIMAL" | "NUMERIC", [precision, scale]) => decimal(precision, scale),
        ("VARCHAR" | "TEXT" | "STRING" | "CHAR", [] | [_]) => Some(DataType::Utf8),
        ("DATE", []) => Some(DataType::Date32),
        ("TIME", []) => Some(DataType::Time64(TimeUnit::Nanosecond)),
        ("TIMESTAMP" | "TIMESTAMPTZ" | "TIMESTAMP WITH TIME ZONE", []) => Some(utc_timestamp(TimeUnit::Microsecond)),
        ("TIMESTAMP" | "TIMESTAMPTZ", [digits]) => {
            UNITS.iter().find(|(other, _)| other == digits).map(|(_, unit)| utc_timestamp(*unit))
        }
        _ => None,
    };
    data_type.ok_or_else(|| {
        Error::usage(format!("{name:?} is not a supported type")).with_hint(
            "use BOOLEAN, TINYINT, SMALLINT, INTEGER, BIGINT, REAL, DOUBLE, DECIMAL(p,s), VARCHAR, DATE, TIME, \
             TIMESTAMP or TIMESTAMP(9)",
        )
    })
}

/// Returns the type for a column that has different types in different files.
pub fn common_type(a: DataType, b: &DataType) -> DataType {
    use DataType::{Date32, Decimal128, Float64, Int64, Timestamp, Utf8};
    let digits = |data_type: &DataType| match data_type {
        Decimal128(precision, scale) => Some((i16::from(*precision) - i16::from(*scale), *scale)),
        _ => data_type.is_integer().then_some((20, 0)),
    };
    match (&a, b) {
        _ if a == *b => a,
        (Timestamp(a_unit, a_time_zone), Timestamp(b_unit, b_time_zone)) => {
            Timestamp(*a_unit.max(b_unit), a_time_zone.clone().or(b_time_zone.clone()))
        }
        (time @ Timestamp(..), Date32) | (Date32, time @ Timestamp(..)) => time.clone(),
        _ if a.is_integer() && b.is_integer() => Int64,
        _ => match digits(&a).zip(digits(b)) {
            Some((a, b)) => Decimal128((a.0.max(b.0) + i16::from(a.1.max(b.1))).min(38) as u8, a.1.max(b.1)),
            None if a.is_numeric() && b.is_numeric() => Float64,
            None => Utf8,
        },
    }
}

/// Returns whether a typed column may be appended to a column of type `to`. Each value is then checked by itself.
pub fn is_convertible(from: &DataType, to: &DataType) -> bool {
    let is_time_of_day = |data_type: &DataType| matches!(data_type, DataType::Time32(_) | DataType::Time64(_));
    let rounds = *to == DataType::Float32 && from != to && !from.is_integer();
    from == to
        || (is_string(from) && is_string(to))
        || (from.is_numeric() && to.is_numeric() && !rounds)
        || (is_time(from) && is_time(to))
        || (is_time_of_day(from) && *to == DataType::Time64(TimeUnit::Nanosecond))
}
