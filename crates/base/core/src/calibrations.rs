//! The schema of `TABLE_calibrations`, a supporting table of dated corrections that the air-quality views of `TABLE`
//! apply to hourly means.

use arrow_schema::DataType;

use crate::declaration::ColumnKind;
use crate::supporting::{self, column, new_table, time_type};
use crate::table::{ColumnDef, TableDefinition, TableSchema};

/// The maximum number of calibrations of a table, which holds the daily fits of ten makes for ten years. Every query of
/// a checked view reads them all.
pub const ROWS_MAX: u64 = 40_000;

/// The text that follows a table's name in the name of the table with its calibrations.
pub const SUFFIX: &str = "_calibrations";

/// Returns the name of the table that has the calibrations of `table`. All versions, `NAME@…`, share the current ones.
pub fn table_name(table: &str) -> String {
    supporting::CALIBRATIONS.table_name(table)
}

/// Returns the schema of a new table. It has no time column, so every node stores it.
pub fn table() -> TableSchema {
    new_table(vec![
        column("site_id", DataType::Utf8, "the site, as the views name it, or null for all"),
        ColumnDef { nullable: false, ..column("parameter", DataType::Utf8, "the parameter") },
        column("from_utc", time_type(), "the row covers hours that start at or after this time; null for no limit"),
        column("to_utc", time_type(), "the row covers hours that start before this time; null for no limit"),
        ColumnDef { nullable: false, ..column("model", DataType::Utf8, "linear, epa or none") },
        column("intercept", DataType::Float64, "the constant of a linear model, in the site's unit"),
        column("slope", DataType::Float64, "the factor of the hour's raw mean"),
        column("humidity_slope", DataType::Float64, "the factor of the relative humidity in percent, or null"),
        column("raw_min", DataType::Float64, "the lowest raw mean of the fit; null for no limit"),
        column("raw_max", DataType::Float64, "the highest raw mean of the fit; null for no limit"),
        column("reference_table", DataType::Utf8, "the table of the reference of the fit"),
        column("reference_site", DataType::Utf8, "the site of the reference of the fit"),
        column("note", DataType::Utf8, "a remark"),
        column("created_utc", time_type(), "when the row was added"),
        column("make", DataType::Utf8, "limits a row for all sites to the sensors of one make"),
        column("error_low", DataType::Float64, "the lower end of the 90% interval of ln(value + 5), as an offset"),
        column("error_high", DataType::Float64, "the upper end of that interval; null if the error is unknown"),
    ])
}

/// Checks that a table has the columns of a calibration. Those after `slope` are optional, and it may have others.
///
/// # Errors
/// Returns a message about the first column that is missing or has another type.
pub fn check(table: &TableDefinition) -> Result<(), String> {
    use ColumnKind::{Id, Number, Text, Time};
    let required = [
        ("site_id", Id),
        ("parameter", Text),
        ("from_utc", Time),
        ("to_utc", Time),
        ("model", Text),
        ("intercept", Number),
        ("slope", Number),
    ];
    required.into_iter().try_for_each(|(name, kind)| kind.check(table, name))?;
    let optional = [
        ("humidity_slope", Number),
        ("raw_min", Number),
        ("raw_max", Number),
        ("created_utc", Time),
        ("error_low", Number),
        ("error_high", Number),
    ];
    optional.into_iter().try_for_each(|(name, kind)| kind.check_if_present(table, name))
}
