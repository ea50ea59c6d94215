//! Writes times as SQL.

use arrow::datatypes::DataType;
use overlay_core::quote::identifier;
use overlay_core::table::ColumnDef;

/// Reads a time without a time zone as UTC, whatever the session time zone.
pub fn as_instant(time: &str, data_type: &DataType) -> String {
    match data_type {
        DataType::Timestamp(_, Some(_)) => time.to_owned(),
        DataType::Timestamp(_, None) => format!("{time} AT TIME ZONE 'UTC'"),
        _ => format!("{time}::timestamp AT TIME ZONE 'UTC'"),
    }
}

/// Returns the times in a column as Unix seconds.
pub fn unix_seconds(column: &ColumnDef) -> String {
    format!("to_unixtime({})", as_instant(&identifier(&column.name), &column.data_type))
}
