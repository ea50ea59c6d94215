//! The SQL names of Arrow types, shared by `DESCRIBE`, `information_schema` and Flight SQL metadata.

use arrow::datatypes::DataType;

/// Returns the name of a type as `CAST` accepts it, without precision or scale; `None` if it has no such name.
pub fn sql_type(data_type: &DataType) -> Option<&'static str> {
    Some(match data_type {
        DataType::Boolean => "BOOLEAN",
        DataType::Int8 => "TINYINT",
        DataType::Int16 => "SMALLINT",
        DataType::Int32 => "INTEGER",
        DataType::Int64 => "BIGINT",
        DataType::Float32 => "REAL",
        DataType::Float64 => "DOUBLE",
        DataType::Decimal32(..) | DataType::Decimal64(..) | DataType::Decimal128(..) | DataType::Decimal256(..) => {
            "DECIMAL"
        }
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => "VARCHAR",
        DataType::Date32 => "DATE",
        DataType::Time32(_) | DataType::Time64(_) => "TIME",
        DataType::Timestamp(_, None) => "TIMESTAMP",
        DataType::Timestamp(_, Some(_)) => "TIMESTAMP WITH TIME ZONE",
        DataType::Interval(_) | DataType::Duration(_) => "INTERVAL",
        DataType::Dictionary(_, values) => return sql_type(values),
        _ => return None,
    })
}

/// Returns the SQL name of a type, or its Arrow name if it has none.
pub fn type_name(data_type: &DataType) -> String {
    sql_type(data_type).map_or_else(|| data_type.to_string(), str::to_owned)
}
