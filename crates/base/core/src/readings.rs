//! The schema of air-quality readings from any source: one row per monitor, parameter and interval.

use std::sync::LazyLock;

use arrow_schema::{DataType, TimeUnit};

use crate::table::{ColumnDef, ColumnRole, Granularity, TableDefinition, TableSchema, dictionary_type};

/// The columns that, with the time, identify a reading, in sort order.
const KEY: [&str; 7] = ["parameter", "source", "unit", "duration", "variant", "site_id", "monitor_id"];

static COLUMNS: LazyLock<Vec<ColumnDef>> = LazyLock::new(|| {
    use ColumnRole::{Field, Tag, Time};
    let text = |name, description| ColumnDef::new(name, dictionary_type(), Tag).described(description);
    let required = |column| ColumnDef { nullable: false, ..column };
    vec![
        required(text("source", "name of the preset that read the file")),
        required(text("site_id", "ID of the site; unique within a source")),
        required(text("monitor_id", "ID of the instrument, or the site ID if the source has one per parameter")),
        required(text("parameter", "PM2.5, PM10, OZONE, NO2, SO2, CO, TEMP and so on")),
        ColumnDef::new("utc", DataType::Timestamp(TimeUnit::Second, Some("UTC".into())), Time)
            .described("start of the interval"),
        required(ColumnDef::new("duration", DataType::Int64, Tag))
            .described("length of the interval in seconds; 0 for an instant"),
        ColumnDef::new("value", DataType::Float64, Field)
            .described("measurement; null if missing, or invalid at the publisher"),
        text("unit", "UG/M3, MG/M3, PPB, PPM and so on, as published"),
        required(ColumnDef::new("valid", DataType::Boolean, Field)).described("whether the views use the value"),
        ColumnDef::new("flag", dictionary_type(), Field).described("the source's status or qualifier"),
        text("statistic", "mean, max 1-hour mean or max 8-hour mean"),
        text("variant", "distinguishes values that the source publishes for one monitor and interval; usually null"),
        text("site_name", "name of the site"),
        ColumnDef::new("latitude", DataType::Float64, Tag).described("degrees north"),
        ColumnDef::new("longitude", DataType::Float64, Tag).described("degrees east"),
        required(text("time_zone", "time zone of the site")),
    ]
});

/// Returns the columns.
pub fn columns() -> &'static [ColumnDef] {
    &COLUMNS
}

/// Returns the schema of a new table.
pub fn table(granularity: Granularity) -> TableSchema {
    let index = |name: &str| COLUMNS.iter().position(|column| column.name == name).expect("the column exists");
    let definition = TableDefinition {
        columns: COLUMNS.clone(),
        series_key: KEY.map(index).into(),
        series_labels: ["site_id", "site_name"].map(index).into(),
        view: None,
        has_unique_key: true,
        reader_options: Default::default(),
        declaration: None,
        granularity: Some(granularity),
        count_index: None,
    };
    TableSchema::new(definition).expect("the definition is valid")
}

/// Returns whether a table holds readings. It may have further columns.
pub fn is_table(schema: &TableSchema) -> bool {
    schema.starts_with(&COLUMNS)
}
