//! The PostgreSQL types of Arrow types, shared by the PostgreSQL port and `pg_catalog`.

use arrow::datatypes::DataType;

/// A built-in type, with the values of its row in PostgreSQL's `pg_type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PostgresType {
    pub oid: u32,
    /// The OID of the type of its arrays.
    pub array_oid: u32,
    /// The internal name, such as `float8`.
    pub name: &'static str,
    /// The name in the SQL standard, such as `double precision`.
    pub sql_name: &'static str,
    /// The size of a binary value in bytes, or -1 if it varies.
    pub bytes: i16,
}

const BOOL: PostgresType = PostgresType::new(16, 1000, "bool", "boolean", 1);
const INT2: PostgresType = PostgresType::new(21, 1005, "int2", "smallint", 2);
const INT4: PostgresType = PostgresType::new(23, 1007, "int4", "integer", 4);
const INT8: PostgresType = PostgresType::new(20, 1016, "int8", "bigint", 8);
const FLOAT4: PostgresType = PostgresType::new(700, 1021, "float4", "real", 4);
const FLOAT8: PostgresType = PostgresType::new(701, 1022, "float8", "double precision", 8);
const NUMERIC: PostgresType = PostgresType::new(1700, 1231, "numeric", "numeric", -1);
const DATE: PostgresType = PostgresType::new(1082, 1182, "date", "date", 4);
const TIME: PostgresType = PostgresType::new(1083, 1183, "time", "time without time zone", 8);
const TIMESTAMP: PostgresType = PostgresType::new(1114, 1115, "timestamp", "timestamp without time zone", 8);
const TIMESTAMPTZ: PostgresType = PostgresType::new(1184, 1185, "timestamptz", "timestamp with time zone", 8);
const INTERVAL: PostgresType = PostgresType::new(1186, 1187, "interval", "interval", 16);
const TEXT: PostgresType = PostgresType::new(25, 1009, "text", "text", -1);

impl PostgresType {
    /// The types that a column can have.
    pub const ALL: [PostgresType; 13] =
        [BOOL, INT2, INT4, INT8, FLOAT4, FLOAT8, NUMERIC, DATE, TIME, TIMESTAMP, TIMESTAMPTZ, INTERVAL, TEXT];

    const fn new(oid: u32, array_oid: u32, name: &'static str, sql_name: &'static str, bytes: i16) -> PostgresType {
        PostgresType { oid, array_oid, name, sql_name, bytes }
    }

    /// Returns the type that clients see. A type without an equivalent is `text`.
    pub fn of(data_type: &DataType) -> PostgresType {
        match data_type {
            DataType::Boolean => BOOL,
            DataType::Int8 | DataType::Int16 | DataType::UInt8 => INT2,
            DataType::Int32 | DataType::UInt16 => INT4,
            DataType::Int64 | DataType::UInt32 => INT8,
            DataType::Float16 | DataType::Float32 => FLOAT4,
            DataType::Float64 => FLOAT8,
            DataType::Date32 | DataType::Date64 => DATE,
            DataType::Time32(_) | DataType::Time64(_) => TIME,
            DataType::Timestamp(_, None) => TIMESTAMP,
            DataType::Timestamp(_, Some(_)) => TIMESTAMPTZ,
            DataType::Interval(_) | DataType::Duration(_) => INTERVAL,
            DataType::Dictionary(_, values) => PostgresType::of(values),
            other if other.is_numeric() => NUMERIC,
            _ => TEXT,
        }
    }

    /// Finds a type by either of its names, in lower case.
    pub fn named(name: &str) -> Option<PostgresType> {
        let name = if name == "int" { INT4.name } else { name };
        PostgresType::ALL.into_iter().find(|known| known.name == name || known.sql_name == name)
    }
}
