//! The views `TABLE_sites`, `TABLE_hourly` and `TABLE_daily`, for tables of readings and of AirNow observations.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Case, Expr, cast, ident, lit};
use overlay_core::table::{ColumnDef, ColumnRole, Granularity, TableDefinition, dictionary_type};
use overlay_core::{TableSchema, observations, readings};
use overlay_engine::planning::series_view::SeriesView;
use overlay_engine::planning::views::{View, ViewArguments, ViewDefinition};
use overlay_engine::series::reduction::Reducer;
use overlay_sql::NamedSchema;

use super::averaging::{ARGUMENTS, Daily, Hourly};
use super::daily_rules::HOURS_MIN_DEFAULT;
use super::functions::{TIME_ZONE_AT, parse_standard};
use super::scalar::{WALL_CLOCK_TYPE, instant_type};
use super::time_zones::{DAY_S, HOUR_S};

pub static VIEWS: [View; 3] = [
    View { suffix: "_sites", applies_to, schema: || SITES.clone(), parameters: &[], define: sites },
    View { suffix: "_hourly", applies_to, schema: || HOURLY.clone(), parameters: &[], define: hourly },
    View {
        suffix: "_daily",
        applies_to,
        schema: || DAILY.clone(),
        parameters: &["hours_min", "standard"],
        define: daily,
    },
];

/// The columns that identify a series. Values in different units are never averaged.
const SERIES: [&str; 6] = ["source", "site_id", "monitor_id", "parameter", "unit", "variant"];
/// The columns that describe a site.
const SITE: [&str; 4] = ["site_name", "latitude", "longitude", "time_zone"];
/// The `source` of observations.
const AIRNOW: &str = "airnow";

static SITES: LazyLock<TableSchema> = LazyLock::new(|| {
    let computed = vec![
        field("parameters", dictionary_type(), "parameters that have a valid reading, separated by commas"),
        field("first_utc", instant_type(), "start of the first reading, valid or not"),
        field("last_utc", instant_type(), "start of the last reading, valid or not"),
        field("readings", DataType::Int64, "number of valid readings"),
    ];
    schema([copied(&SERIES[..2]), copied(&SITE), computed].concat())
});

static HOURLY: LazyLock<TableSchema> = LazyLock::new(|| {
    series_schema(vec![
        ColumnDef::new("utc", instant_type(), ColumnRole::Time).described("start of the hour"),
        field("local_time", WALL_CLOCK_TYPE, "start of the hour in local standard time"),
        field("readings", DataType::Int64, "number of valid readings"),
        field("value", DataType::Float64, "mean of the valid readings"),
    ])
});

static DAILY: LazyLock<TableSchema> = LazyLock::new(|| {
    series_schema(vec![
        ColumnDef::new("day", DataType::Date32, ColumnRole::Time).described("date in local standard time"),
        field("hours", DataType::Int32, "hours with a value; null for a reading that was published as daily"),
        field("complete", DataType::Boolean, "whether the day has enough hours: 18, or the argument hours_min"),
        field("value", DataType::Float64, "the statistic, truncated as in 40 CFR 50"),
        field("aqi", DataType::Int32, "US AQI of value, by the breakpoints of that day or the argument standard"),
        field("category", DataType::Int8, "category of aqi, from 1 (Good) to 6 (Hazardous)"),
        field("statistic", dictionary_type(), "mean, max 1-hour mean or max 8-hour mean"),
        field("mean", DataType::Float64, "mean of the hours, not truncated"),
        field("duration", DataType::Int64, "86400 seconds, unless a published reading has another length"),
    ])
});

fn applies_to(table: &TableSchema) -> bool {
    readings::is_table(table) || table.starts_with(&observations::table().columns)
}

/// Groups twice, so that the nodes compute the first step. A site has its latest coordinates and name.
fn sites((name, table): &NamedSchema, _: &ViewArguments) -> Result<ViewDefinition, String> {
    let (stored, value, source, time_zone) = match readings::is_table(table) {
        true => ("source, site_id, time_zone, valid", "value", "source".to_owned(), "time_zone"),
        false => {
            ("full_aqs_id AS site_id", "raw_concentration", format!("'{AIRNOW}'"), "time_zone_at(latitude, longitude)")
        }
    };
    let counted = if readings::is_table(table) { "CASE WHEN valid THEN present ELSE 0 END" } else { "present" };
    let latest = "ORDER BY latitude IS NOT NULL, last_utc, latitude, longitude, site_name";
    let name = name.replace('"', "\"\"");
    Ok(ViewDefinition::Sql(format!(
        r#"SELECT {source} AS source, site_id, last_value(site_name::text {latest}) AS site_name,
            last_value(latitude {latest}) AS latitude, last_value(longitude {latest}) AS longitude,
            last_value({time_zone}::text {latest}) AS time_zone,
            string_agg(DISTINCT measured, ',' ORDER BY measured) AS parameters,
            min(first_utc) AS first_utc, max(last_utc) AS last_utc, sum(readings)::bigint AS readings
        FROM (
            SELECT *, {counted} AS readings, CASE WHEN {counted} > 0 THEN parameter::text END AS measured
            FROM (
                SELECT {stored}, site_name, latitude, longitude, parameter,
                    min(utc) AS first_utc, max(utc) AS last_utc, count({value}) AS present
                FROM "{name}" GROUP BY ALL
            )
        ) AS series
        GROUP BY 1, 2"#
    )))
}

fn hourly((_, table): &NamedSchema, _: &ViewArguments) -> Result<ViewDefinition, String> {
    Ok(series_view(table, Hourly, 2 * HOUR_S))
}

fn daily((_, table): &NamedSchema, arguments: &ViewArguments) -> Result<ViewDefinition, String> {
    let hours_min = arguments.get("hours_min").map_or(Ok(HOURS_MIN_DEFAULT), |text| {
        let hours = text.parse().ok().filter(|hours| (1..=24).contains(hours));
        hours.ok_or_else(|| format!("hours_min must be a whole number from 1 to 24, not {text}"))
    })?;
    let standard = arguments
        .get("standard")
        .map(|name| parse_standard(name).map_err(|_| format!("standard must be '2012' or '2024', not {name}")));
    // The last 8-hour mean ends 31 hours after midnight, and a time zone is less than a day from UTC.
    Ok(series_view(table, Daily { hours_min, standard: standard.transpose()? }, 31 * HOUR_S + DAY_S))
}

fn series_view(table: &TableSchema, reducer: impl Reducer + 'static, margin_s: i64) -> ViewDefinition {
    let (keys, column): (&[&str], fn(&str) -> Expr) = match readings::is_table(table) {
        true => (&SERIES, readings_column),
        false => (&["full_aqs_id", "parameter", "unit"], observations_column),
    };
    ViewDefinition::Series(SeriesView {
        keys: keys.to_vec(),
        copied: SERIES.into_iter().chain(SITE).map(|name| (name, column(name))).collect(),
        arguments: ARGUMENTS.map(column).into(),
        reducer: Arc::new(reducer),
        margin_s,
    })
}

/// Returns a column of a reading as the views use it. A reading that was marked as invalid may still have its value.
fn readings_column(name: &str) -> Expr {
    match name {
        "value" => Expr::Case(Case::new(None, vec![(Box::new(ident("valid")), Box::new(ident(name)))], None)),
        _ => ident(name),
    }
}

/// Returns a column of a reading as an expression over an observation.
fn observations_column(name: &str) -> Expr {
    let text = |text: Option<&str>| lit(ScalarValue::Dictionary(Box::new(DataType::Int32), Box::new(text.into())));
    match name {
        "source" => text(Some(AIRNOW)),
        "site_id" | "monitor_id" => ident("full_aqs_id"),
        "variant" | "statistic" | "flag" => text(None),
        "duration" => lit(HOUR_S),
        // `concentration` is already an average over several hours.
        "value" => ident("raw_concentration"),
        "time_zone" => cast(TIME_ZONE_AT.call(vec![ident("latitude"), ident("longitude")]), dictionary_type()),
        _ => ident(name),
    }
}

fn field(name: &str, data_type: DataType, description: &str) -> ColumnDef {
    ColumnDef::new(name, data_type, ColumnRole::Field).described(description)
}

/// Returns columns of a reading.
fn copied(names: &[&str]) -> Vec<ColumnDef> {
    let columns = readings::columns().iter().filter(|column| names.contains(&column.name.as_str()));
    columns.map(|column| ColumnDef { nullable: true, ..column.clone() }).collect()
}

fn series_schema(computed: Vec<ColumnDef>) -> TableSchema {
    schema([copied(&SERIES[..4]), computed, copied(&SERIES[4..]), copied(&SITE)].concat())
}

fn schema(columns: Vec<ColumnDef>) -> TableSchema {
    let definition = TableDefinition { columns, ..TableDefinition::default() };
    let granularity = definition.time_column().map(|_| Granularity::Day);
    TableSchema::new(TableDefinition { granularity, ..definition }).expect("the definition is valid")
}
